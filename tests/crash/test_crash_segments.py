"""Cuts the power before every write and sync of appends, compaction, hole punching and conversion."""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import itertools
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import pytest

from node.base.protocol import drive_ops
from node.storage_engine.catalog.catalog import Catalog
from node.storage_engine.segment_files import SegmentDirectory, SegmentFile
from node.storage_engine.segments import conversion, entries
from tests.crash.segment_drive import KIB, Fate, PowerCut, SegmentDrive, run_on_drive
from tests.sim.drive import SimEngine

Action = Callable[[SegmentDrive], Awaitable[object]]


@dataclass(frozen=True)
class Scenario:
    """`act` is interrupted. `proof` is a write that the uninterrupted run must make."""

    prepare: Action
    act: Action
    proof: str
    segment_bytes: int = 32 * KIB
    segments: bool = True


async def _append(drive: SegmentDrive) -> None:
    await drive.put_all([0, "new", "newer"], 9 * KIB)  # overwrites, and starts a segment
    source = drive.versions[b"bucket\x001"][0]
    await drive.commit(drive.new_version("copy", 9 * KIB, source.shard), source)
    await drive.repair(source)  # over an intact shard
    await drive.repair(drive.new_version("missed", 5 * KIB))
    # The other drives can commit a write before this one has synced it.
    late = drive.new_version("late", 5 * KIB)
    await asyncio.gather(drive.commit(late), drive.mark_committed(late), return_exceptions=True)
    await drive.idle(0)


async def _fill_and_thin_out(drive: SegmentDrive) -> None:
    await drive.put_all(range(11), 9 * KIB)
    await drive.commit(drive.new_version("in doubt", 9 * KIB))
    await drive.put_all([0, 1, 2, 3, 4, 5, 8], 0)  # one dead segment, and two with live shards


async def _fill_one_segment(drive: SegmentDrive) -> None:
    await drive.put_all(range(4), 100 * KIB)
    await drive.commit(drive.new_version("aborted", 100 * KIB))


async def _punch_holes(drive: SegmentDrive) -> None:
    await drive.put(1, 0)
    await drive.idle(6)
    # Without room for copies, the hole is punched at once, before the lazy flush of its release.
    drive.disk.used_bytes = drive.disk.size_bytes
    try:
        await drive.idle(0)
        await drive.discard(drive.versions[b"bucket\0aborted"][0])
        await drive.idle(3)
    finally:
        drive.disk.used_bytes = 0


async def _convert(drive: SegmentDrive) -> None:
    await drive.expect_done(drive_ops.EnableSegments())
    await drive.put(2, 5 * KIB)
    await drive.idle(3)


SCENARIOS = {
    "append": Scenario(
        lambda d: d.put_all(range(2), 9 * KIB), _append, "fsync segments/0000000002"
    ),
    "compaction": Scenario(_fill_and_thin_out, SegmentDrive.idle, "fsync segments/0000000005"),
    "holes": Scenario(_fill_one_segment, _punch_holes, "write segments/0000000000", 500 * KIB),
    "conversion": Scenario(
        lambda d: d.put_all(range(8), 9 * KIB),
        _convert,
        "fsync segments/0000000001",
        segments=False,
    ),
}


@pytest.fixture(autouse=True)
def short_pages(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conversion, "PAGE_KEYS", 3)


def crash_at_every_step(name: str, fate: Fate) -> int:
    """Returns the number of crash points."""
    scenario = SCENARIOS[name]

    async def crash(drive: SegmentDrive) -> bool:
        await scenario.prepare(drive)
        drive.io_log.clear()
        drive.cut_after = point
        with contextlib.suppress(PowerCut):
            await scenario.act(drive)
        was_cut = drive.is_off
        assert was_cut or scenario.proof in drive.io_log, drive.io_log
        await drive.power_cycle(fate)
        await drive.check()
        await drive.expect_done(drive_ops.EnableSegments())
        report = await drive.idle()
        await drive.power_cycle(fate)
        await drive.check()
        assert not report.unconverted_bytes and not drive.drive.logs[0].shards
        assert drive.measure_used_bytes() <= 1.06 * report.live_bytes, "garbage was left behind"
        return was_cut

    for point in itertools.count():
        try:
            options = {"segment_bytes": scenario.segment_bytes, "seed": point}
            if not run_on_drive(crash, segments=scenario.segments, **options):
                break
        except AssertionError as error:
            error.add_note(f"{name}: power cut after {point} writes and syncs; {fate.value}")
            raise
    return point


@pytest.mark.parametrize("name", SCENARIOS)
@pytest.mark.parametrize(
    "fate",
    [Fate.LOG_AHEAD, Fate.FILES_AHEAD, pytest.param(Fate.TORN, marks=pytest.mark.system)],
)
def test_power_cut_at_every_step(name: str, fate: Fate) -> None:
    assert crash_at_every_step(name, fate) >= 10


@pytest.mark.system
@pytest.mark.parametrize(
    ("name", "fate", "target", "function", "caller"),
    [
        ("append", Fate.LOG_AHEAD, SegmentFile, "sync", "segment_store"),
        ("append", Fate.LOG_AHEAD, SegmentDirectory, "sync", "segment_store"),
        ("append", Fate.LOG_AHEAD, Catalog, "sync_segments", "wal_flusher"),
        ("append", Fate.LOG_AHEAD, entries, "drop_unsynced_shard", "recovery"),
        ("compaction", Fate.LOG_AHEAD, SegmentFile, "sync", "copier"),
        ("compaction", Fate.LOG_AHEAD, SegmentDirectory, "sync", "copier"),
        ("compaction", Fate.FILES_AHEAD, SimEngine, "sync_wal", "maintenance"),
        ("holes", Fate.FILES_AHEAD, SimEngine, "sync_wal", "maintenance"),
        ("conversion", Fate.LOG_AHEAD, SegmentFile, "sync", "copier"),
    ],
)
def test_crash_points_notice_a_missing_safeguard(
    name: str,
    fate: Fate,
    target: object,
    function: str,
    caller: str,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    real = getattr(target, function)

    def skip_for_caller(*arguments: object) -> None:
        if not inspect.stack(0)[1].filename.endswith(f"/{caller}.py"):
            real(*arguments)

    monkeypatch.setattr(target, function, skip_for_caller)
    with pytest.raises(AssertionError, match=r"acknowledged shard|without its shard|not queued"):
        crash_at_every_step(name, fate)


async def _run_random_operation(drive: SegmentDrive) -> None:
    rng = drive.rng
    name, size = rng.randrange(12), rng.choice([0, 100, 3 * KIB, 9 * KIB, 50 * KIB])
    history = drive.versions.get(f"bucket\0{name}".encode(), [])
    held = [version for version in history if version.is_required and version.shard]
    match rng.randrange(8):
        case 0 | 1:
            await drive.put_all(rng.sample(range(12), 4), size)
        case 2:
            await drive.commit(drive.new_version(name, size))
        case 3:
            await drive.commit(version := drive.new_version(name, size))
            await drive.discard(version)
        case 4:
            await drive.repair(drive.new_version(name, size))
        case 5 if held:
            await drive.repair(held[-1])
        case 6 if held:
            await drive.commit(drive.new_version(rng.randrange(12), 1, held[0].shard), held[0])
        case _:
            await drive.ask(drive_ops.EnableSegments())
            await drive.ask(drive_ops.HealthCheck())  # maintenance runs beside the next operations
            await asyncio.sleep(rng.choice([0, 0, 6]))
            await drive.ask(drive_ops.HealthCheck())


@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(s, marks=pytest.mark.full) for s in range(3, 200))]
)
def test_random_operations_and_power_cuts_match_the_model(seed: int) -> None:
    async def scenario(drive: SegmentDrive) -> None:
        rng = drive.rng
        drive.disk.can_punch_holes = seed % 3 != 2
        for _ in range(12):
            drive.cut_after = rng.randrange(150)
            with contextlib.suppress(PowerCut):
                while True:
                    await _run_random_operation(drive)
            while drive.is_off:
                drive.power_off(rng.choice(list(Fate)))
                drive.cut_after = rng.choice([None, rng.randrange(12)])  # during recovery
                with contextlib.suppress(PowerCut):
                    await drive.start()
            drive.cut_after = None
            await drive.check()
        assert await drive.scrub() == [] or await drive.list_repairs()
        await drive.put_all(range(12), 0)
        await drive.expect_done(drive_ops.EnableSegments())
        report = await drive.idle()
        assert (report.live_bytes, drive.list_segments(), drive.drive.logs[0].shards) == (0, {}, {})

    run_on_drive(scenario, seed=seed, segment_bytes=200 * KIB, segments=seed % 2 == 0)
