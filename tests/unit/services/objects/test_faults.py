"""Tests of the object layer with failing nodes, drives and shards."""

from __future__ import annotations

import asyncio
import contextlib

import pytest
from structlog.testing import capture_logs

from node.base.errors import DataCorrupt, DeadlineExceeded, HoldfastError, NoSuchKey, Unavailable
from node.base.limits import DRIVE_UNLINK_AFTER_S, LATE_DRIVE_S, MIB, QUIET_AFTER_S
from node.base.model.listings import ListRequest
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.quorum.messages import ShardWriteHeader
from node.cluster.shards.upload_bodies import BytesBody
from node.cluster.shards.upload_receiver import ShardReceiver
from node.runtime.observe.failure_prediction import AvoidanceLevel
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, make_data, simulate
from tests.unit.services.objects.shard_faults import (
    corrupt_file,
    corrupt_inline,
    no_buffer_is_held,
    upload_parts_that_were_missed,
)

LARGE = 2 * MIB + 77
SMALL = 3_000


# ---- nodes -------------------------------------------------------------------------------------------
def test_requests_succeed_with_one_node_offline_and_it_is_repaired() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for size in (SMALL, LARGE):
            await world.put(f"before{size}", make_data(size))
        world.power_off(4)
        await world.detect_failures()
        for size in (SMALL, LARGE):
            assert await world.get(f"before{size}", at=2) == make_data(size)
            await world.put(f"during{size}", make_data(size), at=3)
            await world.put(f"before{size}", make_data(size, 2), at=2)
            assert await world.get(f"during{size}", at=1) == make_data(size)
        await world.delete(f"before{SMALL}", at=1)
        await world.power_on(4)
        await world.repair()
        census = await world.census(4)
        assert not census.degraded_keys and set(census.objects_by_shard_count) == {16}, census
        world.power_off(3)
        world.power_off(1)
        await world.detect_failures()
        assert await world.get(f"before{LARGE}", at=4) == make_data(LARGE, 2)
        assert await world.get(f"during{SMALL}", at=2) == make_data(SMALL)
        assert await world.keys(at=4) == [f"before{LARGE}", f"during{SMALL}", f"during{LARGE}"][
            :1
        ] + sorted([f"during{SMALL}", f"during{LARGE}"])
        with pytest.raises(NoSuchKey):
            await world.get(f"before{SMALL}", at=4)

    simulate(scenario)


def test_put_survives_node_loss_mid_upload() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        sent = 0

        def cut(sender: str, target: str, what: str) -> None:
            nonlocal sent
            if what == "upload data" and target == world.names[3]:
                sent += 1
                if sent == 4:
                    world.power_off(4)

        world.on_send = cut
        data = make_data(12 * MIB)
        await world.put("k", data)
        assert sent >= 4
        assert await world.get("k", at=2) == data
        await world.power_on(4)
        await world.repair()
        census = await world.census()
        assert not census.degraded_keys and set(census.objects_by_shard_count) == {16}

    simulate(scenario)


def test_two_offline_nodes_allow_reads_but_no_writes() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("small", make_data(SMALL))
        await world.put("large", make_data(LARGE))
        await world.repair()
        world.power_off(3)
        world.power_off(4)
        await world.detect_failures()
        assert await world.get("small", at=1) == make_data(SMALL)
        assert await world.get("large", at=2) == make_data(LARGE)
        assert await world.keys(at=1) == ["large", "small"]
        began = world.clock.monotonic()
        for size in (SMALL, LARGE):
            with pytest.raises(Unavailable):
                await world.put("more", make_data(size))
        with pytest.raises(Unavailable):
            await world.delete("small")
        assert world.clock.monotonic() - began < 1.0, "refused immediately"
        await world.power_on(4)
        await world.put("more", make_data(LARGE), at=4)
        await world.delete("small", at=1)
        assert await world.get("more", at=2) == make_data(LARGE)

    simulate(scenario)


def test_cluster_power_off_loses_no_acknowledged_write() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(20):
            await world.put(f"k{number:02}", make_data(1 + number * 40_000, number))
        for number in (1, 2, 3, 4):
            world.power_off(number)
        await asyncio.sleep(1)
        for number in (1, 2, 3, 4):
            await world.power_on(number)
        for number in range(20):
            data = make_data(1 + number * 40_000, number)
            assert await world.get(f"k{number:02}", at=1 + number % 4) == data
        await world.repair()
        assert not (await world.census()).degraded_keys

    simulate(scenario)


# ---- drives ------------------------------------------------------------------------------------------
def test_hung_drives_delay_requests_briefly_and_are_repaired() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("before", make_data(LARGE))
        hung = [world.node(1).drives[0], world.node(2).drives[1]]
        for drive in hung:
            drive.disk.hung = True
        began = world.clock.monotonic()
        await world.put("small", make_data(SMALL))
        await world.put("large", make_data(LARGE), at=2)
        assert await world.get("before", at=3) == make_data(LARGE)
        assert await world.get("large", at=1) == make_data(LARGE)
        assert await world.get("small", at=4) == make_data(SMALL)
        assert world.clock.monotonic() - began < 15.0
        for drive in hung:
            drive.unhang()
        await asyncio.sleep(10)  # three successful health checks
        await world.repair()
        census = await world.census()
        assert not census.degraded_keys and set(census.objects_by_shard_count) == {16}

    simulate(scenario)


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_full_drives(size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("before", make_data(size))
        for slot in range(0, 14, 2):
            world.disk(slot).full = True
        await world.put("k", make_data(size, 1))
        assert await world.get("k", at=3) == make_data(size, 1)
        world.disk(14).full = world.disk(1).full = True
        with pytest.raises(Unavailable) as refused:
            await world.put("too much", make_data(size, 2))
        assert refused.value.drives_full, "a retry would not help"
        assert await world.get("before", at=3) == make_data(size)
        await world.delete("before", at=2)  # a delete must not need free space
        for slot in range(16):
            world.disk(slot).full = False
        await world.repair()
        census = await world.census()
        assert not census.degraded_keys and set(census.objects_by_shard_count) == {16}

    simulate(scenario)


def test_upload_that_fits_on_too_few_drives_leaves_no_files() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for slot in range(0, 16, 2):
            world.disk(slot).full = True
        with pytest.raises(Unavailable):
            await world.put("too much", make_data(LARGE))
        assert any(world.disk(slot).files for slot in range(16))
        await asyncio.sleep(DRIVE_UNLINK_AFTER_S + 5)
        assert not any(world.disk(slot).files for slot in range(16))

    simulate(scenario)


def test_corrupt_shards_are_replaced_mid_read_and_repaired() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(LARGE))
        await world.repair()
        corrupt = list(range(0, 16, 2))  # as many as the parity
        for slot in corrupt:
            corrupt_file(world.disk(slot), -5 if slot % 4 else 200)
        reported: list[str] = []
        for node in (1, 2, 3, 4):
            world.node(node).metrics.count_corrupt_block = reported.append
            assert await world.get("k", at=node) == make_data(LARGE)
        assert len(reported) >= 8
        await world.repair()
        for slot in range(1, 16, 2):
            corrupt_file(world.disk(slot))
        assert await world.get("k", at=1) == make_data(LARGE), "the first eight were repaired"

    simulate(scenario)


def test_lost_shard_files_are_replaced_and_repaired() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(LARGE))
        await world.repair()
        for slot in range(8):
            world.disk(slot).files.clear()
        for node in (1, 2, 3, 4):
            assert await world.get("k", at=node) == make_data(LARGE)
        await world.repair()
        census = await world.census()
        assert not census.degraded_keys, census

    simulate(scenario)


@pytest.mark.parametrize("count", [1, 4, 8])
def test_corrupt_inline_shards_are_replaced_and_repaired(count: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(SMALL))
        await world.repair()
        for slot in range(count):
            corrupt_inline(world, world.disk(slot), "k")
        for node in (1, 2, 3, 4):
            assert await world.get("k", at=node) == make_data(SMALL)
        await world.repair()
        for slot in range(8, 16):
            corrupt_inline(world, world.disk(slot), "k")
        assert await world.get("k", at=1) == make_data(SMALL)

    simulate(scenario)


def test_corruption_beyond_parity_raises_data_corrupt() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("large", make_data(LARGE))
        await world.put("small", make_data(SMALL))
        await world.put("other", b"fine")
        await world.repair()
        for slot in range(9):
            corrupt_file(world.disk(slot))
            corrupt_inline(world, world.disk(slot), "small")
        for key in ("large", "small"):
            with capture_logs() as logs, pytest.raises(DataCorrupt, match="9 of its 16 shards"):
                await world.get(key, at=2)
            (logged,) = [line for line in logs if line["event"] == "object data corrupt"]
            assert (logged["bucket"], logged["key"]) == ("bucket", key)
        # An unrecoverable object must not block other repairs.
        world.disk(3).refuse = lambda op: (
            DriveFault.IO if isinstance(op, drive_ops.Commit) else None
        )
        await world.put("third", make_data(LARGE, 3))
        world.disk(3).refuse = lambda op: None
        for _ in range(5):
            for node in world.up():
                await world.spawn(node.process, node.maintenance.repairs.run_once())
            await asyncio.sleep(2)
        assert all(disk.engine.get(b"rbucket\0third") for disk in world.all_disks())

    simulate(scenario)


def test_a_slow_node_is_replaced_in_mid_read() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        data = make_data(12 * MIB)
        await world.put("k", data)
        await world.repair()
        for disk in world.disks[world.names[1]]:
            disk.delay_s = 5.0
        began = world.clock.monotonic()
        assert await world.get("k", at=1) == data
        assert world.clock.monotonic() - began < 5.0

    simulate(scenario)


@pytest.mark.parametrize("size", [SMALL, 3 * LARGE])
def test_read_waits_for_late_drives_that_it_needs(size: int) -> None:
    """On a machine short of CPU, random drives respond late."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(size))
        await world.repair()
        world.power_off(4)
        await world.detect_failures()
        for name in world.names[:3]:
            for disk in world.disks[name][2:]:
                disk.delay_s = 0.7
        for node in (1, 2, 3):
            assert await world.get("k", at=node) == make_data(size)

    simulate(scenario)


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_writes_and_listings_retry_late_drives(size: int) -> None:
    """A write needs nine of the twelve drives, and six of them are slow."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("old", make_data(size))
        await world.repair()
        world.power_off(4)
        await world.detect_failures()
        for name in world.names[:3]:
            for disk in world.disks[name][2:]:
                disk.delay_s = 2 * LATE_DRIVE_S
        await world.put("new", make_data(size), at=1)
        await world.put("old", make_data(size, 2), at=2)
        assert await world.keys(at=3, request=ListRequest(limit=10)) == ["new", "old"]
        await world.delete("new", at=3)
        assert await world.get("old", at=1) == make_data(size, 2)

    simulate(scenario)


@pytest.mark.parametrize(
    ("moment", "count"), [("upload data", 20), ("COMMIT", 1), ("COMMIT answer", 1)]
)
def test_a_power_off_during_an_upload_that_a_slow_node_missed(moment: str, count: int) -> None:
    """Eight drives have the data and nine are needed, so the slow node's shards are reconstructed."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        slow, left = world.disks[world.names[2]], count
        for disk in slow:
            disk.delay_s = 2.2

        def cut(sender: str, target: str, what: str) -> None:
            nonlocal left
            left -= what == moment and world.names[3] in (sender, target)
            if left == 0 and world.node(4).process.alive:
                world.power_off(4)
                for disk in slow:
                    disk.delay_s = 0.01

        world.on_send = cut
        await world.put("k", make_data(24 * MIB))
        assert not world.node(4).process.alive
        assert await world.get("k", at=3) == make_data(24 * MIB)

    simulate(scenario)


def test_slow_node_is_dropped_from_upload() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for disk in world.disks[world.names[2]]:
            disk.delay_s = 2.9
        began = world.clock.monotonic()
        await world.put("k", make_data(24 * MIB))
        assert world.clock.monotonic() - began < 12.0
        for disk in world.disks[world.names[2]]:
            disk.delay_s = 0.001
        assert await world.get("k", at=3) == make_data(24 * MIB)
        await asyncio.sleep(15)
        await world.repair()
        assert not (await world.census()).degraded_keys

    simulate(scenario)


@pytest.mark.parametrize("size", [LARGE, 12 * MIB])
@pytest.mark.parametrize("silent_s", [0.0, QUIET_AFTER_S])
def test_upload_waits_for_slow_node_while_another_is_unresponsive(
    size: int, silent_s: float
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for disk in world.disks[world.names[0]]:
            disk.delay_s = 0.7
        world.power_off(4)
        await asyncio.sleep(silent_s)  # not yet declared offline; buffers still accept its data
        await world.put("k", make_data(size))
        assert await world.get("k", at=2) == make_data(size)

    simulate(scenario)


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_lost_commit_response_is_retried(size: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.power_off(2)
        await world.detect_failures()
        lost: list[str] = []

        def lose(sender: str, _target: str, what: str) -> bool:
            if sender != world.names[3] or what != "COMMIT answer" or lost:
                return False
            lost.append(what)
            return True

        world.lose = lose
        await world.put("k", make_data(size))  # needs nine of twelve drives, so all three nodes
        assert lost
        assert await world.get("k", at=4) == make_data(size)

    simulate(scenario)


# ---- memory ------------------------------------------------------------------------------------------


@pytest.mark.system
def test_cancelled_requests_leak_no_buffer() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        data = make_data(6 * MIB)
        await world.put("k", data)
        await world.repair()

        async def read(after_s: float) -> None:
            try:
                await asyncio.wait_for(world.get("k", at=2), after_s)
            except TimeoutError:
                return

        async def write(after_s: float) -> None:
            try:
                await asyncio.wait_for(world.put("k2", data, at=3), after_s)
            except TimeoutError:
                return

        for step in range(1, 80):
            await read(step * 0.00025)
            if step % 4 == 0:
                await write(step * 0.0005)
        await no_buffer_is_held(world)
        assert await world.get("k", at=1) == data

    simulate(scenario)


def test_cancelled_upload_leaks_no_buffer_on_slow_receiver() -> None:
    """The slow receiver is dropped, so its stream handler ends while it waits for its drives."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        slow = world.names[1]
        for disk in world.disks[slow]:
            disk.delay_s = 0.6
        put = asyncio.ensure_future(world.put("k", make_data(16 * MIB)))
        await asyncio.sleep(0.3)
        (stream,) = [stream for stream in world.streams if stream.peer == slow]
        assert stream.task is not None
        stream.task.cancel()  # as gRPC does
        await put
        await no_buffer_is_held(world)

    simulate(scenario)


def test_upload_cancelled_before_encoding_leaks_no_buffer() -> None:
    class Leaving(BytesBody):
        request: asyncio.Task[None] | None = None

        async def readinto(self, view: memoryview) -> int:
            if self.request is not None:
                asyncio.get_running_loop().call_soon(self.request.cancel)
                self.request = None
            return await super().readinto(view)

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        node, body = world.node(1), Leaving(make_data(6 * MIB))

        async def put() -> None:
            body.request = asyncio.current_task()
            await node.objects.put("bucket", "k", body, NewObjectMetadata(), deadline=1e9)

        request = world.spawn(node.process, put())
        await asyncio.wait((request,))
        assert request.cancelled()
        await no_buffer_is_held(world)

    simulate(scenario)


def test_aborted_upload_leaves_no_file_on_late_drive() -> None:
    async def scenario(world: InProcessCluster) -> None:
        node = world.node(1)
        view = node.engine.cluster.views[0]
        rows = tuple((drive, b"header") for drive in view.by_node[node.name].drives)
        header = ShardWriteHeader(bytes(16), LARGE, view.geometry.k, MIB, rows)
        node.drives[0].disk.delay_s = 1.5
        receiver = ShardReceiver(header, node.dispatcher, node.arena, node.engine.cluster.clock)
        await world.spawn(node.process, receiver.open())
        receiver.abort()
        await asyncio.sleep(5)
        assert not any(drive.stages for drive in node.drives)

    simulate(scenario)


def test_failed_requests_leak_no_buffer() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(6 * MIB))
        for slot in range(9):
            world.disk(slot).full = True
            for data in world.disk(slot).files.values():
                data[-3] ^= 1
        for node in (1, 2, 3, 4):
            with pytest.raises(HoldfastError):
                await world.get("k", at=node)
            with pytest.raises(HoldfastError):
                await world.put("k2", make_data(6 * MIB), at=node)
        await no_buffer_is_held(world)

    simulate(scenario)


# ---- multipart uploads ----


@pytest.mark.parametrize("offline_nodes", [(4, 3), (4, 3, 2), (4, 3, 2, 1)])
def test_upload_completes_although_each_part_missed_a_node(
    offline_nodes: tuple[int, ...],
) -> None:
    """Eight, four or no drives have all parts, but nine must, so the missing shards are rebuilt first."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        upload_id, chosen = await upload_parts_that_were_missed(world, offline_nodes)
        record = await world.on(
            2,
            lambda o, d: o.complete_upload(
                "bucket", "big", upload_id, chosen, checksums={}, deadline=d
            ),
        )
        assert len(record.parts) == len(offline_nodes)
        whole = b"".join(make_data(5 * MIB, n) for n in range(1, len(offline_nodes) + 1))
        assert await world.get("big", at=3) == whole
        await world.repair()
        assert not (await world.census()).degraded_keys
        assert await world.get("big", at=4) == whole

    simulate(scenario)


# ---- offline and slow peers ----
def test_request_ends_when_its_node_loses_power() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        world.on_send = lambda sender, target, what: (
            world.power_off(2) if what == "COMMIT" and world.node(2).process.alive else None
        )
        with pytest.raises(NodePoweredOff):
            await world.put("k", b"v", at=2)

    simulate(scenario)


def test_key_of_crashed_writer_is_writable_right_after_startup() -> None:
    """A recently opened drive may have lost old writes, but none that started after it was opened."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(10):  # node 1 learns to guess that unknown keys are new
            await world.put(f"new{number}", b"", at=1)
            await world.put("k", b"%d" % number, at=4)
        world.on_send = lambda sender, target, what: (
            world.power_off(4) if what == "FINISH" and world.node(4).process.alive else None
        )
        with contextlib.suppress(NodePoweredOff):
            await world.put("k", b"by the dead", at=4)
        world.on_send = lambda sender, target, what: None
        assert not world.node(4).process.alive
        await world.put("k", b"by another", at=1)
        assert await world.get("k", at=2) == b"by another"

    simulate(scenario)


def test_reads_skip_an_avoided_peer() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(LARGE))
        await world.repair()
        slow = world.names[1]
        for disk in world.disks[slow]:
            disk.delay_s = 1.0
        world.nodes[world.names[0]].metrics.avoided[slow] = AvoidanceLevel.AVOIDED_FOR_READS
        began = world.clock.monotonic()
        assert await world.get("k", at=1) == make_data(LARGE)
        assert world.clock.monotonic() - began < 0.1

    simulate(scenario)


def test_reads_skip_an_avoided_drive() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(LARGE))
        await world.repair()
        sick = world.names[1]
        world.disks[sick][2].delay_s = 0.2
        world.nodes[sick].metrics.avoided[f"/{sick}/disk3"] = AvoidanceLevel.AVOIDED_FOR_READS
        world.nodes[sick].maintenance.publish_heartbeat_values()  # normally runs twice a second
        await asyncio.sleep(2.0)
        for number in (1, 2):
            began = world.clock.monotonic()
            assert await world.get("k", at=number) == make_data(LARGE)
            # At most the record read waits. Without avoidance, every stripe would.
            assert world.clock.monotonic() - began < LATE_DRIVE_S

    simulate(scenario)


def test_late_drive_keeps_no_staged_file() -> None:
    """The writer continues without the drive, and the object may be deleted before repair reaches it."""

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        late = [world.disks[world.names[number]][2] for number in (0, 1)]
        for disk in late:
            disk.delay_s = 1.3
        await world.put("k", make_data(LARGE))
        for disk in late:
            disk.delay_s = 0.001
        await asyncio.sleep(3)
        drives = [drive for node in world.up() for drive in node.drives]
        assert [len(drive.stages) for drive in drives] == [0] * 16

    simulate(scenario)


def test_shared_bucket_read_honors_each_deadline() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        now = world.clock.monotonic()
        world.lose = lambda sender, target, what: world.clock.monotonic() < now + 1.0
        short, long = (
            asyncio.ensure_future(
                world.on(3, lambda o, d, u=until: o.head_bucket("bucket", deadline=u))
            )
            for until in (now + 0.5, now + 9.0)
        )
        with pytest.raises(DeadlineExceeded):
            await short
        assert world.clock.monotonic() < now + 0.6
        await long

    simulate(scenario)
