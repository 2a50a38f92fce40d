"""The status report that a node sends to its peers.

The reports are arrays, so new fields may only be appended. An `unused_` field keeps a position at which 0.3.0 sends
and expects a value of that type.
"""

from __future__ import annotations

import msgspec

from node.base.model.standby import StandbyStatus
from node.runtime.observe.alerts import Alert
from node.runtime.observe.problems import Problem
from node.runtime.system.drive_locations import DriveLocation
from node.services.jobs.progress import ProgressReport
from node.services.object_jobs.lifecycle import LifecycleStatus


class SlotReport(msgspec.Struct, array_like=True, frozen=True):
    """An open slot of a drive."""

    id: str
    live_bytes: int = 0
    is_rebuilding: bool = False
    lacks_data: bool = False


class DriveReport(msgspec.Struct, array_like=True, frozen=True):
    """The status of one drive, as reported by its node."""

    index: int
    path: str
    drive_id: str
    state: str
    total_bytes: int = 0
    free_bytes: int = 0
    scrubbed_s: float = 0.0  # Unix time of the last full scrub, or of formatting; 0 if unknown
    scrubbing: bool = False
    scrub_faults: int = 0  # in the current or last pass
    full: bool = False
    scrub_keys: int = 0  # read in that pass
    scrub_bytes: int = 0
    keys: int = 0  # estimated total
    problem: str = ""  # why it is not in service
    uses_segments: bool = False
    unconverted_bytes: int = 0
    live_bytes: int | None = None  # None if unknown, like the next two
    reclaimable_bytes: int | None = None
    delay_s: float | None = None
    saturated: bool = False
    reserve_bytes: int | None = None  # None if unknown
    location: DriveLocation = DriveLocation()
    slots: tuple[SlotReport, ...] = ()
    fault: str = ""  # the DriveFault of its last check
    is_in_memory: bool = False
    cleared_slots: tuple[str, ...] = ()  # see DriveHealthReport

    @property
    def is_unmounted(self) -> bool:
        """Its sizes are then those of the file system below its mount point."""
        return self.state == "unformatted"


class ErasureSetScanReport(msgspec.Struct, array_like=True, frozen=True):
    """The result for one erasure set in a node's last redundancy scan."""

    index: int
    n: int
    k: int
    objects: int
    tombstones: int
    tombstones_short: int
    unreadable: int
    by_shards: dict[int, int]
    every_drive: bool
    whole: bool
    silent: tuple[str, ...] = ()  # drives that failed to respond
    unasked: dict[int, int] = {}


class RedundancyScanReport(msgspec.Struct, array_like=True, frozen=True):
    """A node's last and current redundancy scans. `finished_s` is 0 if none has ended, `seconds` < 0 if none runs."""

    finished_s: float = 0.0
    sets: tuple[ErasureSetScanReport, ...] = ()
    unused_keys: int = 0
    unused_expected: int = 0
    seconds: float = -1.0
    problem: str = ""


class RebalanceReport(msgspec.Struct, array_like=True, frozen=True):
    """What a node has moved since the placement changed."""

    moved: int = 0
    moved_bytes: int = 0
    unused_keys_left: int = 0
    unused_rate: float = 0.0
    problem: str = ""
    stalled_s: float = 0.0  # since it last had no problem, or moved a key


class NodeReport(msgspec.Struct, array_like=True, frozen=True):
    """A node's drive and background job status, as sent to peers."""

    drives: tuple[DriveReport, ...]
    queue: int = 0
    oldest_s: float = 0.0
    undecided: int = 0
    repaired: int = 0
    paused: bool = False
    unused_fills: tuple[object, ...] = ()
    census: RedundancyScanReport = RedundancyScanReport()
    undecided_oldest_s: float = 0.0
    move: RebalanceReport = RebalanceReport()
    lifecycle: LifecycleStatus = msgspec.field(default_factory=LifecycleStatus)
    replication_problem: str = ""  # why it is blocked
    inventory_problem: str = ""  # why inventory reports are blocked
    alerts: tuple[Alert, ...] = ()
    clock_s: float = 0.0  # its Unix time; 0 while the node starts
    pending_alerts: tuple[Alert, ...] = ()
    jobs: tuple[ProgressReport, ...] | None = None  # None while the node starts
    fewest_shards: dict[int, int] = {}  # of a queued key, by erasure set
    oldest_repairable_s: float | None = None  # None while the node starts
    console_port: int = 0
    closing_paths: tuple[str, ...] = ()  # of removed drives that cannot be unmounted yet
    # Those that only this node can see. It fills them in for its peers; None from 0.3.0.
    problems: tuple[Problem, ...] | None = None
    settings: dict[str, bytes] = {}  # digests of those that must be equal; also only for peers
    originals_problem: str = ""  # why the objects that only MinIO's files have are degraded
    standby: StandbyStatus | None = None  # only from the leader
    alert_schemes: tuple[str, ...] | None = None  # None from an older node
    replication_causes: dict[str, str] | None = (
        None  # `replication_problem` by destination; likewise
    )

    def list_runs(self, job: str) -> list[ProgressReport]:
        return [run for run in self.jobs or () if run.job == job]
