"""Generates clients' changes of a store, and the entries that its log would get."""

from __future__ import annotations

import random
from contextlib import suppress
from typing import Any
from uuid import UUID

from node.base.errors import ClientError
from node.base.model.encryption import EncryptionSettings, SseMethod
from node.base.model.object_lock_rules import RetentionMode
from node.base.model.replication import ReplicaOrigin, replica_origin_to_metadata
from node.base.model.standby import ALL_VERSIONS, Change
from node.base.model.versions import LAST, SHOWS_SOURCE_ID, SOURCE_ID, sort_key_of
from tests.unit.services.standby.copying_stores import CUSTOMER, LOCKED, VERSIONED, Store

BUCKETS = {
    "plain": {},
    "versioned": {**VERSIONED, "encryption-default": "AES256"},
    "toggled": {},
    "locked": {**LOCKED, "objectLock": "GOVERNANCE 1 Days"},
}
KEYS = ("a", "a/é")
_ENCRYPTIONS = (None, None, CUSTOMER, EncryptionSettings(method=SseMethod.KMS, context="e30="))


class History:
    def __init__(self, store: Store, seed: object) -> None:
        self.store, self.rng = store, random.Random(str(seed))

    async def begin(self) -> list[Change]:
        for name, settings in BUCKETS.items():
            await self.store.make(name, settings)
        return list(map(Change, BUCKETS))

    async def step(self) -> list[Change]:
        rng, store = self.rng, self.store
        bucket, key = rng.choice([*BUCKETS, "toggled"]), rng.choice(KEYS)
        if bucket == "toggled" and rng.random() < 0.2:
            await store.configure(bucket, versioning=rng.choice(["Enabled", "Suspended"]))
            return [Change(bucket)]
        if rng.random() < 0.03:
            return await self._recreate(bucket)
        before = await self._list(bucket, key)
        changes = []
        with suppress(ClientError):
            changes = await self._change(bucket, key, list(before.values()))
        return changes + await self._log(bucket, key, before, await self._list(bucket, key))

    async def _list(self, bucket: str, key: str) -> dict[str, Any]:
        """Returns the key's versions by the name of their record."""
        return {
            "" if one.is_latest else sort_key_of(one.record): one
            for one in await self.store.versions(bucket, key)
            if one.key == key
        }

    async def _log(
        self, bucket: str, key: str, before: dict[str, Any], after: dict[str, Any]
    ) -> list[Change]:
        names = sorted(before.keys() | after.keys())
        names = [name for name in names if before.get(name) != after.get(name)]
        # A deletion of the current version also writes a tombstone under its noncurrent name.
        if "" in before and "versioning" in (await self.store.head_bucket(bucket)).settings:
            own = sort_key_of(before[""].record)
            names += [own] if own not in (sort_key_of(one.record) for one in after.values()) else []
        return [Change(bucket, key, name) for name in names]

    async def _recreate(self, bucket: str) -> list[Change]:
        changes = []
        for key in KEYS:
            before = await self._list(bucket, key)
            for one in before.values():
                if bucket == "locked" and not one.is_delete_marker:
                    await self.store.protect(bucket, key, one.version_id, legal_hold=False)
                await self.store.delete(bucket, key, version=one.version_id, bypass_governance=True)
            changes += await self._log(bucket, key, before, {})
        await self.store.delete_bucket(bucket)
        await self.store.make(bucket, BUCKETS[bucket])
        return [*changes, Change(bucket)]

    async def _change(self, bucket: str, key: str, versions: list[Any]) -> list[Change]:
        rng, store = self.rng, self.store
        action = rng.choice(
            [
                "put",
                "put",
                "put",
                "parts",
                "migrate",
                "delete",
                "erase",
                "erase",
                "tag",
                "annotate",
                "lock",
            ]
        )
        version = rng.choice(versions).version_id if versions else ""
        if action == "put":
            await store.write(bucket, key, self._data(), **self._attributes())
        elif action == "parts":
            parts = [self._data() for _ in range(rng.randint(1, 3))]
            await store.write_parts(bucket, key, parts, **self._attributes())
        elif action == "migrate" and bucket == "versioned":
            await self._write_migrated(bucket, key, versions)
        elif action in ("delete", "erase"):
            version = version if action == "erase" else ""
            await store.delete(bucket, key, version=version, bypass_governance=True)
        elif action == "tag":
            await store.change(bucket, key, version, tags={"t": str(rng.random())})
        elif action == "annotate":
            system = (await store.head(bucket, key, version=version)).system
            name = rng.choice(["acl", "changed"])
            system = {n: v for n, v in system.items() if n != name}
            system |= rng.choice([{}, {name: "READ bob"}]) if name == "acl" else {name: "tagging=1"}
            await store.change(bucket, key, version, system=system)
        elif action == "lock" and bucket == "locked":
            until_ns = int((store.world.clock.now() + rng.randint(1000, 9000)) * 1e9)
            retention = {"mode": RetentionMode.GOVERNANCE, "until_ns": until_ns}
            hold = {"legal_hold": rng.random() < 0.5}
            await store.protect(bucket, key, version, **rng.choice([retention, hold]))
            return [Change(bucket, key, ALL_VERSIONS if version == "null" else version)]
        return []

    async def _write_migrated(self, bucket: str, key: str, versions: list[Any]) -> None:
        """Writes a version with another server's id, below some of the others."""
        source_id = UUID(int=self.rng.getrandbits(128))
        now_ns = int(self.store.world.clock.now() * 1e9)
        mtime_ns = self.rng.choice([now_ns, *(one.mtime_ns for one in versions)]) - 5000
        origin = ReplicaOrigin(f"{LAST - mtime_ns // 1000:016x}{source_id.hex}", mtime_ns, True)
        system = {SOURCE_ID: str(source_id), SHOWS_SOURCE_ID: ""}
        system |= replica_origin_to_metadata(origin)
        await self.store.write(bucket, key, self._data(), system=system)

    def _data(self) -> bytes:
        return self.rng.randbytes(self.rng.choice([0, 8, 8, 900, 900, 70_000, 300_000]))

    def _attributes(self) -> dict[str, Any]:
        rng = self.rng
        return {
            "headers": rng.choice([{}, {"x-amz-storage-class": "REDUCED_REDUNDANCY", "a": "b"}]),
            "metadata": {"n": str(rng.random())},
            "owner": rng.choice(["", "bob"]),
            "encryption": rng.choice(_ENCRYPTIONS),
        }
