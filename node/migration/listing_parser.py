"""Parses the responses of ListObjectVersions and ListObjectsV2. No I/O."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import unquote_plus
from xml.etree.ElementTree import Element

from node.api.s3.messages.codec import unquote_etag
from node.api.s3.messages.xml_parser import parse_untrusted_xml
from node.base.errors import TargetFailed
from node.base.limits import MAX_BUCKETS
from node.migration.source_versions import SourceVersion

Markers = tuple[tuple[str, str], ...]


@dataclass(frozen=True, slots=True, kw_only=True)
class ListingResponse:
    """One parsed listing response, with its entries in the source's order.

    `markers` are the query parameters that request the next page, or None on the last page. Their values are opaque:
    MinIO's NextKeyMarker, for example, is not a key.
    """

    versions: tuple[SourceVersion, ...]
    prefixes: tuple[str, ...]
    markers: Markers | None

    @property
    def keys_and_prefixes(self) -> list[str]:
        return [*(one.key for one in self.versions), *self.prefixes]


def parse_xml(data: bytes) -> Element:
    """Raises TargetFailed if the data is not XML, such as a proxy's error page or a response that was cut off."""
    try:
        root = parse_untrusted_xml(data, max_elements=5 * MAX_BUCKETS)  # the longest listing
    except ValueError:
        raise TargetFailed("returned a response that is not XML") from None
    return root


def parse_page(data: bytes, *, with_versions: bool) -> ListingResponse:
    """Raises TargetFailed unless the response states whether and where the listing continues."""
    root = parse_xml(data)
    fields = _child_text_by_tag(root)
    truncated = fields.get("IsTruncated", "").strip().lower()
    if truncated not in ("true", "false"):
        raise TargetFailed("returned a listing that does not say whether it is complete")
    decode = unquote_plus if fields.get("EncodingType") == "url" else str
    wanted = ("Version", "DeleteMarker") if with_versions else ("Contents",)
    versions, prefixes = [], []
    for element in root:
        if (name := _tag_without_namespace(element)) in wanted:
            entry = _child_text_by_tag(element)
            versions.append(
                _parse_version(entry, decode(entry.get("Key", "")), name == "DeleteMarker")
            )
        elif name == "CommonPrefixes":
            prefixes += [
                decode(one.text or "") for one in element if _tag_without_namespace(one) == "Prefix"
            ]
    markers: Markers | None = None
    if truncated == "true":
        if with_versions:
            markers = (
                ("key-marker", decode(fields.get("NextKeyMarker", ""))),
                ("version-id-marker", fields.get("NextVersionIdMarker", "")),
            )
        else:
            markers = (("continuation-token", fields.get("NextContinuationToken", "")),)
        if not markers[0][1]:
            raise TargetFailed("truncated a listing without a continuation marker")
    return ListingResponse(versions=tuple(versions), prefixes=tuple(prefixes), markers=markers)


def _parse_version(fields: dict[str, str], key: str, is_marker: bool) -> SourceVersion:
    if not key:
        raise TargetFailed("listed an object without a key")
    return SourceVersion(
        key=key,
        version=fields.get("VersionId", ""),
        etag=unquote_etag(fields.get("ETag", "")),
        size=parse_integer(fields.get("Size") or "0"),
        mtime_ns=parse_time_ns(fields.get("LastModified", "")),
        is_marker=is_marker,
        is_latest=fields.get("IsLatest", "").lower() != "false",
        storage_class=fields.get("StorageClass", ""),
    )


def parse_integer(text: str) -> int:
    """Parses a size or a count. Raises TargetFailed if the text is not one."""
    if not (text.isascii() and text.strip().isdigit() and len(text) <= 20):
        raise TargetFailed(f"returned an invalid number: {text[:40]!r}")
    return int(text)


def parse_time_ns(text: str) -> int:
    """Parses an ISO date without rounding it."""
    try:
        when = datetime.fromisoformat(text)
    except ValueError:
        raise TargetFailed(f"returned an invalid date: {text[:40]!r}") from None
    when = when if when.tzinfo else when.replace(tzinfo=UTC)
    return int(when.timestamp()) * 1_000_000_000 + when.microsecond * 1000


def _tag_without_namespace(element: Element) -> str:
    return element.tag.rpartition("}")[2]


def _child_text_by_tag(element: Element) -> dict[str, str]:
    return {_tag_without_namespace(child): child.text or "" for child in element}
