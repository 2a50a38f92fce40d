"""A move between sets with one code reads and writes only the shards that change drives, and loses none."""

from __future__ import annotations

import asyncio
import itertools
import random
from collections import defaultdict

import pytest

from node.base.limits import DRIVE_UNLINK_AFTER_S, MIB
from node.base.model.encryption import EncryptionSettings, SseMethod
from node.base.model.listings import CompletedPart
from node.base.model.objects import NewObjectMetadata
from node.base.protocol import drive_ops
from node.cluster.shards.upload_bodies import BytesBody
from node.services.jobs.step import Step
from node.services.repair import verify
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.memory_drive import MemoryDisk
from tests.unit.services.objects import versioning
from tests.unit.services.rebalance.move_ranges import move_range
from tests.unit.services.rebalance.rebalancing import move
from tests.unit.services.repair.overlapping_sets import OverlappingSets
from tests.unit.services.repair.repairing import count_scrub_faults

SETS = ("1a 2a 3a 4a", "1b 1a 2a 3a")  # 4a leaves, and 1b arrives
DATA = make_data(2 * MIB + 5)
FULL = pytest.mark.full


def simulate(scenario, data: bytes = DATA, sets=SETS, **options) -> None:
    """Runs the scenario with `data` as the key "k". Afterwards it must be readable, and no buffer held."""

    async def run(world: OverlappingSets) -> None:
        await world.bucket()
        await world.put("k", data)
        await asyncio.sleep(2)
        await scenario(world)
        assert await world.get("k") == data
        await world.until(lambda: all(n.arena.free_bytes == n.arena.size_bytes for n in world.up()))

    simulate_with(OverlappingSets, run, sets=sets, **options)


def watch(world: OverlappingSets) -> dict[str, set[str]]:
    """Returns the drives that read, write and verify shard files from now on."""
    found: dict[str, set[str]] = defaultdict(set)
    kinds = {drive_ops.ShardRead: "read", drive_ops.StageWrite: "write"}
    for index, drive in world.places:

        def note(op, drive=drive) -> None:
            if type(op) in kinds or getattr(op, "deep", False):
                found[kinds.get(type(op), "verify")].add(drive)

        world.slot(index, drive).seen = note
    return found


def corrupt(disk: MemoryDisk) -> None:
    (data,) = disk.files.values()
    data[len(data) * 3 // 4] ^= 1


async def relocate(world: OverlappingSets, at: int = 1, **options) -> int:
    path = world.node(at).engine.data_path
    source, target = path.cluster.views
    deadline = world.clock.monotonic() + 30
    return await path.relocator.relocate(
        ("bucket", "k"), target, source, deadline=deadline, **options
    )


async def count_files(world: OverlappingSets, index: int) -> int:
    await asyncio.sleep(DRIVE_UNLINK_AFTER_S + 5)
    return sum(len(disk.files) for disk in world.list_disks(index))


@pytest.mark.system
@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=FULL) for n in range(1, 20))])
def test_only_shards_that_change_drives_are_read_and_written(seed: int) -> None:
    """The key returns to its first set, and is repaired in each."""
    rng = random.Random(seed)
    k, n = rng.choice([(1, 2), (2, 3), (2, 4), (4, 6), (5, 8), (12, 16)])
    drives = rng.sample([node + letter for node in "1234" for letter in "abcdef"], n + n // 2)
    sets = [rng.sample(drives, n) for _ in range(3)]

    async def scenario(world: OverlappingSets) -> None:
        assert world.count_intact_shards(0, "k") == n
        await world.put("inline", DATA[:5000])
        for source, target in ((0, 1), (1, 2), (2, 0)):
            old, new, used = set(sets[source]), set(sets[target]), watch(world)
            await world.move_to(target)
            assert used["read"] == old - new
            assert used["write"] == used["verify"] == new - old
            assert world.count_intact_shards(target, "k") == n
            for disk in rng.sample(world.list_disks(target), n - k):
                disk.files.clear()
            assert await world.get("k", at=rng.randint(1, 4)) == DATA
            assert await count_scrub_faults(world) == n - k
            await world.repair()
            assert world.count_intact_shards(target, "k") == n
        assert [await count_files(world, index) for index in range(3)] == [n, 0, 0]

    simulate(scenario, sets=[" ".join(each) for each in sets], k=k, seed=seed)


FAULTS = {
    "leaving shard is corrupt": lambda world: corrupt(world.slot(0, "4a")),
    "leaving shard is missing": lambda world: world.slot(0, "4a").files.clear(),
    "leaving drive hangs": lambda world: setattr(world.slot(0, "4a"), "hung", True),
    "leaving node is off": lambda world: world.power_off(4),
    "staying shard is missing": lambda world: world.slot(0, "2a").files.clear(),
    "staying drive is full": lambda world: setattr(world.slot(1, "2a"), "full", True),
    "no hard links": lambda world: world.slot(1, "2a").siblings.clear(),
    "new drive is slow": lambda world: setattr(world.slot(1, "1b"), "delay_s", 0.4),
}


@pytest.mark.parametrize("fault", FAULTS)
def test_copy_is_complete_without_a_repair(fault: str) -> None:
    async def scenario(world: OverlappingSets) -> None:
        FAULTS[fault](world)
        await world.detect_failures()
        world.set_weights(0, 1)
        await world.on(1, lambda *_: relocate_in_step(world, []))
        await asyncio.sleep(2)
        assert world.count_intact_shards(1, "k") == 4
        world.node(4).drives[0].unhang()

    simulate(scenario)


async def relocate_in_step(world: OverlappingSets, turns: list[asyncio.Lock]) -> None:
    def admit() -> asyncio.Lock:
        turns.append(asyncio.Lock())
        return turns[-1]

    async with Step(admit):
        await relocate(world, is_background=True)


def test_large_object_moves_in_pieces() -> None:
    async def scenario(world: OverlappingSets) -> None:
        turns: list[asyncio.Lock] = []
        corrupt(world.slot(0, "4a"))
        world.set_weights(0, 1)
        await world.on(1, lambda *_: relocate_in_step(world, turns))
        await asyncio.sleep(2)
        assert (len(turns), world.count_intact_shards(1, "k")) == (3, 4)

    simulate(scenario, make_data(9 * MIB))


@pytest.mark.parametrize("when", ["queued", "queued later", "repaired later", "copy"])
def test_damage_is_repaired_before_the_old_copy_is_deleted(when: str) -> None:
    async def scenario(world: OverlappingSets) -> None:
        source, catalog = world.slot(0, "2a"), world.node(2).drives[0].catalog
        intact = {data_id: data[:] for data_id, data in source.files.items()}
        world.set_weights(0, 1)
        if when != "queued":
            await world.on(1, lambda *_: relocate(world))
        corrupt(world.slot(1, "1b") if when == "copy" else source)
        if when.startswith("queued"):
            catalog.enqueue_repair(b"bucket\0k", catalog.load_key_state(b"bucket\0k").highest, (1,))
        elif when == "repaired later":
            source.files.update(intact)
        await move(world)
        assert world.count_intact_shards(1, "k") == 4

    simulate(scenario)


@pytest.mark.parametrize("is_corrupt", [False, True])
def test_file_that_is_too_large_for_one_request_is_verified(is_corrupt: bool, monkeypatch) -> None:
    monkeypatch.setattr(verify, "BATCH_BYTES", MIB // 2)

    async def scenario(world: OverlappingSets) -> None:
        world.set_weights(0, 1)
        await world.on(1, lambda *_: relocate(world))
        disk, used = world.slot(1, "1b"), watch(world)
        disk.refuse = lambda op: drive_ops.DriveFault.IO if getattr(op, "deep", False) else None
        if is_corrupt:
            corrupt(disk)
        await move(world)
        assert world.count_intact_shards(1, "k") == 4 and bool(used["write"]) == is_corrupt

    simulate(scenario)


def test_concurrent_attempts_leave_one_complete_copy() -> None:
    async def scenario(world: OverlappingSets) -> None:
        world.set_weights(0, 1)
        attempts = [world.spawn(world.node(at).process, relocate(world, at)) for at in (1, 2, 3)]
        assert sorted(await asyncio.gather(*attempts)) == [0, 0, len(DATA)]
        assert len(world.slot(1, "2a").files) == 3
        assert await count_files(world, 1) == world.count_intact_shards(1, "k") == 4

    simulate(scenario)


@pytest.mark.parametrize("state", ["hung", "full"])
def test_client_needs_only_a_write_quorum(state: str) -> None:
    async def scenario(world: OverlappingSets) -> None:
        world.set_weights(0, 1)
        setattr(world.slot(1, "1b"), state, True)
        await world.on(2, lambda *_: relocate(world, 2))
        assert world.count_intact_shards(1, "k") == 3
        world.slot(1, "1b").full = False
        world.node(1).drives[1].unhang()
        await move(world)
        assert world.count_intact_shards(1, "k") == 4

    simulate(scenario)


def test_versions_and_uploads_move() -> None:
    encrypted = NewObjectMetadata(encryption=EncryptionSettings(method=SseMethod.S3))
    first = make_data(5 * MIB)

    async def scenario(world: OverlappingSets) -> None:
        store = world.node(1).objects

        async def call(method, *arguments, **options):
            return await world.on(
                1, lambda _, by: method("bucket", "m", *arguments, deadline=by, **options)
            )

        async def send(upload: str, number: int, body: bytes) -> CompletedPart:
            part = await call(store.upload_part, upload, number, BytesBody(body))
            return CompletedPart(number=number, etag=part.etag)

        await versioning.versioned(world)
        versions = {}
        for target, new, last in ((1, encrypted, DATA), (0, NewObjectMetadata(), b"")):
            upload = (await call(store.create_upload, new)).upload_id
            before = await send(upload, 1, first)
            await world.move_to(target)
            parts = before, await send(upload, 2, last)
            record = await call(store.complete_upload, upload, parts, checksums={})
            versions[record.version_id] = first + last
            await asyncio.sleep(5)
            assert world.count_intact_shards(target, "m") == 4
        used = watch(world)
        await world.move_to(1)
        assert used["write"] == {"1b"}
        for version, data in reversed(versions.items()):
            assert world.count_intact_shards(1, "m") == 4
            assert await world.get("m") == data
            await versioning.delete(world, "m", version)
            await asyncio.sleep(DRIVE_UNLINK_AFTER_S + 5)
        assert await count_files(world, 1) == 4

    simulate(scenario)


@pytest.mark.parametrize("index", [0, 1])
def test_slot_is_rebuilt_during_the_move(index: int) -> None:
    async def scenario(world: OverlappingSets) -> None:
        await world.put("later", DATA)
        world.set_weights(0, 1)
        await world.on(1, lambda *_: relocate(world))
        world.power_off(2)
        await world.detect_failures()
        await world.replace(*world.places[index, "2a"])
        node = world.node(2)
        await asyncio.gather(
            move(world), world.spawn(node.process, node.maintenance.rebuilder.run_once())
        )
        assert [world.count_intact_shards(1, key) for key in ("k", "later")] == [4, 4]

    simulate(scenario)


@pytest.mark.parametrize("stride", [23, pytest.param(1, marks=FULL)])
def test_all_nodes_lose_power_at_any_message(stride: int) -> None:
    async def scenario(world: OverlappingSets) -> None:
        nonlocal has_crashed
        sent = itertools.count(1)

        def cut_power(sender: str, *_: str) -> None:
            if sender == world.names[0] and next(sent) == point:
                for number in range(1, 5):
                    world.power_off(number)

        world.set_weights(0, 1)
        world.on_send = cut_power
        await asyncio.wait({world.spawn(world.node(1).process, move_range(world))})
        world.on_send, has_crashed = lambda *_: None, not world.up()
        if has_crashed:
            await asyncio.sleep(1)
            await asyncio.gather(*map(world.power_on, range(1, 5)))
        assert 4 in (world.count_intact_shards(0, "k"), world.count_intact_shards(1, "k"))
        await move(world)
        for drive in (drive for node in world.up() for drive in node.drives):
            drive.housekeep(float("inf"))
        assert await count_files(world, 1) == world.count_intact_shards(1, "k") == 4

    point, has_crashed = 0, True
    while has_crashed:
        point += stride
        simulate(scenario, DATA[:300_000])
    assert point > 40
