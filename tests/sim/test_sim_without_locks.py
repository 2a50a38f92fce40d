"""Version histories stay linearizable although no lock excludes anything, and requests stop between any two steps.

This is the worst that expired leases can do. No deadline ends a stopped request.
"""

from __future__ import annotations

import asyncio
import contextvars
import itertools
import random
from unittest import mock

import pytest

from node.base.errors import QuorumLost
from node.base.protocol.drive_ops import CommitCopy
from node.cluster.quorum import coordinator, key_locks
from node.cluster.quorum.coordinator import WriteCoordinator
from node.cluster.quorum.fencing import KeyFencer
from node.cluster.quorum.group_commit import GroupCommitter
from node.cluster.quorum.lookup import QuorumLookup
from node.cluster.shards.upload_bodies import BytesBody
from node.services.buckets.listing import KeyLister
from node.services.objects import batch_delete, versions
from node.services.objects.multipart import MultipartUploader
from node.services.objects.version_records import VersionRecords
from node.storage_engine.catalog.key_ops import KeyOps
from tests.fakes.catalog_rows import raise_floors
from tests.fakes.in_process_cluster import simulate
from tests.sim.version_requests import CASES, KeyHistory

STEPS = {
    QuorumLookup: ("find", "find_many_on_quorum", "read_key_states"),
    KeyLister: ("list_entries",),
    key_locks.KeyLocks: ("acquire",),
    WriteCoordinator: ("write",),
    GroupCommitter: ("commit", "commit_one"),
}
SHAPES = {
    "one-drive": {"nodes": 1, "drives": 1},
    "mirror": {"nodes": 1, "drives": 2},
    "cluster": {"nodes": 4, "drives": 1},
    "moving": {"nodes": 2, "drives": 1, "pools": (1, 1)},
    "step": {"nodes": 2, "drives": 1, "pools": (1, 1), "has_layout": True},
}
IN_FILES = 400_000  # too large for inline shards, whose copy fails once their source is dropped
after_step = contextvars.ContextVar("after_step", default=None)


@pytest.fixture(autouse=True)
def without_locks(monkeypatch):
    numbers = itertools.count()
    for module in (batch_delete, versions, coordinator, key_locks):
        for name in vars(module).keys() & {"key_lock_resource", "version_lock_resource"}:
            monkeypatch.setattr(module, name, lambda *_: f"object:{next(numbers)}")

    def pausing(step):
        async def run(*arguments, **options):
            result = await step(*arguments, **options)
            if pause := after_step.get():
                await pause()
            return result

        return run

    for owner, names in STEPS.items():
        for name in names:
            monkeypatch.setattr(owner, name, pausing(getattr(owner, name)))


async def new_history(world, setup, requests, size=10):
    def on(node, work):
        return world.on((node - 1) % len(world.names) + 1, lambda o, d: work(o, d + 3600))

    if len(world.pools) > 1:  # the key starts in the first pool
        world.weights, world.former_weights = (1, 0), None
        world.ranges, world.former_ranges = (), None
        world.publish_topology()
    history = KeyHistory(on, f"bucket{world.clock.monotonic() * 1e3:.0f}", setup, size)
    await history.create(with_upload="complete" in requests or "abort" in requests)
    if len(world.pools) > 1:
        world.set_weights(0, 1)
    return history


async def interrupt_a_save_below_the_floor(world, history):
    """Leaves the current version with a noncurrent record, whose next epochs are below the drives' floor."""
    with mock.patch.object(WriteCoordinator, "write", side_effect=QuorumLost("interrupted")):
        await history.run(1, "put")
    del history.events[-1]
    await asyncio.sleep(0.1)  # commit notifications
    raise_floors(world)


def start(history, node, requests, pause):
    async def run():
        after_step.set(pause)
        await history.run(node, requests)

    return asyncio.create_task(run())


async def overtake(history, request, step, others):
    """Stops `request` after a step while `others` run. Returns False if it has fewer steps."""
    steps, stopped, resumed = itertools.count(), asyncio.Future(), asyncio.Event()

    async def pause():
        if next(steps) == step:
            stopped.set_result(None)
            await resumed.wait()

    task = start(history, 1, request, pause)
    await asyncio.wait([task, stopped], return_when=asyncio.FIRST_COMPLETED)
    has_stopped = stopped.done()
    await history.run(2, others)
    resumed.set()
    await task
    await history.check(3)
    return has_stopped


def overtake_at_every_step(setup, request, sequences, shape="one-drive", prepare=None, size=10):
    async def scenario(world):
        for others in sequences:
            for step in range(200):
                history = await new_history(world, setup, request + others, size)
                if prepare is not None:
                    await prepare(world, history)
                if not await overtake(history, request, step, others):
                    break
            assert 1 < step < 199

    simulate(scenario, **SHAPES[shape])


@pytest.mark.ci_cases(
    "locked/put-*",
    "locked/delete b-*",
    "locked/hold c-*",
    "null-current/*",
    "single/*",
    "unversioned/*",
)
@pytest.mark.system
@pytest.mark.parametrize(
    "shape", ["one-drive", *(pytest.param(s, marks=pytest.mark.full) for s in ("moving", "step"))]
)
@pytest.mark.parametrize("case", CASES, ids=lambda case: "/".join(case[:2]))
def test_request_that_is_overtaken_at_any_step_undoes_nothing(case, shape):
    overtake_at_every_step(*case, shape)


@pytest.mark.system
def test_key_move_that_is_overtaken_at_any_step_undoes_nothing():
    sequences = ["delete c, tag b", "tag c, hold c, put", "move, bulk-delete b c"]
    overtake_at_every_step("locked", "move", sequences, "moving")


def overtake_a_save(shape, prepare, size):
    sequences = ["delete c", "bulk-delete c", "tag c, retain c, put", "put, delete c"]
    overtake_at_every_step("locked", "put", sequences, shape, prepare, size)


@pytest.mark.ci_cases("*-interrupt*-400000", "cluster-None-10")
@pytest.mark.system
@pytest.mark.parametrize("size", [10, IN_FILES])
@pytest.mark.parametrize("prepare", [None, interrupt_a_save_below_the_floor])
@pytest.mark.parametrize("shape", ["one-drive", "mirror", "cluster"])
def test_late_save_undoes_nothing(shape, prepare, size):
    overtake_a_save(shape, prepare, size)


@pytest.mark.parametrize("shape", ["one-drive", "cluster"])
def test_save_on_a_floor_needs_the_token_check(shape, monkeypatch):
    if shape == "cluster":
        monkeypatch.setattr(KeyFencer, "check_token", lambda *_: asyncio.sleep(0))
    else:
        commit = KeyOps.commit

        def commit_unchecked(self, op):
            is_copy = isinstance(op, CommitCopy)
            return commit(self, CommitCopy(op.key, op.record, op.source) if is_copy else op)

        monkeypatch.setattr(KeyOps, "commit", commit_unchecked)
    with pytest.raises(AssertionError, match="not linearizable"):
        overtake_a_save(shape, interrupt_a_save_below_the_floor, IN_FILES)


def test_delete_of_a_moving_version_notices_its_promotion():
    overtake_at_every_step("locked", "delete b", ["delete c"], "moving")


def test_completion_whose_part_was_replaced_meanwhile_fails_cleanly():
    async def scenario(world):
        history = await new_history(world, "unversioned", "complete")
        objects = world.node(1).objects
        commit = objects.commits.commit

        async def commit_late(*arguments, deadline, **options):
            await objects.upload_part(*history.upload, 1, BytesBody(b"new"), deadline=deadline)
            await asyncio.sleep(0.1)  # the drive drops the old part
            return await commit(*arguments, deadline=deadline, **options)

        objects.commits.commit = commit_late
        await history.run(1, "complete")
        assert await world.get("key", bucket=history.bucket) == history.data("c")

    simulate(scenario, **SHAPES["one-drive"])


def test_abort_succeeds_while_its_key_is_overwritten_continuously():
    async def scenario(world):
        history = await new_history(world, "unversioned", "abort")

        async def overwrite():
            await start(history, 1, "put", None)

        await start(history, 1, "abort", overwrite)
        assert [e.result for e in history.events if e.action == "abort"] == ["ok"]
        await asyncio.sleep(5)  # parts are deleted

    simulate(scenario, **SHAPES["one-drive"])


def draw_requests(rng, setup):
    if setup == "unversioned":
        choices = ["put", "mark", "bulk-mark", "complete", "abort", "tag null", "head null"]
        return ", ".join(rng.choices(choices, k=2))
    targets = ["b", "c", "c", "latest", "null" if "null" in setup else "r1"]
    choices = ["put", "put", "mark", "bulk-mark", "expire-current", "complete", "abort"]
    actions = ["delete", "delete", "bulk-delete", "expire", "tag", "tag", "head"]
    if "null" not in setup:
        choices += ["replicate r1", "replicate r3"]
        actions += ["hold", "retain"]
    choices += [f"{action} {rng.choice(targets)}" for action in actions * 2]
    return ", ".join(rng.choices(choices, k=2))


def run_random_cases(shape, seeds):
    async def run_case(world, rng):
        async def pause():
            await asyncio.sleep(rng.choices((0, 0.002, 0.02, 0.3), (6, 6, 3, 1))[0] * rng.random())

        setup = rng.choice([case[0] for case in CASES])
        clients = [draw_requests(rng, setup) for _ in range(3)] + ["move"] * (len(world.pools) > 1)
        history = await new_history(
            world, setup, "".join(clients), rng.choice([10] * 7 + [IN_FILES])
        )
        if len(world.pools) == 1 and setup in ("locked", "single") and rng.random() < 0.5:
            await interrupt_a_save_below_the_floor(world, history)
        await asyncio.gather(*(start(history, n, one, pause) for n, one in enumerate(clients, 1)))
        await asyncio.sleep(2)  # a replica may be ordered in the background
        await history.check(1)
        await asyncio.sleep(5)  # parts are deleted

    for seed in seeds:
        try:
            simulate(lambda world, seed=seed: run_case(world, random.Random(seed)), **SHAPES[shape])
        except Exception as error:
            error.add_note(f"seed {seed}")
            raise


@pytest.mark.ci_cases("one-drive-30", "cluster-30", "step-30")
@pytest.mark.system
@pytest.mark.parametrize("count", [30, pytest.param(1500, marks=pytest.mark.full)])
@pytest.mark.parametrize("shape", SHAPES)
def test_concurrent_requests_are_linearizable(shape, count):
    run_random_cases(shape, range(count))


@pytest.mark.parametrize(
    ("owner", "rule", "case"),
    [
        (KeyFencer, "check_token", ("locked", "put", ["tag c, retain c, put"], "moving")),
        (VersionRecords, "delete_under_token", ("locked", "put", ["delete c"])),
        (VersionRecords, "keep_noncurrent", ("locked", "delete c", ["tag b"])),
        (MultipartUploader, "stop_completions", ("unversioned", "complete", ["abort"])),
    ],
)
def test_each_rule_is_necessary(owner, rule, case, monkeypatch):
    overtake_at_every_step(*case)
    monkeypatch.setattr(owner, rule, lambda *_, **__: asyncio.sleep(0))
    with pytest.raises(AssertionError, match="not linearizable"):
        overtake_at_every_step(*case)
