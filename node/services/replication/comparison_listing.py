"""Probes a replication destination, and lists its versions of given keys."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Protocol
from xml.etree.ElementTree import ParseError

from node.base.errors import CodedError, TargetFailed
from node.base.limits import MAX_LIST_KEYS, MIB
from node.base.model import lifecycle_rules
from node.base.model.listings import ListedVersion, ListRequest
from node.base.model.replication import version_ids_by_destination
from node.services.remote_s3.client import RemoteBucket, error_from_response
from node.services.replication.comparison import Destination, RemoteVersion

_ONE_VERSION = (("versions", ""), ("max-keys", "1"))
_SPARE_ENTRIES = 50  # so that one request usually reaches beyond the last key
# MinIO refuses to start a listing at a key with an empty segment, `.` or `..`.
_ODD_SEGMENT = re.compile(r"(?:^|/)\.{0,2}(?:/|$)")


class PermissionMissing(TargetFailed):
    """The target's access key may not do what a comparison needs."""

    def __init__(self, action: str) -> None:
        super().__init__(f"the target's access key needs the permission {action}")


class VersionPage(Protocol):
    """Every version of the keys up to `after`, which is None at the end of the bucket."""

    @property
    def keys(self) -> Mapping[str, Sequence[RemoteVersion]]: ...
    @property
    def after(self) -> str | None: ...


class VersionLister(Protocol):
    """Implemented by the migration, which knows how each server's listings go wrong. Versions are newest first."""

    async def list_page(self, request: ListRequest) -> VersionPage: ...


OpenLister = Callable[[str, RemoteBucket], VersionLister]


async def probe_destination(name: str, remote: RemoteBucket) -> Destination:
    """Raises Unavailable or CodedError if the destination's versions cannot be listed."""
    response = await remote.send_request("GET", "", _ONE_VERSION)
    is_absent = b"<Code>NoSuchBucket</Code>" in response.body and response.status == 404
    if b"<Code>AccessDenied</Code>" in response.body and response.status == 403:
        raise PermissionMissing("s3:ListBucketVersions")
    if is_absent:
        return Destination(name, is_absent=True)
    if response.status != 200:
        raise TargetFailed(f"{name} {error_from_response(response)}")
    is_holdfast = await remote.preserves_version_ids()
    return Destination(name, is_holdfast, lifecycle=await _fetch_lifecycle(remote))


async def _fetch_lifecycle(remote: RemoteBucket) -> str:
    """Returns "" for rules that cannot be read or understood. What they removed then counts as missing."""
    response = await remote.send_request("GET", "", (("lifecycle", ""),), max_bytes=2 * MIB)
    try:
        text = response.body.decode() if response.status == 200 else ""
        return text if text and lifecycle_rules.parse_stored_rules(text) else ""
    except CodedError, ParseError, ValueError:
        return ""


async def list_versions_of_keys(
    lister: VersionLister, keys: Sequence[str], after: str, expected: int
) -> dict[str, Sequence[RemoteVersion]]:
    """Lists `keys`, which are sorted, come after `after`, and have about `expected` versions.

    Each request starts just before a key, so other keys at the destination cost at most one page for each of these.
    """
    found: dict[str, Sequence[RemoteVersion]] = {}
    limit = min(expected + _SPARE_ENTRIES, MAX_LIST_KEYS)
    page: VersionPage | None = None
    for key in keys:
        while page is None or (page.after is not None and page.after < key):
            reached = (page.after or "") if page else ""
            start = max(reached, _cut_at_odd_segment(max(after, key[:-1])))
            page = await lister.list_page(ListRequest(after=start, limit=limit))
            if page.after is not None and page.after <= start:
                raise TargetFailed("returned a listing that does not advance")
        found[key], after = page.keys.get(key, ()), key
    return found


def _cut_at_odd_segment(key: str) -> str:
    match = _ODD_SEGMENT.search(key)
    return key[: match.start()] if match else key


async def is_stored_but_unlisted(
    remote: RemoteBucket, versions: Sequence[ListedVersion], destination: str
) -> bool:
    """Checks a key that the destination did not list. MinIO omits `a/b` as long as the object `a` exists."""
    for one in versions:
        remote_id = version_ids_by_destination(one.record).get(destination)
        if remote_id and "/" in one.key and not one.is_delete_marker:
            response = await remote.send_request("HEAD", one.key, (("versionId", remote_id),))
            return response.status == 200
    return False
