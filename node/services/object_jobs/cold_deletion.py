"""Frees the space of unreferenced objects at cold storage targets, which may be versioned.

Versions are found from the newest down by HEAD requests, so the key needs no permission to list. An unversioned target
gets a plain DELETE. Only data under another writer's version needs a listing. Nothing without a link is deleted,
because it may be the only copy of an object that this cluster does not know.
"""

from __future__ import annotations

from contextlib import suppress

import msgspec

from node.base.errors import CodedError
from node.base.limits import MIB
from node.base.model.cold_storage import page_name
from node.base.model.config_xml import child_text
from node.runtime.network.http_client import HttpResponse
from node.runtime.observe.log import Log
from node.services.object_jobs.cold_links import ColdLink, ColdLinks
from node.services.object_jobs.cold_transfer import (
    CONTENT_TYPE,
    OWNER_HEADER,
    ColdStorageClient,
    parse_response,
)
from node.services.remote_s3.client import (
    AmbiguousRemoteError,
    RemoteBucket,
    error_from_response,
)

LISTED_VERSIONS = 1000  # per request; also the most versions of one name that are deleted in a run

_LISTING_BYTES = 4 * MIB
_REFUSALS = (AmbiguousRemoteError, CodedError)  # the target works, but not for this request


class SpaceNotFreed(CodedError):
    """The target refuses to delete something. The message says what the operator can do."""

    def __init__(self, message: str) -> None:
        super().__init__("AccessDenied", message)


class ColdDeleter:
    def __init__(self, transfer: ColdStorageClient, links: ColdLinks, log: Log) -> None:
        self._transfer = transfer
        self._links = links
        self._log = log

    async def delete(self, name: str, link: ColdLink) -> None:
        """Deletes all that the target has of an unreferenced object, and then its link."""
        remote, refusals = self._transfer.get_remote_bucket(link.target), []
        try:
            await _abort_uploads(remote, name, link.upload_id)
        except SpaceNotFreed as error:
            refusals.append(error)
        is_hidden = link.is_hidden
        for each in (name, *(page_name(name, number) for number in range(link.pages))):
            try:
                await self._delete_versions(remote, each, link)
            except SpaceNotFreed as error:
                refusals.append(error)
                is_hidden = True
                if not link.is_hidden:
                    await _hide(remote, each, link)
        if is_hidden != link.is_hidden:
            await self._links.write(name, msgspec.structs.replace(link, is_hidden=True))
        if refusals:
            raise refusals[0]
        await self._links.delete(name)

    async def _delete_versions(self, remote: RemoteBucket, name: str, link: ColdLink) -> None:
        is_versioned = False
        for _ in range(LISTED_VERSIONS):
            head = await _head(remote, name)
            version_id = head.headers.get("x-amz-version-id", "null")
            if head.status == 200 and (is_versioned or version_id != "null"):
                if not _is_own(head, link):
                    await self._delete_covered_versions(remote, name, link)
                    return
            elif not _is_marker(head):
                if head.status != 200:
                    await _confirm_absence(remote, name, link, head.status, is_versioned)
                    return
                deleted = await _delete_current(remote, name)
                if deleted is None or not _is_marker(deleted):
                    return
                # The object was written before versioning was enabled.
                version_id = deleted.headers.get("x-amz-version-id", "null")
            is_versioned = True
            await _delete_version(remote, name, version_id)
        raise SpaceNotFreed(f"{name} still has versions after {LISTED_VERSIONS} were deleted")

    async def _delete_covered_versions(
        self, remote: RemoteBucket, name: str, link: ColdLink
    ) -> None:
        """Deletes Holdfast's versions under one that another writer has put at the same name."""
        try:
            for version_id in await _list_version_ids(remote, name):
                query = (("versionId", version_id),)
                if _is_own(await remote.send_or_raise("HEAD", name, query), link):
                    await _delete_version(remote, name, version_id)
        except SpaceNotFreed:
            raise
        except _REFUSALS as error:
            raise SpaceNotFreed(
                f"{name} has a version that Holdfast did not write. To delete those under it, the key needs "
                f"s3:ListBucketVersions and s3:GetObjectVersion: the target {error}"
            ) from None
        self._log.warning("foreign version left in cold storage", target=link.target, name=name)


def _is_marker(response: HttpResponse) -> bool:
    return response.headers.get("x-amz-delete-marker") == "true"


def _is_own(head: HttpResponse, link: ColdLink) -> bool:
    if link.is_marked:
        return OWNER_HEADER in head.headers
    found = head.headers.get("content-length"), head.headers.get("content-type")
    return found == (str(link.size), CONTENT_TYPE)


async def _head(remote: RemoteBucket, name: str) -> HttpResponse:
    """Returns a response with the status 200, 403 or 404, or one about a delete marker."""
    response = await remote.send_request("HEAD", name, (), {"accept-encoding": "identity"})
    if response.status not in (200, 403, 404) and not _is_marker(response):
        raise error_from_response(response)
    return response


async def _delete_current(remote: RemoteBucket, name: str) -> HttpResponse | None:
    try:
        return await remote.send_or_raise("DELETE", name)
    except CodedError as error:
        if error.code != "NoSuchKey":
            raise
        return None


async def _confirm_absence(
    remote: RemoteBucket, name: str, link: ColdLink, status: int, has_deleted: bool
) -> None:
    """Raises unless a 403 or 404 means that the object is gone. HEAD gives the same for a wrong key or bucket."""
    # AWS responds with 403 for a missing object if the key may not list.
    unknown = SpaceNotFreed(
        f"{name} may keep its space: to find out, the key needs s3:GetObject and s3:ListBucket"
    )
    if link.is_hidden and status == 403 and not has_deleted:
        raise unknown
    if has_deleted or link.is_hidden:
        await remote.check_connection()
        return
    deleted = await _delete_current(remote, name)
    if deleted is not None and _is_marker(deleted):
        if status == 403:
            raise unknown
        with suppress(SpaceNotFreed):  # a marker takes no space
            await _delete_version(remote, name, deleted.headers.get("x-amz-version-id", "null"))


async def _hide(remote: RemoteBucket, name: str, link: ColdLink) -> None:
    """Adds a delete marker, so that a rule for noncurrent versions at the target can free the space."""
    head = await _head(remote, name)
    if head.status == 200 and _is_own(head, link):
        await _delete_current(remote, name)


async def _delete_version(remote: RemoteBucket, name: str, version_id: str) -> None:
    try:
        await remote.send_or_raise("DELETE", name, (("versionId", version_id),))
    except _REFUSALS as error:
        if not (isinstance(error, CodedError) and error.code in ("NoSuchKey", "NoSuchVersion")):
            raise SpaceNotFreed(
                f"{name} keeps its space, because Object Lock protects it or the key lacks "
                f"s3:DeleteObjectVersion: the target {error}"
            ) from None


async def _abort_uploads(remote: RemoteBucket, name: str, upload_id: str | None) -> None:
    if upload_id is None:
        return
    permission = "s3:ListBucketMultipartUploads"
    try:
        upload_ids = [upload_id] if upload_id else await _list_uploads(remote, name)
        permission = "s3:AbortMultipartUpload"
        for each in upload_ids:
            await remote.send_or_raise("DELETE", name, (("uploadId", each),))
    except _REFUSALS as error:
        if not (isinstance(error, CodedError) and error.code in ("NoSuchUpload", "NoSuchKey")):
            raise SpaceNotFreed(
                f"an unfinished upload of {name} may remain, because the key lacks {permission}: "
                f"the target {error}"
            ) from None


async def _list_uploads(remote: RemoteBucket, name: str) -> list[str]:
    response = await remote.send_or_raise("GET", "", (("uploads", ""), ("prefix", name)))
    uploads = parse_response(response).iterfind("{*}Upload")
    return [child_text(each, "UploadId") for each in uploads if child_text(each, "Key") == name]


async def _list_version_ids(remote: RemoteBucket, name: str) -> list[str]:
    query = (("versions", ""), ("prefix", name), ("max-keys", str(LISTED_VERSIONS)))
    page = parse_response(await remote.send_or_raise("GET", "", query, max_bytes=_LISTING_BYTES))
    versions = (each for each in page.iterfind("{*}Version") if child_text(each, "Key") == name)
    return [child_text(each, "VersionId") or "null" for each in versions]
