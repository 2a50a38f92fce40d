"""A whole node freezes at each message of a request, loses its locks, and resumes after other nodes changed the key."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from node.base.limits import LOCK_LEASE_S
from node.cluster.quorum.fencing import KeyFencer
from node.services.objects.version_records import VersionRecords
from tests.sim.branch import run_in_fork
from tests.sim.version_requests import CASES, KeyHistory
from tests.sim.world import simulate

pytestmark = pytest.mark.system

IN_CI = ("locked/put",)


async def freeze_at(world, history, request, message, others):
    """Returns whether the request got as far as this message, and how many other requests overtook it."""
    sent, frozen = itertools.count(), asyncio.Future()

    def on_message(source, _target):
        if source == world.names[0] and next(sent) == message:
            world.freeze(1)
            frozen.set_result(None)

    world.network.on_message = on_message
    task = asyncio.create_task(history.run(1, request))
    await asyncio.wait([task, frozen], return_when=asyncio.FIRST_COMPLETED)
    if not frozen.done():
        return False, 0
    first = len(history.events)
    await asyncio.gather(history.run(2, others), asyncio.sleep(LOCK_LEASE_S + 1))
    overtaking = sum(event.result == "ok" for event in history.events[first:])
    world.thaw(1)
    await task
    await asyncio.sleep(3)  # its delayed messages arrive
    await history.check(3)
    assert world.anomalies == []
    return True, overtaking


def freeze_at_every_message(setup, request, sequences, per_message=1, stride=1):
    async def scenario(world):
        def on(node, work):  # the deadline is too far away to stop a late write
            return world.on(node, work(world.engine(node).objects, world.now + 600))

        await world.start()
        history = KeyHistory(on, "bucket", setup)
        await history.create(with_upload=True)
        turns, overtaking = itertools.cycle(sequences), 0
        for message in range(0, 500, stride):
            for others in itertools.islice(turns, per_message):
                was_sent, count = await run_in_fork(
                    freeze_at(world, history, request, message, others)
                )
                overtaking += count
            if not was_sent:
                break
        assert 3 < message < 500 - stride and overtaking > message // stride // 2

    simulate(scenario, seed=1, drives=1)


def name_of(case):
    return "/".join(case[:2])


@pytest.mark.parametrize("case", [c for c in CASES if name_of(c) in IN_CI], ids=name_of)
def test_frozen_coordinator_undoes_nothing(case):
    """Most steps send three messages, so every fifth falls on each position in turn."""
    freeze_at_every_message(*case, stride=5)


@pytest.mark.full
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("case", CASES, ids=name_of)
def test_frozen_coordinator_of_any_request_undoes_nothing(case):
    freeze_at_every_message(*case, per_message=2)


def test_unfenced_write_is_found(monkeypatch):
    # The drives' own copy needs no check here (test_sim_without_locks has the cases where it does).
    monkeypatch.setattr(VersionRecords, "_copy_on_drives", lambda *_: asyncio.sleep(0, False))
    monkeypatch.setattr(KeyFencer, "check_token", lambda *_: asyncio.sleep(0))
    with pytest.raises(AssertionError, match="not linearizable"):
        freeze_at_every_message("locked", "put", ["delete c"])


@pytest.mark.parametrize("stride", [4, pytest.param(1, marks=pytest.mark.full)])
def test_bulk_delete_that_a_bucket_change_overtakes_is_repeated(stride):
    """A freeze at any of five consecutive messages makes the commit meet the newer bucket."""
    freeze_at_every_message("null-current", "bulk-mark", ["versioning Enabled"], stride=stride)
