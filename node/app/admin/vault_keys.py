"""Lists Vault master keys for the admin API, and counts or rewraps the objects encrypted with them."""

from __future__ import annotations

from dataclasses import asdict

from node.api.admin import models
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.base.errors import ClientError, VaultUnavailable
from node.base.model.encryption import VAULT_PREFIX
from node.services.object_jobs.rewrap import DataKeyRewrapper, RewrapCursor


class VaultKeyAdmin:
    def __init__(self, node: NodeStatusSource) -> None:
        self._node = node

    async def list_vault_keys(self) -> models.VaultKeys:
        engine = require_maintenance(self._node).engine
        if engine.vault_keys is None:
            return models.VaultKeys()
        try:
            return models.VaultKeys(configured=True, keys=await engine.vault_keys.key_ids())
        except VaultUnavailable as error:
            return models.VaultKeys(configured=True, problem=str(error))

    async def scan_master_key_usage(
        self, wanted: models.KeyScanRequest, *, rewrap: bool, deadline: float
    ) -> models.KeyScanResult:
        engine = require_maintenance(self._node).engine
        if not wanted.name.startswith(VAULT_PREFIX):
            raise ClientError(
                f"specify a Vault key as {VAULT_PREFIX}NAME; built-in master keys keep all their versions"
            )
        if engine.vault_keys is None:
            raise ClientError("HOLDFAST_VAULT is not set on this node")
        rewrapper = DataKeyRewrapper(engine.objects, engine.vault_keys)
        after = None if wanted.after is None else RewrapCursor(**wanted.after.model_dump())
        step = await rewrapper.run_batch(wanted.name, after, rewrap=rewrap, deadline=deadline)
        return models.KeyScanResult(
            newest_version=step.newest_version,
            in_use=step.in_use,
            rewrapped=step.rewrapped,
            failures=tuple(
                models.KeyScanFailure(**asdict(at), reason=why) for at, why in step.failures
            ),
            next=None if step.next is None else models.KeyScanCursor(**asdict(step.next)),
        )
