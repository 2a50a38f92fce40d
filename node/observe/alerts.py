"""Alerts that a node judges by itself: the rules of alerts.yml on its own metrics, for who has no Prometheus.

Every ALERT_LOOK_S the node reads its metrics as a scrape would. What a rule finds has to last for as long as alerts.yml
says. Where a rule there adds up all nodes, a node has its own part alone. tests/unit/test_own_alerts.py runs the cases
of monitoring/alerts_test.yml on these, too, and compares names, severities, times and summaries.
AllNodesDown is the one rule that only Prometheus can evaluate.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Literal, NamedTuple

import msgspec

from node.observe.metrics import Metrics
from node.observe.samples import Vector, Window, above, scraped
from node.runtime.ports import Clock

ALERT_LOOK_S = 15.0  # how often a node judges the rules of its alerts

Severity = Literal["critical", "warning", "info"]

_MIN_S, _HOUR_S, _DAY_S = 60.0, 3600.0, 86400.0
_BY_SIZE = frozenset({"PutObject", "UploadPart", "UploadPartCopy", "CopyObject"})
_ANSWER = "holdfast_request_first_byte_seconds"


class Rule(NamedTuple):
    """`finds` gives what is wrong by the values of `labels`, which the summary names, as {instance} is this node."""

    name: str
    severity: Severity
    hold_s: float
    summary: str
    labels: tuple[str, ...]
    finds: Callable[[Window], Vector]


def _one(value: float, wrong: bool) -> Vector:
    return {(): value} if wrong else {}


def _equal(found: Vector, wanted: float) -> Vector:
    return {group: value for group, value in found.items() if value == wanted}


def _below_zero(found: Vector) -> Vector:
    return {group: value for group, value in found.items() if value < 0}


# ---- conditions that take more than a line ----------------------------------------------------------------
def _unreachable(window: Window) -> Vector:
    """Peers with an open breaker. It probes now and then, so the highest state of the last minute counts."""
    return _equal(window.highest("holdfast_breaker_state", _MIN_S, "peer"), 2)


def _answers_take_long(window: Window) -> Vector:
    def counts(operation: str) -> bool:
        return operation not in _BY_SIZE

    seconds = window.rate(f"{_ANSWER}_sum", operation=counts).get((), 0.0)
    answers = window.rate(f"{_ANSWER}_count", operation=counts).get((), 0.0)
    mean_s = seconds / answers if answers else 0.0
    return _one(mean_s, mean_s > 3)


def _margin_spent(window: Window) -> Vector:
    writes = window.rate("holdfast_stripe_margin_count", "set")
    thin = window.rate("holdfast_thin_writes_total", "set")
    found = above({each: thin.get(each, 0.0) / rate for each, rate in writes.items() if rate}, 0.01)
    online = window.last("holdfast_set_drives_online", "set", fold=min)
    spare = window.last("holdfast_set_read_tolerance", "set", fold=min)
    return found | {each: 0.0 for each in _equal(spare, 0) if online.get(each, 0) > 1}


def _filled(window: Window) -> Vector:
    total = window.last("holdfast_drive_total_bytes", "drive")
    free = window.last("holdfast_drive_free_bytes", "drive", fold=min)
    return {each: 1 - free.get(each, 0.0) / size for each, size in total.items() if size}


def _almost_full(window: Window) -> Vector:
    free = window.last("holdfast_drive_free_bytes", "drive", fold=min)
    reserve = window.last("holdfast_drive_reserve_bytes", "drive")
    used = _filled(window)
    lent = {each: used[each] for each in used if free.get(each, 0.0) <= reserve.get(each, -1.0)}
    return above(used, 0.95) | lent


def _lock_servers(window: Window) -> tuple[float, float, float]:
    """In reach, all, and how many it takes."""
    up = window.last("holdfast_peer_up", fold=sum).get((), 0.0)
    peers = float(len(window.last("holdfast_peer_up", "peer")))
    return 1 + up, 1 + peers, (1 + peers) // 2 + 1


def _locks_degraded(window: Window) -> Vector:
    there, every, needed = _lock_servers(window)
    return _one(there, there == needed and there < every)


def _locks_lost(window: Window) -> Vector:
    there, _, needed = _lock_servers(window)
    return _one(there, there < needed)


def _degraded(window: Window) -> Vector:
    steps = window.last("holdfast_condition_step", "kind", "name")
    return {each: step for each, step in steps.items() if 0 < step < 3}


def _takes_too_much(window: Window) -> Vector:
    used = window.last("holdfast_memory_bytes").get((), 0.0)
    limit = window.last("holdfast_memory_limit_bytes").get((), 0.0)
    return _one(used, 0 < 1.1 * limit < used)


def _ends_soon(window: Window) -> Vector:
    ends_s = window.last("holdfast_certificate_not_after_timestamp_seconds").get((), 0.0)
    left_s = ends_s - window.time_s
    return _one(left_s, ends_s > 0 and left_s < 14 * _DAY_S)


def _unscrubbed(window: Window) -> Vector:
    passes = window.last("holdfast_scrub_last_pass_timestamp_seconds", "drive")
    return above({each: window.time_s - at for each, at in passes.items()}, 35 * _DAY_S)


def _clock_wrong(window: Window) -> Vector:
    clock = window.last("holdfast_clock_timestamp_seconds")
    return above({each: abs(at - window.time_s) for each, at in clock.items()}, 15)


# ---- the rules, in the order of alerts.yml -----------------------------------------------------------------
RULES: tuple[Rule, ...] = (
    Rule("IAMLockTimeoutHigh", "critical", 2 * _MIN_S, "Changes of users and policies do not get their lock", (),
         lambda w: above(w.rate("rustfs_config_lock_timeouts_total", operation="iam"), 0.1)),
    Rule("MultipleNodesUnreachable", "critical", _MIN_S, "{instance} cannot reach {value} of its peers", (),
         lambda w: _one(len(_unreachable(w)), len(_unreachable(w)) > 1)),
    Rule("ConfigReadTimeoutHigh", "warning", 2 * _MIN_S, "Reads of identities or configuration time out", (),
         lambda w: above(w.rate("rustfs_config_read_timeouts_total"), 0.5)),
    Rule("DiskStateCheckTimeoutHigh", "warning", 2 * _MIN_S, "Drives do not answer their state checks", (),
         lambda w: above(w.rate("rustfs_disk_state_check_timeouts_total"), 0.5)),
    Rule("DiskStateCheckSlow", "warning", 5 * _MIN_S, "Drive state checks of {instance} are slow", (),
         lambda w: above({(): w.quantile("rustfs_disk_state_check_duration_seconds", 0.95)}, 2)),
    Rule("IAMOperationSlow", "warning", 5 * _MIN_S, "Reads of identities are slow on {instance}", (),
         lambda w: above({(): w.quantile("rustfs_config_read_duration_seconds", 0.95, operation="iam")}, 5)),
    Rule("NodeUnreachableExtended", "warning", 5 * _MIN_S, "{peer} is out of reach", ("peer",), _unreachable),
    Rule("OperationDurationSpike", "warning", 5 * _MIN_S, "Requests to {instance} take long", (), _answers_take_long),
    Rule("LockRetryRateHigh", "info", 5 * _MIN_S, "Many locks are had only after retries", (),
         lambda w: above(w.rate("rustfs_config_lock_retries_total"), 1)),
    Rule("WriteQuorumLost", "critical", _MIN_S, "Set {set} cannot be written", ("set",),
         lambda w: _below_zero(w.last("holdfast_set_write_tolerance", "set", fold=min))),
    Rule("ReadQuorumLost", "critical", _MIN_S, "Set {set} cannot be read", ("set",),
         lambda w: _below_zero(w.last("holdfast_set_read_tolerance", "set", fold=min))),
    Rule("StripeMarginSpent", "warning", 5 * _MIN_S, "Set {set} has no margin for the loss of one more node",
         ("set",), _margin_spent),
    Rule("RepairBacklogOld", "warning", 10 * _MIN_S, "Repair on {instance} does not get on", (),
         lambda w: above(w.last("holdfast_repair_oldest_seconds"), 1800)),
    Rule("RottenBlocksFound", "warning", 0.0, "Rotten blocks on {drive}", ("drive",),
         lambda w: above(w.growth("holdfast_rotten_blocks_total", 15 * _MIN_S, "drive"), 0)),
    Rule("DataCorrupt", "critical", 0.0, "{instance} read corrupt data", (),
         lambda w: above(w.growth("holdfast_corrupt_reads_total", _HOUR_S), 0)),
    Rule("ScrubOverdue", "info", _HOUR_S, "{drive} of {instance} was not scrubbed for long", ("drive",), _unscrubbed),
    Rule("UndecidedWritesOld", "warning", 2 * _MIN_S, "{instance} has writes that nobody could settle", (),
         lambda w: above(w.last("holdfast_undecided_oldest_seconds"), 300)),
    Rule("DriveOffline", "warning", _MIN_S, "{drive} of {instance} is not in use", ("drive",),
         lambda w: above(w.last("holdfast_drive_state", "drive"), 0)),
    Rule("CertificateExpiring", "warning", 10 * _MIN_S, "The certificate of {instance} ends soon", (), _ends_soon),
    Rule("VaultUnavailable", "critical", _MIN_S, "{instance} cannot use Vault", (),
         lambda w: above(w.last("holdfast_vault_unavailable"), 0)),
    Rule("VaultTokenExpiring", "warning", 0.0, "The Vault token of {instance} expires soon", (),
         lambda w: above(w.last("holdfast_vault_token_expiring"), 0)),
    Rule("VaultKeyRefused", "warning", 0.0, "Vault refuses a key to {instance}: {reason}", ("reason",),
         lambda w: above(w.rate("holdfast_vault_failures_total", "reason", reason=lambda r: r != "unavailable"), 0)),
    Rule("DriveFull", "warning", 5 * _MIN_S, "{drive} of {instance} is filling up", ("drive",),
         lambda w: above(_filled(w), 0.85)),
    Rule("DriveFull", "critical", _MIN_S, "{drive} of {instance} is almost full", ("drive",), _almost_full),
    Rule("LockHealthDegraded", "warning", 2 * _MIN_S, "The lock servers have no spare left", (), _locks_degraded),
    Rule("LockHealthUnhealthy", "critical", _MIN_S, "The lock servers have no quorum", (), _locks_lost),
    Rule("CascadingFailureDetected", "warning", 0.0, "One failure pulls others along: {pattern}", ("pattern",),
         lambda w: _equal(w.last("holdfast_cascade_active", "pattern"), 1)),
    Rule("RecurringCascadingFailures", "warning", 0.0, "The same cascade comes again: {pattern}", ("pattern",),
         lambda w: above(w.growth("holdfast_cascades_total", _HOUR_S, "pattern"), 2)),
    Rule("ConditionDegraded", "warning", 10 * _MIN_S, "The {kind} {name} does worse than its fellows",
         ("kind", "name"), _degraded),
    Rule("FailurePredicted", "warning", 0.0, "The {kind} {name} is likely to fail soon", ("kind", "name"),
         lambda w: _equal(w.last("holdfast_condition_failing", "kind", "name"), 1)),
    Rule("Overloaded", "warning", 5 * _MIN_S, "{instance} refuses requests of the class {class}", ("class",),
         lambda w: above(w.rate("holdfast_admission_refused_total", "class"), 0.2)),
    Rule("MemoryBeyondLimit", "warning", 15 * _MIN_S, "{instance} takes more memory than it may", (), _takes_too_much),
    Rule("ClockSkew", "warning", 5 * _MIN_S, "The clock of {instance} is wrong", (), _clock_wrong),
    Rule("ReplicationBehind", "warning", 5 * _MIN_S, "Replication to another endpoint is behind", (),
         lambda w: above(w.last("holdfast_replication_oldest_seconds"), 900)),
)  # fmt: skip
LONG = ("holdfast_rotten_blocks_total", "holdfast_corrupt_reads_total", "holdfast_cascades_total")
READ = (
    *LONG,
    "rustfs_config_lock_timeouts_total", "rustfs_config_read_timeouts_total",
    "rustfs_disk_state_check_timeouts_total", "rustfs_disk_state_check_duration_seconds_bucket",
    "rustfs_config_read_duration_seconds_bucket", "rustfs_config_lock_retries_total",
    "holdfast_breaker_state", f"{_ANSWER}_sum", f"{_ANSWER}_count", "holdfast_set_write_tolerance",
    "holdfast_set_read_tolerance", "holdfast_set_drives_online", "holdfast_thin_writes_total",
    "holdfast_stripe_margin_count", "holdfast_repair_oldest_seconds",
    "holdfast_scrub_last_pass_timestamp_seconds", "holdfast_undecided_oldest_seconds", "holdfast_drive_state",
    "holdfast_certificate_not_after_timestamp_seconds", "holdfast_drive_free_bytes", "holdfast_drive_total_bytes",
    "holdfast_vault_unavailable", "holdfast_vault_token_expiring", "holdfast_vault_failures_total",
    "holdfast_drive_reserve_bytes", "holdfast_peer_up", "holdfast_cascade_active", "holdfast_condition_step",
    "holdfast_condition_failing", "holdfast_admission_refused_total", "holdfast_memory_bytes",
    "holdfast_memory_limit_bytes", "holdfast_clock_timestamp_seconds", "holdfast_replication_oldest_seconds",
)  # fmt: skip


class Alert(msgspec.Struct, array_like=True, frozen=True):
    """A firing or pending alert. Nodes send it to each other: fields are only appended. `since_s`: wall clock."""

    name: str
    severity: str
    summary: str
    since_s: float


class Findings(NamedTuple):
    """The condition of a `pending` alert holds, but not yet for as long as its rule requires."""

    firing: tuple[Alert, ...]
    pending: tuple[Alert, ...]


class Judge:
    """What holds, and for how long. `look` at least every ALERT_LOOK_S, with times that only grow."""

    def __init__(self, instance: str) -> None:
        self._instance = instance
        self._since: dict[tuple[int, tuple[str, ...]], float] = {}

    def look(self, now: float, window: Window) -> Findings:
        found = [(at, rule, rule.finds(window)) for at, rule in enumerate(RULES)]
        there = {(at, group) for at, _, groups in found for group in groups}
        self._since = {key: self._since.get(key, now) for key in there}
        firing: list[Alert] = []
        pending: list[Alert] = []
        for at, rule, groups in found:
            for group, value in groups.items():
                age_s = now - self._since[at, group]
                summary = self._said(rule, group, value)
                alert = Alert(rule.name, rule.severity, summary, window.time_s - age_s)
                (firing if age_s >= rule.hold_s else pending).append(alert)
        return Findings(tuple(firing), tuple(pending))

    def _said(self, rule: Rule, group: tuple[str, ...], value: float) -> str:
        said = dict(zip(rule.labels, group, strict=True)) | {
            "instance": self._instance,
            "value": f"{value:.0f}",
        }
        return re.sub(r"\{(\w+)\}", lambda name: said[name[1]], rule.summary)


class Alerts:
    """Of one node. `active` and `pending` are as of the last look."""

    def __init__(self, instance: str, metrics: Metrics, clock: Clock) -> None:
        self.active: tuple[Alert, ...] = ()
        self.pending: tuple[Alert, ...] = ()
        self._metrics = metrics
        self._clock = clock
        self._window = Window(LONG)
        self._judge = Judge(instance)
        self._looked_at = float("-inf")

    def run_once(self, time: Callable[[], float]) -> None:
        """To be called often. `time`: what the clocks of the other nodes say."""
        now = self._clock.monotonic()
        if now - self._looked_at < ALERT_LOOK_S:
            return
        self._looked_at = now
        self._window.take(now, time(), scraped(self._metrics.registry, READ))
        self.active, self.pending = self._judge.look(now, self._window)
