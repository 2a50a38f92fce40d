"""Plain reads and writes of moving keys save rounds, and never return an overwritten version."""

from __future__ import annotations

import asyncio
from contextlib import nullcontext
from functools import partial
from random import Random

import pytest

from node.base.errors import NoSuchKey, Unavailable
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import SYSTEM_BUCKET, catalog_key
from node.cluster.quorum import move_hints
from node.services.rebalance import key_mover
from node.storage_engine.errors import DriveError
from tests.fakes.catalog_rows import count_work
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.rebalance.move_events import finish_move
from tests.unit.services.rebalance.move_ranges import move_range, put_small_keys, seal_move
from tests.unit.services.rebalance.rebalancing import live_keys

run = partial(simulate_with, MixedPools, codes=("2+1", "2+2"))


async def begin_sealed_move(world: MixedPools) -> dict[str, bytes]:
    await world.bucket()
    data = await put_small_keys(world, 6)
    seal_move(world)
    return data


async def list_read_pools(world: MixedPools, data: dict[str, bytes]) -> set[int]:
    asked = set()

    def note(pool, op):
        if type(op) is drive_ops.Read and op.key.startswith(b"bucket"):
            asked.add(pool)

    for pool in (0, 1):
        for disk in world.list_disks(pool):
            disk.seen = partial(note, pool)
    assert {key: await world.get(key) for key in data} == data
    return asked


def test_reads_of_moved_keys_ask_only_the_new_set() -> None:
    async def scenario(world: MixedPools) -> None:
        data = await begin_sealed_move(world)
        assert await list_read_pools(world, data) == {0, 1}
        await world.spawn(world.node(1).process, move_range(world))
        assert await list_read_pools(world, {"k0": data["k0"]}) == {0, 1}
        assert await list_read_pools(world, data) == {1}

    run(scenario)


@pytest.mark.parametrize(("has_layout", "asked"), [(True, {0, 1}), (False, {1})])
def test_only_a_stored_layout_lets_a_read_ask_both_sets_at_once(has_layout, asked) -> None:
    async def scenario(world: MixedPools) -> None:
        await begin_sealed_move(world)
        await world.put("k0", b"new", at=2)
        assert await list_read_pools(world, {"k0": b"new"}) == asked

    run(scenario, has_layout=has_layout)


def test_a_write_only_commits_once_the_seal_is_stored() -> None:
    async def scenario(world: MixedPools) -> None:
        await begin_sealed_move(world)
        await world.put("k0", b"new")
        with count_work(world) as work:
            await world.put("k1", b"new")
        assert [work.ops[name] for name in ("Read", "Fence", "Commit")] == [0, 0, 4]

    run(scenario)


@pytest.mark.parametrize("code", ["1+0", "1+1", "2+1", "4+4"])
def test_a_sealed_source_whose_drives_agree_needs_no_fence(code: str) -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        # Their shards take several pages of a drive.
        data = {f"k{n}": make_data(n * 1500, n) for n in range(40)}
        for key, value in data.items():
            await world.put(key, value)
        await asyncio.sleep(2)
        seal_move(world)
        with count_work(world) as work:
            await world.spawn(world.node(1).process, move_range(world))
        assert not work.ops["Fence"] and not live_keys(world, 0)
        assert {key: await world.get(key) for key in await world.keys()} == data

    run(scenario, codes=(code, "2+2"))


@pytest.mark.parametrize("has_layout", [True, False])
def test_a_source_without_the_seal_is_fenced(has_layout: bool) -> None:
    async def scenario(world: MixedPools) -> None:
        await world.bucket()
        await put_small_keys(world, 1)
        world.set_weights(0, 1)
        ops = []
        world.list_disks(0)[0].seen = ops.append
        await world.spawn(world.node(1).process, move_range(world))
        assert catalog_key("bucket", "k0") in {op.key for op in ops if type(op) is drive_ops.Fence}

    run(scenario, codes=("1+0", "2+2"), has_layout=has_layout)


@pytest.mark.parametrize("answers_scan", [True, False])
def test_a_copy_rules_out_an_interrupted_write_on_one_drive(answers_scan: bool) -> None:
    """Otherwise a reader could complete the delete, and the copy would bring the object back."""

    async def scenario(world: MixedPools) -> None:
        await begin_sealed_move(world)
        key, disks = catalog_key("bucket", "k0"), world.list_disks(0)
        *others, holder = (disk.siblings[disk.drive_id] for disk in disks)
        base = holder.catalog.load_key_state(key).highest
        epoch = ep.make_epoch(ep.epoch_number(base) + 1, bytes(ep.ATTEMPT_BYTES))
        old = records.decode(holder.catalog.load_key_state(key).entries[0].payload.record)
        marker = records.replace(old, epoch=epoch, base=base, kind=records.RecordKind.MARKER)
        commit = drive_ops.Commit(key, records.encode(marker))
        assert holder.answer(holder.disk.drive_id + drive_ops.encode(commit))[0].accepted
        if not answers_scan:
            holder.disk.refuse = lambda op: (
                drive_ops.DriveFault.IO if type(op) is drive_ops.ListEntries else None
            )
        request = key_mover.encode(
            key_mover.MoveRequest(world.revision, 0, 0.0, b"bucket", None, 9)
        )
        copy = world.node(1).engine.scheduler.executor.handlers["rebalance"]
        result = await world.spawn(world.node(1).process, copy(request))
        assert len(key_mover.decode_move_result(result).moved) == 6
        assert all(each.catalog.load_key_state(key).highest > base for each in others)

    run(scenario)


def test_a_moved_key_does_not_need_its_previous_set() -> None:
    async def scenario(world: MixedPools) -> None:
        await begin_sealed_move(world)
        await world.put("k0", b"first")
        for disk in world.list_disks(0):
            disk.seen = partial(_fail_objects, b"bucket")
        assert await world.get("k0", at=2) == b"first"
        await world.put("k0", b"second", at=3)
        assert await world.get("k0", at=4) == b"second"

    run(scenario)


@pytest.mark.parametrize("failed", [1, 2])
def test_a_first_write_needs_a_majority_of_the_previous_set(failed: int) -> None:
    async def scenario(world: MixedPools) -> None:
        data = await begin_sealed_move(world)
        for disk in world.list_disks(0)[:failed]:
            disk.seen = partial(_fail_objects, (b"bucket", catalog_key(SYSTEM_BUCKET, "probe")))
        for key in ("k0", "k1"):  # the second follows an attempt to store the seal
            with pytest.raises(Unavailable) if failed == 2 else nullcontext():
                await world.put(key, b"new")
                data[key] = b"new"
        for disk in world.list_disks(0):
            disk.seen = lambda op: None
        assert {await world.get("k0", at=at) for at in range(1, 5)} == {data["k0"]}

    run(scenario, codes=("2+2", "2+1"))


@pytest.mark.parametrize("code", ["1+1", "2+2", "4+4", "3+1"])
@pytest.mark.parametrize("delay_s", [0.05, 0.6])
def test_a_slow_node_beside_an_offline_one_fails_no_request(code: str, delay_s: float) -> None:
    async def scenario(world: MixedPools) -> None:
        data = await begin_sealed_move(world)
        world.power_off(4)
        await world.detect_failures()
        for disk in world.disks[world.names[1]]:
            disk.delay_s = delay_s
        for node in world.up():
            node.engine.cluster.latencies.is_slow = lambda name: name == world.names[1]
        for at in (1, 2, 3):
            data[f"k{at}"] = b"new"
            await world.put(f"k{at}", b"new", at=at)
        await world.delete("k0")
        del data["k0"]
        await world.spawn(world.node(1).process, move_range(world))
        assert {key: await world.get(key) for key in data} == data
        assert await world.keys() == list(data)

    run(scenario, codes=(code, "2+1"))


def _fail_objects(prefix: bytes | tuple[bytes, ...], op: drive_ops.DriveOp) -> None:
    if getattr(op, "key", b"").startswith(prefix):
        raise DriveError(drive_ops.DriveFault.CORRUPT, "planted")


@pytest.mark.parametrize(("seed", "code"), list(enumerate(["2+1", "2+1", "2+1", "1+1", "1+0"])))
def test_every_node_agrees_with_a_dict_during_a_move(seed: int, code: str) -> None:
    rng = Random(seed)

    async def scenario(world: MixedPools) -> None:
        data = await begin_sealed_move(world)
        for turn in range(20):
            key = f"k{rng.randrange(8)}"
            if turn == 10:
                await world.spawn(world.node(1).process, move_range(world))
            elif rng.random() < 0.7:
                data[key] = rng.randbytes(9)
                await world.put(key, data[key], at=rng.randint(1, 4))
            else:
                data.pop(key, None)
                await world.delete(key, at=rng.randint(1, 4))
            reads = (world.get(key, at=at) for at in range(1, 5))
            for got in await asyncio.gather(*reads, return_exceptions=True):
                assert got == data[key] if key in data else isinstance(got, NoSuchKey)
            page = await world.on(2, lambda o, d: o.list_objects("bucket", deadline=d))
            assert {o.key: o.size for o in page.objects} == {k: len(v) for k, v in data.items()}
        await finish_move(world)
        assert {key: await world.get(key) for key in await world.keys()} == data

    run(scenario, seed=seed, codes=(code, "2+2"))


def test_few_hints_follow_a_scan(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(move_hints, "MAX_HINTS", 64)
    rng, hints, wrong = Random(0), move_hints.MoveHints(), 0
    for cursor in range(10_000):
        number = rng.randrange(10_000)
        key, has_moved = b"%05d" % number, number < cursor
        wrong += hints.has_moved(key) != has_moved
        hints.record(key, has_moved=has_moved)
        assert hints.has_moved(key) == has_moved
    assert wrong < 500
