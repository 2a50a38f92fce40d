"""Translates MinIO's MINIO_IDENTITY_LDAP_ variables into HOLDFAST_LDAP.

As at MinIO, unusable variables switch LDAP off, and do not keep the node from starting.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

import msgspec

from node.base.config.ldap import LdapConfig, find_mistakes

PREFIX = "MINIO_IDENTITY_LDAP_"
_PORT = 636  # MinIO's default, even without TLS or with StartTLS
_ON, _OFF = ("on", "true", "1", "enabled", "t"), ("off", "false", "0", "disabled", "f")
_NAMES = {  # by the field of `LdapConfig`
    "servers": "SERVER_ADDR",
    "lookup_dn": "LOOKUP_BIND_DN",
    "lookup_password": "LOOKUP_BIND_PASSWORD",
    "user_bases": "USER_DN_SEARCH_BASE_DN",
    "user_filter": "USER_DN_SEARCH_FILTER",
    "group_bases": "GROUP_SEARCH_BASE_DN",
    "group_filter": "GROUP_SEARCH_FILTER",
}
_SWITCHES = ("ENABLE", "SERVER_INSECURE", "SERVER_STARTTLS", "TLS_SKIP_VERIFY")
_KNOWN = {*_NAMES.values(), *_SWITCHES, "SRV_RECORD_NAME", "COMMENT"}


def take_minio_ldap(unread: dict[str, str], warnings: list[str]) -> str:
    """Removes MinIO's LDAP variables from `unread`, and returns the setting's text, or ""."""
    names = [name for name in sorted(unread) if name.startswith(PREFIX)]
    given = {name.removeprefix(PREFIX): unread.pop(name) for name in names}
    try:
        if not given or not _is_on(given, "ENABLE", default=True):
            return ""
        warnings += [
            f"{PREFIX}{name} is not supported and has no effect: remove it (docs/minio/README.md)"
            for name in given
            if name not in _KNOWN
        ]
        return msgspec.json.encode(_translate(given)).decode()
    except ValueError as error:
        # The text of a UnicodeError would quote a part of the value.
        reason = "write them in UTF-8" if isinstance(error, UnicodeError) else error
        warnings.append(f"{PREFIX}* have no effect, so they let no LDAP user log in: {reason}")
        return ""


def _translate(given: Mapping[str, str]) -> LdapConfig:
    def get(field: str) -> str:
        return given.get(_NAMES[field], "").strip()

    def split(field: str) -> tuple[str, ...]:
        return tuple(filter(None, map(str.strip, get(field).split(";"))))

    if "SRV_RECORD_NAME" in given:  # the address is then a domain, which must not get passwords
        raise ValueError(
            f"{PREFIX}SRV_RECORD_NAME is not supported: remove it and name one server in {PREFIX}SERVER_ADDR, "
            "or list several in HOLDFAST_LDAP"
        )
    has_starttls, is_insecure = _is_on(given, "SERVER_STARTTLS"), _is_on(given, "SERVER_INSECURE")
    scheme = "ldap" if has_starttls or is_insecure else "ldaps"
    port = "" if re.search(r":[0-9]+\Z", get("servers")) else f":{_PORT}"
    config = LdapConfig(
        servers=(f"{scheme}://{get('servers')}{port}",),
        lookup_dn=get("lookup_dn"),
        lookup_password=given.get(_NAMES["lookup_password"], ""),
        user_bases=split("user_bases"),
        user_filter=get("user_filter"),
        group_bases=split("group_bases"),
        group_filter=get("group_filter"),
        plaintext=is_insecure and not has_starttls,
        skip_verify=_is_on(given, "TLS_SKIP_VERIFY"),
    )
    mistakes = find_mistakes(config)
    if "servers" in mistakes:
        mistakes["servers"] = "must be one HOST:PORT, such as ldap.example.com:636"
    if mistakes:
        raise ValueError(
            "; ".join(f"{PREFIX}{_NAMES[field]} {advice}" for field, advice in mistakes.items())
        )
    return config


def _is_on(given: Mapping[str, str], name: str, *, default: bool = False) -> bool:
    value = given.get(name, "").strip().lower()
    if value and value not in _ON + _OFF:
        raise ValueError(f"{PREFIX}{name} must be on or off")
    return value in _ON if value else default
