"""Defines every job: its name, schedule and timeout, and what operators see and control.

Jobs start once the node has joined its cluster. Monitors that must run earlier or in every process, such as those of
drives, certificates, identities and alert targets, are loops of their own components.

A name is the same in the log, the CLI, the console and the admin API. Stored settings and messages between nodes
contain the names in JOB_SPECS, so those cannot change. node.app.jobs binds each name to the code that it runs.
"""

from __future__ import annotations

import enum
from dataclasses import KW_ONLY, dataclass

from node.base import limits
from node.base.model.operation_pairs import Operation
from node.runtime.guard.policy import DAY_S, HOUR_S
from node.runtime.observe.failure_streaks import LASTING_S

MIN_SHARE = 1  # percent; a job that should not run at all is paused instead
MAX_SHARE = 100


class Priority(enum.IntEnum):
    """The order in which jobs get the capacity that clients leave. Lower values go first."""

    HIGH = 0
    NORMAL = 1
    LOW = 2


@dataclass(frozen=True, slots=True)
class Schedule:
    """How often periodic work runs, and for how long."""

    name: str
    interval_s: float  # from the end of a run to the next check whether one is due
    timeout_s: float  # of a run
    _: KW_ONLY
    label: str = ""  # in the metrics of calls, where the released one differs from `name`
    waits_for_drives: bool = (
        False  # it is expected to stop while a drive is offline, full or being rebuilt
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSpec(Schedule):
    """A job that operators see. `share` is the percentage of time that it may work however busy the clients are."""

    description: str
    operations: tuple[Operation, ...]  # its rows in the table of node.base.model.operation_pairs
    priority: Priority = Priority.NORMAL
    share: int = MAX_SHARE
    unit: str = "keys"  # what its progress counts
    adjustable: bool = True  # False if clients wait for it, so that nothing may slow or pause it
    max_wait_s: float = LASTING_S  # being blocked for longer is a problem


_UPKEEP = (Operation.UPKEEP,)
_JOBS = (
    JobSpec("rebuild", 0.5, DAY_S, priority=Priority.HIGH, share=35, label="fill",
            operations=(Operation.REBUILD, Operation.DRIVE_REPLACEMENT),
            description="Fills replacement drives.", waits_for_drives=True),
    JobSpec("repair", limits.REPAIR_INTERVAL_S, DAY_S, priority=Priority.HIGH, share=35, label="heal",
            operations=_UPKEEP, description="Restores writes that drives missed.", waits_for_drives=True),
    JobSpec("in-doubt", limits.RESOLVE_INTERVAL_S, 60.0, priority=Priority.HIGH, adjustable=False, label="settle",
            operations=_UPKEEP, description="Completes or discards interrupted writes.", waits_for_drives=True),
    JobSpec("events", limits.EVENTS_INTERVAL_S, 60.0, priority=Priority.HIGH, adjustable=False, unit="events",
            operations=_UPKEEP, description="Sends notifications to webhooks and brokers."),
    # It waits by design: for a grace period, and for up to an hour while the repair queue is drained.
    JobSpec("tombstones", limits.COLLECT_INTERVAL_S, 60.0, share=30, label="collect", max_wait_s=2 * HOUR_S,
            operations=_UPKEEP, description="Removes the records of deleted keys.", waits_for_drives=True),
    # Clients' writes create this work, so with a lower share it falls behind while they are busy.
    JobSpec("replication", limits.EVENTS_INTERVAL_S, 60.0, share=100, unit="objects",
            operations=(Operation.REPLICATION,), description="Copies objects to remote targets."),
    JobSpec("resync", 3.0, DAY_S, share=25, unit="objects",
            operations=(Operation.REPLICATION,), description="Compares buckets with their copies."),
    JobSpec("standby", 1.0, DAY_S, share=100, operations=(Operation.STANDBY,),
            description="Copies the primary's changes to this standby."),
    JobSpec("migration", 1.0, DAY_S, share=25, label="migrate",
            operations=(Operation.TAKEOVER, Operation.LIVE_MIGRATION, Operation.RESTORE),
            description="Copies buckets from other servers."),
    JobSpec("rebalance", 0.5, DAY_S, share=20, label="move",
            operations=(Operation.LAYOUT_CHANGE,), description="Moves objects between sets.", waits_for_drives=True),
    JobSpec("lifecycle", 3.0, DAY_S, share=20,
            operations=(Operation.EXPIRATION, Operation.TRANSITION), description="Applies lifecycle rules."),
    JobSpec("cold-storage", 3.0, DAY_S, share=10, unit="objects", label="cold",
            operations=_UPKEEP, description="Uploads large objects, and restores and cleans up cold data."),
    JobSpec("scan", 1.0, 120.0, share=10, label="census",
            operations=_UPKEEP, description="Counts the shards of objects.", waits_for_drives=True),
    JobSpec("inventory", 3.0, DAY_S, priority=Priority.LOW, share=10,
            operations=(Operation.INVENTORY,), description="Writes inventory reports."),
    JobSpec("scrub", 5.0, 60.0, priority=Priority.LOW, share=10,
            operations=(Operation.SCRUB,), description="Verifies the checksums of stored data.", waits_for_drives=True),
    JobSpec("recount", 10.0, 60.0, priority=Priority.LOW, share=5, label="usage",
            operations=_UPKEEP, description="Verifies the usage counters.", waits_for_drives=True),
    JobSpec("upload-cleanup", 30.0, 60.0, priority=Priority.LOW, share=5, unit="uploads", label="upload_sweep",
            operations=_UPKEEP, description="Removes the parts of ended uploads.", waits_for_drives=True),
)  # fmt: skip

# These are short and have no progress to show, so operators see them only when they fail.
_HOUSEKEEPING = (
    Schedule("gauges", limits.GAUGES_INTERVAL_S, 1.0),
    Schedule("status-reports", limits.STATUS_REPORT_INTERVAL_S, 2.0, label="peer_facts"),
    Schedule(
        "drive-review", limits.BOOTSTRAP_REPORT_S, 10.0, label="drive_review", waits_for_drives=True
    ),
    Schedule("pools", limits.POOLS_STEP_S, 5.0, waits_for_drives=True),
    Schedule("drive-locations", limits.GAUGES_INTERVAL_S, 10.0, waits_for_drives=True),
    Schedule("layout", limits.POOLS_STEP_S, 60.0, waits_for_drives=True),
    Schedule("former-slots", 1.0, DAY_S, waits_for_drives=True),
    Schedule("voters", 0.5, 10.0, waits_for_drives=True),
    Schedule("clock", 5.0, 30.0, waits_for_drives=True),
    Schedule("smart", HOUR_S, 60.0, waits_for_drives=True),
    Schedule("vault-token", 1.0, 30.0, label="vault_token"),
    Schedule("ldap-check", 1.0, DAY_S),
    Schedule("job-settings", 30.0, 10.0, label="pause"),
    Schedule(
        "rollback-check",
        limits.WATERMARK_STARTUP_INTERVAL_S,
        10.0,
        label="vouch",
        waits_for_drives=True,
    ),
    Schedule("rollback-recovery", 3.0, 120.0, label="rollback", waits_for_drives=True),
    Schedule("usage", 10.0, 60.0),
    Schedule("unreadable", 2.0, 20.0, waits_for_drives=True),
    Schedule("principal-ids", 1.0, 10.0, label="identity_refresh"),
    Schedule("remote-owners", 5.0, DAY_S, waits_for_drives=True),
    Schedule("replicated-deletions", 5.0, DAY_S, waits_for_drives=True),
    Schedule("waiting-operations", 1.0, HOUR_S, waits_for_drives=True),
    Schedule("standby-link", 2.0, 20.0, waits_for_drives=True),
    Schedule("outbox-overflow", limits.RESYNC_POLL_INTERVAL_S, DAY_S, label="resync"),
    Schedule("shard-pins", limits.SHARD_KEEP_INTERVAL_S, 10.0, label="readings"),
    Schedule("access-log", 10.0, 60.0, label="access_log"),
    Schedule("change-log", 1.0, 2 * limits.EVENTS_WRITE_S, waits_for_drives=True),
    Schedule("key-usage", limits.KEY_USE_STORE_INTERVAL_S, 10.0, label="key_uses"),
)

JOB_SPECS = {spec.name: spec for spec in _JOBS}
SCHEDULES = {each.name: each for each in (*_JOBS, *_HOUSEKEEPING)}
PAUSED_WITH_REPAIR = frozenset({"rebuild", "repair", "rebalance"})  # by `holdfast heal pause`


def find_job(operation: Operation) -> str:
    """Returns the name of the first job that carries out the operation."""
    return next(spec.name for spec in _JOBS if operation in spec.operations)


def compute_repair_share(share: int, spare_shards: int, parity: int) -> int:
    """Raises a repair job's share as redundancy falls: from half of the parity on, up to MAX_SHARE with none left."""
    calm = parity // 2
    if spare_shards >= calm:
        return share if spare_shards > 0 else MAX_SHARE
    return share + (MAX_SHARE - share) * (calm - max(spare_shards, 0)) // max(calm, 1)
