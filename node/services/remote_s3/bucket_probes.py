"""Finds out whether a bucket at another vendor's server keeps versions and can encrypt, without storing an object.

A target's access key often has permissions for objects only, so no probe depends on reading the bucket's settings.
"""

from __future__ import annotations

import html
import re
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import fnmatchcase

from node.base.errors import CodedError, TargetFailed
from node.base.model.encryption import SseMethod
from node.runtime.network.http_client import HttpResponse
from node.services.remote_s3.client import (
    AmbiguousRemoteError,
    Pairs,
    RemoteBucket,
    error_from_response,
)

PROBE_KEY = ".holdfast-versioning-check"
SSE_HEADER = "x-amz-server-side-encryption"
_BEGIN = (("uploads", ""),)
_SOME_VERSION = ("versionId", "00000000-0000-4000-8000-000000000001")
_UPLOAD_ID = re.compile(rb"<UploadId>([^<]+)</UploadId>")
_EXCLUDED = re.compile(r"<ExcludedPrefixes>\s*<Prefix>([^<]+)<")


@dataclass(frozen=True, slots=True)
class RemoteVersioning:
    """`is_enabled` is None if the access key may run no probe. MinIO can exclude keys from versioning."""

    is_enabled: bool | None
    excluded: tuple[str, ...] | None = ()  # patterns, or None if only a probe of each key can tell
    left_marker: bool = False  # the probe could not remove its delete marker

    def excludes(self, key: str) -> bool:
        return any(fnmatchcase(key, pattern) for pattern in self.excluded or ())


async def probe_versioning(remote: RemoteBucket, key: str, *, is_minio: bool) -> RemoteVersioning:
    """`key` is one that the access key should be allowed to write. Raises TargetFailed."""
    response = await remote.send_request("GET", "", (("versioning", ""),))
    if _has_succeeded(response) and b"VersioningConfiguration" in response.body:
        return _parse_versioning(response.body.decode(errors="replace"))
    folder = key[: key.rfind("/") + 1]  # in case the key's policy names a prefix
    for name in dict.fromkeys((PROBE_KEY, folder + PROBE_KEY)):
        if is_minio:
            found = RemoteVersioning(await is_versioned_at_minio(remote, name), excluded=None)
        else:
            found = await _probe_with_delete_marker(remote, name)
        if found.is_enabled is not None:
            break
    return found


def _parse_versioning(document: str) -> RemoteVersioning:
    prefixes = map(html.unescape, _EXCLUDED.findall(document))
    patterns = [prefix.replace("[", "[[]") + "*" for prefix in prefixes]
    patterns += ["*/"] if "<ExcludeFolders>true<" in document else []
    is_enabled = re.search(r"<Status>\s*Enabled\s*<", document) is not None
    return RemoteVersioning(is_enabled, tuple(patterns))


async def is_versioned_at_minio(remote: RemoteBucket, key: str) -> bool | None:
    """MinIO starts an upload with a given version id only if the key is versioned. Returns None for other refusals."""
    response = await remote.send_request("POST", key, (*_BEGIN, _SOME_VERSION))
    if _has_succeeded(response):
        await _abort_upload(remote, key, _upload_query(response))
        return True
    return False if b"versioning not enabled" in response.body else None


async def _probe_with_delete_marker(remote: RemoteBucket, key: str) -> RemoteVersioning:
    """Deleting a missing key adds a delete marker with an id only if versioning is enabled."""
    response = await remote.send_request("DELETE", key)
    if not _has_succeeded(response):
        return RemoteVersioning(None)
    version_id = response.headers.get("x-amz-version-id", "null")
    if version_id == "null" or response.headers.get("x-amz-delete-marker") != "true":
        return RemoteVersioning(False)
    removal = await remote.send_request("DELETE", key, (("versionId", version_id),))
    return RemoteVersioning(True, left_marker=not _has_succeeded(removal))


async def probe_encryption_headers(remote: RemoteBucket, key: str) -> dict[str, str]:
    """Returns the headers that request SSE-S3, or none if the bucket encrypts by default or the server refuses them."""
    wanted = {SSE_HEADER: SseMethod.S3.value}
    response = await remote.send_request("POST", key, _BEGIN, wanted)
    if not _has_succeeded(response):
        return {}
    await _abort_upload(remote, key, _upload_query(response))
    begun = await remote.send_request("POST", key, _BEGIN)
    if not _has_succeeded(begun):
        return wanted
    upload = _upload_query(begun)
    try:  # MinIO names the encryption only in the response to a part
        part = await remote.send_request("PUT", key, (("partNumber", "1"), *upload), {}, b"0", 1)
    finally:
        await _abort_upload(remote, key, upload)
    is_default = SSE_HEADER in begun.headers or (
        _has_succeeded(part) and SSE_HEADER in part.headers
    )
    return {} if is_default else wanted


def _has_succeeded(response: HttpResponse) -> bool:
    """Returns False if only this request is refused. Raises TargetFailed if the target is failing."""
    if 200 <= response.status < 300:
        return True
    error = error_from_response(response)
    if isinstance(error, AmbiguousRemoteError | CodedError) or response.status == 501:
        return False
    raise error


def _upload_query(begun: HttpResponse) -> Pairs:
    match = _UPLOAD_ID.search(begun.body)
    if match is None:
        raise TargetFailed("returned no upload id")
    return (("uploadId", match[1].decode()),)


async def _abort_upload(remote: RemoteBucket, key: str, upload: Pairs) -> None:
    with suppress(CodedError, AmbiguousRemoteError):
        await remote.send_or_raise("DELETE", key, upload)
