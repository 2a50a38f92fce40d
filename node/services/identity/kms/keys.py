"""Wraps the keys of objects with master keys that stay in Vault.

An object's key is wrapped by a data key, and the data key by the transit key; the record holds both results. A process
uses one data key for TRANSIT_KEY_LIFETIME_S and caches those that it has seen, so reads rarely need Vault.

Writes always need it. A cached data key does not show that Vault will decrypt it after a restart: the key may have been
rotated, withdrawn or deleted since, or the token may lack the permission. So immediately before a commit, the node has
Vault confirm that the data key is under the newest version and can be decrypted. Concurrent writes share one
confirmation, but only one that began after they asked.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from weakref import WeakValueDictionary

from iam.errors import SealBroken, WrongSecret
from iam.secrets import NONCE_BYTES, unwrap_key, wrap_key
from node.base.errors import ClientError, DataCorrupt, HoldfastError, VaultUnavailable
from node.base.limits import TRANSIT_KEY_CACHE_SIZE, TRANSIT_KEY_LIFETIME_S
from node.base.model.encryption import VAULT_PREFIX
from node.runtime.guard.remote_waits import RemoteWaits
from node.runtime.interfaces import Clock, Rng
from node.services.encryption import KeyRing, require_vault_feature_level
from node.services.identity.kms.client import DataKey, VaultTransitClient, transit_key_version


@dataclass(frozen=True, slots=True)
class _ActiveDataKey:
    key: DataKey
    since: float


@dataclass(eq=False)
class _SharedKeyCheck:
    """Lets concurrent writes share one check of a Vault key. `outcome` is the result of check number `finished`."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    begun: int = 0
    finished: int = 0
    outcome: DataKey | HoldfastError | None = None


class VaultKeyRing:
    """Wraps object keys with Vault's keys. Key ids that do not begin with VAULT_PREFIX are passed to `others`."""

    def __init__(
        self,
        others: KeyRing,
        client: VaultTransitClient,
        supports: Callable[[int], bool],
        clock: Clock,
        rng: Rng,
    ) -> None:
        self._others = others
        self._client = client
        self._supports = supports
        self._clock = clock
        self._rng = rng
        self._waits = RemoteWaits("Vault")
        # by name and ciphertext
        self._plaintexts: OrderedDict[tuple[str, str], bytes] = OrderedDict()
        self._in_use: OrderedDict[str, _ActiveDataKey] = OrderedDict()
        self._confirmations: WeakValueDictionary[str, _SharedKeyCheck] = WeakValueDictionary()
        self._decryptions: WeakValueDictionary[tuple[str, str], asyncio.Lock] = (
            WeakValueDictionary()
        )

    async def wrap(self, key_id: str, key: bytes, context: str) -> tuple[str, bytes]:
        if not key_id.startswith(VAULT_PREFIX):
            return await self._others.wrap(key_id, key, context)
        require_vault_feature_level(self._supports)
        name = key_id.removeprefix(VAULT_PREFIX)
        in_use = self._in_use.get(name)
        data_key = await self._await_shared_key_check(name) if in_use is None else in_use.key
        return key_id, self._wrap_with_data_key(name, data_key, key, context)

    async def unwrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        if not key_id.startswith(VAULT_PREFIX):
            return await self._others.unwrap(key_id, wrapped, context)
        ciphertext, inner = _split_wrapped_key(wrapped)
        plaintext = await self._decrypt_data_key(key_id.removeprefix(VAULT_PREFIX), ciphertext)
        try:
            return unwrap_key(plaintext, inner, cluster_id=context.encode())
        except (SealBroken, WrongSecret) as error:
            raise DataCorrupt("The stored encryption key of the object is corrupt.") from error

    async def rewrap(self, key_id: str, wrapped: bytes, context: str) -> bytes:
        if not key_id.startswith(VAULT_PREFIX):
            return await self._others.rewrap(key_id, wrapped, context)
        require_vault_feature_level(self._supports)
        name = key_id.removeprefix(VAULT_PREFIX)
        key = await self.unwrap(key_id, wrapped, context)
        return self._wrap_with_data_key(
            name, await self._await_shared_key_check(name), key, context
        )

    async def check_can_unwrap(self, key_id: str, wrapped: bytes) -> None:
        if key_id.startswith(VAULT_PREFIX):
            await self._client.decrypt(
                key_id.removeprefix(VAULT_PREFIX), _split_wrapped_key(wrapped)[0]
            )
        else:
            await self._others.check_can_unwrap(key_id, wrapped)

    async def key_ids(self) -> tuple[str, ...]:
        return tuple(VAULT_PREFIX + name for name in await self._client.list_key_names())

    async def newest_key_version(self, key_id: str) -> int:
        return transit_key_version(
            (await self._await_shared_key_check(key_id.removeprefix(VAULT_PREFIX))).ciphertext
        )

    def get_wrapping_key_version(self, wrapped: bytes) -> int:
        return transit_key_version(_split_wrapped_key(wrapped)[0])

    def _wrap_with_data_key(self, name: str, data_key: DataKey, key: bytes, context: str) -> bytes:
        _cache_put(self._plaintexts, (name, data_key.ciphertext), data_key.plaintext)
        nonce, ciphertext = self._rng.bytes(NONCE_BYTES), data_key.ciphertext.encode()
        inner = wrap_key(data_key.plaintext, key, nonce, cluster_id=context.encode())
        return len(ciphertext).to_bytes(2, "big") + ciphertext + inner

    async def _decrypt_data_key(self, name: str, ciphertext: str) -> bytes:
        entry = (name, ciphertext)
        if (plaintext := self._plaintexts.get(entry)) is None:
            async with self._waits.track(), self._decryptions.setdefault(entry, asyncio.Lock()):
                plaintext = self._plaintexts.get(entry)
                plaintext = plaintext or await self._client.decrypt(name, ciphertext)
        _cache_put(self._plaintexts, entry, plaintext)
        return plaintext

    async def _await_shared_key_check(self, name: str) -> DataKey:
        """Returns the outcome of a confirmation that began after this call."""
        shared = self._confirmations.setdefault(name, _SharedKeyCheck())
        needed = shared.begun + 1
        async with self._waits.track(), shared.lock:
            if shared.finished < needed:
                shared.begun += 1
                try:
                    shared.outcome = await self._select_and_check_data_key(name)
                except HoldfastError as error:
                    # The next write then asks Vault, and fails, before its body is received.
                    self._in_use.pop(name, None)
                    shared.outcome = error
                shared.finished = shared.begun
            if isinstance(shared.outcome, HoldfastError):
                raise shared.outcome.with_traceback(None)
            assert shared.outcome is not None
            return shared.outcome

    async def _select_and_check_data_key(self, name: str) -> DataKey:
        # Generating a key is the only way to learn the newest version that needs no further permission.
        chosen = _ActiveDataKey(await self._client.generate_data_key(name), self._clock.monotonic())
        in_use = self._in_use.get(name)
        if (
            in_use is not None
            and transit_key_version(in_use.key.ciphertext)
            == transit_key_version(chosen.key.ciphertext)
            and chosen.since - in_use.since < TRANSIT_KEY_LIFETIME_S
        ):
            chosen = in_use
        try:
            await self._check_decryptable(name, chosen.key)
        except ClientError:
            # The transit key was created again, or its version was withdrawn between the two requests.
            chosen = _ActiveDataKey(
                await self._client.generate_data_key(name), self._clock.monotonic()
            )
            await self._check_decryptable(name, chosen.key)
        _cache_put(self._in_use, name, chosen)
        return chosen.key

    async def _check_decryptable(self, name: str, key: DataKey) -> None:
        if await self._client.decrypt(name, key.ciphertext) != key.plaintext:
            raise VaultUnavailable("Vault decrypts a data key to other bytes than it generated")


def _split_wrapped_key(wrapped: bytes) -> tuple[str, bytes]:
    """Returns Vault's ciphertext of the data key, and the object's key as the data key wrapped it."""
    end = 2 + int.from_bytes(wrapped[:2], "big")
    ciphertext = wrapped[2:end].decode("latin-1")
    transit_key_version(ciphertext)  # raises DataCorrupt
    return ciphertext, wrapped[end:]


def _cache_put[K, V](entries: OrderedDict[K, V], name: K, value: V) -> None:
    """Evicts the least recently used entry above TRANSIT_KEY_CACHE_SIZE."""
    entries[name] = value
    entries.move_to_end(name)
    if len(entries) > TRANSIT_KEY_CACHE_SIZE:
        entries.popitem(last=False)
