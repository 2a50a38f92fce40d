"""Search filters (RFC 4515) in which %s stands for the user name and %d for the user's DN."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

import sansldap

_MARKER = "\ue000"  # a private character, which is valid only in a value


class NameAttribute(NamedTuple):
    """An attribute that a filter compares with %s. The pattern's first group is the name within a value."""

    name: str
    pattern: re.Pattern[str]


def check_filter(text: str) -> None:
    """Raises ValueError if the filter does not parse, or has %s or %d outside a value."""
    _parse(text, _MARKER, _MARKER)


def build_filter(text: str, username: str, dn: str = "") -> sansldap.LDAPFilter:
    return _parse(text, _escape(username), _escape(dn))


def build_general_filter(text: str, *, needs_attributes: bool) -> sansldap.LDAPFilter:
    """Returns a filter that matches at least what `text` matches for any user.

    Without `needs_attributes`, it also matches an entry that lacks the attributes, such as a group without members.
    """

    def generalize(node: sansldap.LDAPFilter) -> sansldap.LDAPFilter:
        if isinstance(node, sansldap.FilterAnd | sansldap.FilterOr):
            return type(node)(filters=[generalize(each) for each in node.filters])
        if not _has_marker(node):
            return node
        attribute = getattr(node, "attribute", None) if needs_attributes else None
        return sansldap.FilterPresent(attribute=attribute or "objectClass")

    return generalize(_parse(text, _MARKER, _MARKER))


def _has_marker(node: sansldap.LDAPFilter) -> bool:
    return _escape(_MARKER) in str(node).lower()


def list_name_attributes(text: str) -> list[NameAttribute]:
    """Returns them in the filter's order."""
    return list(_iter_name_attributes(_parse(text, _MARKER, "-")))


def _iter_name_attributes(node: sansldap.LDAPFilter) -> Iterator[NameAttribute]:
    if isinstance(node, sansldap.FilterAnd | sansldap.FilterOr):
        for child in node.filters:
            yield from _iter_name_attributes(child)
        return
    if isinstance(node, sansldap.FilterSubstrings):
        parts = [node.initial or b"", *node.any, node.final or b""]
    elif isinstance(
        node, sansldap.FilterEquality | sansldap.FilterApproxMatch | sansldap.FilterExtensibleMatch
    ):
        parts = [node.value]
    else:
        return
    pattern = ".*?".join(re.escape(part.decode(errors="replace")) for part in parts)
    if node.attribute and _MARKER in pattern:
        compiled = re.compile(pattern.replace(_MARKER, "(.+)"), re.IGNORECASE)
        yield NameAttribute(node.attribute, compiled)


def _escape(value: str) -> str:
    return re.sub(rb"[^A-Za-z0-9]", lambda match: b"\\%02x" % match[0][0], value.encode()).decode()


def _parse(text: str, username: str, dn: str) -> sansldap.LDAPFilter:
    values = {"%s": username, "%d": dn}
    filled = re.sub("%[sd]", lambda match: values[match[0]], _standardize(text))
    try:
        return sansldap.LDAPFilter.from_string(filled)
    except RecursionError:
        raise ValueError("The filter is nested too deeply") from None


def _standardize(text: str) -> str:
    """MinIO accepts (!a=b) and ((a=b)), and sansldap does not."""
    text = re.sub(r"\(!([^()]+)\)", r"(!(\1))", text)
    characters, opened = list(text), []
    for position, character in enumerate(text):
        if character == "(":
            opened.append(position)
        elif character == ")":
            if not opened:
                raise ValueError("The parentheses are not balanced")
            start = opened.pop()
            if opened[-1:] == [start - 1] and text.startswith("))", position):
                characters[start] = characters[position] = ""
    if opened:
        raise ValueError("The parentheses are not balanced")
    return "".join(characters)
