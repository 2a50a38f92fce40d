"""Publishes the events of a request. The notifications of a write are durable before the response is sent."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress

from node.api.s3.types import Request
from node.base.errors import HoldfastError
from node.base.model.event_names import TAGS_DELETED, TAGS_PUT
from node.base.model.notifications import NOTIFICATION, RequestOrigin, parse_stored_rules
from node.base.model.versions import VERSIONING
from node.base.protocol.record import Record

_HEADER_CHARACTERS = 512  # of the client's headers in an event
_EVENTS_OF_OPERATIONS = {
    "PutObject": "ObjectCreated:Put",
    "PostObject": "ObjectCreated:Post",
    "CopyObject": "ObjectCreated:Copy",
    "CompleteMultipartUpload": "ObjectCreated:CompleteMultipartUpload",
    "DeleteObject": "ObjectRemoved:Delete",
    "DeleteObjects": "ObjectRemoved:Delete",
    "ForceDeleteObject": "ObjectRemoved:Delete",
    "ForceDeleteBucket": "ObjectRemoved:Delete",
    "PutObjectTagging": TAGS_PUT,
    "DeleteObjectTagging": TAGS_DELETED,
}


async def require_event_room(request: Request, key: str, version: str = "") -> None:
    """Raises Shed if a full queue would refuse the event of a change, which is better not made without it."""
    store = request.store
    event = _EVENTS_OF_OPERATIONS.get(request.operation.name if request.operation else "")
    if event is None or not any(map(store.outbox.is_refusing, request.services.event_targets)):
        return
    info = await store.get_cached_bucket(request.bucket, deadline=request.deadline)
    if info is None or NOTIFICATION not in info.settings:
        return
    if event == "ObjectRemoved:Delete" and not version and VERSIONING in info.settings:
        event = "ObjectRemoved:DeleteMarkerCreated"
    for rule in parse_stored_rules(info.settings[NOTIFICATION]):
        if rule.matches(event, key, as_minio=store.webhook_format is not None):
            store.outbox.require_room(rule.choose_target(request.services.event_targets))


async def queue_event_notification(request: Request, event: str, record: Record) -> None:
    """Queues an event such as ObjectCreated:Put. A failure fails the request, so that the client retries."""
    await request.store.publish_event(
        request.bucket,
        request.key,
        event,
        record,
        _request_origin(request),
        known=request.cached_bucket,
    )


def publish_read_event(request: Request, event: str, record: Record) -> None:
    """Publishes an event such as ObjectAccessed:Get, unless the bucket's settings were unavailable."""
    info, store = request.cached_bucket, request.store
    if info is not None and (store.listeners.filters or NOTIFICATION in info.settings):
        store.publish_read(info, request.key, event, record, _request_origin(request))


@asynccontextmanager
async def publishing_bucket_event(request: Request, event: str) -> AsyncIterator[None]:
    """Tells the listeners if the enclosed code succeeds in creating or removing the bucket."""
    store = request.store
    if not store.listeners.is_wanted(request.bucket, "", event):
        yield
        return
    before = after = None
    with suppress(HoldfastError):
        before = await store.get_cached_bucket(request.bucket, deadline=request.deadline)
    yield
    with suppress(HoldfastError):
        after = await store.get_cached_bucket(request.bucket, deadline=request.deadline)
    info = before or after
    if info is not None and (before is None or after is None):  # else it already existed
        store.publish_to_listeners(info, "", event, None, _request_origin(request))


def _request_origin(request: Request) -> RequestOrigin:
    assert request.caller is not None
    return RequestOrigin(
        principal=request.caller.name,
        address=request.client_ip,
        request_id=request.request_id,
        host_id=request.services.host_id,
        user_agent=request.headers.get("user-agent", "")[:_HEADER_CHARACTERS],
        endpoint=f"{request.scheme}://{request.headers.get('host', '')[:_HEADER_CHARACTERS]}",
        root_user=request.caller.access_key if request.caller.is_root else "",
    )


async def queue_removal_events(
    request: Request, removed: Mapping[int, tuple[str, str, Record]]
) -> dict[int, HoldfastError]:
    """Queues numbered (key, event, record) removals. Returns the error of each that could not be queued."""
    return await request.store.publish_events(request.bucket, removed, _request_origin(request))
