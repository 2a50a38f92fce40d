"""Compares the distinguished names (DNs) of LDAP entries, which have many spellings (RFC 4514)."""

from __future__ import annotations

import re
import unicodedata

from .errors import InvalidName
from .sized_cache import sized_cache

MAX_DN_CHARS = 2048
_ATTRIBUTE = re.compile(
    r" *([A-Za-z][A-Za-z0-9-]*|[0-9]+(?:\.[0-9]+)+) *= *((?:[^,+\\]|\\.)*)([,+]|\Z)", re.DOTALL
)
_UNIT = re.compile(rb"\\[0-9A-Fa-f]{2}|\\.|.", re.DOTALL)
_SPECIAL = re.compile(r'[",+;<>\\]|\A[ #]| \Z')


def _estimate_bytes(text: str) -> int:
    return 200 + 4 * len(text)


@sized_cache(8192, _estimate_bytes)  # many users have the same groups
def normalize_dn(text: str) -> str:
    """Returns one spelling, with the attribute names in lower case. Raises InvalidName."""
    names: list[str] = []
    parts: list[str] = []
    position, separator = 0, ","
    while separator:
        match = _ATTRIBUTE.match(text, position) if len(text) <= MAX_DN_CHARS else None
        if match is None or (value := _unescape(match[2])) is None:
            raise InvalidName(
                "DN",
                text[:200],
                f"{text[:200]!r} is not a DN such as uid=ann,ou=people,dc=example,dc=com",
            )
        escaped = _SPECIAL.sub(r"\\\g<0>", value)
        parts.append(f"{match[1].lower()}={escaped}")
        position, separator = match.end(), match[3]
        if separator != "+":
            names.append("+".join(sorted(parts, key=str.lower)))
            parts = []
    return ",".join(names)


def fold_dn(text: str) -> str:
    """Returns a text that is equal for the spellings of one DN. Raises InvalidName.

    It folds less than most servers do, because two entries must never share their policies.
    """
    return unicodedata.normalize("NFC", normalize_dn(text)).lower()


def escape_non_ascii(dn: str) -> str:
    """Returns MinIO's spelling of a normalized DN."""
    return re.sub("[^ -~]", lambda match: "".join(f"\\{b:02x}" for b in match[0].encode()), dn)


def is_dn(text: str) -> bool:
    try:
        normalize_dn(text)
    except InvalidName:
        return False
    return True


def is_within(dn: str, base: str) -> bool:
    """Returns whether an entry is `base` or below it. Raises InvalidName."""
    suffix = _split(fold_dn(base))
    return _split(fold_dn(dn))[-len(suffix) :] == suffix


def _split(normalized: str) -> list[str]:
    return re.findall(r"(?:[^,\\]|\\.)+", normalized, re.DOTALL)


def _unescape(value: str) -> str | None:
    """Returns None if the value is not UTF-8."""
    try:
        units = _UNIT.findall(value.encode())
        while units and units[-1] == b" ":
            units.pop()
        return b"".join(
            bytes.fromhex(unit[1:].decode()) if len(unit) == 3 else unit[-1:] for unit in units
        ).decode()
    except UnicodeError:
        return None
