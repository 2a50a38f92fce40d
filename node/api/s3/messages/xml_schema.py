"""Validates the element structure of S3's XML configuration documents, and serializes them for storage.

A grammar lists the children of each element: `?` at most once, `*` any number, `+` at least once, otherwise exactly
once. An element that is not listed contains text. Unknown elements are rejected, because a client would assume that
they take effect. Documents are stored in a canonical form, independent of namespace prefixes and encoding. Contract
tests compare the grammars with botocore's model.
"""

from __future__ import annotations

from collections.abc import Mapping
from xml.etree.ElementTree import Element

from node.api.s3.messages import xml_bodies
from node.api.s3.messages.codec import NAMESPACE
from node.base import limits, xml_writer
from node.base.errors import CodedError
from node.base.xml_writer import Xml

Grammar = Mapping[str, str]
REFUSED = "..."  # marks an element that S3 defines and Holdfast rejects with 501

XSI = "http://www.w3.org/2001/XMLSchema-instance"
_TYPE = f"{{{XSI}}}type"  # S3's only attribute: the type of a Grantee


def parse_and_validate(data: bytes, root: str, grammar: Grammar) -> Element:
    """Parses and validates a document and returns its root. Raises MalformedXML or NotImplemented."""
    if len(data) > limits.MAX_CONFIGURATION_BYTES:
        raise CodedError(
            "MaxMessageLengthExceeded",
            "Your request was too big.",
            MaxMessageLengthBytes=str(limits.MAX_CONFIGURATION_BYTES),
        )
    element = xml_bodies.parse_xml(data, root)
    _validate_element(element, grammar)
    return element


def _validate_element(element: Element, grammar: Grammar) -> None:
    name = xml_bodies.strip_namespace(element.tag)
    if grammar.get(name) == REFUSED:
        raise CodedError("NotImplemented", f"{name} is not implemented")
    known = {item.rstrip("?*+"): item[-1] for item in grammar.get(name, "").split()}
    counts = dict.fromkeys(known, 0)
    for child in element:
        child_name = xml_bodies.strip_namespace(child.tag)
        if child_name not in known:
            raise xml_bodies.malformed_xml_error(
                f"The element {child_name[:100]} is not allowed in {name}"
            )
        counts[child_name] += 1
        _validate_element(child, grammar)
    for child_name, count in counts.items():
        often = known[child_name]
        if count == 0 and often not in "?*":
            raise xml_bodies.malformed_xml_error(f"{name} has no {child_name}")
        if count > 1 and often not in "*+":
            raise xml_bodies.malformed_xml_error(f"{name} has more than one {child_name}")


def serialize_document(element: Element) -> str:
    return _serialize_element(element, {"xmlns": NAMESPACE}).markup


def _serialize_element(element: Element, attributes: dict[str, str]) -> Xml:
    if _TYPE in element.attrib:
        attributes |= {"xmlns:xsi": XSI, "xsi:type": element.attrib[_TYPE]}
    content = [_serialize_element(child, {}) for child in element] or element.text
    name = xml_bodies.strip_namespace(element.tag)
    return xml_writer.element(name, content, attributes=attributes)


def child_texts(element: Element, name: str) -> list[str]:
    return [child.text or "" for child in xml_bodies.find_children(element, name)]


def first_child_text(element: Element, name: str, default: str = "") -> str:
    return next(iter(child_texts(element, name)), default)
