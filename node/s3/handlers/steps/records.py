"""The record of the object that a request names: read, or written anew over the same data."""

from __future__ import annotations

from collections.abc import Callable

from node.protocol.record import Record
from node.s3.replies import requested_version
from node.s3.types import Request


async def reveal_missing(request: Request, bucket: str = "", key: str = "") -> None:
    """Only who could list a key learns that it is not there; others get AccessDenied. "": what was asked for."""
    request.context = {**request.context, "s3:prefix": key or request.key}
    await request.allow("s3:ListBucket", bucket or request.bucket)


async def head_record(request: Request) -> Record:
    """The record of the version that the request names."""
    version = requested_version(request.query.get("versionId"))
    return await request.store.head(
        request.bucket, request.key, version=version, deadline=request.deadline
    )


async def revise_record(request: Request, change: Callable[[Record], Record]) -> Record:
    """The same version, described anew (ObjectStore.revise)."""
    version = requested_version(request.query.get("versionId"))
    return await request.store.revise(
        request.bucket, request.key, change, version=version, deadline=request.deadline
    )
