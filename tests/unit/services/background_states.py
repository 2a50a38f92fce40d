"""Background states of a bucket for tests.fakes.bucket_histories: moves, rebuilds, cold data and upgrades.

Each state counts in `seen` what the drives held when a request began, and fails if it was never in effect. States
combine by inheritance.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from itertools import product
from random import Random
from typing import Any

from node.base.config.feature_levels import LAYOUT, NEWEST, SEGMENTS, STUBS
from node.base.errors import HoldfastError
from node.base.limits import DRIVE_UNLINK_AFTER_S, INLINE_SHARD_BYTES
from node.base.model.cold_storage import cold_location_of
from node.base.model.listings import ListedVersion
from node.base.protocol import record as records
from node.services.rebalance import key_mover
from node.storage_engine.catalog import row_format
from tests.fakes.bucket_histories import BucketState
from tests.fakes.in_process_cluster import HEARTBEAT_S, FakeNode
from tests.fakes.memory_drive import MemoryDrive
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.object_jobs.cold_cluster import ARCHIVE, GRACE_S, RULES, ColdCluster
from tests.unit.services.rebalance.move_events import list_stubs, run_jobs
from tests.unit.services.rebalance.rebalancing import TWO_POOLS, live_keys, move
from tests.unit.services.repair.overlapping_sets import OverlappingSets

PARTLY_MOVED_REQUESTS = 15  # before the move's job may run, which leaves nothing unmoved
Step = Callable[[], Awaitable[None]]
Work = Callable[[FakeNode], Coroutine[Any, Any, Any]]


class Cluster(ColdCluster):
    """Adds what real nodes do by themselves, because here any failed request fails the test."""

    async def power_on(self, number: int) -> None:
        await super().power_on(number)
        for node, lane in product(self.up(), ("fast", "lock")):  # as a new connection does
            target = node.guard.get_target("peer", self.names[number - 1], lane)
            node.guard.record_probe_success(target)
        self.publish_topology()

    def list_used_drives(self, node: FakeNode) -> list[MemoryDrive]:
        """Omits the sets that a move has emptied, which a real layout drops."""
        return [d for d in node.drives if node.engine.cluster.set_for_slot(d.disk.drive_id)]

    def pending(self) -> list[int]:
        catalogs = [drive.catalog for node in self.up() for drive in self.list_used_drives(node)]
        return [one.queue_depth + sum(map(len, one.in_doubt.values())) for one in catalogs]


class MixedCluster(MixedPools, Cluster):
    pass


class OverlappingCluster(OverlappingSets, Cluster):
    pass


class BackgroundState(BucketState):
    """Takes a random step before some requests. Clients use every node."""

    world: Cluster
    keeps_uploads = True
    padding_bytes = 2 * INLINE_SHARD_BYTES
    step_rate = 0.25

    def __init__(self, world: Cluster, rng: Random) -> None:
        super().__init__(world, rng)
        self.seen = Counter[str]()
        self._running: asyncio.Task[Any] | None = None

    @staticmethod
    def build_cluster() -> Cluster:
        return Cluster(drives=1)

    def list_steps(self) -> list[Step]:
        return []

    async def observe(self) -> None:
        """Adds to `seen`."""

    async def send(self, work: Callable[[Any, float], Awaitable[Any]]) -> Any:
        return await self.world.on(self.draw_node(), work)

    async def advance(self) -> None:
        if self._running and self._running.done():
            await self.wait_for_work()
        self.seen["requests"] += 1
        may_step = not self._running and self.seen["requests"] > 3  # one step may end the state
        if may_step and self.rng.random() < self.step_rate:
            await self.rng.choice(self.list_steps())()
        await self.observe()

    async def leave(self) -> None:
        await self.wait_for_work()

    async def wait_for_work(self) -> None:
        running, self._running = self._running, None
        if running:
            await running

    def draw_node(self) -> int:
        return self.rng.randint(1, len(self.world.names))

    def run_beside_requests(self, work: Coroutine[Any, Any, Any]) -> None:
        self._running = asyncio.ensure_future(work)

    async def run_on(self, number: int, work: Work) -> Any:
        node = self.world.node(number)
        return await self.world.spawn(node.process, work(node))

    async def run_or_lose_power(self, number: int, work: Work, messages: int) -> None:
        """The work runs beside the next requests, or its node loses power within that many messages."""
        world = self.world
        if self.rng.random() < 0.6:
            self.run_beside_requests(self.run_on(number, work))
            return
        await world.crash_during(number, self.rng.randint(1, messages), work(world.node(number)))
        if not world.node(number).process.alive:
            self.seen["power loss"] += 1
            await world.power_on(number)

    async def list_versions(self) -> tuple[ListedVersion, ...]:
        page = await self.world.on(1, lambda o, d: o.list_versions(self.bucket, deadline=d))
        return page.versions


class Moving(BackgroundState):
    """All keys move to a set with another code, a few at a time. If the move ends early, they move back."""

    @staticmethod
    def build_cluster() -> Cluster:
        return MixedCluster(codes=("1+1", "2+1"))

    @property
    def source(self) -> int:
        return self.world.weights.index(0)

    async def enter(self, settings: dict[str, str]) -> None:
        await super().enter(settings)
        self.world.set_weights(0, 1)
        await self._rewrite_record()

    async def _rewrite_record(self) -> None:
        """Moves a version as a job does that notes its status. Clients might replace or delete them all instead."""
        objects = [one for one in await self.list_versions() if not one.is_delete_marker]
        one = max(objects, key=lambda one: (not one.record.inline, one.is_latest))
        await self.send(
            lambda store, deadline: store.update_version_record(
                self.bucket, one.key, one.version_id, records.replace, deadline=deadline
            )
        )

    def list_steps(self) -> list[Step]:
        if self.world.former_weights is None:
            return [*super().list_steps(), self._move_back]
        job = [self._run_job] * (self.seen["partly moved"] > PARTLY_MOVED_REQUESTS)
        return [*super().list_steps(), self._move_range, self._move_range, *job]

    async def _move_back(self) -> None:
        self.seen["moved back"] += 1
        self.world.set_weights(*reversed(self.world.weights))

    async def _move_range(self) -> None:
        """Copies a few records, which may be only some of a key's versions, and perhaps deletes the old copies."""
        world, rng, source = self.world, self.rng, self.source
        slot = world.list_sets()[source].slots[0]
        catalog = world.nodes[slot.node].drives[slot.drive].catalog
        after = rng.choice([b"", *(row[1:] for row, _ in catalog.scan_rows(row_format.REGISTER))])
        request = key_mover.MoveRequest(world.revision, source, 0.0, after, None, rng.randint(1, 6))
        # Without a layout, only the job knows when no listing needs an old copy.
        deletes = world.has_layout and rng.random() < 0.6

        async def work(node: FakeNode) -> None:
            handle = node.engine.scheduler.executor.handlers["rebalance"]
            moved = key_mover.decode_move_result(await handle(key_mover.encode(request))).moved
            if deletes:
                deletion = key_mover.DeleteRequest(request.revision, source, moved)
                await handle(key_mover.encode(deletion))

        await self.run_or_lose_power(self.draw_node(), work, 60)

    async def _run_job(self) -> None:
        if self.rng.random() < 0.5:
            self.run_beside_requests(run_jobs(self.world))
        else:
            await self._finish_move()

    async def _finish_move(self) -> None:
        await move(self.world)

    async def observe(self) -> None:
        await super().observe()
        if self.seen["partly moved"] <= PARTLY_MOVED_REQUESTS:
            old, new = (live_keys(self.world, pool) for pool in (self.source, 1 - self.source))
            self.seen["partly moved"] += bool(old - new and new)
        self.seen["stubs"] += bool(list_stubs(self.world))

    def check_stubs(self) -> None:
        assert self.seen["stubs"], self.seen

    async def leave(self) -> None:
        await super().leave()
        assert self.seen["partly moved"], self.seen
        self.check_stubs()
        await self._finish_move()
        await asyncio.sleep(DRIVE_UNLINK_AFTER_S + 5)
        assert not list_stubs(self.world) and not live_keys(self.world, self.source)


class MovingOnSharedDrives(Moving):
    """Three drives are in both sets, and link their shards instead of copying them."""

    @staticmethod
    def build_cluster() -> Cluster:
        return OverlappingCluster(sets=("1a 2a 3a 4a", "1b 1a 2a 3a"))


class Rebuilding(BackgroundState):
    """One drive after the other is replaced by a blank one, until every read depends on rebuilt shards."""

    replacements = 3  # more than the parity

    def __init__(self, world: Cluster, rng: Random) -> None:
        super().__init__(world, rng)
        self._numbers = rng.sample(range(1, 5), self.replacements)
        self._number = 0  # of the node with the latest replacement

    @property
    def is_rebuilding(self) -> bool:
        drives = self.world.list_used_drives(self.world.node(self._number))
        return any(drive.catalog.rebuilding for drive in drives)

    async def enter(self, settings: dict[str, str]) -> None:
        await super().enter(settings)
        await self._replace_drive()

    def list_steps(self) -> list[Step]:
        if self.is_rebuilding:
            return [*super().list_steps(), self._rebuild_some]
        return [*super().list_steps(), self._replace_drive if self._numbers else self.world.repair]

    async def _replace_drive(self) -> None:
        await self.world.repair()
        self._number = self._numbers.pop()
        self.world.power_off(self._number)
        await self.world.detect_failures()
        await self.world.replace(self._number, self.rng.randrange(self.world.drives_per_node))

    async def _rebuild_some(self) -> None:
        await self.run_or_lose_power(self._number, _rebuild, 100)

    async def finish_rebuild(self) -> None:
        async with asyncio.timeout(600):
            while self.is_rebuilding:
                await self.run_on(self._number, _rebuild)
                await asyncio.sleep(1)

    async def observe(self) -> None:
        await super().observe()
        self.seen["rebuilding"] += self.is_rebuilding

    async def leave(self) -> None:
        await self.wait_for_work()
        assert self.seen["rebuilding"], self.seen
        await self.finish_rebuild()
        while self._numbers:
            await self._replace_drive()
            await self.finish_rebuild()
        await self.world.repair()
        assert (await self.world.census()).is_healthy
        await super().leave()


async def _rebuild(node: FakeNode) -> None:
    await node.maintenance.rebuilder.run_once()
    await asyncio.sleep(HEARTBEAT_S)
    node.maintenance.publish_heartbeat_values()  # repair skips a drive until its node reports the end


class RebuildingAndMoving(Rebuilding, Moving):
    """A drive of the move's source or target is replaced."""

    replacements = 1

    @staticmethod
    def build_cluster() -> Cluster:
        return MixedCluster(codes=("2+2", "2+2"))

    async def _finish_move(self) -> None:
        await self.finish_rebuild()  # old copies stay until each drive of the target has its shard
        await super()._finish_move()


class Cold(BackgroundState):
    """Single versions go to cold storage, and sometimes the daily jobs send all and delete the unused data."""

    async def enter(self, settings: dict[str, str]) -> None:
        await self.world.make(ARCHIVE)
        await self.send(
            lambda store, deadline: store.configure_bucket(
                self.bucket, lambda s: s.update(lifecycle=RULES), at_once=True, deadline=deadline
            )
        )
        if self.rng.random() < 0.3:
            await self._run_daily_jobs()
        await super().enter(settings)

    def list_steps(self) -> list[Step]:
        return [*super().list_steps(), *[self._transition] * 5, self._run_daily_jobs]

    async def _transition(self) -> None:
        local = [
            one
            for one in await self.list_versions()
            if one.size and not one.record.inline and not cold_location_of(one.record)
        ]
        chosen = self.rng.sample(local, min(len(local), 2))

        async def work(node: FakeNode) -> None:
            for one in chosen:
                with suppress(HoldfastError):  # a client has replaced or deleted the version
                    await node.engine.cold.transition(self.bucket, one.key, one.version_id, "COLD")

        await self.run_or_lose_power(self.rng.randint(1, 3), work, 60)  # node 4 is the target

    async def _run_daily_jobs(self) -> None:
        await asyncio.sleep(GRACE_S)
        await self.world.midnight()
        await self.world.work(2)

    async def _count_cold_versions(self) -> int:
        return sum(bool(cold_location_of(one.record)) for one in await self.list_versions())

    async def observe(self) -> None:
        await super().observe()
        if not self.seen["cold"]:  # the listing would delay a request that races with a transition
            self.seen["cold"] += await self._count_cold_versions()

    async def leave(self) -> None:
        await super().leave()
        assert self.seen["cold"], self.seen
        for _ in range(2):
            await self._run_daily_jobs()
        assert len(await self.world.keys(bucket=ARCHIVE)) == await self._count_cold_versions()


class ColdAndMoving(Cold, Moving):
    def check_stubs(self) -> None:
        """A cold version needs none."""


class Upgrading(BackgroundState):
    """The nodes restart with the newest feature level one by one, and then the upgrade is finalized."""

    @staticmethod
    def build_cluster() -> Cluster:
        world = Cluster(drives=1, feature_level=SEGMENTS - 1)
        world.is_upgrade_finalized = False
        return world

    def list_steps(self) -> list[Step]:
        return [*super().list_steps(), self._upgrade]

    async def _upgrade(self) -> None:
        world = self.world
        old = [name for name, level in world.feature_levels.items() if level < NEWEST]
        if not old:
            world.is_upgrade_finalized = True
            world.publish_topology()
            return
        name = self.rng.choice(old)
        world.feature_levels[name], number = NEWEST, world.names.index(name) + 1
        world.power_off(number)
        await world.detect_failures()
        await world.power_on(number)

    async def observe(self) -> None:
        await super().observe()
        nodes = self.world.up()
        is_old = not any(node.engine.cluster.supports_feature_level(NEWEST) for node in nodes)
        self.seen["mixed levels"] += is_old and any(n.feature_level == NEWEST for n in nodes)

    async def leave(self) -> None:
        await self.wait_for_work()
        assert self.seen["mixed levels"], self.seen
        for _ in range(len(self.world.names) + 1):
            await self._upgrade()
        assert all(n.engine.cluster.supports_feature_level(NEWEST) for n in self.world.up())
        await super().leave()


class MovingWithoutStubs(Moving):
    """At the feature level before stubs, a request copies the data of the versions that it changes."""

    @staticmethod
    def build_cluster() -> Cluster:
        return MixedCluster(codes=("1+1", "2+1"), feature_level=STUBS - 1)

    def check_stubs(self) -> None:
        assert not self.seen["stubs"], self.seen


class MovingWithoutLayout(MovingWithoutStubs):
    """Before the layout is stored, keys move by the weights of pools."""

    @staticmethod
    def build_cluster() -> Cluster:
        world = Cluster(**TWO_POOLS, feature_level=LAYOUT - 1)
        world.is_upgrade_finalized = False
        return world


class UpgradingAndMoving(Upgrading, Moving):
    """Stubs become possible during the move, or just before its end."""

    step_rate = 0.35

    @staticmethod
    def build_cluster() -> Cluster:
        return MovingWithoutStubs.build_cluster()

    async def observe(self) -> None:
        await super().observe()
        if min(self.world.feature_levels.values()) < STUBS:
            assert not self.seen["stubs"]

    def check_stubs(self) -> None:
        """`observe` has done so."""
