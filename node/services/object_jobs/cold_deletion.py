"""Frees the space of unreferenced objects at cold storage targets, which may be versioned.

Versions are found from the newest down by HEAD requests, so the key needs no permission to list. An unversioned target
gets a plain DELETE. Only data that is hidden under a delete marker or under another writer's version needs a listing.
"""

from __future__ import annotations

import math
import re
from collections.abc import Collection, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass
from itertools import groupby

import msgspec

from node.base.errors import CodedError, HoldfastError, TargetFailed
from node.base.limits import MIB
from node.base.model.cold_storage import page_name
from node.base.model.config_xml import child_text
from node.runtime.interfaces import Clock
from node.runtime.network.http_client import HttpResponse
from node.runtime.observe.log import Log
from node.services.object_jobs.cold_links import REMOTE_PREFIX, ColdLink, ColdLinks
from node.services.object_jobs.cold_transfer import (
    CONTENT_TYPE,
    OWNER_HEADER,
    ColdStorageClient,
    parse_response,
)
from node.services.remote_s3.client import (
    AmbiguousRemoteError,
    Pairs,
    RemoteBucket,
    error_from_response,
)

LISTED_VERSIONS = 1000  # per request; also the most versions of one name that are deleted in a run

_LISTING_BYTES = 4 * MIB
_NAME = re.compile(re.escape(REMOTE_PREFIX) + r"[0-9a-f]{32}(\.sums\.\d+)?")
_REFUSALS = (AmbiguousRemoteError, CodedError)  # the target works, but not for this request


class SpaceNotFreed(CodedError):
    """The target refuses to delete something. The message says what the operator can do."""

    def __init__(self, message: str) -> None:
        super().__init__("AccessDenied", message)


@dataclass(frozen=True, slots=True)
class _ListedVersion:
    name: str
    version_id: str
    is_marker: bool
    is_latest: bool
    content: tuple[str, str]  # size and ETag


@dataclass(slots=True)
class _HiddenDataScan:
    """The scan of one target. `after` is None between scans."""

    after: str | None = None
    next_at: float = -math.inf  # monotonic
    failure: str = ""  # in the current scan
    problem: str = ""  # of the last one


class ColdDeleter:
    def __init__(
        self, transfer: ColdStorageClient, links: ColdLinks, clock: Clock, log: Log, day_s: float
    ) -> None:
        self._transfer = transfer
        self._links = links
        self._clock = clock
        self._log = log
        self._day_s = day_s
        self._scans: dict[str, _HiddenDataScan] = {}  # by target
        self._versioned: set[str] = set()  # targets at which versions were deleted

    @property
    def problem(self) -> str:
        return min(filter(None, (scan.problem for scan in self._scans.values())), default="")

    # ---- objects with a link ----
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
            self._versioned.add(link.target)
            await _delete_version(remote, name, version_id)
        raise SpaceNotFreed(f"{name} still has versions after {LISTED_VERSIONS} were deleted")

    async def _delete_covered_versions(
        self, remote: RemoteBucket, name: str, link: ColdLink
    ) -> None:
        """Deletes Holdfast's versions under one that another writer has put at the same name."""
        try:
            versions, _ = await _list_versions(remote, name, "")
            for each in versions:
                if each.name == name and not each.is_marker:
                    query = (("versionId", each.version_id),)
                    if _is_own(await remote.send_or_raise("HEAD", name, query), link):
                        await _delete_version(remote, name, each.version_id)
        except SpaceNotFreed:
            raise
        except _REFUSALS as error:
            raise SpaceNotFreed(
                f"{name} has a version that Holdfast did not write. To delete those under it, the key needs "
                f"s3:ListBucketVersions and s3:GetObjectVersion: the target {error}"
            ) from None
        self._log.warning("foreign version left in cold storage", target=link.target, name=name)

    # ---- data under delete markers ----
    async def delete_hidden_data(
        self, targets: Collection[str], unusable: Collection[str], until: float
    ) -> bool:
        """Continues the daily scans for data that releases up to 0.3.0 only hid. Returns whether they are complete."""
        self._scans = {target: self._scans.get(target, _HiddenDataScan()) for target in targets}
        for target, scan in sorted(self._scans.items()):
            if target in unusable:
                continue
            if scan.after is None and self._clock.monotonic() >= scan.next_at:
                scan.after, scan.failure = "", ""
            while scan.after is not None:
                if self._clock.monotonic() >= until:
                    return False
                try:
                    scan.after = await self._scan_page(target, scan, scan.after, until)
                except HoldfastError as error:
                    scan.after, scan.failure = None, f"{target} {error}"
                if scan.after is None:
                    scan.problem = scan.failure
                    interval_s = self._day_s / 24 if scan.failure else self._day_s
                    scan.next_at = self._clock.monotonic() + interval_s
        return True

    async def _scan_page(
        self, target: str, scan: _HiddenDataScan, after: str, until: float
    ) -> str | None:
        """Returns the name after which the scan continues, or None at its end."""
        remote = self._transfer.get_remote_bucket(target)
        try:
            versions, is_truncated = await _list_versions(remote, REMOTE_PREFIX, after)
        except _REFUSALS as error:
            if target in self._versioned:  # the key for an unversioned bucket need not list
                self._log.warning(
                    "cold storage not searched for old versions",
                    target=target,
                    reason=f"the key needs s3:ListBucketVersions: the target {error}",
                )
            return None
        groups = [list(group) for _, group in groupby(versions, key=lambda each: each.name)]
        # The next page may have further versions of the last name.
        for group in groups[:-1] if is_truncated else groups:
            try:
                await self._delete_if_hidden(remote, group)
            except SpaceNotFreed as error:
                scan.failure = scan.failure or f"{target}: {error}"
            if self._clock.monotonic() >= until:
                return group[0].name
        if not is_truncated:
            return None
        following = groups[max(len(groups) - 2, 0)][0].name if groups else ""
        if following <= after:
            raise TargetFailed("returned a listing of versions that does not advance")
        return following

    async def _delete_if_hidden(
        self, remote: RemoteBucket, versions: Sequence[_ListedVersion]
    ) -> None:
        name = versions[0].name
        is_hidden = any(each.is_latest and each.is_marker for each in versions)
        contents = {each.content for each in versions if not each.is_marker}
        if not is_hidden or not _NAME.fullmatch(name):
            return
        # Holdfast created the name, and only ever wrote one content there.
        if len(contents) > 1:
            self._log.warning("foreign version left in cold storage", name=name)
        elif await self._links.read(name.partition(".")[0]) is None:
            # The newest marker goes last, so that a scan after an interruption finds the rest.
            with nullcontext() if contents else suppress(SpaceNotFreed):
                for each in sorted(versions, key=lambda each: each.is_latest):
                    await _delete_version(remote, name, each.version_id)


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
    if link.is_hidden and status == 403 and not has_deleted:  # AWS's response without s3:ListBucket
        raise SpaceNotFreed(f"{name} may keep its space: the key needs s3:ListBucket to find out")
    if has_deleted or link.is_hidden:
        await remote.check_connection()
        return
    deleted = await _delete_current(remote, name)
    # After a 403 there may be data, which the daily scan then finds under the marker.
    if status == 404 and deleted is not None and _is_marker(deleted):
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


async def _list_versions(
    remote: RemoteBucket, prefix: str, after: str
) -> tuple[list[_ListedVersion], bool]:
    """Returns a page in the order of names, and whether it is truncated."""
    query: Pairs = (
        ("versions", ""),
        ("prefix", prefix),
        ("max-keys", str(LISTED_VERSIONS)),
        *((("key-marker", after),) if after else ()),
    )
    page = parse_response(await remote.send_or_raise("GET", "", query, max_bytes=_LISTING_BYTES))
    versions = [
        _ListedVersion(
            child_text(each, "Key"),
            child_text(each, "VersionId") or "null",
            kind == "DeleteMarker",
            child_text(each, "IsLatest") == "true",
            (child_text(each, "Size"), child_text(each, "ETag")),
        )
        for kind in ("Version", "DeleteMarker")
        for each in page.iterfind("{*}" + kind)
    ]
    return sorted(versions, key=lambda each: each.name), child_text(page, "IsTruncated") == "true"
