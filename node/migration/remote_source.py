"""Read-only client for the source bucket of a migration: lists versions and reads their metadata and data.

An object is read with one request per range, so every wait has a timeout and a failure costs one range. The ETag of
each response is checked, so the bytes of two versions never mix. Background work retries after 503 SlowDown; a read
for a client does not. A circuit breaker keeps requests from waiting for an offline source.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial

from node.api.s3.messages.codec import unquote_etag
from node.api.s3.messages.headers import INCOMPLETE_METADATA
from node.base.errors import CodedError, TargetFailed
from node.base.limits import MIB
from node.base.protocol import record as records
from node.base.protocol.record import Part, Record
from node.migration.listing_parser import parse_xml
from node.migration.source import (
    MIGRATION_RANGE_BYTES,
    Source,
    SourceChanged,
    SourceReader,
    StepFactory,
)
from node.migration.source_lister import PLAIN, SourceLister
from node.migration.source_metadata import (
    record_from_headers,
    unsupported_attributes,
    with_original_encryption,
)
from node.migration.source_parts import discover_parts, part_count_from_etag
from node.migration.source_versions import SourceVersion
from node.runtime.network.http_client import HttpResponse
from node.services.remote_s3.client import (
    AmbiguousRemoteError,
    Pairs,
    RemoteBucket,
    error_from_response,
)

_GONE = (404, 405, 412)  # the listed version was deleted or replaced
_DENIED = b"<Code>AccessDenied</Code>"
_ABSENT = ("NoSuchKey", "NoSuchVersion")
_DELETE_MARKER = "x-amz-delete-marker"
_SETTING_BYTES = 8 * MIB  # for an unknown subresource, SeaweedFS returns a page of the listing
_WITH_CHECKSUM = {"x-amz-checksum-mode": "ENABLED"}


class SourceBucket(Source):
    """A bucket at a remote target."""

    def __init__(
        self,
        name: str,
        bucket: RemoteBucket,
        copy_back: RemoteBucket,
        versioned: bool,
        step: StepFactory,
    ) -> None:
        """`copy_back` is the client for writes, which does not retry. `versioned` includes suspended versioning.
        Each range of a large object is read within a `step`.
        """
        self.name = name
        self.bucket = bucket
        self.copy_back = copy_back
        self.versioned = versioned
        self.restores_originals = False  # describe a replica with the encryption of its original
        self._step = step
        self.lister = SourceLister(name, bucket, versioned)

    async def open(self, version: SourceVersion) -> SourceReader:
        """A small object costs one request. A large one starts with a HEAD, because a range has no checksum."""
        is_small = version.size <= MIGRATION_RANGE_BYTES
        method = "GET" if is_small else "HEAD"
        response = await self._request_object(method, version, _WITH_CHECKSUM)
        if is_small and len(response.body) != version.size:
            raise SourceChanged()
        record = await self._build_record(version, response.headers)
        lost = unsupported_attributes(response.headers)
        return SourceReader(self, version, record, 0, version.size, response.body, lost)

    async def can_read(self, version: SourceVersion) -> bool:
        response = await self._send_request(version, "HEAD", (), {})
        return response.status not in (401, 403)

    async def fetch_metadata(self, version: SourceVersion) -> Record:
        response = await self._request_object("HEAD", version, _WITH_CHECKSUM)
        record = await self._build_record(version, response.headers)
        return records.replace(record, parts=await self.fetch_parts(version))

    async def fetch_parts(self, version: SourceVersion) -> tuple[Part, ...]:
        count = part_count_from_etag(version.etag)
        if not count:
            return ()
        return await discover_parts(partial(self._send_request, version), version.size, count)

    def check_other_etag_allowed(self, version: SourceVersion) -> None:
        """Always allows it: the server has verified the data, and some make their ETags up."""

    async def read_range(self, version: SourceVersion, start: int, end: int) -> bytes:
        headers = {"range": f"bytes={start}-{end - 1}"}
        async with self._step():
            response = await self._request_object("GET", version, headers)
        if len(response.body) != end - start:
            raise SourceChanged()
        return response.body

    async def has_version(self, key: str, version: str) -> bool:
        """Sends a GET, because the 404 of a HEAD may also mean a missing bucket or a proxy error."""
        query = (("versionId", version),) if version else ()
        response = await self.bucket.send_request("GET", key, query, {"range": "bytes=0-0"})
        if response.status in (200, 206, 405, 416):  # 405: a delete marker; 416: an empty object
            return True
        error = error_from_response(response)
        if response.status == 404 and isinstance(error, CodedError) and error.code in _ABSENT:
            return bool(version) and response.headers.get(_DELETE_MARKER) == "true"
        if isinstance(error, AmbiguousRemoteError):
            raise CodedError("AccessDenied", str(error))
        raise error

    async def fetch_setting(self, subresource: str) -> HttpResponse:
        query = ((subresource, ""),)
        return await self.bucket.send_request("GET", "", query, max_bytes=_SETTING_BYTES)

    async def fetch_quota(self) -> HttpResponse:
        return await self.bucket.send_minio_admin_request("get-bucket-quota")

    async def is_minio(self) -> bool:
        """A proxy replaces the Server header, but passes on the headers in which MinIO explains a failed HEAD."""
        query = (("versionId", "invalid"),)
        headers = (await self.bucket.send_request("HEAD", "holdfast-probe", query)).headers
        return headers.get("server") == "MinIO" or "x-minio-error-code" in headers

    async def _send_request(
        self, version: SourceVersion, method: str, query: Pairs, headers: Mapping[str, str]
    ) -> HttpResponse:
        if version.version:
            query = (*query, ("versionId", version.version))
        return await self.bucket.send_request(
            method, version.key, query, {**PLAIN, **headers}, max_bytes=MIGRATION_RANGE_BYTES + MIB
        )

    async def _request_object(
        self, method: str, version: SourceVersion, headers: Mapping[str, str]
    ) -> HttpResponse:
        # SeaweedFS compares If-Match with the current version, whichever version the request names.
        same = {"if-match": f'"{version.etag}"'} if version.etag and not version.version else {}
        response = await self._send_request(version, method, (), {**same, **headers})
        self._check_response(response)
        etag = unquote_etag(response.headers.get("etag") or version.etag)
        if version.etag and etag != version.etag:
            raise SourceChanged()
        return response

    def _check_response(self, response: HttpResponse) -> None:
        if 200 <= response.status < 300:
            return
        error = error_from_response(response)
        if response.status == 403 and _DENIED in response.body:  # only this object is denied
            raise CodedError("AccessDenied", f"{self.name} {error}")
        if isinstance(error, TargetFailed):
            raise TargetFailed(f"{self.name} {error}")
        if response.status == 400:
            hint = "an object with SSE-C cannot be read without the client's key"
            raise CodedError(error.code, f"{self.name} {error}; {hint}")
        raise SourceChanged() if response.status in _GONE else error

    async def _build_record(self, version: SourceVersion, headers: Mapping[str, str]) -> Record:
        if INCOMPLETE_METADATA in headers:
            raise TargetFailed("the source could not read the version's tags or retention in time")
        tags: dict[str, str] = {}
        if headers.get("x-amz-tagging-count", "0") != "0":
            response = await self._send_request(version, "GET", (("tagging", ""),), {})
            self._check_response(response)
            tags = {
                tag.findtext("{*}Key", ""): tag.findtext("{*}Value", "")
                for tag in parse_xml(response.body).iterfind("{*}TagSet/{*}Tag")
            }
        if self.restores_originals:
            headers = with_original_encryption(headers)
        return record_from_headers(version, headers, tags)
