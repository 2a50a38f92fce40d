"""Lists the background jobs with their priorities and default shares."""

from __future__ import annotations

import enum
from dataclasses import dataclass

MIN_SHARE = 1  # percent; a job that should not run at all is paused instead
MAX_SHARE = 100


class Priority(enum.IntEnum):
    """The order in which jobs get the capacity that clients leave. Lower values go first."""

    HIGH = 0
    NORMAL = 1
    LOW = 2


@dataclass(frozen=True, slots=True)
class JobSpec:
    """A job's constants. `share` is the percentage of time that it may work however busy the clients are."""

    name: str
    priority: Priority
    share: int
    unit: str  # what its progress counts
    description: str


_SPECS = (
    JobSpec("rebuild", Priority.HIGH, 35, "keys", "Fills replacement drives."),
    JobSpec("repair", Priority.HIGH, 35, "keys", "Restores writes that drives missed."),
    JobSpec("tombstones", Priority.NORMAL, 30, "keys", "Removes the records of deleted keys."),
    # Clients' writes create this work, so with a lower share it falls behind while they are busy.
    JobSpec("replication", Priority.NORMAL, 100, "objects", "Copies objects to remote targets."),
    JobSpec("resync", Priority.NORMAL, 25, "objects", "Finds objects to replicate."),
    JobSpec("migration", Priority.NORMAL, 25, "keys", "Copies buckets from other servers."),
    JobSpec("rebalance", Priority.NORMAL, 20, "keys", "Moves objects between pools."),
    JobSpec("lifecycle", Priority.NORMAL, 20, "keys", "Applies lifecycle rules."),
    JobSpec("cold-storage", Priority.NORMAL, 10, "objects", "Restores and cleans up cold data."),
    JobSpec("scan", Priority.NORMAL, 10, "keys", "Counts the shards of objects."),
    JobSpec("inventory", Priority.LOW, 10, "keys", "Writes inventory reports."),
    JobSpec("scrub", Priority.LOW, 10, "keys", "Verifies the checksums of stored data."),
    JobSpec("recount", Priority.LOW, 5, "keys", "Verifies the usage counters."),
    JobSpec("upload-cleanup", Priority.LOW, 5, "uploads", "Removes the parts of ended uploads."),
)
JOB_SPECS = {spec.name: spec for spec in _SPECS}

PAUSED_WITH_REPAIR = frozenset({"rebuild", "repair", "rebalance"})  # by `holdfast heal pause`


def compute_repair_share(share: int, spare_shards: int, parity: int) -> int:
    """Raises a repair job's share as redundancy falls: from half of the parity on, up to MAX_SHARE with none left."""
    calm = parity // 2
    if spare_shards >= calm:
        return share if spare_shards > 0 else MAX_SHARE
    return share + (MAX_SHARE - share) * (calm - max(spare_shards, 0)) // max(calm, 1)
