"""What ListObjectVersions and ListObjectsV2 answer, as values. Endpoints differ in small things; see each remark."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from urllib.parse import unquote_plus
from xml.etree.ElementTree import Element, ParseError

from defusedxml.ElementTree import fromstring

from node.errors import TargetFailed
from node.migration.source_versions import SourceVersion
from node.s3.messages.codec import strip_etag


@dataclass(frozen=True, slots=True, kw_only=True)
class RawPage:
    """`next_key` None: it was the last one."""

    versions: tuple[SourceVersion, ...]
    prefixes: tuple[str, ...] = ()
    next_key: str | None = None
    next_version: str = ""


def document(data: bytes) -> Element:
    """TargetFailed where it is none: a proxy in between, or an answer that was cut off."""
    try:
        root: Element = fromstring(data)
    except ParseError:
        raise TargetFailed("answered with something that is no XML document") from None
    return root


def page_of(data: bytes, *, with_versions: bool) -> RawPage:
    root = document(data)
    decode = unquote_plus if _text(root, "EncodingType") == "url" else str
    names = ("Version", "DeleteMarker") if with_versions else ("Contents",)
    found = [
        _version(element, decode(_text(element, "Key")))
        for element in root
        if element.tag.rpartition("}")[2] in names
    ]
    # Delete markers stand among the versions, or all behind them.
    versions = tuple(sorted(found, key=lambda one: one.key.encode()))
    prefixes = tuple(decode(_text(one, "Prefix")) for one in root.iterfind("{*}CommonPrefixes"))
    if _text(root, "IsTruncated").lower() != "true":
        return RawPage(versions=versions, prefixes=prefixes)
    last = max([one.key for one in versions] + list(prefixes), key=str.encode, default="")
    following = decode(_text(root, "NextKeyMarker")) or last
    if not following:
        raise TargetFailed("cut a listing off without saying where it goes on")
    version = _text(root, "NextVersionIdMarker")
    return RawPage(versions=versions, prefixes=prefixes, next_key=following, next_version=version)


def _version(element: Element, key: str) -> SourceVersion:
    return SourceVersion(
        key=key,
        version=_text(element, "VersionId"),
        etag=strip_etag(_text(element, "ETag")),
        size=int(_text(element, "Size") or 0),
        mtime_ns=time_ns(_text(element, "LastModified")),
        is_marker=element.tag.endswith("DeleteMarker"),
        is_latest=_text(element, "IsLatest").lower() != "false",
    )


def time_ns(text: str) -> int:
    """Of an ISO date, exact to what it says."""
    try:
        when = datetime.fromisoformat(text)
    except ValueError:
        raise TargetFailed(f"names a date that is none: {text[:40]!r}") from None
    when = when if when.tzinfo else when.replace(tzinfo=UTC)
    return int(when.timestamp()) * 1_000_000_000 + when.microsecond * 1000


def _text(element: Element, name: str) -> str:
    return (element.findtext(f"{{*}}{name}") or "").strip("\n")
