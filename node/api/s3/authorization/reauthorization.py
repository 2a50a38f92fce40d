"""Authorizes a request again: for the object that it found, and while its upload or download runs.

The condition keys stay those of the request's start, so the passing of time alone ends no transfer.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any

from iam.errors import AuthError
from node.api.s3.authorization.effect_keys import COPY_SOURCE
from node.api.s3.response_fields import parse_version_id
from node.api.s3.types import Request
from node.base.errors import IsDeleteMarker, NoSuchKey, NoSuchVersion, Unavailable
from node.base.model.buckets import require_same_bucket
from node.base.protocol.record import Record
from node.services.identity.revocation import CHECK_INTERVAL_S, CHECK_TIMEOUT_S, refresh_caller

_MISSING = (NoSuchKey, NoSuchVersion, IsDeleteMarker)


def refresh_request(original: Request, deadline: float, *, is_transfer: bool) -> Request:
    """Returns a copy of the request with its caller as it is now, and nothing cached. Raises AuthError."""
    request, services = copy(original), original.services
    assert request.caller is not None
    request.caller = refresh_caller(
        services.identity, request.caller, services.clock.now(), is_transfer=is_transfer
    )
    request.deadline, request.cached_bucket, request.is_recheck = deadline, None, True
    request.common_headers = []  # authorization may add to them
    return request


async def check_found_object(request: Request, key: str, found: Record) -> None:
    """Raises AuthError if the caller may not read `found`, which can be newer than the record that was authorized."""
    may_read = request.services.authorizer.may_read_object
    if COPY_SOURCE not in request.headers:  # a source may be in another bucket
        await check_found_bucket(request, found)
    for action, bucket, decided, version in request.decided_by_record:
        if decided == key and not await may_read(request, action, bucket, key, version, found):
            raise AuthError("AccessDenied", "Access Denied")


async def check_found_bucket(request: Request, found: Record) -> None:
    """Raises Unavailable if `found` is in a successor of the cached bucket for which the request was authorized."""
    known = request.cached_bucket
    if known is not None and found.bucket_generation > known.generation:
        current = await request.store.head_bucket(known.name, deadline=request.deadline)
        require_same_bucket(known, current)


async def check_upload(original: Request, deadline: float) -> None:
    request = refresh_request(original, deadline, is_transfer=True)
    for action in original.key_actions:
        await request.authorize(action, request.bucket, request.key)


def check_late_input(request: Request) -> None:
    """Checks an upload whenever its data arrives late. A small one cannot afford the task of `while_authorized`."""
    now = request.services.clock.monotonic
    checked_at = now()

    async def read_and_check(read: Callable[..., Awaitable[Any]], *into: memoryview) -> Any:
        nonlocal checked_at
        result = await read(*into)
        if now() - checked_at > CHECK_INTERVAL_S:
            with suppress(Unavailable):
                await check_upload(request, now() + CHECK_TIMEOUT_S)
            checked_at = now()
        return result

    request.receive = partial(read_and_check, request.receive)
    if request.receive_into is not None:
        request.receive_into = partial(read_and_check, request.receive_into)


async def check_download(original: Request, opened: Record, deadline: float) -> None:
    request = refresh_request(original, deadline, is_transfer=True)
    assert request.operation is not None
    bucket, key, action = request.bucket, request.key, "s3:GetObject"
    if "versionId" in request.query:
        action = request.operation.version_action or action
    version = parse_version_id(request.query.get("versionId"))
    may_read = request.services.authorizer.may_read_object
    if await may_read(request, action, bucket, key, version, None):
        return
    # The tags and the ACL of an object that was since replaced or deleted are those with which it was opened.
    if await may_read(request, action, bucket, key, version, opened):
        try:
            current = await request.store.head(bucket, key, version=version, deadline=deadline)
        except _MISSING:
            return
        if (current.etag, current.mtime_ns) != (opened.etag, opened.mtime_ns):
            return
    raise AuthError("AccessDenied", "Access Denied")
