"""Tests that the state of each slot of a shared drive reaches the dispatcher's callers and the heartbeats."""

from __future__ import annotations

import asyncio
import random

from msgspec.structs import replace

from node.cluster.drives.monitored_drive import DriveBinding, DriveState, SlotBinding
from node.cluster.drives.slot_masks import SLOTS_REBUILDING, SLOTS_STARTING
from tests.fakes.virtual_time import LoopClock, run_virtual
from tests.unit.cluster.drives.dispatcher_harness import DRIVE, USAGE, GateHarness

IDS = [DRIVE, b"1" * 16, b"2" * 16]
REPORTS = [
    None,
    replace(USAGE, rebuilding=True, rollback_checked=False),
    replace(USAGE, rebuilding=True),
    USAGE,
]
NUMBER = 5


def test_slots_come_and_go_while_their_drive_stays_online() -> None:
    async def scenario() -> None:
        rng, world = random.Random(1), GateHarness(LoopClock())
        dispatcher, reports = world.dispatcher, {0: USAGE}
        dispatcher.start()
        for _ in range(200):
            opened = tuple((IDS[index], report) for index, report in reports.items() if report)
            total = replace(USAGE, slots=() if opened == ((DRIVE, USAGE),) else opened)
            world.drive.reply = lambda _, total=total: total
            slots = tuple(SlotBinding(IDS[index], index, 0) for index in reports)
            dispatcher.apply_bindings([DriveBinding("/d0", NUMBER, slots, DRIVE)])
            dispatcher.check_health_now(DRIVE)
            await asyncio.sleep(0.01)

            masks = dispatcher.slot_masks()
            assert dispatcher.online_drives_bitmask() == 1 << NUMBER
            assert not masks or set(reports.values()) != {USAGE}
            for (index, report), slot in zip(
                reports.items(), dispatcher.local_slots(), strict=True
            ):
                serves = bool(report and report.rollback_checked)
                expected = (DriveState.ONLINE, report) if serves else (DriveState.STARTING, None)
                assert (slot.state, slot.usage) == expected
                assert masks.get(f"{SLOTS_STARTING}{index}", 0) == (not serves) << NUMBER
                rebuilding = masks.get(f"{SLOTS_REBUILDING}{index}", 0)
                rebuilding |= dispatcher.rebuilding_drives_bitmask()
                assert rebuilding == bool(report and report.rebuilding) << NUMBER
            indexes = rng.sample(range(3), rng.randint(0, 3))
            reports = {index: rng.choice(REPORTS if index else REPORTS[2:]) for index in indexes}
        dispatcher.stop()

    run_virtual(scenario())
