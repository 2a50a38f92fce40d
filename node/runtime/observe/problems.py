"""Defines a problem, and the codes that one can have.

A code is the name of a rule in alerts.yml or of a row in `CODES`, which give its severity and its general remedy. Its
runbook is the section of that name in docs/ALERTS.md. node.app.status.problems builds the list of current problems.
"""

from __future__ import annotations

from typing import NamedTuple

import msgspec

from node.runtime.observe.alerts import Alert, load_alert_rules

SEVERITIES = ("critical", "warning", "info")


class Definition(NamedTuple):
    severity: str
    remedy: str
    needs_action: bool = True


# The problems that no rule detects, because no metric shows them.
CODES = {
    "NodeNotReady": Definition(
        "critical", "send clients to other nodes; if it lasts, remove that cause (see `holdfast logs`)"
    ),
    "WritesRejected": Definition(
        "critical", "wait for any rebuild (`holdfast heal status`); otherwise see `holdfast logs`"
    ),
    "IdentitiesOutdated": Definition("critical", "bring back offline nodes and drives"),
    "CopiesDiverged": Definition(
        "critical", "stop the nodes of the copy that you do not want, and keep their drives (docs/operate/copies.md)"
    ),
    "ServingCopy": Definition("warning", "if it replaces the original, run `holdfast drive choose PATH` and restart"),
    "HardwareLost": Definition("warning", "see `holdfast layout`"),
    "DriveNeeded": Definition("critical", "put the original drive back, or bring back the other missing drives"),
    "DriveNotInUse": Definition(
        "warning", "mount the right disk there, or add it to the cluster; see `holdfast drive list`"
    ),
    "SlotDamaged": Definition("warning", "check the disk; the slot is rebuilt as soon as the other drives allow it"),
    "JournalFailing": Definition("warning", "check the disk and its free space, and keep a backup until this ends"),
    "UnverifiedDataKept": Definition(
        "warning",
        "bring back offline drives; if it stays, copy the objects out with `holdfast recover`, and delete that folder",
    ),
    "PeerConnectionFailing": Definition(
        "warning", "compare the versions, secrets, certificates and clocks of both nodes"
    ),
    "SettingsDiffer": Definition("warning", "set the same values on every node, and restart those that change"),
    "VolumeListsDiffer": Definition("warning", "set the same value on every node, and restart them one at a time"),
    "UpgradeIncomplete": Definition("warning", "run every node with this version, and without HOLDFAST_FEATURE_LEVEL"),
    "SecretRotationIncomplete": Definition("warning", "keep the previous secret and every holdfast.env until then"),
    "VaultTokenUnchecked": Definition(
        "warning", "allow auth/token/lookup-self in the token's policy, or replace the token if it has expired"
    ),
    "ClockJumped": Definition("warning", "set the clock if it is wrong; if it is right, run `holdfast clock confirm`"),
    "JobBlocked": Definition("warning", "remove that cause, and the job continues; see `holdfast jobs`"),
    "JobFailing": Definition("warning", "remove that cause; `holdfast logs` on that node has the full error"),
    "EventQueueFilling": Definition("warning", "remove the cause that `holdfast jobs` shows, or speed up the receiver"),
    "EventQueueFull": Definition(
        "critical", "remove the cause that `holdfast jobs` shows, or raise HOLDFAST_EVENT_QUEUE_LIMIT and restart"
    ),
    "ReplicationCollision": Definition(
        "warning",
        "give the rule another destination or delete it; or list each account that may write there in "
        "HOLDFAST_REMOTE_BUCKET_OWNERS, as TARGET/BUCKET=ACCOUNT, and restart the nodes",
    ),
    "ReplicationIncomplete": Definition("warning", "see `holdfast replication status BUCKET`"),
    "ReplicationUnverified": Definition("warning", "remove that cause, and run `holdfast replication verify BUCKET`"),
    "StandbyStopped": Definition(
        "critical",
        "to keep the newer data, run `holdfast standby promote` on the standby. To keep the primary's older state, "
        "run `holdfast standby remove` on the primary, and set up a new, empty standby",
    ),
    "StandbyLinkDown": Definition(
        "warning",
        "start the standby or repair the network. If the standby is lost, run `holdfast standby remove` and set up "
        "a new one; if it has a new address, `holdfast standby address URL`",
    ),
    "StandbyLagging": Definition("warning", "see `holdfast standby`, and `holdfast status` on both stores"),
    "StandbyUnverified": Definition("warning", "run `holdfast standby verify`"),
    "StandbyUnsentWrites": Definition(
        "warning",
        "on the former primary, list them with `holdfast standby unsent`, save what you need, and then run "
        "`holdfast standby unsent --discard`",
    ),
    "StandbyCopying": Definition("info", "`holdfast standby --wait` shows the progress", needs_action=False),
    "StandbyNotCovered": Definition("info", "correct that before you promote the standby", needs_action=False),
    "StandbyRetained": Definition(
        "warning",
        "if the primary has lost them, copy them back from the standby. Otherwise delete them at the primary again, "
        "once no lock protects them. Then run `holdfast standby verify`",
    ),
    "AuditLogBlocked": Definition("warning", "restore its receiver or its disk before the buffer is full"),
    "AlertTargetFailing": Definition(
        "warning", "check the target's URL, its server and any proxy, and run `holdfast alerts test` on that node"
    ),
    "MinioDataIgnored": Definition(
        "warning", "copy the objects through MinIO, and check the copies before you delete its bucket folders"
    ),
    "JobPaused": Definition("info", "run `holdfast jobs resume NAME`"),
    "ReplicationPartial": Definition("info", "run `holdfast replication resync BUCKET`", needs_action=False),
    "JobWaiting": Definition("info", "finish the migration that it waits for", needs_action=False),
    "TakeoverUnfinished": Definition(
        "info", "see `holdfast migrate status`, and run `holdfast migrate finish --all` once all buckets are verified"
    ),
    "NodeUnresponsive": Definition("warning", "check its load and network if this lasts", needs_action=False),
    "RedundancyReduced": Definition(
        "warning", "repair is automatic; `holdfast heal` shows its progress", needs_action=False
    ),
    "DriveInMemory": Definition("info", "use a disk for data that you want to keep", needs_action=False),
    "DurabilityRelaxed": Definition("warning", "keep only data here that you can restore", needs_action=False),
}  # fmt: skip

# These rules fire for load, for past events, or for the effects of a fault that the status shows with less delay.
ADVISORY_RULES = frozenset({
    "DiskStateCheckSlow", "DrivesSaturated", "IAMOperationSlow", "LockRetryRateHigh", "OperationDurationSpike",
    "Overloaded", "ConditionDegraded",
    "DataCorrupt", "RecurringCascadingFailures", "RottenBlocksFound", "VaultKeyRefused",
    "CascadingFailureDetected", "ConfigReadTimeoutHigh", "DiskStateCheckTimeoutHigh", "DriveOffline",
    "IAMLockTimeoutHigh", "LockHealthDegraded", "LockHealthUnhealthy",
    "MultipleNodesUnreachable", "NodeNotServing", "NodeUnreachableExtended", "ObjectsUnreadable", "ReadQuorumLost",
    "StorageFull", "StripeMarginSpent", "UndecidedWritesOld", "WriteQuorumLost",
})  # fmt: skip


class Problem(msgspec.Struct, frozen=True):
    """Something that is wrong. Nodes send it to each other, so a new field needs a default."""

    code: str
    subject: str  # a node, drive, set or job, or "" for the cluster. It is a metric label, so never a client's name
    severity: str
    summary: str
    remedy: str
    needs_action: bool  # otherwise it ends automatically, or with its cause, which is listed too
    kind: str  # its category among the `actions` of the admin API
    is_from_peer: bool = False


def find_definition(code: str) -> Definition:
    """Returns the row of `CODES`, or what the most severe rule of that name says."""
    if code in CODES:
        return CODES[code]
    rules = (rule for rule in load_alert_rules() if rule.name == code)
    rule = min(rules, key=lambda each: SEVERITIES.index(each.severity))
    return Definition(rule.severity, rule.remedy)


def make_problem(
    code: str,
    subject: str,
    summary: str,
    remedy: str = "",
    *,
    kind: str = "notice",
    needs_action: bool = True,
) -> Problem:
    """Returns a problem. `remedy` replaces the code's general one where the cause is known better."""
    found = find_definition(code)
    needs_action &= found.needs_action
    summary = summary.removesuffix(".")  # it may end with the message of an S3 error
    return Problem(
        code, subject, found.severity, summary, remedy or found.remedy, needs_action, kind
    )


def convert_alert(alert: Alert) -> Problem:
    """Returns the problem that a rule has detected."""
    needs_action = alert.name not in ADVISORY_RULES
    remedy = alert.find_remedy()
    return Problem(
        alert.name, alert.subject, alert.severity, alert.summary, remedy, needs_action, "alert"
    )
