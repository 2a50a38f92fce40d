"""Handlers for MinIO's `x-minio-force-delete`, which permanently deletes a key, a folder or a bucket.

Each version is authorized and deleted as in DeleteObjects, so the header permits nothing that the caller could not do
without it. A request that fails or times out has deleted some of the versions, and a repetition continues.
"""

from __future__ import annotations

from collections.abc import Sequence

from node.api.s3.authorization.effect_keys import with_effect
from node.api.s3.handlers import buckets
from node.api.s3.handlers.steps.events import queue_removal_events, require_event_room
from node.api.s3.key_spellings import drops_slashes
from node.api.s3.types import Reply, Request
from node.base import limits
from node.base.errors import BucketNotEmpty, CodedError, HoldfastError
from node.base.model.listings import ListedVersion, ListRequest
from node.base.model.notifications import removal_event_name
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.objects import DeleteRequest
from node.base.model.versions import VERSIONING
from node.base.protocol.record import Record
from node.runtime.guard.time_slice import iter_in_slices

_VERSIONS_PER_PAGE = 100  # of one key; the rest of such a page is other keys, which are not needed
_AMBIGUOUS = "Nothing is stored with this leading slash. Omit it to delete the other spelling."
_LOCKED = "Forced deletion is not allowed in a bucket with Object Lock."


async def force_delete_object(request: Request) -> Reply:
    """Deletes all versions of the key, and of every key in the folder of that name."""
    _reject_condition(request)
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if OBJECT_LOCK in info.settings:
        raise CodedError("InvalidRequest", _LOCKED)
    key, versioned = request.key, VERSIONING in info.settings
    deleted = 0
    if not key.endswith("/"):
        deleted += await _delete_all_versions(request, key, versioned, whole_key=True)
    deleted += await _delete_all_versions(request, f"{key.removesuffix('/')}/", versioned)
    # To fall back to the other spelling would let a repeated request destroy a second folder.
    if not deleted and drops_slashes(request, key):
        raise CodedError("InvalidRequest", _AMBIGUOUS)
    return Reply(status=204)


async def force_delete_bucket(request: Request) -> Reply:
    _reject_condition(request)
    await request.authorize("s3:DeleteBucket", request.bucket)
    info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if OBJECT_LOCK in info.settings:
        raise CodedError("MethodNotAllowed", _LOCKED, Method=request.method)
    try:  # a bucket that cannot be deleted for another reason keeps its objects
        return await buckets.delete_bucket(request)
    except BucketNotEmpty:
        await _delete_all_versions(request, "", VERSIONING in info.settings)
    return await buckets.delete_bucket(request)


def _reject_condition(request: Request) -> None:
    if "if-match" in request.headers:
        message = "A forced deletion cannot be conditional."
        raise CodedError("NotImplemented", message, Header="If-Match")


async def _delete_all_versions(
    request: Request, prefix: str, versioned: bool, *, whole_key: bool = False
) -> int:
    after, deleted = "", 0
    while True:
        page = await request.store.list_versions(
            request.bucket,
            ListRequest(
                prefix=prefix,
                after=after,
                limit=_VERSIONS_PER_PAGE if whole_key else limits.MAX_LIST_KEYS,
            ),
            deadline=request.deadline,
        )
        found = [one for one in page.versions if not whole_key or one.key == prefix]
        # The last key may have more versions, and the next page lists it again. Its current version is deleted
        # last, so that an interruption does not bring back an older one.
        unfinished = page.next_key if page.next_version else ""
        due = [one for one in found if not (one.key == unfinished and one.is_latest)]
        await _delete_versions(request, due[::-1], versioned)
        deleted += len(due)
        if not page.next_key or (whole_key and unfinished != prefix):
            return deleted
        if not unfinished:
            after = page.next_key
        else:
            after = next((one.key for one in reversed(found) if one.key != unfinished), after)


async def _delete_versions(
    request: Request, versions: Sequence[ListedVersion], versioned: bool
) -> None:
    """Authorizes all of the versions, and then deletes them. Raises the first error."""
    action = "s3:DeleteObjectVersion" if versioned else "s3:DeleteObject"
    deletions = [
        DeleteRequest(key=one.key, version=one.version_id if versioned else "") for one in versions
    ]
    async for one in iter_in_slices(deletions, request.services.clock.monotonic):
        await with_effect(request, {}).authorize(action, request.bucket, one.key, one.version)
        await require_event_room(request, one.key, one.version)
    outcomes = await request.store.delete_batch(
        request.bucket, deletions, deadline=request.deadline
    )
    events = {
        number: (one.key, removal_event_name(outcome, one.version), outcome)
        for number, (one, outcome) in enumerate(zip(deletions, outcomes, strict=True))
        if isinstance(outcome, Record)
    }
    unqueued = await queue_removal_events(request, events)
    for outcome in (*outcomes, *unqueued.values()):
        if isinstance(outcome, HoldfastError):
            raise outcome
