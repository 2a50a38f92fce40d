"""HOLDFAST_LDAP: the LDAP or Active Directory server whose users may log in."""

from __future__ import annotations

import re

import msgspec

from iam.distinguished_names import is_dn

_SERVER = re.compile(r"ldaps?://(?:\[[0-9A-Fa-f:.]+\]|[\w.-]+)(?::([0-9]{1,5}))?/?", re.ASCII)
_ACTIVE_DIRECTORY_ACCOUNT = re.compile(r"[^@\\=]+[@\\][^@\\=]+")
_EXAMPLE = (
    '{"servers": ["ldaps://HOST"], "lookup_dn": "…", "lookup_password": "…", '
    '"user_bases": ["…"], "user_filter": "(uid=%s)"}'
)


class LdapConfig(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """In the filters, %s stands for the user name and %d for the user's DN."""

    # ldaps://HOST[:PORT], or ldap://HOST[:PORT] for StartTLS. They are replicas, and are tried in order.
    servers: tuple[str, ...]
    lookup_dn: str  # the account that searches
    lookup_password: str = ""
    user_bases: tuple[str, ...]
    user_filter: str
    group_bases: tuple[str, ...] = ()  # empty if users have no groups
    group_filter: str = ""
    plaintext: bool = False  # ldap:// without StartTLS
    skip_verify: bool = False  # accepts any certificate

    def __repr__(self) -> str:
        return f"LdapConfig({self.servers!r})"


def parse_ldap(text: str) -> LdapConfig:
    try:
        config = msgspec.json.decode(text, type=LdapConfig)
    except msgspec.DecodeError as error:
        # Of msgspec's messages, only this one quotes the text.
        known = f"an unknown field (known: {', '.join(LdapConfig.__struct_fields__)})"
        reason = re.sub(r"unknown field .*", known, str(error), flags=re.DOTALL)
        raise ValueError(f"{reason}; use JSON such as {_EXAMPLE}") from None
    if mistakes := find_mistakes(config):
        raise ValueError("; ".join(f"{field} {advice}" for field, advice in mistakes.items()))
    return config


def find_mistakes(config: LdapConfig) -> dict[str, str]:
    """Returns advice by field. It quotes no value, because the password may be in the wrong place."""
    found = {}
    if not config.servers or not all(map(_is_server, config.servers)):
        found["servers"] = "must list URLs such as ldaps://ldap.example.com or ldap://10.0.0.5:389"
    if not is_dn(config.lookup_dn) and not _ACTIVE_DIRECTORY_ACCOUNT.fullmatch(config.lookup_dn):
        found["lookup_dn"] = (
            "must be a DN such as cn=holdfast,dc=example,dc=com, "
            "or for Active Directory USER@DOMAIN or DOMAIN\\USER"
        )
    if not config.user_bases or not all(map(is_dn, config.user_bases)):
        found["user_bases"] = "must list DNs such as ou=people,dc=example,dc=com"
    user_filter, group_filter = config.user_filter, config.group_filter
    if not _is_parenthesized(user_filter) or "%s" not in user_filter or "%d" in user_filter:
        found["user_filter"] = (
            "must be one filter in balanced parentheses, with %s for the user name and without %d, "
            "such as (uid=%s)"
        )
    if config.group_bases or group_filter:
        if not config.group_bases or not all(map(is_dn, config.group_bases)):
            found["group_bases"] = (
                "must list DNs such as ou=groups,dc=example,dc=com if users have groups"
            )
        if not _is_parenthesized(group_filter) or not re.search("%[sd]", group_filter):
            found["group_filter"] = (
                "must be one filter in balanced parentheses, with %d for the user's DN or %s for the user name, "
                "such as (member=%d), if users have groups"
            )
    return found


def _is_server(url: str) -> bool:
    match = _SERVER.fullmatch(url)
    return match is not None and 0 < int(match[1] or 1) < 65536


def _is_parenthesized(text: str) -> bool:
    """A parenthesis in a value is written as \\28 or \\29 (RFC 4515), so each one counts."""
    depth = 0
    for position, character in enumerate(text, 1):
        depth += (character == "(") - (character == ")")
        if depth <= 0:
            return position == len(text) > 1
    return False
