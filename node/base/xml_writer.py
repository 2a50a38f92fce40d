"""Builds XML documents. Every string is escaped, and only an `Xml` value is inserted as markup.

Element names, attribute names and row templates are not escaped, so they must not come from unvalidated input.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import repeat
from operator import attrgetter
from typing import LiteralString, cast

import msgspec

DECLARATION = '<?xml version="1.0" encoding="UTF-8"?>\n'
_SPECIAL = re.compile("[&<>\"'\x00-\x1f\x7f\ufffe\uffff]")
_NAMED = {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;", "'": "&#39;"}
# UTF-8 bytes that are not part of any special character. 0xEF starts U+FFFE and U+FFFF.
_PLAIN_BYTES = bytes(byte for byte in range(0x20, 0x100) if byte not in b"&<>\"'\x7f\xef")
_MARKUP = attrgetter("markup")
_FEW_ROWS = 5  # up to this many, escaping each value is faster than scanning columns
_ILLEGAL = re.compile("[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")


class Xml(msgspec.Struct, frozen=True, gc=False):
    """A fragment of XML that is already escaped. Construct it directly only from stored output of this module."""

    markup: str

    def encode(self, prolog: str = DECLARATION) -> bytes:
        return (prolog + self.markup).encode("utf-8", "replace")


type Content = Xml | list[Xml] | str | int | None
EMPTY = Xml("")


def escape(text: str) -> str:
    """Escapes text. As in S3, control characters become character references."""
    if _SPECIAL.search(text) is None:
        return text
    return _SPECIAL.sub(lambda found: _NAMED.get(found[0]) or f"&#x{ord(found[0]):X};", text)


def replace_illegal_characters(text: str) -> str:
    """Replaces the characters that XML 1.0 forbids, even as references, with U+FFFD."""
    return _ILLEGAL.sub("\ufffd", text)


def _serialize(content: Content) -> str:
    if type(content) is int:
        return f"{content}"
    if type(content) is bool:
        return "true" if content else "false"
    if isinstance(content, Xml):
        return content.markup
    if isinstance(content, str):
        return escape(content)
    if isinstance(content, list):
        return "".join(map(_MARKUP, content))
    return "" if content is None else f"{content:d}"


def join(*content: Content) -> Xml:
    return Xml("".join(map(_serialize, content)))


def element(name: str, *content: Content, attributes: Mapping[str, str] | None = None) -> Xml:
    start = name
    for attribute, value in attributes.items() if attributes else ():
        start += f' {attribute}="{escape(value)}"'
    return Xml(f"<{start}>{''.join(map(_serialize, content))}</{name}>")


def encode_document(root: str, namespace: str, content: Iterable[Content]) -> bytes:
    """Returns the bytes of a complete document, with less overhead than `element`."""
    markup = _document_start(root, namespace)
    for item in content:
        markup += item.markup if type(item) is Xml else _serialize(item)
    return f"{markup}</{root}>".encode("utf-8", "replace")


@lru_cache(maxsize=256)
def _document_start(root: str, namespace: str) -> str:
    return f'{DECLARATION}<{root} xmlns="{escape(namespace)}">'


def elements(**values: Content) -> Xml:
    """Returns one element for each argument that is not None, in argument order."""
    markup = ""
    for name, value in values.items():
        if value is None:
            continue
        if type(value) is not str or _SPECIAL.search(value):
            markup += f"<{name}>{_serialize(value)}</{name}>"
        else:  # plain text, the usual case
            markup += f"<{name}>{value}</{name}>"
    return Xml(markup)


def render_rows(template: LiteralString, *columns: Sequence[str] | Sequence[Xml]) -> list[Xml]:
    """Fills each %s of `template` from one column, once per row. For listings, where `elements` is too slow."""
    count = len(columns[0])
    if count <= _FEW_ROWS:
        return (
            [*map(_fill_row_template, repeat(template), zip(*columns, strict=True))]
            if count
            else []
        )
    first, *literals = template.split("%s")
    parts: list[Iterable[str]] = [repeat(first, count)]
    for values, literal in zip(columns, literals, strict=True):
        parts += _escape_column(values), repeat(literal, count)
    return [*map(Xml, map("".join, zip(*parts, strict=True)))]


def _fill_row_template(template: str, row: Iterable[str | Xml]) -> Xml:
    texts = []
    for value in row:
        if isinstance(value, Xml):
            texts.append(value.markup)
        else:
            texts.append(value if value.isalnum() else escape(value))
    return Xml(template % tuple(texts))


def _escape_column(values: Sequence[str] | Sequence[Xml]) -> Sequence[str]:
    if isinstance(values[0], Xml):
        return [value.markup for value in cast("Sequence[Xml]", values)]
    texts = cast("Sequence[str]", values)
    # One scan of the whole column is much cheaper than one for each value.
    if "".join(texts).encode("utf-8", "replace").translate(None, _PLAIN_BYTES):
        return [*map(escape, texts)]
    return texts
