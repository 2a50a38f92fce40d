"""Wraps the keys of encrypted objects with the cluster's own master keys.

Master keys are part of the IAM directory, so they are encrypted with the cluster secret, held in every node's
memory and copied to its drives. A rotated key keeps its older versions, which still unwrap existing objects' keys.
"""

from __future__ import annotations

from collections.abc import Callable

from iam.master_keys import find, unwrap
from iam.model import MasterKey
from iam.secrets import NONCE_BYTES, wrap_key
from node.base.errors import CodedError, DataCorrupt
from node.base.model.encryption import VAULT_PREFIX
from node.runtime.guard.policy import ADMIN
from node.runtime.interfaces import Clock, Rng
from node.services.identity.service import IdentityService

# Created when the first object requests encryption without naming a key.
DEFAULT_KEY_NAME = "holdfast"


class MasterKeyRing:
    def __init__(self, identity: Callable[[], IdentityService], clock: Clock, rng: Rng) -> None:
        self._identity = identity
        self._clock = clock
        self._rng = rng

    async def wrap(self, key_id: str, key: bytes, context: str) -> tuple[str, bytes]:
        name = key_id or DEFAULT_KEY_NAME
        master = await self._find_master_key(name)
        if master is None:
            if key_id:
                raise _key_not_found_error(key_id)
            master = await self._identity().directory_writer.create_master_key(
                DEFAULT_KEY_NAME, deadline=self._new_deadline()
            )
        version = len(master.versions) - 1
        nonce = self._rng.bytes(NONCE_BYTES)
        wrapped = wrap_key(master.versions[version], key, nonce, cluster_id=context.encode())
        return name, version.to_bytes(2, "big") + wrapped

    async def unwrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        master = await self._find_master_key(key_id)
        if master is not None and (key := unwrap(master, wrapped, context)) is not None:
            return key
        if master is not None:  # another process may have just added a version
            master = await self._read_master_key(key_id)
        if master is None:
            raise _key_not_found_error(key_id)
        if (key := unwrap(master, wrapped, context)) is not None:
            return key
        if int.from_bytes(wrapped[:2], "big") >= len(master.versions):
            raise DataCorrupt(
                f"The stored encryption key of the object names a version that the master key '{key_id}' "
                "does not have."
            )
        raise DataCorrupt("The stored encryption key of the object is corrupt.")

    async def rewrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        """Returns `wrapped` unchanged, because the cluster never withdraws a version of its own keys."""
        await self.check_can_unwrap(key_id, wrapped)
        return wrapped

    async def check_can_unwrap(self, key_id: str, wrapped: bytes) -> None:
        if key_id.startswith(VAULT_PREFIX) and await self._find_master_key(key_id) is None:
            # Another node, which has HOLDFAST_VAULT, began this upload.
            raise _key_not_found_error(key_id)

    async def _find_master_key(self, name: str) -> MasterKey | None:
        master = find(await self._identity().get_directory(deadline=self._new_deadline()), name)
        # Another process may have just created the key, so only a fresh read can reject it.
        return master or await self._read_master_key(name)

    async def _read_master_key(self, name: str) -> MasterKey | None:
        replica = self._identity().replica
        return find(
            (await replica.read_fresh_snapshot(deadline=self._new_deadline())).directory, name
        )

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + ADMIN["query"].total_s


def _key_not_found_error(key_id: str) -> CodedError:
    hint = ", and this node has no HOLDFAST_VAULT" if key_id.startswith(VAULT_PREFIX) else ""
    return CodedError("KMS.NotFoundException", f"Key '{key_id[:100]}' does not exist{hint}")
