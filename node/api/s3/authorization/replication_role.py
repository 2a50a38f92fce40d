"""Authorizes replication with the permissions of the role that the bucket's replication configuration names."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from iam.evaluate import Decision
from node.api.s3.authorization.authorizer import S3Authorizer
from node.api.s3.authorization.effect_keys import (
    VERSION_ID,
    existing_tag_keys,
    spell_version,
    tag_keys,
)
from node.api.s3.authorization.principal_ids import document_digest
from node.api.s3.messages import codec
from node.base.model.replication import REPLICATION
from node.base.model.versions import client_visible_id
from node.base.protocol.record import Record, RecordKind
from node.runtime.interfaces import Clock
from node.services.identity.service import IdentityService
from node.services.objects.store import ObjectStore

ROLE = f"{REPLICATION}-role"  # name of the bucket setting
_READING = ("s3:GetObjectVersionForReplication", "s3:GetObjectVersion")


def encode_role_id_setting(document: str, role_id: str) -> str:
    """Returns the role id with a digest of its configuration, which older versions replace without updating it."""
    return f"{document_digest(document)} {role_id}"


def get_role_id(settings: Mapping[str, str]) -> str:
    """Returns the role's id, or "" if the configuration has no existing role and therefore replicates everything."""
    digest, _, role_id = settings.get(ROLE, "").partition(" ")
    return role_id if digest == document_digest(settings.get(REPLICATION, "")) else ""


class ReplicationRoleAuthorizer:
    """Decides whether a bucket's replication role is allowed to replicate an object version."""

    def __init__(self, store: ObjectStore, identity: IdentityService, clock: Clock) -> None:
        self._store = store
        self._access = S3Authorizer(store, identity)
        self._identity = identity
        self._clock = clock

    async def may_replicate(
        self, bucket: str, key: str, record: Record, destination: str, *, deadline: float
    ) -> bool:
        info = await self._store.get_cached_bucket(bucket, deadline=deadline)
        role_id = get_role_id(info.settings)
        if not role_id:
            return True
        caller = await self._identity.service_roles.assume_role(role_id, deadline=deadline)
        if caller is None:
            return False
        current = await self._store.get_cached_bucket(bucket, deadline=deadline)
        rules = await self._access.access_rules_from_info(current, deadline=deadline)
        now_s = self._clock.now()
        context: dict[str, Any] = {
            "aws:EpochTime": str(int(now_s)),
            "aws:CurrentTime": codec.format_iso_date(int(now_s) * 1_000_000_000),
            "aws:SecureTransport": "true",
            **existing_tag_keys(record),
        }

        def may(action: str, where: str, keys: Mapping[str, Any], **more: Any) -> bool:
            arn = f"arn:aws:s3:::{where}/{key}"
            decision = self._identity.evaluate_policies(
                caller, action, arn, {**context, **keys}, **more
            )
            return decision is Decision.ALLOW

        if record.kind == RecordKind.MARKER:
            return may("s3:ReplicateDelete", destination, {})
        here = {"resource_policy": rules.policy, "owner": info.owner}
        version = {VERSION_ID: spell_version(client_visible_id(record), record)}
        reads = any(may(action, bucket, version, **here) for action in _READING)
        return reads and may("s3:ReplicateObject", destination, tag_keys(record.tags))
