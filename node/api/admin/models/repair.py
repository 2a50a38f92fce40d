"""JSON models for repair, redundancy scans ("census"), scrubs, drive rebuilds and lifecycle progress."""

from __future__ import annotations

from pydantic import Field

from node.api.admin.models.base import ApiModel


class ErasureSetRedundancy(ApiModel):
    """The scan result of one erasure set. `by_shards` counts objects by their number of intact shards.

    `unreadable` counts objects with fewer than k shards. `silent` lists drives that failed to respond. `unasked`
    counts the objects in `by_shards` whose only missing shards belong to those drives.
    """

    index: int
    n: int
    k: int
    objects: int
    by_shards: dict[str, int]
    unreadable: int = 0
    tombstones: int = 0
    tombstones_short: int = 0
    complete: bool = True
    whole: bool = True
    silent: tuple[str, ...] = ()
    unasked: dict[str, int] = Field(default_factory=dict)


class RedundancyScan(ApiModel):
    """The result of the last redundancy scan, and the progress of a running one.

    `complete` means that every catalog was read, and `whole` that, in addition, no shard is missing. `expected` and
    `eta_s` are upper bounds. `drive_problems` says why `silent` drives are out of service, where that is known.
    `originals` is set if a takeover needs files of MinIO, which no scan covers, and some of their drives are missing.
    """

    objects: int
    by_shards: dict[str, int]
    complete: bool
    whole: bool = False
    tombstones: int = 0
    finished_s: float | None = None
    sets: tuple[ErasureSetRedundancy, ...] = ()
    drive_problems: dict[str, str] = Field(default_factory=dict)
    originals: str = ""
    node: str = ""
    running: bool = False
    problem: str = ""
    counted: int = 0
    expected: int = 0
    rate_per_s: float = 0.0
    eta_s: float | None = None


class DriveScrubProgress(ApiModel):
    """Scrub progress of a drive: `keys` of about `expected`. `finished_s` is the end of the last complete pass."""

    drive: str
    online: bool = True
    running: bool = False
    keys: int = 0
    expected: int = 0
    size_bytes: int = 0
    faults: int = 0
    finished_s: float | None = None


class ScrubStatus(ApiModel):
    """Scrub progress of the drives of all reporting nodes. Faults are repaired automatically."""

    drives: tuple[DriveScrubProgress, ...]


class DriveRebuild(ApiModel):
    """Rebuild progress of a replaced drive. `expected` is an upper bound. `problem` is set while it is blocked."""

    node: str
    path: str
    keys: int
    expected: int
    rate_per_s: float = 0.0
    eta_s: float | None = None
    problem: str = ""


class RepairStatus(ApiModel):
    """Cluster-wide repair status. `undecided` counts in-doubt writes. `census` is the newest redundancy scan.

    `queue` also counts deletions, parts and old versions. `problem` is set while repair is blocked.
    """

    queue: int = 0
    oldest_s: float = 0.0
    oldest_repairable_s: float = 0.0  # of the writes whose drive is online and rebuilt
    undecided: int = 0
    undecided_oldest_s: float = 0.0
    repaired: int = 0
    rate_per_s: float = 0.0
    eta_s: float | None = None
    paused: bool = False
    fills: tuple[DriveRebuild, ...] = ()
    census: RedundancyScan | None = None
    problem: str = ""


class UnreadableObject(ApiModel):
    """An object version that cannot be read. `version` is empty if it cannot be determined.

    `remedy` is set if restoring or deleting the version is not the right action.
    """

    bucket: str
    key: str
    version: str
    reason: str
    remedy: str = ""


class UnreadableObjects(ApiModel):
    """One page of the damage found so far. Pass `next_after` as `after` to get the next page.

    `gaps` says why the list is incomplete. `scanned_s` is the end of the last complete redundancy scan, or None if
    there was none since the nodes started.
    """

    objects: tuple[UnreadableObject, ...] = ()
    next_after: str | None = None
    gaps: tuple[str, ...] = ()
    scanned_s: float | None = None


class LifecycleStatus(ApiModel):
    """What bucket lifecycle rules have done since the nodes started. `bucket` is the bucket being processed.

    `protected` counts due versions under retention or legal hold. `finished_s` is the Unix time at which all due
    work was last complete. `cold_objects` and `cold_bytes` count the data in cold storage.
    """

    bucket: str = ""
    expired: int = 0
    protected: int = 0
    finished_s: float | None = None
    problem: str = ""
    cold_objects: int = 0
    cold_bytes: int = 0


class ClusterUsage(ApiModel):
    """Logical usage of all buckets, including the noncurrent (`older`) versions.

    Incomplete multipart uploads are counted apart, and are None while they are unknown.
    """

    objects: int
    size_bytes: int
    older_versions: int = 0
    older_bytes: int = 0
    uploads: int | None = None
    upload_bytes: int | None = None


class PauseRepairRequest(ApiModel):
    paused: bool
