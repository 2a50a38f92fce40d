"""Tracks the rebuild of one slot, and converts it to and from the checkpoint that the slot stores."""

from __future__ import annotations

from node.base.limits import KIB, MAX_REBUILD_RETRY_KEYS
from node.base.protocol.drive_ops import RebuildCheckpoint
from node.cluster.drives.monitored_drive import LocalDriveStatus
from node.services.jobs.progress import Progress

CHECKPOINT_KEY_BYTES = 256 * KIB  # of failed keys in one checkpoint


class DriveProgress:
    """Reports the rebuilds of a drive's slots as one run. Finished slots keep counting until the last one ends."""

    def __init__(self, tracker: Progress) -> None:
        self.tracker = tracker
        self.slots: dict[bytes, RebuildProgress] = {}

    def update(self) -> None:
        slots = self.slots.values()
        self.tracker.done = sum(each.keys for each in slots)
        self.tracker.total = sum(each.total for each in slots)
        self.tracker.blocked = next((each.problem for each in slots if each.problem), "")


class RebuildProgress:
    """The slot has every key up to `after`, or all keys if `ended`, except `failed_keys`."""

    def __init__(
        self, local: LocalDriveStatus, slot: int, stored: RebuildCheckpoint, drive: DriveProgress
    ) -> None:
        self.path = local.path
        self.drive_id = local.drive_id
        self.slot_id = local.slot_id
        self.slot = slot
        self.keys = stored.keys
        self.total = 0
        self.problem = ""  # why the rebuild is blocked
        self.after = stored.after
        self.ended = stored.ended
        self.floor = stored.floor
        self.failed_keys = dict.fromkeys(stored.failed_keys, "not retried yet")  # with the reason
        self.has_bucket_fences = False
        self._drive = drive
        drive.slots[self.slot_id] = self
        drive.update()

    def add(self, keys: int, size_bytes: int) -> None:
        self.keys += keys
        self._drive.tracker.add(keys, size_bytes)
        self.set_problem("")

    def set_total(self, total: int) -> None:
        self.total = total
        self._drive.update()

    def set_problem(self, problem: str) -> None:
        self.problem = problem
        self._drive.update()

    @property
    def can_scan(self) -> bool:
        """Whether keys are left to scan, and few enough have failed to remember more."""
        return not self.ended and len(self.failed_keys) < MAX_REBUILD_RETRY_KEYS

    def build_checkpoint(self) -> RebuildCheckpoint:
        """Returns the state to store. If the failed keys do not fit, its cursor stays at the last one that does."""
        after, ended, room = self.after, self.ended, CHECKPOINT_KEY_BYTES
        listed: list[bytes] = []
        for key in sorted(key for key in self.failed_keys if self.ended or key <= self.after):
            if room <= 0:
                after, ended = listed[-1], False
                break
            listed.append(key)
            room -= len(key)
        return RebuildCheckpoint(after, ended, tuple(listed), self.floor, self.keys)

    def describe_failed_keys(self, example: bytes) -> str:
        name = example.decode(errors="replace").replace("\0", "/")
        return (
            f"{len(self.failed_keys)} keys cannot be rebuilt, "
            f"for example {name}: {self.failed_keys[example]}"
        )
