"""Reads or updates the metadata record of the object that an S3 request addresses."""

from __future__ import annotations

from collections.abc import Callable

from node.api.s3.authorization.reauthorization import check_found_object
from node.api.s3.response_fields import parse_version_id
from node.api.s3.types import Request
from node.base.protocol.record import Record


async def read_object_record(request: Request) -> Record:
    version = parse_version_id(request.query.get("versionId"))
    record = await request.store.head(
        request.bucket, request.key, version=version, deadline=request.deadline
    )
    await check_found_object(request, request.key, record)
    return record


async def update_object_record(request: Request, change: Callable[[Record], Record]) -> Record:
    version = parse_version_id(request.query.get("versionId"))
    return await request.store.update_metadata(
        request.bucket, request.key, change, version=version, deadline=request.deadline
    )
