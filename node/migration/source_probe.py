"""Checks with a direct request whether a version exists at the source. A listing alone never justifies a delete."""

from __future__ import annotations

from node.base.errors import CodedError
from node.migration.source import SourceBucket
from node.services.remote_s3.client import AmbiguousRemoteError, error_from_response

_ABSENT = ("NoSuchKey", "NoSuchVersion")
_DELETE_MARKER = "x-amz-delete-marker"


async def source_has_version(source: SourceBucket, key: str, version: str) -> bool:
    """Returns whether the source has this version or delete marker; for version "", a current object.

    Raises CodedError if the response is inconclusive, and TargetFailed if the source is failing. It sends a GET
    because the 404 of a HEAD does not distinguish a missing version from a missing bucket or a proxy error.
    """
    query = (("versionId", version),) if version else ()
    response = await source.bucket.send_request("GET", key, query, {"range": "bytes=0-0"})
    if response.status in (200, 206, 405, 416):  # 405: a delete marker; 416: an empty object
        return True
    error = error_from_response(response)
    if response.status == 404 and isinstance(error, CodedError) and error.code in _ABSENT:
        return bool(version) and response.headers.get(_DELETE_MARKER) == "true"
    if isinstance(error, AmbiguousRemoteError):
        raise CodedError("AccessDenied", str(error))
    raise error
