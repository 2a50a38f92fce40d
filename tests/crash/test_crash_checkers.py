"""Negative controls for the crash checkers: each one fails when the product breaks its rule."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any
from unittest import mock

import msgspec
import pytest

from locks.messages import LockMode
from node.base.errors import OutcomeUnknown, Undecided
from node.base.protocol import drive_ops
from node.base.protocol import register as reg
from node.base.protocol.drive_ops import DriveFault
from node.base.protocol.read_rules import ReadOutcome, ReadResult, determine_current_version
from node.base.protocol.record import RecordKind
from node.cluster.quorum import messages
from node.cluster.quorum.lookup import QuorumLookup
from node.cluster.shards.upload_receiver import ShardReceiver
from node.services.buckets.listing import KeyLister
from node.services.objects.upload_records import UploadRecords
from node.services.repair.key_repair import KeyRepairer, RepairResult
from node.services.repair.rebuild.scan import RebuildScan
from node.services.repair.shard_count import ShardCounter
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.catalog.key_ops import KeyOps
from tests.crash import checkers
from tests.crash.cluster import COORDINATOR, OTHER, CrashCluster
from tests.crash.drive import CrashDrive
from tests.crash.points import CrashPoint, CrashTiming, RestartTiming, Unsynced, Victim
from tests.crash.run import crash_once, record_events
from tests.crash.scenario import SMALL_NEW, SMALL_OLD, Scenario, observe_object, size_of
from tests.crash.scenarios import SCENARIOS
from tests.fakes.in_process_cluster import NodeProcess, make_data

pytestmark = pytest.mark.system


def moment(label: str, victim: Victim, name: str = "put-inline", nth: int = 0) -> CrashPoint:
    """Returns the point just before the `nth` event whose label starts with `label`."""
    events = [e for e in record_events(SCENARIOS[name], victim) if e.label.startswith(label)]
    event = events[nth]
    return CrashPoint(
        victim, event.kind, event.k, CrashTiming.BEFORE, Unsynced.LOST, RestartTiming.LATE
    )


def failure_of(scenario: Scenario, point: CrashPoint | None) -> str:
    with pytest.raises(Exception) as caught:
        crash_once(scenario, point)
    return f"{type(caught.value).__name__}: {caught.value}"


def test_detects_acknowledgement_before_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario, point = (
        SCENARIOS["overwrite-inline"],
        moment("FINISH to", Victim.ALL, "overwrite-inline"),
    )
    crash_once(scenario, point)
    commit = KeyOps.commit
    monkeypatch.setattr(KeyOps, "commit", lambda self, op: (commit(self, op)[0], False))
    assert "shows old, not one of ['new']: new was acknowledged" in failure_of(scenario, point)


def late_commits(world: CrashCluster, number: int) -> Callable[[], None]:
    """Holds back a node's commits in the network. Returns a function that releases them.

    They arrive without a lock request, as a commit does that was sent after its lock was granted.
    """
    deliver: Any = world.deliver
    held: list[tuple[Any, ...]] = []

    def hold(process: NodeProcess, peer: str, method: Any, *rest: Any) -> asyncio.Future[bytes]:
        if method.name == "COMMIT" and process.name == world.names[number - 1]:
            held.append((process, peer, method, *rest))
            never: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
            return never
        answer: asyncio.Future[bytes] = deliver(process, peer, method, *rest)
        return answer

    world.deliver = hold  # type: ignore[method-assign]

    def release() -> None:
        world.deliver = deliver  # type: ignore[method-assign]
        for process, peer, method, payload, _expired in held:
            commit = msgspec.structs.replace(messages.decode_commit(payload), lock=b"")
            deliver(process, peer, method, messages.encode(commit), world.clock.monotonic() + 3.0)

    return release


async def _a_commit_is_on_its_way(world: CrashCluster) -> None:
    """Leaves a commit in flight to all drives except those of its coordinator, which refused it.

    Its epoch is above that of the next write: same number, higher attempt.
    """
    await world.bucket()
    await world.put("k", SMALL_OLD)
    world.notes["release"] = late_commits(world, OTHER)
    own = world.disks[world.names[OTHER - 1]]
    for disk in own:
        disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
    with pytest.raises(OutcomeUnknown):
        await world.put("k", make_data(1_000, 9), at=OTHER)
    for disk in own:
        disk.refuse = lambda op: None


async def _put_then_it_arrives(world: CrashCluster) -> None:
    await world.put("k", SMALL_NEW, at=COORDINATOR)
    world.notes["release"]()
    await asyncio.sleep(1.0)


def test_detects_missing_base_check(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario = Scenario(
        name="on-its-way",
        prepare=_a_commit_is_on_its_way,
        act=_put_then_it_arrives,
        observe=observe_object,
        states={"old": SMALL_OLD, "new": SMALL_NEW},
    )
    crash_once(scenario, None)
    monkeypatch.setattr(reg, "apply_commit", _accept_anything)
    assert "not one of ['new']: new was acknowledged" in failure_of(scenario, None)


def _accept_anything(
    register: reg.KeyRegister, floor: bytes, base: bytes, entry: reg.RegisterEntry
) -> tuple[reg.KeyRegister, bool]:
    entries = tuple(sorted((*register.entries, entry), key=lambda e: e.epoch))
    return reg.KeyRegister(max(register.highest, entry.epoch), entries), True


async def _half_deleted(world: CrashCluster) -> None:
    """Leaves an in-doubt tombstone on the drives of node 4 only."""
    await world.bucket()
    await world.put("k", SMALL_OLD)
    late_commits(world, 4)
    with pytest.raises(OutcomeUnknown):
        await world.delete("k", at=4)


async def _read_there(world: CrashCluster) -> str:
    return "old" if await observe_object(world, 4) == SMALL_OLD else "new"


HALF_DELETED = Scenario(
    name="half-deleted",
    prepare=_half_deleted,
    act=_read_there,
    observe=observe_object,
    states={"old": SMALL_OLD, "new": None},
)


def test_detects_read_of_an_in_doubt_version(monkeypatch: pytest.MonkeyPatch) -> None:
    crash_once(HALF_DELETED, None)

    def believe(*arguments: Any, **options: Any) -> ReadResult:
        verdict = determine_current_version(*arguments, **options)
        if verdict.outcome is ReadOutcome.UNKNOWN:
            return replace(verdict, outcome=ReadOutcome.VERSION)
        return verdict

    monkeypatch.setattr("node.cluster.quorum.lookup_responses.determine_current_version", believe)
    assert "shows old, not one of ['new']" in failure_of(HALF_DELETED, None)


def test_detects_missing_resolution(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(*_: object) -> None:
        raise Undecided("resolution is disabled")

    monkeypatch.setattr(QuorumLookup, "resolve_in_doubt", refuse)
    assert "resolution is disabled" in failure_of(HALF_DELETED, None)


def test_detects_a_state_that_reverts() -> None:
    scenario = SCENARIOS["put-inline"]
    seen = checkers.Observations(scenario, scenario.states.values(), "unknown outcome")
    seen.add(None, "node 1")
    seen.add(SMALL_NEW, "node 2")
    with pytest.raises(AssertionError, match="node 2 showed new, node 3 shows old"):
        seen.add(None, "node 3")
    with pytest.raises(AssertionError, match="bytes that were never written"):
        seen.add(SMALL_NEW[:-1] + b"!", "node 4")
    final = checkers.Observations(scenario, scenario.states.values(), "unknown outcome")
    final.add(None, "node 1")
    final.final = True
    with pytest.raises(AssertionError, match="then gone"):
        final.add(SMALL_NEW, "node 2")


def test_detects_listing_of_an_in_doubt_version(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario, point = SCENARIOS["put-inline"], moment("COMMIT to node3", Victim.COORDINATOR)
    crash_once(scenario, point)

    async def believe(self: KeyLister, view: Any, bucket: str, entry: Any, *_: Any) -> Any:
        return entry if entry.kind == RecordKind.OBJECT else None

    monkeypatch.setattr(KeyLister, "_resolve_in_doubt_entry", believe)
    assert "disagree" in failure_of(scenario, point)


@pytest.mark.parametrize(
    "may_be", [(None, SMALL_NEW), (SMALL_NEW,)], ids=["unknown", "acknowledged"]
)
async def test_reads_may_only_move_from_old_to_new(monkeypatch: pytest.MonkeyPatch, may_be) -> None:
    scenario = SCENARIOS["put-inline"]
    for reads in itertools.product((None, SMALL_NEW, b"never written"), repeat=4):
        pairs = [(reads[at], size_of(reads[at + 1])) for at in (0, 2)]
        read_pair = mock.AsyncMock(side_effect=[*pairs, (reads[3], size_of(reads[3]))])
        monkeypatch.setattr("tests.crash.scenario.get_and_list", read_pair)
        seen = checkers.Observations(scenario, may_be, "the test says so")
        valid = set(reads) <= set(may_be) and list(reads) == sorted(reads, key=bool)
        with contextlib.nullcontext() if valid else pytest.raises(AssertionError):
            while read_pair.await_count < 2:
                await checkers.observe_node(None, scenario, seen, 1, "now")


def acting(act: Callable[[CrashCluster], Awaitable[Any]], name: str = "put-inline") -> Scenario:
    """Returns a scenario that runs `act` after its request."""
    scenario = SCENARIOS[name]

    async def both(world: CrashCluster) -> None:
        await scenario.act(world)
        await act(world)

    return replace(scenario, act=both)


def test_detects_a_checkpoint_ahead_of_its_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    plan_range = RebuildScan.plan_range

    async def save_when_planned(self: RebuildScan, cursor: bytes) -> tuple[bytes, bytes | None]:
        request, following = await plan_range(self, cursor)
        await self.save_cursor(following or cursor)
        return request, following

    scenario, point = SCENARIOS["rebuild"], moment("JOB to", Victim.COORDINATOR, "rebuild")
    crash_once(scenario, point)
    monkeypatch.setattr(RebuildScan, "plan_range", save_when_planned)
    assert "missing shards" in failure_of(scenario, point)


def test_detects_a_late_response() -> None:
    scenario = acting(lambda world: asyncio.sleep(100.0))
    assert "the request took 100" in failure_of(scenario, None)


def test_detects_a_leaked_lock() -> None:
    async def lock(world: CrashCluster) -> None:
        service = world.node(COORDINATOR).engine.lock_service
        await world.on(
            COORDINATOR,
            lambda o, d: service.acquire(("object:bucket/other",), LockMode.WRITE, d, "object"),
        )

    assert "still locks ['object:bucket/other']" in failure_of(acting(lock), None)


def test_detects_a_leaked_buffer() -> None:
    async def keep(world: CrashCluster) -> None:
        assert world.node(3).arena.try_alloc(4096) is not None

    assert "bytes of buffers" in failure_of(acting(keep), None)


def test_detects_leftover_staged_files(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Catalog, "drop_staged_file", lambda self, data_id: None)
    assert "staged file" in failure_of(SCENARIOS["put-large"], None)


def test_detects_leftover_partial_files(monkeypatch: pytest.MonkeyPatch) -> None:
    scenario, point = (
        SCENARIOS["put-large"],
        moment("upload data to", Victim.COORDINATOR, "put-large"),
    )
    crash_once(scenario, point)
    monkeypatch.setattr(ShardReceiver, "abort", lambda self: None)
    monkeypatch.setattr(CrashDrive, "housekeep", lambda self, now_s: None)
    assert "half-written file" in failure_of(scenario, point)


def test_detects_lost_commit_notifications(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(KeyOps, "mark_committed", lambda self, op: (drive_ops.Done(), False))
    assert "repair does not finish" in failure_of(SCENARIOS["put-inline"], None)


def test_detects_leftover_old_versions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reg, "mark_committed", lambda register, epoch: (register, ()))
    assert "is held as" in failure_of(SCENARIOS["overwrite-inline"], None)


def test_detects_leftover_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    async def nothing(*_: object) -> bool:
        return True

    monkeypatch.setattr(UploadRecords, "delete_parts", nothing)
    assert "an upload that has ended left" in failure_of(SCENARIOS["complete"], None)


def test_detects_missing_shards(monkeypatch: pytest.MonkeyPatch) -> None:
    async def claim_success(
        self: KeyRepairer, view: Any, key: bytes, missed: Any, **_: Any
    ) -> RepairResult:
        return RepairResult(frozenset(missed), frozenset())

    async def find_nothing(*_: object) -> list[object]:
        return []

    monkeypatch.setattr(KeyRepairer, "repair", claim_success)
    # The queue verifies each repair, so the checker is reached only if that is broken too.
    assert "repair does not finish" in failure_of(SCENARIOS["repair"], None)
    monkeypatch.setattr(ShardCounter, "count_keys", find_nothing)
    assert "missing shards" in failure_of(SCENARIOS["repair"], None)


def test_detects_failure_caused_by_another_node() -> None:
    async def fail(world: CrashCluster) -> None:
        raise OutcomeUnknown("injected")

    point = moment("COMMIT answer", Victim.OTHER)
    crash_once(SCENARIOS["put-inline"], point)
    assert "the request failed although its node was healthy" in failure_of(acting(fail), point)
