"""Kills a real drive process before each sync and rename of a change that creates and drops slots."""

from __future__ import annotations

import itertools
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

from node.base.protocol import drive_ops
from node.base.protocol.unverified_slots import DeleteVerified, ListUnverified
from node.storage_engine.catalog.rocksdb import RocksDatabase
from tests.contract.drive_harness import LONG_S
from tests.contract.storage_engine.slotted_drive import TOP, SlottedDrive, prepare, slot_id
from tests.fakes.waiting import until

BEFORE, AFTER = [TOP, 1, 2], [2, 3]


def change_and_die(path: Path, point: int) -> None:
    steps = itertools.count()

    def step(function: Callable[..., object], *arguments: object) -> object:
        if next(steps) == point:
            os.kill(os.getpid(), signal.SIGKILL)
        return function(*arguments)

    with SlottedDrive(path) as drive:
        for name in ("fsync", "rename", "replace"):
            setattr(os, name, partial(step, getattr(os, name)))
        sync_log = RocksDatabase.sync_log
        RocksDatabase.sync_log = lambda engine: step(sync_log, engine)
        drive.apply(2, AFTER, no_parity=[3])
        os._exit(0)


@pytest.mark.parametrize(
    ("first", "stride"), [(30, 100), pytest.param(0, 1, marks=pytest.mark.full)]
)
async def test_interrupted_change_is_completed(tmp_path: Path, first: int, stride: int) -> None:
    original, path = prepare(tmp_path / "original", BEFORE), tmp_path / "drive"
    for point in itertools.count(first, stride):
        shutil.copytree(original.path, path)
        command = [sys.executable, "-m", __name__, str(path), str(point)]
        code = subprocess.run(command, timeout=LONG_S, check=False).returncode  # noqa: ASYNC221
        assert code in (0, -signal.SIGKILL)
        original.written[3].clear()
        with SlottedDrive(path, original.written) as drive:
            if b'"revision":1' in drive.ask(drive_ops.FormatRead()).data:
                drive.verify(BEFORE)
                drive.apply(2, AFTER, no_parity=[3])
            slots = dict(drive.check().slots)
            assert set(slots) == set(map(slot_id, AFTER)), point
            assert slots[slot_id(3)].rebuilding and slots[slot_id(3)].uses_segments, point
            drive.fill([3])
            drive.verify(AFTER)
            assert not (drive.folder(1).exists() or any(path.glob("shards/*/*"))), point
            names = drive.check().unverified_slots
            assert len(names) == 2, point
            for name in names:  # each is whole
                assert len(drive.at(2).ask(ListUnverified(name)).records) == 3, point
                assert any(path.glob(f"unverified/{name}/shards/*/*")), point
                drive.ask(DeleteVerified(name))
            await until(lambda: not os.listdir(path / "discarded"))
        shutil.rmtree(path)
        if code == 0:
            assert point > first
            return


if __name__ == "__main__":
    change_and_die(Path(sys.argv[1]), int(sys.argv[2]))
