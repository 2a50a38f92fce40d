"""A drive does not seem to shrink while it deletes a dropped slot."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from node.base.protocol.unverified_slots import DeleteVerified
from node.storage_engine import slot_guard
from tests.contract.storage_engine.slotted_drive import TOP, prepare, slot_id


@pytest.mark.parametrize("kept", [TOP, 1])
def test_a_dropped_slot_is_reclaimable_until_it_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kept: int
) -> None:
    def measure_used() -> int:
        report = drive.check()
        return report.live_bytes + report.reclaimable_bytes

    space = os.statvfs(tmp_path)  # other tests write to the same file system
    monkeypatch.setattr(os, "statvfs", lambda _: space)
    monkeypatch.setattr(slot_guard, "_start_deleting", lambda _: None)
    with prepare(tmp_path, [TOP, 1]) as drive:
        used = measure_used()
        slot = dict(drive.check().slots)[slot_id(kept)]
        drive.apply(2, [kept])
        (dropped,) = tmp_path.glob("unverified/slot-*")
        slot_guard.run_op(str(tmp_path), DeleteVerified(dropped.name))
        assert [measure_used(), measure_used()] == pytest.approx([used] * 2, rel=0.1)
        shutil.rmtree(tmp_path / "discarded")
        assert measure_used() == pytest.approx(slot.live_bytes + slot.reclaimable_bytes, rel=0.1)
