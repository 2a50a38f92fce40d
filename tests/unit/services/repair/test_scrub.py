"""Tests that the scrubber finds corruption, queues repairs and resumes after a restart."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from node.base.limits import DRIVE_STATE_CHECK_S, MIB
from node.base.protocol import drive_ops
from node.storage_engine.catalog import row_format
from tests.fakes.in_process_cluster import InProcessCluster, make_data, simulate
from tests.fakes.memory_segments import MemorySegment, find_accounting_errors
from tests.unit.services.objects.shard_faults import corrupt_file, corrupt_inline
from tests.unit.services.repair.scrubbing import make_due, register_drives, scrub


def record_faults(world: InProcessCluster) -> Counter[str]:
    found: Counter[str] = Counter()
    for node in world.up():
        node.metrics.count_scrub_fault = lambda reason: found.update([reason])
    return found


def states(world: InProcessCluster) -> list[drive_ops.ScrubState]:
    return [drive.catalog.scrub for node in world.up() for drive in node.drives]


def test_nothing_is_read_before_a_pass_is_due() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(2 * MIB))
        await register_drives(world)
        assert all(state.finished_s > 0 and not state.started_s for state in states(world))
        sent: list[str] = []
        world.on_send = lambda sender, target, what: sent.append(what)
        for node in world.up():
            for disk in world.disks[node.name]:
                disk.seen = lambda op: sent.append(type(op).__name__)
        await scrub(world)
        assert not sent

    simulate(scenario)


def test_unread_corruption_is_found_counted_and_repaired() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("large", make_data(3 * MIB))
        for number in range(8):
            await world.put(f"small{number}", make_data(4_000, number))
        await world.repair()
        await register_drives(world)
        found = record_faults(world)
        corrupt_file(world.disk(3))
        corrupt_inline(world, world.disk(9), "small1")
        disk = world.disk(14)
        disk.files.pop(next(iter(disk.files)))
        row = row_format.REGISTER + b"bucket\0small2"
        value = world.disk(6).engine.get(row)
        assert value is not None
        world.disk(6).engine.write({row: value[:-1] + bytes((value[-1] ^ 1,))}, {})
        assert not any(world.pending()), "not detected yet"
        await make_due(world)
        await scrub(world)
        assert set(found) == {"rotten", "inline", "missing", "row"}, found
        assert found["missing"] == found["inline"] == found["row"] == 1
        assert all(world.pending()), "queued on every drive"
        await world.repair()
        assert not (await world.census()).degraded_keys
        before = sum(found.values())
        await make_due(world)
        await scrub(world)
        assert sum(found.values()) == before, "a second pass finds nothing"
        assert all(state.finished_s > 0 and not state.started_s for state in states(world))
        assert all(state.keys >= 9 for state in states(world))
        assert await world.get("large", at=2) == make_data(3 * MIB)
        for number in range(8):
            assert await world.get(f"small{number}", at=3) == make_data(4_000, number)

    simulate(scenario)


def test_a_large_drive_reads_its_segments_in_order(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.storage_engine.catalog.scrub.KEY_ORDER_ROWS", 0)
    monkeypatch.setattr("node.services.repair.scrub.SCRUB_PAGE_KEYS", 7)
    reads: list[int] = []
    read = MemorySegment.read
    monkeypatch.setattr(MemorySegment, "read", lambda *args: reads.append(args[1]) or read(*args))

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(40):
            await world.put(f"k{number * 17 % 40:02}", make_data(64_000, number))
        await world.repair()
        await register_drives(world)
        found, catalog = record_faults(world), world.node(1).drives[0].catalog

        async def run_pass() -> None:
            await make_due(world)
            await scrub(world, 1)
            assert not catalog.scrub.started_s and catalog.scrub.keys == 41
            assert catalog.scrub.size_bytes > 40 * 32_000

        reads.clear()
        await run_pass()
        assert len(reads) == 2 and reads == sorted(reads) and not found
        [segment] = world.disk(0).segments.files.values()
        segment.data[100_000] ^= 1
        await run_pass()
        assert found == {"inline": 1}
        await world.repair()
        for value in (None, b"corrupt"):
            row, _ = next(world.disk(0).engine.scan(b"i", b"j"))
            world.disk(0).engine.write({row: value}, {})
            await run_pass()
            assert found == {"inline": 1} and not find_accounting_errors(catalog)

    simulate(scenario, drives=1)


def test_every_drive_gets_the_share_of_the_job_under_load() -> None:
    took_s = []

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(6):
            await world.put(f"k{number}", make_data(3 * MIB))
        await register_drives(world)
        await make_due(world)
        for disk in world.all_disks():
            disk.delay_s = 0.05
        world.node(1).engine.scheduler.clients.load = 1.0
        began = world.clock.monotonic()
        running = world.spawn(world.node(1).process, world.node(1).maintenance.scrubber.run_once())
        await asyncio.sleep(1.0)
        reports = world.node(1).engine.scheduler.job("scrub").build_reports()
        assert len(reports) == world.drives_per_node and all(each.size_bytes for each in reports)
        await running
        assert not world.node(1).engine.scheduler.job("scrub").build_reports()
        took_s.append(world.clock.monotonic() - began)

    for drives in (1, 4):
        simulate(scenario, drives=drives)
    assert took_s[1] < 1.5 * took_s[0]


@pytest.mark.system
def test_pass_resumes_after_power_off() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(30):
            await world.put(f"k{number:02}", make_data(3 * MIB, number))
        await world.repair()
        await register_drives(world)
        await make_due(world)
        node = world.node(2)
        seen: list[bytes] = []

        def note(op: drive_ops.DriveOp) -> None:
            if isinstance(op, drive_ops.Scrub):
                seen.append(op.after)

        world.disk(4).seen = note
        # At this speed, two runs end in the middle of the pass.
        world.disk(4).delay_s = 2.4
        await scrub(world, 2)
        drive = next(d for d in node.drives if d.disk is world.disk(4))
        before = drive.catalog.scrub
        assert before.started_s and seen == [b""]
        # The next run repeats the page and continues with the current file.
        scans: list[tuple[bytes, int]] = []
        world.disk(4).seen = lambda op: (
            scans.append((op.data_id, op.block)) if isinstance(op, drive_ops.ShardScan) else None
        )
        await scrub(world, 2)
        assert scans
        first = scans[0]
        await asyncio.sleep(2)  # until the lazy sync
        world.power_off(2)
        await world.detect_failures()
        await world.power_on(2)
        await asyncio.sleep(DRIVE_STATE_CHECK_S + 1)
        world.disk(4).delay_s = 0.0005
        drive = next(d for d in world.node(2).drives if d.disk is world.disk(4))
        assert drive.catalog.scrub.started_s == before.started_s, "the pass is persistent"
        for _ in range(3):
            await scrub(world, 2)
        assert not drive.catalog.scrub.started_s
        assert drive.catalog.scrub.finished_s > before.started_s
        assert first[0] in {data_id for data_id, _ in scans}

    simulate(scenario)


def test_failing_drive_does_not_block_the_others() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(2 * MIB))
        await register_drives(world)
        await make_due(world)
        world.disk(1).refuse = lambda op: (
            drive_ops.DriveFault.BAD_REQUEST if isinstance(op, drive_ops.Scrub) else None
        )
        await scrub(world, 1)
        drives = world.node(1).drives
        assert [bool(drive.catalog.scrub.started_s) for drive in drives] == [
            drive.disk is world.disk(1) for drive in drives
        ]
        world.disk(1).refuse = lambda op: None
        await scrub(world, 1)
        assert not any(drive.catalog.scrub.started_s for drive in drives)

    simulate(scenario)


@pytest.mark.parametrize("busy", [False, True])
def test_scrub_is_throttled_under_client_load(busy: bool) -> None:
    took: dict[bool, float] = {}

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for number in range(4):
            await world.put(f"k{number}", make_data(2 * MIB))
        await register_drives(world)
        await make_due(world)
        for disk in world.disks[world.names[0]]:
            disk.delay_s = 0.2
        node = world.node(1)
        node.engine.scheduler.clients.load = float(busy)
        began = world.clock.monotonic()
        await scrub(world, 1)
        took[busy] = world.clock.monotonic() - began

    simulate(scenario)
    # At least five operations of 0.2 s each; the scheduler adds pauses.
    assert (took[busy] > 3.0) is busy, took


def test_file_of_overwritten_version_is_no_fault() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", make_data(2 * MIB))
        await world.repair()
        await register_drives(world)
        await make_due(world)
        found = record_faults(world)
        disk = world.disk(2)

        def overwrite(op: drive_ops.DriveOp) -> None:
            # Overwrite the key between the page that names the file and the scan of the file.
            if isinstance(op, drive_ops.ShardScan):
                disk.files.clear()
                drive = next(d for n in world.up() for d in n.drives if d.disk is disk)
                key = b"bucket\0k"
                register = drive.catalog.load_key_state(key)
                for entry in register.entries:
                    drive.catalog.clear_in_doubt_marker(key, entry.epoch)
                drive.catalog.store_key_state(key, type(register)(register.highest))

        disk.seen = overwrite
        await scrub(world)
        assert not found

    simulate(scenario)
