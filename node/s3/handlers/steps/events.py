"""Events of a request: they are durable before its answer goes out."""

from __future__ import annotations

from collections.abc import Mapping

from node.errors import HoldfastError
from node.model.notifications import RequestOrigin, removal_event
from node.protocol.record import Record
from node.s3.types import Request


async def announce(request: Request, event: str, record: Record, key: str = "") -> None:
    """`event`: as in ObjectCreated:Put. What it raises is the answer: the client has to try again."""
    await request.store.announce(
        request.bucket, key or request.key, event, record, _origin(request), known=request.known
    )


def _origin(request: Request) -> RequestOrigin:
    assert request.caller is not None
    return RequestOrigin(
        principal=request.caller.name,
        address=request.client_ip,
        request_id=request.request_id,
        host_id=request.services.host_id,
    )


async def announce_all(
    request: Request, removed: Mapping[int, tuple[str, str, Record]]
) -> dict[int, HoldfastError]:
    """Of many removals (key, event, record) by number; -> those that could not be kept, and why."""
    return await request.store.announce_all(request.bucket, removed, _origin(request))


async def announce_removal(
    request: Request, gone: Record | None, version: str, key: str = ""
) -> None:
    """`gone`: as ObjectStore.delete gave it."""
    if gone is not None:  # else nothing was there
        await announce(request, removal_event(gone, version), gone, key)
