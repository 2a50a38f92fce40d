"""Parses XML request bodies. Their limits are in node.api.s3.messages.xml_parser."""

from __future__ import annotations

import re
from collections.abc import Iterator, Set
from dataclasses import dataclass
from xml.etree.ElementTree import Element

from node.api.s3.messages import codec
from node.api.s3.messages.xml_parser import MAX_XML_ELEMENTS, parse_untrusted_xml
from node.base import limits
from node.base.config import text_files
from node.base.errors import CodedError
from node.base.model.checksums import ALGORITHMS
from node.base.model.listings import CompletedPart

_BLANKS = b" \t\r\n"
# A common misspelling of UTF-8.
_UTF_8 = re.compile(rb"""\s*<\?xml[^>]{1,80}encoding=["']utf8["']""", re.IGNORECASE)
_OF_DELETED = frozenset({"Key", "VersionId", "ETag"})
_OF_BUCKET = frozenset({"LocationConstraint", "Tags"})
_OF_PART = frozenset({f"Checksum{name}" for name in ALGORITHMS})


def malformed_xml_error(message: str = "") -> CodedError:
    return CodedError(
        "MalformedXML",
        message
        or "The XML you provided was not well-formed or did not validate against our published schema",
    )


def parse_xml(data: bytes, root: str, max_elements: int = MAX_XML_ELEMENTS) -> Element:
    """Returns the document's root element, which must be named `root`. Raises MalformedXML.

    A byte order mark overrides the declared encoding, because editors re-encode files without updating the
    declaration.
    """
    mark = text_files.encoding_from_bom(data)
    misspelt = _UTF_8.match(data) is not None
    try:
        if mark:
            data = data.decode(mark).encode()
        element = parse_untrusted_xml(
            data.lstrip(_BLANKS),  # tolerate blank lines before the declaration
            max_elements=max_elements,
            encoding="utf-8" if mark or misspelt else None,
        )
    except ValueError:
        raise malformed_xml_error() from None
    if strip_namespace(element.tag) != root:
        raise malformed_xml_error()
    return element


def strip_namespace(tag: str) -> str:
    return tag.rpartition("}")[2]


def find_children(element: Element, name: str) -> Iterator[Element]:
    return (child for child in element if strip_namespace(child.tag) == name)


def _child_texts_by_name(element: Element) -> dict[str, str]:
    """Returns the text of each child by name. Raises MalformedXML for a repeated name."""
    found: dict[str, str] = {}
    for child in element:
        name = strip_namespace(child.tag)
        if name in found:
            raise malformed_xml_error()
        found[name] = child.text or ""
    return found


def _reject_unknown_elements(present: Set[str], known: Set[str]) -> None:
    """Rejects unknown elements, because ignoring one could drop a condition that the client relies on."""
    for name in sorted(present - known):
        raise CodedError("NotImplemented", f"{name[:100]} is not implemented")


def parse_location_constraint(data: bytes) -> str:
    if not data.strip():
        return ""
    fields = _child_texts_by_name(parse_xml(data, "CreateBucketConfiguration"))
    for name in ("Location", "Bucket"):
        if name in fields:
            raise CodedError("NotImplemented", "Directory buckets are not implemented")
    _reject_unknown_elements(fields.keys(), _OF_BUCKET)
    return fields.get("LocationConstraint", "").strip()


@dataclass(slots=True)
class DeleteObjectsEntry:
    key: str
    version_id: str
    etag: str


def parse_delete_entries(data: bytes) -> tuple[bool, list[DeleteObjectsEntry]]:
    """Returns the Quiet flag and the 1 to 1,000 entries of a Delete document."""
    # Anyone can send this document, because its keys determine the permissions.
    root = parse_xml(data, "Delete", max_elements=10 * limits.MAX_DELETE_KEYS)
    quiet = any(
        (child.text or "").strip().lower() == "true" for child in find_children(root, "Quiet")
    )
    entries = []
    for child in find_children(root, "Object"):
        fields = _child_texts_by_name(child)
        _reject_unknown_elements(fields.keys(), _OF_DELETED)
        key = fields.get("Key", "")
        if not key:
            raise malformed_xml_error()
        etag = codec.unquote_etag(fields.get("ETag", ""))
        entries.append(DeleteObjectsEntry(key, fields.get("VersionId", "").strip(), etag))
    if not 1 <= len(entries) <= limits.MAX_DELETE_KEYS:
        raise malformed_xml_error()
    return quiet, entries


def parse_completed_parts(data: bytes) -> tuple[CompletedPart, ...]:
    """Returns the parts of a CompleteMultipartUpload document, which must be in ascending order."""
    root = parse_xml(data, "CompleteMultipartUpload")
    parts: list[CompletedPart] = []
    for child in find_children(root, "Part"):
        fields = _child_texts_by_name(child)
        _reject_unknown_elements({name for name in fields if name.startswith("Checksum")}, _OF_PART)
        digits = fields.get("PartNumber", "").strip()
        number = codec.parse_integer(digits, "PartNumber", 1, limits.MAX_PARTS)
        if parts and number <= parts[-1].number:
            raise CodedError(
                "InvalidPartOrder",
                "The list of parts was not in ascending order. Parts must be ordered by part number.",
            )
        etag = codec.unquote_etag(fields.get("ETag", ""))
        if not etag:
            raise malformed_xml_error()
        checksums = {
            algorithm: text.strip()
            for algorithm in ALGORITHMS
            if (text := fields.get(f"Checksum{algorithm}"))
        }
        parts.append(CompletedPart(number=number, etag=etag, checksums=checksums))
    if not parts or len(parts) > limits.MAX_PARTS:
        raise malformed_xml_error()
    return tuple(parts)
