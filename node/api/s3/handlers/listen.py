"""Handler for MinIO's ListenBucketNotification and ListenNotification, which stream events to `mc watch`.

The stream has one JSON document per line. Permissions are checked again while it runs, so that a revoked key or
policy ends it. It never ends cleanly: clients reconnect silently after a clean end, and would not notice the gap.
"""

from __future__ import annotations

from functools import partial
from urllib.parse import parse_qs

from iam.errors import AuthError
from node.api.s3.authorization import disclosure
from node.api.s3.authorization.condition_keys import set_condition_keys
from node.api.s3.authorization.reauthorization import refresh_request
from node.api.s3.messages import codec
from node.api.s3.types import Reply, Request, Write
from node.base import limits
from node.base.errors import CodedError, NoSuchBucket
from node.base.model import event_names, minio_events
from node.services.events.event_feed import EventFilter, LiveEvent
from node.services.events.event_listeners import run_until_first_ends
from node.services.identity.account_shares import get_caller_share
from node.services.identity.revocation import while_authorized

KEEPALIVE_S = 10  # at most; writing is also how the server notices that a client has left
_CHECK_S = 15.0  # for authorizing one batch of events
_EVENTS = event_names.KNOWN | {"s3:BucketCreated:*", "s3:BucketRemoved:*"}
_ALL_BUCKETS = "s3:ListenNotification"
_HEADERS = (
    (b"Content-Type", b"text/event-stream"),
    (b"Cache-Control", b"no-cache"),
    (b"X-Accel-Buffering", b"no"),  # for nginx
)


async def listen(request: Request) -> Reply:
    await _authorize(request)
    wanted = _parse_filter(request)
    ping = request.query.get("ping")
    ping_s = codec.parse_integer(ping, "ping", 1, 2**31 - 1) if ping else 0
    if request.bucket:
        await request.store.head_bucket(request.bucket, deadline=request.deadline)
    listeners, name = request.store.listeners, request.request_id
    assert request.caller is not None
    share = get_caller_share(request.services.identity, request.caller)
    nodes = await listeners.subscribe(name, wanted, share, deadline=request.deadline)

    async def stream(write: Write) -> None:
        async with while_authorized(request.services.clock, partial(_authorize_again, request)):
            await run_until_first_ends(
                listeners.follow(name, nodes, partial(_send_events, request, write)),
                _send_keepalives(request, write, ping_s),
            )

    return Reply(headers=list(_HEADERS), stream=stream)


def _parse_filter(request: Request) -> EventFilter:
    events = parse_qs(request.raw_query.decode("latin-1"), keep_blank_values=True)["events"]
    for event in events:
        if event not in _EVENTS:
            raise CodedError(
                "InvalidArgument",
                f"The event '{event[:100]}' is not supported. Holdfast reports created, removed, "
                "tagged, expired and accessed objects, and created and removed buckets.",
                ArgumentName="events",
            )
    prefix, suffix = request.query.get("prefix", ""), request.query.get("suffix", "")
    if max(len(prefix.encode()), len(suffix.encode())) > limits.MAX_KEY_BYTES:
        raise CodedError(
            "InvalidArgument",
            f"A prefix or suffix cannot be longer than a key: {limits.MAX_KEY_BYTES} bytes",
        )
    return EventFilter(request.bucket, tuple(sorted(set(events))), prefix, suffix)


async def _authorize(request: Request) -> None:
    assert request.operation is not None
    if request.bucket:
        await request.authorize(request.operation.action, request.bucket)
        prefix = request.query.get("prefix", "")
        if not await disclosure.may_watch_names(request, request.bucket, prefix):
            raise AuthError("AccessDenied", "Access Denied")
    else:
        await request.services.authorizer.authorize_without_bucket(request, _ALL_BUCKETS, "")


async def _authorize_again(original: Request, deadline: float) -> Request:
    """Returns a copy of the request with the present time, key and policies. Raises AuthError."""
    request, services = refresh_request(original, deadline, is_transfer=False), original.services
    assert request.caller is not None
    if request.caller.is_root:
        return request
    set_condition_keys(request)
    try:
        await _authorize(request)
    except NoSuchBucket:  # its last events may still be under way
        assert request.operation is not None
        action = request.operation.action
        await services.authorizer.authorize_without_bucket(request, action, request.bucket)
    return request


async def _send_keepalives(request: Request, write: Write, ping_s: int) -> None:
    while True:
        await request.services.clock.sleep(min(ping_s or KEEPALIVE_S, KEEPALIVE_S))
        await write(b'{"Records":null}\n' if ping_s else b" ")


async def _send_events(original: Request, write: Write, events: list[LiveEvent]) -> None:
    request = await _authorize_again(original, original.services.clock.monotonic() + _CHECK_S)
    records = [await _select_visible_record(request, event) for event in events]
    await write(b"".join(b'{"Records":[%b]}\n' % record for record in records if record))


async def _select_visible_record(request: Request, event: LiveEvent) -> bytes:
    """Returns as much of the event as the caller may see, which may be nothing."""
    assert request.caller is not None
    if request.caller.is_root:
        return event.record
    if not request.bucket and not await _may_see_bucket(request, event):
        return b""
    name = event.key or request.query.get("prefix", "")  # an event of the bucket has no key
    if not await disclosure.may_watch_names(request, event.bucket, name):
        return b""
    if not event.name.startswith(("ObjectCreated:", "ObjectAccessed:")):
        return event.record
    try:
        if await disclosure.may_read_metadata(request, event.bucket, event.key, event.version):
            return event.record
    except NoSuchBucket:
        pass
    return minio_events.remove_metadata(event.record)


async def _may_see_bucket(request: Request, event: LiveEvent) -> bool:
    """Limits a listener on all buckets to those of its account for which no policy denies it."""
    account_of = request.services.identity.get_account_id
    if account_of(event.owner) != account_of(request.owner):
        return False
    try:
        try:
            await request.authorize(_ALL_BUCKETS, event.bucket)
        except NoSuchBucket:
            authorizer = request.services.authorizer
            await authorizer.authorize_without_bucket(request, _ALL_BUCKETS, event.bucket)
    except AuthError:
        return False
    return True
