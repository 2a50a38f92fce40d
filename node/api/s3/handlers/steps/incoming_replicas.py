"""Accepts versions replicated from another cluster. They keep their id and timestamp and are not forwarded."""

from __future__ import annotations

from node.api.s3.types import Request
from node.base.errors import CodedError
from node.base.model.encryption import ORIGINAL_ENCRYPTION, is_valid_original_encryption
from node.base.model.replication import (
    REPLICA_HEADER,
    parse_replica_header,
    replica_origin_to_metadata,
)
from node.base.model.versions import ENABLED, VERSIONING


async def authorize_replica(request: Request, action: str) -> dict[str, str]:
    """Authorizes an incoming replica and returns its system metadata, which is empty for an ordinary write."""
    text = request.headers.get(REPLICA_HEADER)
    if text is None:
        return {}
    replica = parse_replica_header(text)
    replica.check_clock_skew(request.services.clock.now())
    await request.authorize(action, request.bucket, request.key)
    info = await request.load_bucket_info()
    if info.settings.get(VERSIONING) != ENABLED:
        info = await request.store.head_bucket(request.bucket, deadline=request.deadline)
    if info.settings.get(VERSIONING) != ENABLED:
        raise CodedError("InvalidRequest", "Destination bucket must have versioning enabled.")
    system = replica_origin_to_metadata(replica)
    if original := request.headers.get(ORIGINAL_ENCRYPTION):
        if not is_valid_original_encryption(original):
            raise CodedError("InvalidArgument", f"{ORIGINAL_ENCRYPTION} is not well formed")
        system[ORIGINAL_ENCRYPTION] = original
    return system
