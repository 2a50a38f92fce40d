"""Handlers for ListObjects, ListObjectsV2 and ListObjectVersions."""

from __future__ import annotations

from collections.abc import Callable
from itertools import compress
from operator import not_

import msgspec

from node.api.s3.handlers import listing_metadata
from node.api.s3.messages import codec
from node.api.s3.response_fields import (
    parse_version_id,
    render_checksum_algorithm_and_type,
    render_owner,
)
from node.api.s3.types import Reply, Request, xml_reply
from node.base import limits
from node.base.errors import CodedError
from node.base.model.cold_storage import storage_class
from node.base.model.listings import (
    ListedObject,
    ListedVersion,
    ListRequest,
    ObjectListing,
)
from node.base.model.versions import client_visible_id
from node.base.xml_writer import Xml, elements, render_rows

_VERSION_IDENTITY = (
    "<Key>%s</Key><VersionId>%s</VersionId><IsLatest>%s</IsLatest><LastModified>%s</LastModified>"
)


class ListQuery(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The query parameters that all listings share."""

    prefix: str
    delimiter: str
    limit: int
    encoding_type: str | None
    encode: Callable[[str], str]  # applies the encoding type to a key
    with_metadata: bool = False

    def page_after(self, key: str, version_or_upload_id: str = "") -> ListRequest:
        return ListRequest(
            prefix=self.prefix,
            delimiter=self.delimiter,
            after=key,
            after_id=version_or_upload_id,
            limit=self.limit,
            with_records=self.with_metadata,
            may_truncate=True,
        )

    def render_prefixes(self, prefixes: tuple[str, ...]) -> list[Xml]:
        template = "<CommonPrefixes><Prefix>%s</Prefix></CommonPrefixes>"
        return render_rows(template, [*map(self.encode, prefixes)]) if prefixes else []


def parse_list_query(request: Request, limit_name: str = "max-keys") -> ListQuery:
    query = request.query
    encoding = query.get("encoding-type", "")
    if encoding and encoding.lower() != "url":
        raise CodedError(
            "InvalidArgument",
            "Invalid Encoding Method specified in Request",
            ArgumentName="encoding-type",
            ArgumentValue=encoding[:100],
        )
    text = query.get(limit_name) or str(limits.MAX_LIST_KEYS)
    limit = codec.parse_integer(text, limit_name, 0, 2**31 - 1)
    return ListQuery(
        prefix=query.get("prefix", ""),
        delimiter=query.get("delimiter", ""),
        limit=min(limit, limits.MAX_LIST_KEYS),
        encoding_type="url" if encoding else None,
        encode=codec.percent_encode if encoding else str,
    )


def _parse_query_with_metadata(request: Request) -> ListQuery:
    params = parse_list_query(request)
    if not listing_metadata.is_requested(request):
        return params
    limit = min(params.limit, listing_metadata.MAX_KEYS)
    return msgspec.structs.replace(params, limit=limit, with_metadata=True)


async def _fetch_page(request: Request, params: ListQuery, after: str) -> ObjectListing:
    if params.limit == 0:
        await request.store.head_bucket(request.bucket, deadline=request.deadline)
        return ObjectListing(objects=(), common_prefixes=(), next_after=None)
    return await request.store.list_objects(
        request.bucket, params.page_after(after), deadline=request.deadline
    )


def _render_object_entries(
    objects: tuple[ListedObject, ...],
    params: ListQuery,
    owner: bool,
    details: list[Xml] | None = None,
) -> list[Xml]:
    return render_rows(
        "<Contents><Key>%s</Key><LastModified>%s</LastModified><ETag>&quot;%s&quot;</ETag>%s"
        "<Size>%s</Size>%s<StorageClass>%s</StorageClass>%s</Contents>",
        [*map(params.encode, [one.key for one in objects])],
        [codec.format_iso_date(one.mtime_ns) for one in objects],
        [one.etag for one in objects],
        [render_checksum_algorithm_and_type(one.checksums) for one in objects],
        [f"{one.size}" for one in objects],
        [render_owner(one.owner) for one in objects] if owner else [""] * len(objects),
        [one.storage_class or "STANDARD" for one in objects],
        details or [""] * len(objects),
    )


async def list_objects(request: Request) -> Reply:
    params = parse_list_query(request)
    marker = request.query.get("marker", "")
    page = await _fetch_page(request, params, marker)
    after = page.next_after
    # Without a delimiter, S3 omits NextMarker and clients continue after the last key. A page that ended among
    # deleted keys needs it nevertheless.
    is_implied = not params.delimiter and page.objects and page.objects[-1].key == after
    next_marker = None if after is None or is_implied else params.encode(after)
    summary = elements(
        Name=request.bucket,
        Prefix=params.encode(params.prefix),
        Marker=params.encode(marker),
        Delimiter=params.encode(params.delimiter) or None,
        EncodingType=params.encoding_type,
        NextMarker=next_marker,
        MaxKeys=params.limit,
        IsTruncated=after is not None,
    )
    contents = _render_object_entries(page.objects, params, owner=True)
    prefixes = params.render_prefixes(page.common_prefixes)
    return xml_reply("ListBucketResult", summary, contents, prefixes)


async def list_objects_v2(request: Request) -> Reply:
    params = _parse_query_with_metadata(request)
    query = request.query
    start_after = query.get("start-after", "")
    token = query.get("continuation-token")
    after = codec.parse_continuation_token(token) if token is not None else start_after
    page = await _fetch_page(request, params, after)
    last = page.next_after
    next_token = None if last is None else codec.encode_continuation_token(last)
    summary = elements(
        Name=request.bucket,
        Prefix=params.encode(params.prefix),
        StartAfter=params.encode(start_after) or None,
        Delimiter=params.encode(params.delimiter) or None,
        EncodingType=params.encoding_type,
        ContinuationToken=token,
        NextContinuationToken=next_token,
        KeyCount=len(page.objects) + len(page.common_prefixes),
        MaxKeys=params.limit,
        IsTruncated=next_token is not None,
    )
    fetch_owner = query.get("fetch-owner", "").lower() == "true"
    details = None
    if params.with_metadata:
        entries = [(one.key, "", one.record) for one in page.objects]
        details = await listing_metadata.render_details(request, entries)
    contents = _render_object_entries(page.objects, params, fetch_owner, details)
    prefixes = params.render_prefixes(page.common_prefixes)
    return xml_reply("ListBucketResult", summary, contents, prefixes)


async def list_versions(request: Request) -> Reply:
    params = _parse_query_with_metadata(request)
    marker = request.query.get("key-marker", "")
    version_marker = request.query.get("version-id-marker", "")
    if version_marker and not marker:
        raise CodedError(
            "InvalidArgument", "A version-id marker cannot be specified without a key marker."
        )
    page = await request.store.list_versions(
        request.bucket,
        params.page_after(marker, parse_version_id(version_marker or None)),
        deadline=request.deadline,
    )
    info = await request.load_bucket_info()
    next_key = params.encode(page.next_key) if page.next_key else None
    summary = elements(
        Name=request.bucket,
        Prefix=params.encode(params.prefix),
        KeyMarker=params.encode(marker),
        Delimiter=params.encode(params.delimiter) or None,
        EncodingType=params.encoding_type,
        VersionIdMarker=version_marker,
        NextKeyMarker=next_key,
        NextVersionIdMarker=(next_key and page.next_version) or None,
        MaxKeys=params.limit,
        IsTruncated=next_key is not None,
    )
    details = None
    if params.with_metadata:
        entries = [(v.key, v.version_id, v.record) for v in page.versions if not v.is_delete_marker]
        details = await listing_metadata.render_details(request, entries)
    versions = _render_versions(page.versions, params, info.owner, details)
    prefixes = params.render_prefixes(page.common_prefixes)
    return xml_reply("ListVersionsResult", summary, versions, prefixes)


def _render_versions(
    listed: tuple[ListedVersion, ...],
    params: ListQuery,
    bucket_owner: str,
    details: list[Xml] | None,
) -> list[Xml]:
    def identity(entries: list[ListedVersion]) -> tuple[list[str], ...]:
        return (
            [*map(params.encode, [one.key for one in entries])],
            [client_visible_id(one.record) for one in entries],
            ["true" if one.is_latest else "false" for one in entries],
            [codec.format_iso_date(one.record.mtime_ns) for one in entries],
        )

    is_marker = [one.is_delete_marker for one in listed]
    markers = [*compress(listed, is_marker)]
    versions = [*compress(listed, map(not_, is_marker))]
    marker_rows = render_rows(
        f"<DeleteMarker>{_VERSION_IDENTITY}%s</DeleteMarker>",
        *identity(markers),
        [render_owner(one.owner or bucket_owner) for one in markers],
    )
    version_rows = render_rows(
        f"<Version>{_VERSION_IDENTITY}<ETag>&quot;%s&quot;</ETag>%s<Size>%s</Size>%s"
        "<StorageClass>%s</StorageClass>%s</Version>",
        *identity(versions),
        [one.record.etag for one in versions],
        [render_checksum_algorithm_and_type(one.record.checksums) for one in versions],
        [f"{one.record.size}" for one in versions],
        [render_owner(one.owner) for one in versions],
        [storage_class(one.record) for one in versions],
        details or [""] * len(versions),
    )
    next_marker, next_version = iter(marker_rows), iter(version_rows)
    return [next(next_marker if marker else next_version) for marker in is_marker]
