"""Tests of one-round writes, which guess their base epoch and carry the lock request."""

from __future__ import annotations

import asyncio
import collections

import pytest

from locks.messages import Acquire, LockMode, Owner, Release
from node.base.errors import NoSuchKey, OutcomeUnknown
from node.base.limits import EPOCH_CACHE_KEYS, LOCK_LEASE_S, QUIET_AFTER_S
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.cluster.quorum.epoch_cache import EpochCache
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.unit.services.repair.tombstone_floors import collect


class Traffic:
    """Counts RPCs by method and drive operations by name."""

    def __init__(self, world: InProcessCluster) -> None:
        self.sent: collections.Counter[str] = collections.Counter()
        self.asked: collections.Counter[str] = collections.Counter()

        def on_send(_sender: str, _target: str, what: str) -> None:
            self.sent[what] += 1

        world.on_send = on_send
        for disk in world.all_disks():
            disk.refuse = self._count

    def _count(self, op: drive_ops.DriveOp) -> None:
        self.asked[type(op).__name__] += 1

    def clear(self) -> None:
        self.sent.clear()
        self.asked.clear()


async def everywhere(world: InProcessCluster, key: str = "k") -> set[bytes]:
    return {await world.get(key, at=node) for node in (1, 2, 3, 4)}


def test_new_key_and_repeated_writes_take_one_round() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("other", b"v")  # caches the bucket
        traffic = Traffic(world)
        for value in (b"one", b"two", b"three"):
            traffic.clear()
            await world.put("k", value)
            assert traffic.asked["Commit"] == 16 and not traffic.asked["Read"]
            assert traffic.sent["COMMIT"] == 3 and not traffic.sent["PREPARE"]
            await asyncio.sleep(1)
        traffic.clear()
        await world.delete("k")
        assert traffic.asked["Commit"] == 16 and not traffic.asked["Read"]
        await asyncio.sleep(1)
        with pytest.raises(NoSuchKey):
            await world.get("k", at=3)
        assert all(node.engine.locks.table.size == 0 for node in world.nodes.values())

    simulate(scenario)


def test_overwrite_from_another_node_takes_one_round() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        traffic = Traffic(world)
        for turn in range(8):
            at, value = 1 + turn % 4, f"{turn}".encode()
            traffic.clear()
            await world.put("k", value, at=at)
            if turn >= 4:  # every node has cached the bucket
                assert traffic.asked["Commit"] == 16 and not traffic.asked["Read"]
                assert traffic.sent["COMMIT"] == 3 and not traffic.sent["PREPARE"]
            assert await everywhere(world) == {value}
            await asyncio.sleep(0.5)
        traffic.clear()
        await world.delete("k", at=3)
        assert traffic.asked["Commit"] == 16 and not traffic.asked["Read"]
        with pytest.raises(NoSuchKey):
            await world.get("k", at=2)

    simulate(scenario)


def test_wrong_guess_loses_no_write() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        traffic = Traffic(world)
        for node in world.nodes.values():  # no node learns of the others' writes
            node.engine.data_path.writer.epochs.record_commit_notification = lambda *_, **_named: (
                None
            )
        for turn in range(40):
            at, value = 1 + turn % 4, f"{turn}".encode()
            traffic.clear()
            await world.put("k", value, at=at)
            assert traffic.asked["Commit"] <= 32, "at most one wrong guess"
            assert await everywhere(world) == {value}
            await asyncio.sleep(0.5)
        # Every node has now guessed wrong so often that it reads first.
        assert traffic.asked["Commit"] == 16 and traffic.sent["PREPARE"] == 3
        for _ in range(20):  # with a single writer, the guesses are right again
            await world.put("k", b"mine", at=2)
            await asyncio.sleep(0.5)
        traffic.clear()
        await world.put("k", b"mine", at=2)
        assert not traffic.sent["PREPARE"]

    simulate(scenario)


def test_guess_adapts_to_raised_floors() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for turn in range(3):
            await world.put(f"old{turn}", b"v")
            await asyncio.sleep(1)
            await world.delete(f"old{turn}")
            await asyncio.sleep(1)
            await collect(world, f"old{turn}")
        drives = [drive for node in world.nodes.values() for drive in node.drives]
        assert all(drive.catalog.floor > ep.ZERO for drive in drives), "no tombstone was collected"
        traffic = Traffic(world)
        for turn in range(12):
            await world.put(f"new{turn}", b"v")
            await asyncio.sleep(0.2)
        traffic.clear()
        await world.put("newest", b"v")
        assert not traffic.sent["PREPARE"] and traffic.asked["Commit"] == 16

    simulate(scenario)


def hold(world: InProcessCluster, numbers: tuple[int, ...]) -> Owner:
    """Takes the lock of bucket/k on these nodes' lock servers for another owner."""
    owner = Owner(world.names[3], world.node(4).process.incarnation, 99)
    now = asyncio.get_running_loop().time()
    for number in numbers:
        table = world.node(number).engine.locks.table
        table.acquire(Acquire(("object:bucket/k",), LockMode.WRITE, owner, 1.0), now)
    return owner


def release(world: InProcessCluster, owner: Owner) -> None:
    now = asyncio.get_running_loop().time()
    for node in world.nodes.values():
        node.engine.locks.table.release(Release(("object:bucket/k",), owner), now)


@pytest.mark.parametrize("held", [(1, 2, 3, 4), (2, 3, 4), (3, 4), (4,)])
def test_write_waits_for_lock_holder_and_skips_its_drives(held: tuple[int, ...]) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("other", b"v")
        traffic = Traffic(world)
        owner = hold(world, held)
        writing = asyncio.ensure_future(world.put("k", b"mine"))
        await asyncio.sleep(0.02)
        if len(held) > 1:
            assert not writing.done()
            assert traffic.asked["Commit"] == 16 - 4 * len(held)
        release(world, owner)
        await writing
        await asyncio.sleep(3)
        assert traffic.asked["Commit"] == 16
        assert await everywhere(world) == {b"mine"}
        assert all(node.engine.locks.table.size == 0 for node in world.nodes.values())

    simulate(scenario)


def test_lock_timeout_gives_unknown_but_consistent_outcome() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"old")
        await asyncio.sleep(1)
        hold(world, (3, 4))  # never refreshed, so it expires
        with pytest.raises(OutcomeUnknown):
            await world.put("k", b"new")
        seen = await everywhere(world)
        assert seen in ({b"old"}, {b"new"})
        await asyncio.sleep(LOCK_LEASE_S)
        await world.put("k", b"last", at=3)
        await asyncio.sleep(1)
        assert await everywhere(world) == {b"last"}

    simulate(scenario)


def test_writers_that_split_the_lock_servers_both_succeed() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("other", b"v", at=1)
        await world.put("other2", b"v", at=4)
        for turn in range(6):
            key = f"k{turn}"
            await asyncio.gather(world.put(key, b"one", at=1), world.put(key, b"four", at=4))
            await asyncio.sleep(1)
            seen = {await world.get(key, at=node) for node in (1, 2, 3, 4)}
            assert len(seen) == 1

    simulate(scenario)


@pytest.mark.parametrize("offline", [1, 4])
def test_concurrent_creates_succeed_with_a_node_offline(offline: int) -> None:
    """Twelve drives could split 8 to 4, but a write needs 9 to commit and 8 refusals to fail."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        one, other = [number for number in (1, 2, 3, 4) if number != offline][:2]
        await world.keys(at=other)  # caches the bucket, so that both are equally fast
        world.power_off(offline)
        # The loop starts before the node is declared offline.
        await asyncio.sleep(QUIET_AFTER_S + 0.1)
        for turn in range(6):
            key = f"k{turn}"
            await asyncio.gather(world.put(key, b"one", at=one), world.put(key, b"other", at=other))
            assert await world.get(key, at=one) == await world.get(key, at=other)
            await asyncio.sleep(0.5)

    simulate(scenario)


def test_epoch_cache_is_bounded_and_starts_optimistic() -> None:
    epochs = EpochCache()
    for number in range(EPOCH_CACHE_KEYS + 10):
        epochs.record_own_write(0, b"b\0%d" % number, ep.make_epoch(1, bytes(16)), is_object=True)
    assert epochs.predict_latest_epoch(0, "b", b"b\0%d" % 5).base == ep.ZERO, (
        "the oldest was evicted"
    )
    guess = epochs.predict_latest_epoch(0, "b", b"b\0%d" % 15)
    assert guess.likely and guess.base == ep.make_epoch(1, bytes(16))
    for _ in range(5):
        epochs.record_prediction_outcome(guess, right=False)
    assert not epochs.predict_latest_epoch(0, "b", b"b\0%d" % 15).likely
    assert epochs.predict_latest_epoch(0, "b", b"b\0new").likely, (
        "new keys have their own statistics"
    )
    epochs.record_epoch_floor(0, ep.make_epoch(2, b"\x07" * 16))
    assert epochs.predict_latest_epoch(0, "b", b"b\0new").base > ep.make_epoch(2, b"\xff" * 16)
    assert epochs.predict_latest_epoch(1, "b", b"b\0new").base == ep.ZERO


def test_an_attempt_keeps_the_view_that_it_began_with() -> None:
    """Votes from before and after a drive replacement must not add up to a quorum."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("other", b"v")
        views: set[int] = set()

        def note(op: drive_ops.DriveOp) -> None:
            if isinstance(op, drive_ops.Commit):
                views.add(op.view)

        owner = hold(world, (3, 4))
        for disk in world.all_disks():
            disk.refuse = note
        writing = asyncio.ensure_future(world.put("k", b"mine"))
        await asyncio.sleep(0.02)
        assert views == {0}
        world.node(1).engine.cluster.views[0].number = 1  # as a drive replacement does
        release(world, owner)
        await writing
        assert views == {0}

    simulate(scenario)
