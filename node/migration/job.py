"""The stored state of a bucket migration and its state transitions. No I/O.

The source's listing is split into key ranges. A node claims a range, processes its keys and completes it with its
counters. Both are conditional updates of one document, so each range is counted exactly once. Another node takes
over and restarts the range of an offline node, skipping the versions that were already copied.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum

import msgspec

from node.base.limits import MAX_MIGRATION_REPORT_LINES
from node.base.model.buckets import MINIO_DRIVES
from node.base.model.quantities import format_count

MIGRATION_ROUND_INTERVAL_S = 60.0  # or the duration of the last round, if longer
MIGRATION_RATE_SAMPLES = 20
ATTRIBUTES = "attributes"  # the name of a loss: attributes of single versions that cannot be kept
# Both bounds of the range that stands for the cross-check. An older node that takes it finds no keys in it.
_NO_KEYS = "\U0010ffff"


class TaskKind(StrEnum):
    """The kind of work that a migration does in one pass over the whole bucket."""

    COPY = "copy"  # copy new and changed versions
    SWITCH = "switch"  # also delete versions that were deleted at the source
    VERIFY = "verify"  # compare the metadata of all versions
    CONTENT = "content"  # also compare their data
    BACK = "back"  # apply client changes to the source
    REPAIR = "repair"  # copy, and correct the copies that differ; needs feature level 4
    RECLAIM = "reclaim"  # copy, read each copy back, and delete its original from MinIO's drives


COMPARISONS = (TaskKind.VERIFY, TaskKind.CONTENT)
COPYING = (TaskKind.COPY, TaskKind.SWITCH, TaskKind.REPAIR, TaskKind.RECLAIM)


class TaskCounters(msgspec.Struct, frozen=True):
    """Counts the versions that a task processed. `dropped` were deleted, and `etags` got a new ETag."""

    versions: int = 0
    size_bytes: int = 0
    copied: int = 0
    copied_bytes: int = 0
    dropped: int = 0
    etags: int = 0
    failed: int = 0
    different: int = 0

    def __add__(self, other: TaskCounters) -> TaskCounters:
        mine, others = msgspec.structs.astuple(self), msgspec.structs.astuple(other)
        return TaskCounters(*map(int.__add__, mine, others, strict=False))


class KeyRange(msgspec.Struct, frozen=True):
    """A unit of work that one node claims: the keys in (`after`, `until`]. An empty `until` means no limit."""

    number: int
    node: str
    after: str
    until: str

    @property
    def is_listing_check_placeholder(self) -> bool:
        return self.after == self.until == _NO_KEYS


class ProgressSample(msgspec.Struct, frozen=True):
    """A task's progress at one time, used to compute its rate."""

    time_s: float
    versions: int
    size_bytes: int


class ListingTotals(msgspec.Struct, frozen=True):
    """The versions and objects that verification counted in a second, independent listing of the source.

    The source lists `versions`, and `objects` as current. Of the versions, `copied` are here, and clients here have
    replaced or deleted `superseded`.
    """

    versions: int = 0
    versions_bytes: int = 0
    objects: int = 0
    objects_bytes: int = 0
    copied: int = 0
    copied_bytes: int = 0
    superseded: int = 0
    superseded_bytes: int = 0


class ListingCheckResult(msgspec.Struct, frozen=True):
    """The result of checking a second listing of the source. `findings` are by key; `unnamed` counts further ones."""

    totals: ListingTotals
    findings: dict[str, str] = {}
    unnamed: int = 0


class TaskReport(msgspec.Struct, frozen=True):
    """The result of a finished task. `named` holds the first failures and differences; `unnamed` counts the rest.

    `totals` is None unless the task was a complete comparison: with the cross-check, and of the settings too.
    """

    begun_s: float
    finished_s: float
    tally: TaskCounters
    named: tuple[str, ...] = ()
    unnamed: int = 0
    totals: ListingTotals | None = None


class SourceSize(msgspec.Struct, frozen=True):
    """The size of the source bucket, for time estimates. `after` is the count's cursor, or None when complete."""

    versions: int = 0
    size_bytes: int = 0
    after: str | None = ""


class MigrationJob(msgspec.Struct, frozen=True):
    """The stored state of one bucket migration. Times are wall-clock.

    `cursor` precedes the unclaimed keys, and is None if there are none. `wanted` are the queued tasks. `waits` is
    why the migration is blocked. `whole` means that everything was copied and clients have not returned to the
    source since. `ends` means that only the cleanup remains.

    A node below feature level 4 drops the fields after `ends` when it changes the document. A comparison then has
    no totals, and accepted losses are reported again. `recheck` and `prefix` are set only at level 4.
    """

    bucket: str
    target: str
    source: str
    versioned: bool
    begun_s: float
    paused: bool = False
    task: TaskKind = TaskKind.COPY
    task_begun_s: float = 0.0
    cursor: str | None = None
    numbers: int = 0
    ranges: tuple[KeyRange, ...] = ()
    tally: TaskCounters = TaskCounters()
    named: tuple[str, ...] = ()
    marks: tuple[ProgressSample, ...] = ()
    wanted: tuple[TaskKind, ...] = (TaskKind.COPY,)
    next_s: float = 0.0
    ahead: SourceSize = SourceSize()
    reports: dict[str, TaskReport] = {}
    whole: bool = False
    waits: str = ""
    ends: bool = False
    unnamed: int = 0
    accepted: tuple[str, ...] = ()  # the names of losses
    of_minio: bool = False
    settings: tuple[str, ...] | None = None  # those that differed when a task was last requested
    cross_checked: ListingCheckResult | None = None
    changed_s: float = 0.0  # when a task last found or made a change that no comparison has seen
    retried: bool = False  # the current round was put in front of a comparison
    recheck: bool = False  # the migration had ended: no automatic copy or read-through
    prefix: str = ""  # limits the repair task
    objects_only: bool = False  # see node.migration.restored_buckets
    lost_settings: tuple[str, ...] = ()  # their names; a takeover starts without asking
    deletes_originals: bool = False  # from MinIO's drives, so the source may lack copied versions
    ends_after_reclaim: bool = False

    @property
    def is_takeover(self) -> bool:
        """Whether the source is the drives of a stopped MinIO, which do not change."""
        return self.target == MINIO_DRIVES

    @property
    def source_path(self) -> str:
        return f"{self.target}/{self.source}"

    @property
    def is_on_standby(self) -> bool:
        """Whether the migration was started paused and never resumed, so clients may still write to the source."""
        return self.paused and not self.wanted and not self.numbers

    @property
    def is_between_tasks(self) -> bool:
        return self.cursor is None and not self.ranges


_with = msgspec.structs.replace


def format_report_line(key: str, version: str, problem: str) -> str:
    if version in ("", "null"):
        return f"{key}: {problem}"
    return f"{key} (version {version}): {problem}"


def start_next_task_if_due(job: MigrationJob, now_s: float) -> MigrationJob:
    is_round_due = not (job.recheck or job.is_takeover) and now_s >= job.next_s
    if not job.is_between_tasks or not (job.wanted or is_round_due):
        return job
    if _needs_copy_before_verify(job):
        job = _with(job, wanted=(TaskKind.COPY, *job.wanted), retried=True)
    elif job.retried:
        job = _with(job, retried=False)
    task = job.wanted[0] if job.wanted else TaskKind.COPY
    cross_check = KeyRange(job.numbers, "", _NO_KEYS, _NO_KEYS)  # any node inherits it
    return _with(
        job,
        task=task,
        task_begun_s=now_s,
        wanted=job.wanted[1:],
        cursor="",
        numbers=job.numbers + 1,
        ranges=(cross_check,) if task in COMPARISONS and not job.is_takeover else (),
        cross_checked=None,
        tally=TaskCounters(),
        named=(),
        unnamed=0,
        marks=(ProgressSample(now_s, 0, 0),),
    )


def _needs_copy_before_verify(job: MigrationJob) -> bool:
    """A comparison would report as missing what the last round left for the next, so that one runs before it."""
    is_comparison = bool(job.wanted) and job.wanted[0] in COMPARISONS
    has_failed = job.task is TaskKind.COPY and bool(job.tally.failed)
    # A takeover has no further rounds that would copy what has become readable.
    return is_comparison and not job.retried and (has_failed or (job.is_takeover and not job.whole))


def claim_range(job: MigrationJob, node: str, until: str | None) -> tuple[MigrationJob, KeyRange]:
    """Assigns the next keys up to `until`, or all remaining ones if that is None, to a node."""
    assert job.cursor is not None
    key_range = KeyRange(job.numbers, node, job.cursor, until or "")
    job = _with(job, cursor=until, numbers=job.numbers + 1, ranges=(*job.ranges, key_range))
    return job, key_range


def take_over_range(
    job: MigrationJob, node: str, online_nodes: Collection[str]
) -> tuple[MigrationJob, KeyRange] | None:
    """Assigns to `node` a range that it held before a restart, or that an offline node holds."""
    for key_range in job.ranges:
        if key_range.node == node or key_range.node not in online_nodes:
            mine = _with(key_range, node=node)
            return _with(job, ranges=tuple(mine if s is key_range else s for s in job.ranges)), mine
    return None


def complete_range(
    job: MigrationJob,
    key_range: KeyRange,
    counters: TaskCounters,
    report_lines: Collection[str],
    now_s: float,
    cross_checked: ListingCheckResult | None = None,
) -> MigrationJob:
    """Completes a range and adds its counters, unless another node completed it first."""
    left = tuple(each for each in job.ranges if each.number != key_range.number)
    if len(left) == len(job.ranges):
        return job
    counters = job.tally + counters
    mark = ProgressSample(now_s, counters.versions, counters.size_bytes)
    job = _with(
        job,
        ranges=left,
        tally=counters,
        named=(*job.named, *report_lines)[:MAX_MIGRATION_REPORT_LINES],
        unnamed=job.unnamed
        + max(0, len(job.named) + len(report_lines) - MAX_MIGRATION_REPORT_LINES),
        cross_checked=cross_checked or job.cross_checked,
        marks=(*job.marks[-MIGRATION_RATE_SAMPLES:], mark),
        waits="",
    )
    return _finish_task(job, now_s) if job.is_between_tasks else job


def _finish_task(job: MigrationJob, now_s: float) -> MigrationJob:
    report = _build_report(job, now_s)
    copies = job.task in (TaskKind.COPY, TaskKind.SWITCH, TaskKind.RECLAIM)
    if job.task is TaskKind.RECLAIM and job.ends_after_reclaim:
        job = _with(job, ends=job.ends or not job.tally.failed, ends_after_reclaim=False)
    return _with(
        job,
        reports={**job.reports, job.task.value: report},
        cross_checked=None,
        changed_s=now_s if job.task is TaskKind.BACK or _task_found_changes(job) else job.changed_s,
        next_s=now_s + max(MIGRATION_ROUND_INTERVAL_S, now_s - job.task_begun_s),
        # After a copy back, clients write to the source again, so read-through resumes until the next copy.
        whole=job.task is not TaskKind.BACK and (job.whole or (copies and not job.tally.failed)),
        paused=job.paused or job.task is TaskKind.BACK,
    )


def _task_found_changes(job: MigrationJob) -> bool:
    """Returns whether the current task has copied a version, or has found one that it could not copy."""
    return job.task in COPYING and bool(job.tally.copied or job.tally.failed)


def _build_report(job: MigrationJob, now_s: float) -> TaskReport:
    """Adds what concerns the bucket as a whole, in front of the lines about single versions."""
    first = [*(job.settings or ())] if job.task in (*COMPARISONS, TaskKind.BACK) else []
    checked, uncounted = job.cross_checked, 0
    # If the first check's list is truncated, it is unknown which findings the two checks share.
    if checked is not None and not job.unnamed:
        known = "".join(f"\0{text}" for text in job.named)
        first += [
            format_report_line(key, "", problem)
            for key, problem in checked.findings.items()
            if f"\0{key}: " not in known and f"\0{key} (version " not in known
        ]
        uncounted = checked.unnamed
    count = len(first) + uncounted
    more = (
        TaskCounters(failed=count) if job.task is TaskKind.BACK else TaskCounters(different=count)
    )
    report_lines = (*first, *job.named)
    return TaskReport(
        job.task_begun_s,
        now_s,
        job.tally + more,
        report_lines[:MAX_MIGRATION_REPORT_LINES],
        job.unnamed + uncounted + len(report_lines[MAX_MIGRATION_REPORT_LINES:]),
        checked.totals if checked is not None and job.settings is not None else None,
    )


def queue_task_if_absent(job: MigrationJob, task: TaskKind) -> MigrationJob:
    wanted = job.wanted if task in job.wanted else (*job.wanted, task)
    return _with(job, wanted=wanted, paused=False)


def mark_ending(job: MigrationJob) -> MigrationJob:
    return _with(job, ends=True)


def replace_tasks(job: MigrationJob, *tasks: TaskKind) -> MigrationJob:
    """Abandons the current task, which may be blocked, and the queued ones."""
    changed_s = job.marks[-1].time_s if _task_found_changes(job) else 0.0
    return _with(
        job,
        wanted=tasks,
        cursor=None,
        ranges=(),
        tally=TaskCounters(),
        changed_s=max(job.changed_s, changed_s),
        paused=False,
        waits="",
    )


def reason_not_verified(job: MigrationJob, *, complete: bool = False) -> str:
    """Returns why the bucket is not verified to match its source, or "".

    `complete` requires a comparison with totals, which only nodes at feature level 4 produce.
    """
    reports = {task: job.reports[task] for task in COMPARISONS if task in job.reports}
    if not reports:
        return "no comparison has run yet"
    last = max(reports.values(), key=lambda report: report.finished_s)
    if count := last.tally.different + last.tally.failed:
        return f"the last comparison found {count} difference{'s' if count > 1 else ''}"
    content = reports.get(TaskKind.CONTENT, last).tally
    if content.different or content.failed:
        return "the last comparison with --content found differences, and only another one can clear them"
    moved = [job.reports[task] for task in COPYING if task in job.reports]
    changed_s = max([job.changed_s, *(r.finished_s for r in moved if r.tally.copied)])
    if changed_s > last.begun_s or (not job.is_between_tasks and _task_found_changes(job)):
        return "the source or the copy has changed since the last comparison"
    if complete and last.totals is None and not job.is_takeover:
        return "a node of an earlier version took part in the last comparison"
    return ""


def describe_stall(job: MigrationJob) -> str:
    """Returns what a takeover has failed to copy, and the remedy, or "". It has no rounds that would try again."""
    copies = [job.reports[task] for task in COPYING if task in job.reports]
    is_idle = job.is_between_tasks and not (job.wanted or job.paused or job.ends)
    if not (job.is_takeover and is_idle and copies) or job.whole:
        return ""
    failed = max(copies, key=lambda report: report.finished_s).tally.failed
    if not failed:
        return ""
    return (
        f"the takeover of {job.bucket} has stopped with {format_count(failed, 'version')} not copied; "
        f"`holdfast migrate status {job.bucket}` says why, and `holdfast migrate verify {job.bucket}` tries again"
    )


def recent_throughput(job: MigrationJob) -> tuple[float, float]:
    """Returns the versions and bytes per second over the most recent ranges."""
    if len(job.marks) < 2:
        return 0.0, 0.0
    first, last = job.marks[0], job.marks[-1]
    seconds = max(last.time_s - first.time_s, 0.001)
    versions, size_bytes = last.versions - first.versions, last.size_bytes - first.size_bytes
    return versions / seconds, size_bytes / seconds


def estimated_remaining_s(job: MigrationJob) -> float | None:
    """Returns the estimated seconds until the task completes, or None if unknown."""
    versions, size_bytes = recent_throughput(job)
    if job.is_between_tasks or job.ahead.after is not None or not versions:
        return None
    by_bytes = (job.ahead.size_bytes - job.tally.size_bytes) / size_bytes if size_bytes else 0.0
    return max((job.ahead.versions - job.tally.versions) / versions, by_bytes, 0.0)
