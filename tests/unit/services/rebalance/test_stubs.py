"""During a move, a request copies no shard files, and the move still brings every version's data along."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import nullcontext, suppress
from functools import partial
from random import Random

import pytest

from node.base.config.feature_levels import STUBS
from node.base.errors import DataCorrupt, Unavailable
from node.base.limits import DRIVE_UNLINK_AFTER_S, INLINE_SHARD_BYTES
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.state.heartbeat_fields import LEVEL
from node.services.objects import versions
from node.services.objects.versions import VersionStore
from node.services.rebalance import key_mover
from node.services.rebalance.stubs import StubFiller
from node.services.rebalance.unreadable_moves import allow_moves_without_data
from node.storage_engine.catalog.scrub import ScrubOps
from tests.fakes.in_process_cluster import make_data, simulate_with
from tests.fakes.mixed_pools import MixedPools
from tests.unit.services.objects import versioning
from tests.unit.services.rebalance.move_events import (
    corrupt,
    finish_move,
    list_stubs,
    publish_drive_states,
    run_jobs,
)
from tests.unit.services.rebalance.move_ranges import list_intact_shards
from tests.unit.services.repair.overlapping_sets import OverlappingSets

run = partial(simulate_with, MixedPools, codes=("1+1", "2+1"))
FULL = pytest.mark.full


def large(seed):
    return make_data(2 * INLINE_SHARD_BYTES + 1 + seed, seed)


async def tag(world, key, version="", at=3, **tags):
    change = partial(records.replace, tags=tags)
    await world.on(
        at, lambda o, d: o.update_metadata("bucket", key, change, version=version, deadline=d)
    )


async def read_all(world):
    """Returns the data and tags of each key's versions, newest first."""
    found = {}
    for each in await versioning.versions(world):
        version, content = each.version_id or "null", None
        if not each.is_delete_marker:
            content = await versioning.get(world, each.key, version), each.record.tags
        found.setdefault(each.key, []).append((version, content))
    return found


def count_files(world, pool=1):
    return sum(len(disk.files) for disk in world.list_disks(pool))


async def move_everything(world):
    """Runs one range over the first set and deletes what it moved, whatever other requests are running."""

    async def work():
        handle = world.node(1).engine.scheduler.executor.handlers["rebalance"]
        request = key_mover.MoveRequest(world.revision, 0, 0.0, b"", None, 500)
        moved = key_mover.decode_move_result(await handle(key_mover.encode(request))).moved
        await handle(key_mover.encode(key_mover.DeleteRequest(world.revision, 0, moved)))

    await world.spawn(world.node(1).process, work())


async def check_finished(world, expected):
    await finish_move(world, runs=200)
    await asyncio.sleep(DRIVE_UNLINK_AFTER_S + 5)
    assert await read_all(world) == expected
    assert not list_stubs(world)


class Reference:
    """The versions of each key, newest first, as `read_all` returns them."""

    def __init__(self, world, rng):
        self.world, self.rng, self.state, self.keys = world, rng, "", {}
        self.numbers = itertools.count()

    def _add(self, key, version, content):
        others = [each for each in self.keys.get(key, []) if each[0] != version]
        self.keys[key] = [(version, content), *others]

    async def put(self, key, data):
        self._add(key, await versioning.put(self.world, key, data), (data, {}))

    async def set_versioning(self, state):
        await versioning.versioned(self.world, state)
        self.state = state

    async def change(self, key):
        rng, world, stored = self.rng, self.world, self.keys.get(key, [])
        action = rng.choice(("put", "delete", "delete version", "tag", "tag"))
        at = rng.randrange(len(stored)) if stored else None
        if action == "put":
            await self.put(key, b"%d" % next(self.numbers))
        elif action == "delete" and self.state:
            self._add(key, await versioning.delete(world, key), None)
        elif at is not None and action != "tag":
            await versioning.delete(world, key, stored.pop(at)[0])
            if not stored:
                del self.keys[key]
        elif at is not None and stored[at][1]:
            version, (data, _), tags = *stored[at], {"n": str(next(self.numbers))}
            await tag(world, key, version, **tags)
            stored[at] = version, (data, tags)


@pytest.mark.parametrize("seed", [0, 1, 2, *(pytest.param(n, marks=FULL) for n in range(3, 60))])
def test_versions_agree_with_a_reference_and_requests_copy_nothing(seed):
    async def scenario(world):
        rng, keys = Random(seed), ["a", "b", "c"]
        model = Reference(world, rng)
        await world.bucket()
        for number in range(9):
            if number == 3 and seed % 3:
                await model.set_versioning("Enabled")
            await model.put(keys[number % 3], large(number))
        if seed % 3 == 2:
            await model.set_versioning("Suspended")
        world.set_weights(0, 1)
        for _ in range(8):
            await model.change(rng.choice(keys))
        assert await read_all(world) == model.keys
        assert count_files(world) == 0

        async def change_beside_the_move(key):
            for _ in range(4):
                await asyncio.sleep(rng.random() / 20)
                await model.change(key)

        await asyncio.gather(move_everything(world), *map(change_beside_the_move, keys))
        assert await read_all(world) == model.keys
        await check_finished(world, model.keys)
        assert count_files(world, 0) == 0

    run(scenario)


async def begin_move(world, current=None):
    """Returns the ids of the two versions of "k", oldest first. Both are large, unless `current` is given."""
    await world.bucket()
    await versioning.versioned(world)
    ids = [await versioning.put(world, "k", data) for data in (large(0), current or large(1))]
    await asyncio.sleep(2)
    world.set_weights(0, 1)
    return ids


REQUESTS = {
    "overwrite": lambda world, ids: versioning.put(world, "k", b"new", at=3),
    "promote": lambda world, ids: versioning.delete(world, "k", ids[1]),
    "tag": lambda world, ids: tag(world, "k", ids[0], a="1"),
}
OUTCOMES = {  # the data of the versions, before and after
    "overwrite": ([large(1), large(0)], [b"new", large(1), large(0)]),
    "promote": ([b"small", large(0)], [large(0)]),
    "tag": ([large(1), large(0)], [large(1), large(0)]),
}


@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_that_stalls_at_any_write_loses_no_data_to_the_move(name, monkeypatch):
    """Without the key's lock, which a stalled request loses. It does not try again, and so tidy up."""
    monkeypatch.setattr(VersionStore, "lock_key", lambda *_: nullcontext())
    monkeypatch.setattr(versions, "COMMIT_ATTEMPTS", 1)
    write, stalls = WriteCoordinator.write, []

    async def scenario(world, stall_at):
        ids, points = await begin_move(world, OUTCOMES[name][0][0]), itertools.count()
        if name == "promote":  # otherwise the move of the current version would stop the request
            await tag(world, "k", a="1")

        async def pass_point():
            if next(points) == stall_at:
                stalls.append(stall_at)
                await move_everything(world)

        async def stalling(self, *arguments, confirm=None, **options):
            path = world.node(3).engine.data_path
            if self not in (path.writer, path.upkeep_writer):
                return await write(self, *arguments, confirm=confirm, **options)

            async def confirm_and_stall():
                await confirm()
                await pass_point()

            await pass_point()
            return await write(self, *arguments, confirm=confirm and confirm_and_stall, **options)

        monkeypatch.setattr(WriteCoordinator, "write", stalling)
        possible = OUTCOMES[name]
        with suppress(Unavailable):
            await REQUESTS[name](world, ids)
            possible = possible[1:]
        found = await read_all(world)
        assert [content[0] for _, content in found["k"]] in possible
        monkeypatch.setattr(WriteCoordinator, "write", write)
        await check_finished(world, found)

    for stall_at in itertools.count():
        run(partial(scenario, stall_at=stall_at))
        if stall_at not in stalls:
            break
    assert len(stalls) >= 2


@pytest.mark.parametrize("name", ["overwrite", "promote"])
def test_a_request_may_come_between_any_two_reads_of_the_move(name, monkeypatch):
    monkeypatch.setattr(VersionStore, "lock_key", lambda *_: nullcontext())
    find, reached = vars(StubFiller)["_find"], []

    async def scenario(world, point):
        ids, points = await begin_move(world, OUTCOMES[name][0][0]), itertools.count()
        possible = list(OUTCOMES[name])
        for version in ids:
            await tag(world, "k", version, a="1")

        async def overtaken(*arguments):
            found = await find(*arguments)
            if next(points) == point:
                reached.append(point)
                with suppress(Unavailable):  # without the lock, the move may overtake it in turn
                    await REQUESTS[name](world, ids)
                    del possible[0]
            return found

        monkeypatch.setattr(StubFiller, "_find", overtaken)
        await move_everything(world)
        monkeypatch.setattr(StubFiller, "_find", find)
        found = await read_all(world)
        assert [content[0] for _, content in found["k"]] in possible
        await check_finished(world, found)

    for point in itertools.count():
        run(partial(scenario, point=point))
        if point not in reached:
            break
    assert len(reached) >= 3


@pytest.mark.parametrize("step", [17, pytest.param(1, marks=FULL)])
def test_power_may_fail_at_any_message_of_a_request_or_of_the_move(step):
    async def scenario(world, messages):
        ids = await begin_move(world, OUTCOMES["promote"][0][0])
        objects, deadline = world.node(4).objects, world.clock.monotonic() + 10
        promote = objects.delete("bucket", "k", version=ids[1], deadline=deadline)
        await world.crash_during(4, messages, promote)
        await world.crash_during(1, 3 * messages, move_everything(world))
        for number in (1, 4):
            if not world.node(number).process.alive:
                await world.power_on(number)
        await world.repair()
        found = await read_all(world)
        assert [content[0] for _, content in found["k"]] in OUTCOMES["promote"]
        await check_finished(world, found)

    for messages in range(1, 90, step):
        run(partial(scenario, messages=messages))


def test_deletes_and_tags_work_on_a_full_target():
    async def scenario(world):
        ids = await begin_move(world)
        for disk in world.list_disks(1):
            disk.full = True
        await publish_drive_states(world)
        await tag(world, "k", a="1")
        await versioning.delete(world, "k")
        await versioning.delete(world, "k", ids[0])
        assert await versioning.get(world, "k", ids[1]) == large(1)

    run(scenario)


def scrub_drive(drive):
    op = drive_ops.Scrub(after=b"", keys=100, inline_bytes=10**6, slot=0, drives_per_node=1)
    return {key for key, _, _ in ScrubOps(drive.catalog).scrub_next_keys(op)[0].faults}


def test_a_stub_is_repaired_and_is_no_damage_while_its_move_runs():
    async def scenario(world):
        await begin_move(world)
        world.power_off(3)
        await world.detect_failures()
        await tag(world, "k", at=1, a="1")
        assert len(list_stubs(world)) == 3
        await world.power_on(3)
        await world.repair()
        found = list_stubs(world)
        assert len(found) == 4
        drive, key = found[0]
        assert key not in scrub_drive(drive)
        drive.catalog.placement += 1
        assert key in scrub_drive(drive)

    run(scenario, codes=("1+1", "2+2"))


def test_an_unreadable_version_blocks_the_move_until_it_is_given_up():
    async def scenario(world):
        ids = await begin_move(world)
        corrupt(world, "k", list_intact_shards(world, 0, "k"))
        await versioning.put(world, "k", b"restored")
        for _ in range(12):
            await run_jobs(world)
        assert count_files(world, 0) and list_stubs(world)
        path = world.node(1).engine.data_path
        await allow_moves_without_data(path.cluster, path.documents, 1e9)
        await finish_move(world)
        assert not list_stubs(world)
        assert await versioning.get(world, "k", ids[0]) == large(0)
        with pytest.raises(DataCorrupt):
            await versioning.get(world, "k", ids[1])

    run(scenario)


def test_a_mover_that_knows_no_stubs_copies_their_data(monkeypatch):
    """As that of 0.3.0 does after a downgrade."""

    async def never(*_):
        return False

    async def scenario(world):
        await begin_move(world)
        await versioning.put(world, "k", b"new")
        expected = await read_all(world)
        monkeypatch.setattr(StubFiller, "is_awaited", never)
        await check_finished(world, expected)

    run(scenario)


def test_requests_copy_the_data_while_an_older_node_could_not_read_a_stub():
    async def scenario(world):
        await begin_move(world)
        world.node(3).membership.set_heartbeat_value(LEVEL, STUBS - 1)
        await tag(world, "k", a="1")
        assert count_files(world) == 3 and not list_stubs(world)

    run(scenario)


def test_drives_that_stay_still_link_their_shards():
    async def scenario(world):
        await begin_move(world)
        await tag(world, "k", a="1")
        expected, written = await read_all(world), set()

        def note(op, drive):
            if type(op) is drive_ops.StageWrite:
                written.add(drive)

        for index, drive in world.places:
            world.slot(index, drive).seen = partial(note, drive=drive)
        await check_finished(world, expected)
        assert written == {"1b"}

    simulate_with(OverlappingSets, scenario, sets=("1a 2a 3a 4a", "1b 1a 2a 3a"))


def test_a_copy_that_is_cancelled_frees_its_space():
    async def scenario(world):
        await begin_move(world)
        node, store = world.node(1), world.node(1).objects.body_writer.store
        staged = asyncio.Event()

        async def store_and_hang(*arguments, **options):
            if staged.is_set():
                await asyncio.Event().wait()
            stored = await store(*arguments, **options)
            staged.set()
            return stored

        node.objects.body_writer.store = store_and_hang
        view = node.engine.cluster.set_for_key("bucket", "k")
        former, deadline = view.previous_set_for_key("bucket", "k"), world.clock.monotonic() + 9
        found = await node.objects.lookup.find(former, b"bucket\0k", deadline=deadline)
        found.record = records.replace(found.record, parts=found.record.parts * 2)
        copy = node.objects.relocator.stage(found, view, ("bucket", "k"), None, deadline=deadline)
        task = world.spawn(node.process, copy)
        await staged.wait()
        assert count_files(world) == 3
        task.cancel()
        await asyncio.sleep(DRIVE_UNLINK_AFTER_S + 1)
        assert count_files(world) == 0

    run(scenario)
