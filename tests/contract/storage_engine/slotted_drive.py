"""A real drive with several slots in the test's process."""

from __future__ import annotations

import queue
import random
import threading
from collections import defaultdict
from collections.abc import Collection, Iterable
from itertools import count
from pathlib import Path
from typing import Any

import msgspec

from node.base.protocol import drive_ops
from node.cluster.drives.layout_sets import LayoutSet, Slot
from node.cluster.drives.members import LayoutDrive, MemberState
from node.storage_engine.message_reader import HEAD
from tests.contract.drive_harness import DRIVE, LONG_S
from tests.contract.storage_engine.damaged_drive import (
    EMBEDDED,
    IN_FILE,
    INLINE,
    LocalDrive,
    Version,
)

TOP = 0  # slots are named by the index of their set
PASS = drive_ops.StoreWatermarks(pass_rollback_check=True)


def slot_id(index: int, drive: bytes = DRIVE) -> bytes:
    return drive if index == TOP else drive[:14] + index.to_bytes(2)


def build_layout(
    revision: int,
    serving: Collection[int],
    *,
    superseded: Collection[int] = (),
    no_parity: Collection[int] = (),
    drive: bytes = DRIVE,
    state: MemberState = MemberState.ACTIVE,
) -> bytes:
    other = Slot(id="ee" * 16, drive="ee" * 16)
    sets = [LayoutSet(index=999, parity=0, slots=(other,), starts=(0,))]
    for index in (*serving, *superseded):
        own = Slot(id=slot_id(index, drive).hex(), drive=drive.hex())
        slots, former = ((own, other), ()) if index in serving else ((other, other), (own,))
        parity = int(index not in no_parity)
        sets.append(
            LayoutSet(index=index, parity=parity, slots=slots, starts=(0,), superseded=former)
        )
    member = LayoutDrive(id=drive.hex(), node="node1", number=0, path="/data", state=state)
    fields = {"drive_id": drive.hex(), "state": "formed", "revision": revision}
    return msgspec.json.encode(fields | {"sets": sets, "drives": [member]})


class SlottedDrive(LocalDrive):
    """`at` selects the slot of the following calls. `written` has what each slot has acknowledged."""

    def __init__(self, path: Path, written: Any = None, **options: Any) -> None:
        super().__init__(path, **options)
        self.drive_id = DRIVE
        self.written: dict[int, dict[bytes, Version]] = written or defaultdict(dict)
        self._calls = count(1)
        self._inboxes: dict[int, queue.SimpleQueue[bytes]] = {}
        self.at(TOP)

    def at(self, index: int) -> SlottedDrive:
        self._index, self.acknowledged = index, self.written[index]
        return self

    def folder(self, index: int) -> Path:
        return self.path / "slots" / slot_id(index, self.drive_id).hex() if index else self.path

    def sendall(self, data: bytes) -> None:
        while data:
            length, call = HEAD.unpack_from(data)
            self._inboxes[call].put(data[HEAD.size : 4 + length])
            data = data[4 + length :]

    def send(self, *ops: tuple[int, drive_ops.DriveOp]) -> list[int]:
        """Sends one batch."""
        frames = {
            next(self._calls): memoryview(slot_id(index, self.drive_id) + drive_ops.encode(op))
            for index, op in ops
        }
        self._inboxes |= {call: queue.SimpleQueue() for call in frames}
        self.server.handle_batch(frames.items())
        return list(frames)

    def receive(self, call: int) -> Any:
        return drive_ops.decode_reply(self._inboxes[call].get(timeout=LONG_S))

    def ask(self, op: drive_ops.DriveOp) -> Any:
        return self.receive(*self.send((self._index, op)))

    def check(self) -> Any:
        return self.at(TOP).ask(drive_ops.HealthCheck())

    def apply(self, revision: int, serving: Collection[int], **more: Any) -> None:
        data = build_layout(revision, serving, drive=self.drive_id, **more)
        assert self.at(TOP).ask(drive_ops.FormatWrite(data)) == drive_ops.Done()

    def fill(self, indexes: Iterable[int]) -> None:
        """Writes the same keys, with different data, to each slot."""
        for index in indexes:
            assert self.at(index).ask(PASS).rollback_checked
            assert self.ask(drive_ops.FinishRebuild()) == drive_ops.Done()
            rng = random.Random(f"{index}/{self.acknowledged}")
            for size in (EMBEDDED, INLINE, IN_FILE):
                self.write(b"bucket\0%d" % size, size, rng)

    def verify(self, indexes: Iterable[int]) -> None:
        for index in indexes:
            assert self.at(index).ask(PASS).rollback_checked
            assert self.acknowledged and not self.find_unreadable(self.acknowledged)


def prepare(path: Path, serving: list[int], **more: Any) -> SlottedDrive:
    """Returns a drive with data, ready to be opened again."""
    path.mkdir(exist_ok=True)
    with SlottedDrive(path) as drive:
        drive.apply(1, serving, **more)
        drive.fill(serving)
    for thread in threading.enumerate():  # otherwise files could vanish while a test copies them
        if thread.name == "discard" and thread.is_alive():
            thread.join(60)
    return SlottedDrive(path, drive.written)
