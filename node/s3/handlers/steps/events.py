"""Queues the event notifications of a request. They are durable before the response is sent."""

from __future__ import annotations

from collections.abc import Mapping

from node.errors import HoldfastError
from node.model.notifications import RequestOrigin
from node.protocol.record import Record
from node.s3.types import Request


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


def _request_origin(request: Request) -> RequestOrigin:
    assert request.caller is not None
    return RequestOrigin(
        principal=request.caller.name,
        address=request.client_ip,
        request_id=request.request_id,
        host_id=request.services.host_id,
    )


async def queue_removal_events(
    request: Request, removed: Mapping[int, tuple[str, str, Record]]
) -> dict[int, HoldfastError]:
    """Queues numbered (key, event, record) removals. Returns the error of each that could not be queued."""
    return await request.store.publish_events(request.bucket, removed, _request_origin(request))
