"""Reads a user's name, id and state from their entry, in the attributes of the common servers."""

from __future__ import annotations

import uuid
from collections.abc import Iterable

import sansldap

from iam.distinguished_names import fold_dn, is_dn
from node.runtime.ldap.filters import NameAttribute
from node.runtime.ldap.interface import LdapUserRefused

MAX_NAME_CHARS = 256
_ID_ATTRIBUTES = ("entryUUID", "objectGUID", "nsUniqueId", "ipaUniqueID")
USER_ATTRIBUTES = (
    *_ID_ATTRIBUTES,
    *("userAccountControl", "accountExpires", "pwdAccountLockedTime", "nsAccountLock"),
)
_ACCOUNT_DISABLED = 2  # a bit of userAccountControl
_WINDOWS_EPOCH_S = -11_644_473_600  # accountExpires counts steps of 100 ns from the year 1601

Entry = sansldap.SearchResultEntry


def is_valid_name(name: str) -> bool:
    has_control = any(c < " " or "\x7f" <= c <= "\x9f" or "\ud800" <= c <= "\udfff" for c in name)
    return bool(name.strip()) and len(name) <= MAX_NAME_CHARS and not has_control


def get_dn(entry: Entry) -> str:
    if not is_dn(entry.object_name):
        raise LdapUserRefused(f"the DN {entry.object_name[:200]!r} is malformed or too long")
    return entry.object_name


def find_name(entry: Entry, attributes: Iterable[NameAttribute]) -> str | None:
    """Returns the server's spelling. Of several values, the one in the DN wins, so a new alias changes nothing."""
    dn = fold_dn(get_dn(entry))
    for attribute, pattern in attributes:
        texts = [value.decode(errors="replace") for value in _get_values(entry, attribute)]
        texts.sort(key=lambda text: (not dn.startswith(f"{attribute}={text},".lower()), text))
        for text in filter(is_valid_name, texts):
            if match := pattern.fullmatch(text):
                return match[1]
    return None


def get_unique_id(entry: Entry) -> str:
    for attribute in _ID_ATTRIBUTES:
        for value in _get_values(entry, attribute):
            if attribute == "objectGUID" and len(value) == 16:
                return str(uuid.UUID(bytes_le=value))
            return value.decode(errors="backslashreplace").lower()
    return ""


def is_disabled(entry: Entry, now_s: float) -> bool:
    """A lockout after wrong passwords does not count, or anyone could stop another user's keys."""
    try:
        flags = [int(value) for value in _get_values(entry, "userAccountControl")]
        ends = [int(value) for value in _get_values(entry, "accountExpires")]
    except ValueError:
        raise LdapUserRefused(f"the account state of {get_dn(entry)} is malformed") from None
    return (
        any(each & _ACCOUNT_DISABLED for each in flags)
        or any(0 < end <= (now_s - _WINDOWS_EPOCH_S) * 1e7 for end in ends)
        or any(v.startswith(b"00000101") for v in _get_values(entry, "pwdAccountLockedTime"))
        or any(v.lower() == b"true" for v in _get_values(entry, "nsAccountLock"))
    )


def _get_values(entry: Entry, attribute: str) -> list[bytes]:
    name = attribute.lower()
    return [v for each in entry.attributes if each.name.lower() == name for v in each.values]
