"""Parses untrusted XML in memory and time that are proportional to its size."""

from __future__ import annotations

from xml.etree.ElementTree import Element, ParseError, TreeBuilder

from defusedxml.ElementTree import DefusedXMLParser

from node.base.limits import KIB

MAX_XML_ELEMENTS = 65_536  # including attributes and namespace declarations
MAX_XML_DEPTH = 16
MAX_TAG_BYTES = 8 * KIB  # a tag with its attributes, or a comment
MAX_NAME_CHARACTERS = 1024 * KIB  # of all different names; each repeats its namespace
_MAX_NAMESPACE_CHARACTERS = 256


class _LimitedTreeBuilder(TreeBuilder):
    def __init__(self, max_elements: int) -> None:
        super().__init__()
        self._left = max_elements
        self._depth = 0
        self._names: set[str] = set()
        self._name_characters = 0

    def start_ns(self, prefix: str, uri: str, /) -> None:
        self._left -= 1
        if len(uri) > _MAX_NAMESPACE_CHARACTERS:
            raise ValueError("a namespace is too long")

    def start(self, tag: str, attrs: dict[str, str], /) -> Element:
        self._left -= 1 + len(attrs)
        self._depth += 1
        if self._left < 0 or self._depth > MAX_XML_DEPTH:
            raise ValueError("more elements or deeper nesting than any valid S3 document")
        if attrs or tag not in self._names:
            new = {tag, *attrs} - self._names
            self._names |= new
            self._name_characters += sum(map(len, new))
            if self._name_characters > MAX_NAME_CHARACTERS:
                raise ValueError("too many different names")
        return super().start(tag, attrs)

    def end(self, tag: str, /) -> Element:
        self._depth -= 1
        return super().end(tag)


def parse_untrusted_xml(
    data: bytes, *, max_elements: int = MAX_XML_ELEMENTS, encoding: str | None = None
) -> Element:
    """Returns the root element. Raises ValueError if the document is malformed, has a DOCTYPE or exceeds a limit."""
    parser = DefusedXMLParser(
        target=_LimitedTreeBuilder(max_elements), encoding=encoding, forbid_dtd=True
    )
    try:
        # Expat expands all attributes of a tag before it reports any, so it must never see the end of a huge one.
        for start in range(0, len(data), MAX_TAG_BYTES):
            if start - parser.parser.CurrentByteIndex > MAX_TAG_BYTES:
                raise ValueError("a tag or comment is too long")
            parser.feed(data[start : start + MAX_TAG_BYTES])
        root: Element = parser.close()
    except (ParseError, LookupError) as error:
        raise ValueError(str(error)) from None
    finally:
        vars(parser).clear()  # after an error, a reference cycle would keep the partial tree
    return root
