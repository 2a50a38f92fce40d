"""Accepts versions and changes replicated from another cluster. Versions keep their id, time and encryption."""

from __future__ import annotations

from node.api.s3.response_fields import parse_version_id
from node.api.s3.types import Request
from node.base.config.feature_levels import IDENTITIES
from node.base.errors import CodedError
from node.base.model.encryption import (
    DEFAULT_ENCRYPTION,
    ORIGINAL_ENCRYPTION,
    EncryptionSettings,
    is_valid_original_encryption,
)
from node.base.model.replication import (
    REPLICA_HEADER,
    parse_replica_header,
    replica_origin_to_metadata,
)
from node.base.model.replication_conflicts import IncomingChange, parse_change_headers
from node.base.model.replication_deletions import VERSION_DELETED, list_deleting_destinations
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
    if "versionId" not in request.query:
        await _reject_if_deleted(request, replica.version_id)
    system = replica_origin_to_metadata(replica)
    if original := request.headers.get(ORIGINAL_ENCRYPTION):
        if not is_valid_original_encryption(original):
            raise CodedError("InvalidArgument", f"{ORIGINAL_ENCRYPTION} is not well formed")
        system[ORIGINAL_ENCRYPTION] = original
    return system


async def _reject_if_deleted(request: Request, version_id: str) -> None:
    """The other cluster may send a version or its changes, until it learns that a client has deleted it."""
    if not list_deleting_destinations((await request.load_bucket_info()).settings):
        return
    bucket, key = request.bucket, request.key
    if await request.store.was_deleted_by_client(
        bucket, key, version_id, deadline=request.deadline
    ):
        raise CodedError(VERSION_DELETED, "A client has deleted this version at the destination.")


async def choose_replica_encryption(request: Request, original: str) -> EncryptionSettings | None:
    """Returns the encryption for the replica of an encrypted original, or None if the bucket's default applies.

    A master key that is missing or unusable here is replaced by the cluster's default key.
    """
    info = await request.load_bucket_info()
    if DEFAULT_ENCRYPTION in info.settings or not request.store.supports_feature_level(IDENTITIES):
        return None
    method, _, key_id = original.partition(" ")
    if key_id:
        try:
            await request.store.check_master_key_usable(info, key_id)
        except CodedError:
            key_id = ""
    return EncryptionSettings(method=method, key_id=key_id)


async def authorize_incoming_change(request: Request) -> IncomingChange | None:
    """Authorizes a replicated change of tags, retention or legal hold. Returns None for a client's own change."""
    incoming = parse_change_headers(request.headers, request.services.clock.now())
    if incoming is not None:
        await request.authorize("s3:ReplicateObject", request.bucket, request.key)
        await _reject_if_deleted(request, parse_version_id(request.query.get("versionId")))
    return incoming
