"""Two in-process stores of different geometry, of which one copies from the other without a link."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import count, zip_longest
from typing import Any

import msgspec
import pytest

from node.base.errors import HoldfastError
from node.base.model.encryption import METHOD, EncryptionSettings, SseMethod
from node.base.model.listings import CompletedPart, ListRequest
from node.base.model.objects import NewObjectMetadata, Subresource
from node.base.model.standby import ALL_VERSIONS, UNSENT_BUCKET, Change
from node.base.model.versions import client_visible_id
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.shards.upload_bodies import BytesBody
from node.services.standby.bucket_copier import BucketCopier, BucketOutcome
from node.services.standby.key_copier import KeyCopier, KeyOutcome
from node.services.standby.key_differences import find_differences, list_bucket_names
from node.services.standby.key_source import LocalData
from node.services.standby.unsent import Rejoin, UnsentStore
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, simulate_with
from tests.fakes.key_ring import PlaintextKeyRing

VERSIONED = {"versioning": "Enabled"}
LOCKED = {**VERSIONED, "objectLock": ""}
CUSTOMER = EncryptionSettings(method=SseMethod.CUSTOMER, customer_key=b"c" * 32)
_INTERNAL = ("place", "claimed", "copied-in-term")  # annotations without effect for clients
ONE_DRIVE, FOUR_DRIVES = {"nodes": 1, "drives": 1}, {"nodes": 1, "drives": 4}


@pytest.fixture(autouse=True)
def plain_keys_and_small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.app.engine.MasterKeyRing", lambda *_: PlaintextKeyRing())
    monkeypatch.setattr("node.services.objects.multipart.MIN_PART_BYTES", 0)


class Store:
    """The client's view of a cluster, through its first node."""

    def __init__(self, world: InProcessCluster) -> None:
        self.world = world

    def __getattr__(self, name: str) -> Callable[..., Awaitable[Any]]:
        """Returns a method of ObjectStore that needs no deadline."""
        return lambda *given, **named: self.world.on(
            1, lambda objects, d: getattr(objects, name)(*given, **named, deadline=d)
        )

    async def make(self, bucket: str, settings: dict[str, str] | None = None) -> None:
        await self.create_bucket(bucket, "alice", settings=settings or {})

    async def configure(self, bucket: str, **settings: str) -> None:
        await self.configure_bucket(bucket, lambda old: old.update(settings), at_once=True)

    async def write(self, bucket: str, key: str, data: bytes = b"1", **new: Any) -> Record:
        return await self.put(bucket, key, BytesBody(data), NewObjectMetadata(**new))

    async def write_parts(self, bucket: str, key: str, parts: list[bytes], **new: Any) -> Record:
        upload = (await self.create_upload(bucket, key, NewObjectMetadata(**new))).upload_id
        secret = new["encryption"].customer_key if new.get("encryption") else b""
        done = []
        for number, data in enumerate(parts, 1):
            part = await self.upload_part(
                bucket, key, upload, 2 * number, BytesBody(data), customer_key=secret
            )
            done.append(CompletedPart(number=2 * number, etag=part.etag))
        return await self.complete_upload(bucket, key, upload, tuple(done), checksums={})

    async def change(self, bucket: str, key: str, version: str = "", **fields: Any) -> None:
        await self.update_metadata(bucket, key, partial(records.replace, **fields), version=version)

    async def protect(self, bucket: str, key: str, version: str = "", **fields: Any) -> None:
        """Sets any protection, even one that the API would refuse."""
        await self.update_object_lock_state(
            bucket, key, partial(replace, **fields), aspect=Subresource.RETENTION, version=version
        )

    async def read(self, bucket: str, key: str, version: str = "") -> bytes:
        record = await self.head(bucket, key, version=version)
        secret = CUSTOMER.customer_key if record.system.get(METHOD) == CUSTOMER.method else b""
        reading = await self.get(bucket, key, version=version, customer_key=secret)
        try:
            return b"".join([bytes(chunk) async for chunk in reading.chunks()])
        finally:
            await reading.close()

    async def versions(self, bucket: str, prefix: str = "") -> list[Any]:
        found, request = [], ListRequest(prefix=prefix)
        while True:
            page = await self.list_versions(bucket, request)
            found += page.versions
            if not page.next_key:
                return found
            request = replace(request, after=page.next_key, after_id=page.next_version)

    async def contents(self, bucket: str) -> dict[str, list[bytes | None]]:
        """Returns each key's data, newest first. None is a delete marker."""
        found: dict[str, list[bytes | None]] = {}
        for one in await self.versions(bucket):
            data = (
                None if one.is_delete_marker else await self.read(bucket, one.key, one.version_id)
            )
            found.setdefault(one.key, []).append(data)
        return found

    async def snapshot(self) -> dict[str, Any]:
        """Returns all that clients can see."""
        found = {}
        for bucket in set(await self.list_bucket_names()) - {UNSENT_BUCKET}:
            info = await self.head_bucket(bucket)
            versions = [await self._describe(bucket, one) for one in await self.versions(bucket)]
            found[bucket] = [(info.created_s, info.owner, info.settings), *versions]
        return found

    async def _describe(self, bucket: str, one: Any) -> tuple[Any, ...]:
        listed = one.key, client_visible_id(one.record), one.is_latest, one.mtime_ns, one.owner
        if one.is_delete_marker:
            return listed
        record = await self.head(bucket, one.key, version=client_visible_id(one.record))
        return (
            *listed,
            *(record.etag, record.headers, record.metadata, record.tags, record.checksums),
            [(part.number, part.size, part.etag, part.checksums) for part in record.parts],
            {name: text for name, text in record.system.items() if name not in _INTERNAL},
            await self.get_object_lock_state(bucket, one.key, record),
            await self.read(bucket, one.key, one.version_id),
        )


class Remote:
    """Passes each request and response through its encoding, and counts them."""

    def __init__(self, world: InProcessCluster) -> None:
        self.world = world
        self.requests: list[Any] = []
        self.received_bytes = 0
        self.intercept: Callable[[Any, Any], Awaitable[Any]] | None = None

    def __getattr__(self, name: str) -> Callable[[Any], Awaitable[Any]]:
        async def call(request: Any) -> Any:
            self.requests.append(request := self._carry(request))
            response = await self.world.on(1, lambda o, _: getattr(LocalData(o), name)(request))
            if self.intercept is not None:
                response = await self.intercept(request, response)
            self.received_bytes += len(msgspec.msgpack.encode(response))
            return self._carry(response)

        return call

    @staticmethod
    def _carry(message: Any) -> Any:
        return msgspec.msgpack.decode(msgspec.msgpack.encode(message), type=type(message))


class Pair:
    def __init__(self, primary: InProcessCluster, standby: InProcessCluster) -> None:
        self.primary, self.standby, self.remote = Store(primary), Store(standby), Remote(primary)

    def reversed(self) -> Pair:
        return Pair(self.standby.world, self.primary.world)

    def now(self) -> float:
        return self.standby.world.clock.now()

    @property
    def unsent(self) -> UnsentStore:
        node = self.standby.world.node(1)
        return UnsentStore(node.objects, node.engine.data_path.documents)

    @property
    def keys(self) -> KeyCopier:
        return KeyCopier(self.standby.world.node(1).objects, self.remote, self.unsent)

    async def sync(
        self,
        bucket: str,
        key: str,
        version: str = "",
        *,
        is_logged: bool = True,
        rejoin: Rejoin | None = None,
    ) -> KeyOutcome:
        change = Change(bucket, key, version)
        return await self.standby.world.on(
            1, lambda *_: self.keys.sync(change, is_logged=is_logged, rejoin=rejoin)
        )

    async def sync_bucket(
        self, name: str, rejoin: Rejoin | None = None, *, may_delete: bool = True
    ) -> BucketOutcome:
        def sync(objects: Any, _: float) -> Awaitable[BucketOutcome]:
            copier = BucketCopier(objects, self.remote, self.keys, self.unsent)
            return copier.sync(name, rejoin=rejoin, may_delete=may_delete)

        return await self.standby.world.on(1, sync)

    async def differences(self, bucket: str) -> list[str]:
        local, found = Remote(self.standby.world), []
        after: str | None = ""
        while after is not None:
            page = await find_differences(local, self.remote, bucket, after)
            found, after = found + page.keys, page.next_after
        return found

    async def compare(self, rejoin: Rejoin | None = None) -> dict[str, Any]:
        """Copies what differs. Returns the outcomes other than EQUAL, by BUCKET or BUCKET/KEY."""
        local, outcomes = Remote(self.standby.world), {}
        await self.standby.world.on(1, lambda *_: self.keys.review_kept())
        after: str | None = ""
        while after is not None:
            names, after = await list_bucket_names(local, self.remote, after)
            for name in names:
                outcomes[name] = await self.sync_bucket(name, rejoin)
                for key in await self.differences(name):
                    outcomes[f"{name}/{key}"] = await self.sync(
                        name, key, ALL_VERSIONS, is_logged=False, rejoin=rejoin
                    )
        return {name: one.name for name, one in outcomes.items() if one.name != "EQUAL"}

    async def list_unsent(self) -> set[tuple[str, str, str, int]]:
        found, after = set(), ""
        while True:
            entries, after = await self.standby.world.on(
                1, lambda _, d, after=after: self.unsent.list_page(after, 2, deadline=d)
            )
            found |= {(str(one.kind), one.bucket, one.key, one.versions) for one in entries}
            if not after:
                return found

    async def cut_power(self, moment: int, work: Awaitable[Any]) -> bool:
        """Restarts the standby's node at its `moment`th message. Returns False if `work` has ended before."""
        world, sent = self.standby.world, count(1)
        world.on_send = lambda *_: world.power_off(1) if next(sent) == moment else None
        with suppress(HoldfastError, NodePoweredOff):
            await work
        world.on_send = lambda *_: None
        if world.up():
            return False
        await asyncio.sleep(1)
        await world.power_on(1)
        return True

    async def assert_equal(self) -> None:
        ours, theirs = await self.standby.snapshot(), await self.primary.snapshot()
        assert ours.keys() == theirs.keys(), (ours.keys(), theirs.keys())
        for name in ours:
            for one, other in zip_longest(ours[name], theirs[name]):
                assert one == other, f"{name}: {one!r:.600} != {other!r:.600}"


def run(
    scenario: Callable[[Pair], Awaitable[None]],
    primary: dict[str, Any] = FOUR_DRIVES,
    standby: dict[str, Any] = ONE_DRIVE,
    kind: type[InProcessCluster] = InProcessCluster,
) -> None:
    async def with_standby(world: InProcessCluster) -> None:
        async with InProcessCluster(**standby, seed=2, clock=world.clock) as other:
            await scenario(Pair(world, other))

    simulate_with(kind, with_standby, **primary)
