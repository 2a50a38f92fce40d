"""Tracks the rebuild of one drive, and converts it to and from the checkpoint that the drive stores."""

from __future__ import annotations

from node.base.limits import KIB, MAX_REBUILD_RETRY_KEYS
from node.base.protocol.drive_ops import RebuildCheckpoint
from node.cluster.drives.monitored_drive import LocalDriveStatus
from node.services.jobs.progress import Progress

CHECKPOINT_KEY_BYTES = 256 * KIB  # of failed keys in one checkpoint


class RebuildProgress:
    """The drive has every key up to `after`, or all keys if `ended`, except `failed_keys`."""

    def __init__(
        self,
        drive: LocalDriveStatus,
        slot: int,
        stored: RebuildCheckpoint,
        tracker: Progress,
    ) -> None:
        self.drive = drive.path
        self.drive_id = drive.drive_id
        self.slot = slot
        self.tracker = tracker
        self.after = stored.after
        self.ended = stored.ended
        self.floor = stored.floor
        self.failed_keys = dict.fromkeys(stored.failed_keys, "not retried yet")  # with the reason
        self.has_bucket_fences = False

    @property
    def keys(self) -> int:
        return self.tracker.done

    @property
    def problem(self) -> str:
        """The reason why the rebuild is blocked, or ""."""
        return self.tracker.blocked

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
