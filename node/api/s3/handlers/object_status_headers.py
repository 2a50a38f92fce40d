"""Object response headers that depend on bucket settings: expiration, null version id, tag count and Object Lock."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from urllib.parse import quote

from iam.errors import AuthError
from node.api.http.asgi import Headers
from node.api.s3.handlers import object_lock
from node.api.s3.messages import codec
from node.api.s3.messages.headers import INCOMPLETE_METADATA
from node.api.s3.types import Request
from node.base.errors import ClientError, Unavailable
from node.base.model.buckets import BucketInfo
from node.base.model.lifecycle_rules import LIFECYCLE, earliest_expiration, parse_stored_rules
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.versions import VERSIONING
from node.base.protocol.record import Record

HEADERS_TIMEOUT_S = 1.0  # for looking up the values of these headers


async def build_object_status_headers(
    request: Request, record: Record, *, read: bool = False
) -> Headers:
    """Returns the expiration header and, for GET and HEAD (`read`), the other status headers.

    If their values are unavailable, the object is served without them, and INCOMPLETE_METADATA says so.
    """
    found: Headers = []
    clock = request.services.clock
    until = min(request.deadline, clock.monotonic() + HEADERS_TIMEOUT_S)
    try:
        info = request.cached_bucket or await request.store.get_cached_bucket(
            request.bucket, deadline=until
        )
        request.cached_bucket = info
        if LIFECYCLE in info.settings and "versionId" not in request.query:
            found += _expiration_header(request, info, record)
        if read and VERSIONING in info.settings and not record.version_id:
            found.append((b"x-amz-version-id", b"null"))
        if read and (record.tags or OBJECT_LOCK in info.settings):
            async with asyncio.timeout(until - clock.monotonic()):
                if record.tags:
                    found += await _permitted_tag_count_header(request, record)
                if OBJECT_LOCK in info.settings:
                    found += await _permitted_object_lock_headers(request, record)
    except Unavailable, TimeoutError:
        if read:
            found.append((INCOMPLETE_METADATA.encode(), b"true"))
    except ClientError:
        pass  # the bucket was deleted meanwhile
    return found


def _expiration_header(request: Request, info: BucketInfo, record: Record) -> Headers:
    day_ns = int(request.services.lifecycle_day_s * 1e9)
    rules = parse_stored_rules(info.settings[LIFECYCLE])
    written_ns = request.store.trusted_clock.correct_ns(record.mtime_ns)
    end = earliest_expiration(rules, request.key, record.size, record.tags, written_ns, day_ns)
    if end is None:
        return []
    date = codec.format_http_date(end[0] // 1_000_000_000)
    text = f'expiry-date="{date}", rule-id="{quote(end[1])}"'
    return [(b"x-amz-expiration", text.encode())]


async def _permitted_tag_count_header(request: Request, record: Record) -> Headers:
    version = "Version" if "versionId" in request.query else ""
    with suppress(AuthError):
        await request.authorize(f"s3:GetObject{version}Tagging", request.bucket, request.key)
        return [(b"x-amz-tagging-count", str(len(record.tags)).encode())]
    return []


async def _permitted_object_lock_headers(request: Request, record: Record) -> Headers:
    protection = await request.store.get_object_lock_state(
        request.bucket, request.key, record, deadline=request.deadline
    )
    found: Headers = []
    for action, headers in object_lock.lock_headers_by_permission(protection).items():
        with suppress(AuthError):
            await request.authorize(action, request.bucket, request.key)
            found += headers
    return found
