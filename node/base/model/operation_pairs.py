"""The table of what happens to each long operation during each background state: it works, waits or is refused.

A cell holds whichever of the two began first. Code that starts or runs an operation names the states that it finds,
and takes the decision and its words from here (decision 0077).
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum
from typing import NamedTuple

from node.base.errors import ClientError
from node.base.model.buckets import MIGRATION, MINIO_DRIVES, RESTORING


class State(StrEnum):
    """The columns. The first three and cold data are states of a bucket, and the others of the cluster."""

    TAKEOVER = "takeover"
    LIVE_MIGRATION = "live migration"
    RESTORE = "restore"
    LAYOUT_CHANGE = "layout change"
    REBUILD = "rebuild"
    COLD_DATA = "cold data"
    UNFINALIZED_UPGRADE = "unfinalized upgrade"
    STANDBY = "standby"  # this store is one


class Operation(StrEnum):
    """The rows. Every job names its own (node.services.jobs.catalog)."""

    TAKEOVER = "takeover"
    LIVE_MIGRATION = "live migration"
    RESTORE = "restore"
    LAYOUT_CHANGE = "layout change"
    REBUILD = "rebuild"
    TRANSITION = "transition to cold storage"
    FINALIZE = "finalizing an upgrade"
    REPLICATION = "replication"
    EXPIRATION = "lifecycle expiration"
    INVENTORY = "inventory report"
    BACKUP = "backup"
    REWIND = "rewind"
    JOIN = "join"
    DRIVE_REPLACEMENT = "drive replacement"
    SCRUB = "scrub"
    STANDBY = "copying to a standby"
    UPKEEP = "upkeep"  # only for jobs that need no complete view of a bucket


class Outcome(StrEnum):
    WORKS = "works"
    WAITS = "waits"
    REFUSED = "refused"


class Rule(NamedTuple):
    outcome: Outcome
    reason: str = ""


def _waits(reason: str) -> Rule:
    return Rule(Outcome.WAITS, reason)


def _refused(reason: str) -> Rule:
    return Rule(Outcome.REFUSED, reason)


OK = Rule(Outcome.WORKS)
_DELETION = _waits("originals are deleted only while all drives are online and complete")
_OLD_DISK = _waits("the takeover still needs MinIO's files")
_ORIGINALS = _waits("MinIO's files are not rebuilt, so keep the old drive and replace no other")
# A delete marker whose versions have not arrived would count as expired, and the deleted object would return.
_EXPIRY = _waits("lifecycle rules delete nothing before the bucket has all its versions")
_COLD = _waits("nothing moves to cold storage before the bucket has all its versions")
_REPORT = _waits("no inventory report is written before the bucket has all its versions")
_RESYNC = _waits("a resync replicates only what is copied, and repeats until the end")
_BLANK = _waits("a drive is scrubbed after its rebuild")
_NO_LAYOUT = _refused("this needs a finalized upgrade")
_READS = _refused("this store is a standby, and serves only reads")
_PRIMARY = _waits("this store is a standby, and only its primary does this")
_POOLS = _refused("a pool change is in progress")
_NO_PEERS = _refused("nodes can join only after the takeover, because they cannot read MinIO's files")  # fmt: skip

# fmt: off
_ROWS = {
    #                             takeover    migration restore  layout  rebuild    cold unfinalized standby
    Operation.TAKEOVER:          (OK,         OK,       OK,      OK,     _DELETION, OK,  OK,         _READS),
    Operation.LIVE_MIGRATION:    (OK,         OK,       OK,      OK,     OK,        OK,  OK,         _READS),
    Operation.RESTORE:           (OK,         OK,       OK,      OK,     OK,        OK,  OK,         _READS),
    Operation.LAYOUT_CHANGE:     (_OLD_DISK,  OK,       OK,      OK,     OK,        OK,  _NO_LAYOUT, OK),
    Operation.REBUILD:           (OK,         OK,       OK,      OK,     OK,        OK,  OK,         OK),
    Operation.TRANSITION:        (_COLD,      OK,       _COLD,   OK,     OK,        OK,  OK,         _PRIMARY),
    Operation.FINALIZE:          (OK,         OK,       OK,      _POOLS, OK,        OK,  OK,         OK),
    Operation.REPLICATION:       (_RESYNC,    _RESYNC,  _RESYNC, OK,     OK,        OK,  OK,         _PRIMARY),
    Operation.EXPIRATION:        (_EXPIRY,    _EXPIRY,  _EXPIRY, OK,     OK,        OK,  OK,         _PRIMARY),
    Operation.INVENTORY:         (_REPORT,    _REPORT,  _REPORT, OK,     OK,        OK,  OK,         _PRIMARY),
    Operation.BACKUP:            (OK,         OK,       OK,      OK,     OK,        OK,  OK,         OK),
    Operation.REWIND:            (OK,         OK,       OK,      OK,     OK,        OK,  OK,         _READS),
    Operation.JOIN:              (_NO_PEERS,  OK,       OK,      OK,     OK,        OK,  _NO_LAYOUT, OK),
    Operation.DRIVE_REPLACEMENT: (_ORIGINALS, OK,       OK,      OK,     OK,        OK,  OK,         OK),
    Operation.SCRUB:             (OK,         OK,       OK,      OK,     _BLANK,    OK,  OK,         OK),
    Operation.STANDBY:           (OK,         OK,       OK,      OK,     OK,        OK,  _NO_LAYOUT, OK),
    Operation.UPKEEP:            (OK,         OK,       OK,      OK,     OK,        OK,  OK,         OK),
}
# fmt: on

# A missing row or cell fails here, on import.
RULES = {
    (operation, state): rule
    for operation in Operation
    for state, rule in zip(State, _ROWS[operation], strict=True)
}

_FINISH = "run `holdfast migrate verify BUCKET`, and then `holdfast migrate finish BUCKET`"
_REMEDIES = {
    State.TAKEOVER: 'when `holdfast migrate status` says "fully copied", run `holdfast migrate finish --all`',
    State.LIVE_MIGRATION: f"once applications have left the source, {_FINISH}",
    State.RESTORE: _FINISH,
    State.LAYOUT_CHANGE: "wait for its end (see `holdfast pool list`)",
    State.REBUILD: "bring back offline drives, and wait for any rebuild (see `holdfast heal`)",
    State.UNFINALIZED_UPGRADE: "run `holdfast upgrade finalize`, with no node held by HOLDFAST_FEATURE_LEVEL",
    State.STANDBY: "use the primary, or run `holdfast standby promote`",
}


class Obstacle(NamedTuple):
    """Why an operation waits or is refused, and how to end the state."""

    reason: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.reason}: {self.remedy}"


def find_obstacle(operation: Operation, state: State | None) -> Obstacle | None:
    """Returns None if the operation works during `state`, or if there is no state."""
    if state is None or (rule := RULES[operation, state]).outcome is Outcome.WORKS:
        return None
    return Obstacle(rule.reason, _REMEDIES[state])


def require_allowed(operation: Operation, state: State) -> None:
    """Raises ClientError with the remedy if the operation is refused during `state`."""
    if RULES[operation, state].outcome is Outcome.REFUSED:
        raise ClientError(str(find_obstacle(operation, state)))


def find_migration_state(settings: Mapping[str, str]) -> State | None:
    """Returns the kind of migration that a bucket with these settings is in."""
    if MIGRATION not in settings:
        return None
    if settings[MIGRATION].startswith(f"{MINIO_DRIVES}/"):
        return State.TAKEOVER
    return State.RESTORE if RESTORING in settings else State.LIVE_MIGRATION


def must_wait(operation: Operation, settings: Mapping[str, str]) -> bool:
    """Returns whether the operation waits for the migration of a bucket with these settings."""
    return find_obstacle(operation, find_migration_state(settings)) is not None
