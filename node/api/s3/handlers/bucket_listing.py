"""The handler for ListBuckets, and the selection of the buckets that a caller sees."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from iam.errors import AuthError
from node.api.s3.messages import codec
from node.api.s3.response_fields import render_owner
from node.api.s3.types import Reply, Request, xml_reply
from node.base import limits
from node.base.model.buckets import BucketInfo, BucketPage, BucketSummary
from node.base.protocol.bucket_labels import DEFAULT_ACCOUNT, EVERY, make_owner_label
from node.base.xml_writer import elements, render_rows

_PAGING_PARAMETERS = ("max-buckets", "continuation-token", "prefix", "bucket-region")
_READ_BUCKETS = 100  # read and authorized between yields to the event loop
_NO_BUCKETS: BucketPage[BucketSummary] = BucketPage((), None)


async def list_buckets(request: Request) -> Reply:
    refusal = await _authorize_listing(request)
    query, region = request.query, request.services.region
    prefix, limit = query.get("prefix", ""), limits.MAX_BUCKETS_LISTED
    if "max-buckets" in query:
        limit = codec.parse_integer(query["max-buckets"], "max-buckets", 1, limit)
    token = query.get("continuation-token")
    after = codec.parse_continuation_token(token) if token else ""
    is_paginated = any(name in query for name in _PAGING_PARAMETERS)
    # A client that does not paginate would take a short page for the whole list.
    until = compute_page_time_limit(request) if is_paginated else float("inf")
    page: BucketPage[BucketSummary] | BucketPage[BucketInfo]
    if refusal is None:
        page = await _list_account_summaries(request, prefix, after, limit, until)
    else:
        page = await _list_buckets_as_minio(request, prefix, after, limit, until)
        if not page.buckets and page.next_after is None and not prefix and not after:
            raise refusal
    if query.get("bucket-region") not in (None, "", region):
        page = _NO_BUCKETS
    buckets = render_rows(
        "<Bucket><Name>%s</Name><CreationDate>%s</CreationDate><BucketRegion>%s</BucketRegion></Bucket>",
        [bucket.name for bucket in page.buckets],
        [codec.format_iso_date(round(bucket.created_s * 1e9)) for bucket in page.buckets],
        [region] * len(page.buckets),
    )
    token = None if page.next_after is None else codec.encode_continuation_token(page.next_after)
    content = elements(Buckets=buckets, ContinuationToken=token, Prefix=prefix or None)
    return xml_reply("ListAllMyBucketsResult", render_owner(request.owner), content)


async def _authorize_listing(request: Request) -> AuthError | None:
    """Raises AuthError, or returns it if the caller may still see some buckets under MinIO's rules."""
    assert request.caller is not None
    try:
        await request.authorize("s3:ListAllMyBuckets", "")
    except AuthError as error:
        if not request.services.identity.has_minio_policy(request.caller):
            raise
        return error
    return None


def compute_page_time_limit(request: Request) -> float:
    """Returns the time after which a page ends early, well before the request would fail."""
    now = request.services.clock.monotonic()
    return now + (request.deadline - now) / 3


def _select_account(request: Request) -> tuple[str, Callable[[str], bool]]:
    """Returns the label of the buckets of the caller's account, and a test for their owners. Root sees all accounts."""
    caller, is_account = request.caller, request.services.identity.is_account
    assert caller is not None
    if caller.is_root or caller.anonymous:
        return EVERY, lambda owner: True
    if is_account(caller.owner):
        return make_owner_label(caller.owner), lambda owner: True
    # Some buckets of other accounts have this label too.
    return DEFAULT_ACCOUNT, lambda owner: not is_account(owner)


async def _list_account_summaries(
    request: Request, prefix: str, after: str, limit: int, until: float
) -> BucketPage[BucketSummary]:
    label, is_own = _select_account(request)
    return await request.store.buckets.lister.list_summaries(
        after,
        limit,
        label=label,
        prefix=prefix,
        is_wanted_owner=is_own,
        until=until,
        deadline=request.deadline,
    )


async def _list_buckets_as_minio(
    request: Request, prefix: str, after: str, limit: int, until: float
) -> BucketPage[BucketInfo]:
    """Returns the buckets whose top level or location the caller may read."""
    request.context = {**request.context, "s3:prefix": "", "s3:delimiter": "/"}

    async def select(info: BucketInfo) -> BucketInfo | None:
        return info if await request.services.authorizer.is_bucket_visible(request, info) else None

    return await select_account_buckets(request, select, after, limit, prefix=prefix, until=until)


async def select_account_buckets[T](
    request: Request,
    select: Callable[[BucketInfo], Awaitable[T | None]],
    after: str,
    limit: int,
    *,
    prefix: str = "",
    until: float,
) -> BucketPage[T]:
    """Returns up to `limit` results of `select` for the buckets of the caller's account. None skips a bucket."""
    label, is_own = _select_account(request)
    found: list[T] = []
    last = ""
    while True:
        page = await request.store.buckets.list_page(
            after, _READ_BUCKETS, label=label, prefix=prefix, deadline=request.deadline
        )
        for info in page.buckets:
            if is_own(info.owner) and (selected := await select(info)) is not None:
                if len(found) == limit:
                    return BucketPage(tuple(found), last)
                found.append(selected)
                last = info.name
        if page.next_after is None:
            return BucketPage(tuple(found), None)
        # The cursor names a bucket, so it must be one that the caller sees.
        if found and request.services.clock.monotonic() >= until:
            return BucketPage(tuple(found), last)
        after = page.next_after
