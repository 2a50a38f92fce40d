"""The migration of a bucket as the nodes keep it: one document, and how it changes. Values and rules only.

The source's listing is cut into key ranges: a node takes the next one, works through its keys, and gives it back with
its counts. Both are one change of the document, made on the condition that nobody else changed it, so what is counted
is done, once. The range of a dead node is taken over and begun anew; what was copied is known then.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum

import msgspec

from node.limits import MIGRATION_MARKS, MIGRATION_NAMED, MIGRATION_REST_S

MIGRATION = "migration"  # the bucket's setting while it migrates: TARGET/BUCKET


class Task(StrEnum):
    """A pass over the whole bucket."""

    COPY = "copy"  # bring what is not here, or changed there
    SWITCH = "switch"  # and let go of what was deleted there
    VERIFY = "verify"  # compare all versions by what both sides list
    CONTENT = "content"  # and by their data and all that belongs to it
    BACK = "back"  # bring there what clients did here


class Tally(msgspec.Struct, frozen=True):
    """`versions` and `size_bytes`: looked at. `dropped`: deleted as they were there. `etags`: have another one here."""

    versions: int = 0
    size_bytes: int = 0
    copied: int = 0
    copied_bytes: int = 0
    dropped: int = 0
    etags: int = 0
    failed: int = 0
    different: int = 0

    def __add__(self, other: Tally) -> Tally:
        mine, others = msgspec.structs.astuple(self), msgspec.structs.astuple(other)
        return Tally(*map(int.__add__, mine, others))


class KeyRange(msgspec.Struct, frozen=True):
    """The keys behind `after` up to `until`, "" for the last ones."""

    number: int
    node: str
    after: str
    until: str


class Mark(msgspec.Struct, frozen=True):
    """How far a task was at some time. The rate follows from two of them."""

    time_s: float
    versions: int
    size_bytes: int


class Report(msgspec.Struct, frozen=True):
    """A task that is done. `named`: the first of what failed or is different."""

    begun_s: float
    finished_s: float
    tally: Tally
    named: tuple[str, ...] = ()


class Ahead(msgspec.Struct, frozen=True):
    """What the bucket holds there, counted ahead of the first task. `after` None: counted to the end."""

    versions: int = 0
    size_bytes: int = 0
    after: str | None = ""


class Job(msgspec.Struct, frozen=True):
    """`cursor`: behind it are keys that nobody took yet; None: there are none. `wanted`: tasks that come next.

    `waits`: why there is no progress. Times are of the wall clock. `whole`: all that there was has come, and clients
    have not gone back to the source since. `ends`: only what is left of the migration itself has to be cleared away.
    """

    bucket: str
    target: str
    source: str
    versioned: bool
    begun_s: float
    paused: bool = False
    task: Task = Task.COPY
    task_begun_s: float = 0.0
    cursor: str | None = None
    numbers: int = 0
    ranges: tuple[KeyRange, ...] = ()
    tally: Tally = Tally()
    named: tuple[str, ...] = ()
    marks: tuple[Mark, ...] = ()
    wanted: tuple[Task, ...] = (Task.COPY,)
    next_s: float = 0.0
    ahead: Ahead = Ahead()
    reports: dict[str, Report] = {}
    whole: bool = False
    waits: str = ""
    ends: bool = False

    @property
    def place(self) -> str:
        return f"{self.target}/{self.source}"

    @property
    def is_resting(self) -> bool:
        """Between two tasks."""
        return self.cursor is None and not self.ranges


_with = msgspec.structs.replace


def begun(job: Job, now_s: float) -> Job:
    """The next task, if it is time for one."""
    if not job.is_resting or (not job.wanted and now_s < job.next_s):
        return job
    task = job.wanted[0] if job.wanted else Task.COPY
    return _with(
        job,
        task=task,
        task_begun_s=now_s,
        wanted=job.wanted[1:],
        cursor="",
        tally=Tally(),
        named=(),
        marks=(Mark(now_s, 0, 0),),
    )


def taken(job: Job, node: str, until: str | None) -> tuple[Job, KeyRange]:
    """The keys up to `until` for a node; None: all that are left."""
    assert job.cursor is not None
    key_range = KeyRange(job.numbers, node, job.cursor, until or "")
    return _with(
        job, cursor=until, numbers=job.numbers + 1, ranges=(*job.ranges, key_range)
    ), key_range


def inherited(job: Job, node: str, alive: Collection[str]) -> tuple[Job, KeyRange] | None:
    """A range that `node` had when it lost power, or that a dead one had."""
    for key_range in job.ranges:
        if key_range.node == node or key_range.node not in alive:
            mine = _with(key_range, node=node)
            return _with(job, ranges=tuple(mine if s is key_range else s for s in job.ranges)), mine
    return None


def given_back(
    job: Job, key_range: KeyRange, tally: Tally, named: Collection[str], now_s: float
) -> Job:
    """The range is done. Somebody else may have been faster: then nothing changes."""
    left = tuple(each for each in job.ranges if each.number != key_range.number)
    if len(left) == len(job.ranges):
        return job
    tally = job.tally + tally
    mark = Mark(now_s, tally.versions, tally.size_bytes)
    job = _with(
        job,
        ranges=left,
        tally=tally,
        named=(*job.named, *named)[:MIGRATION_NAMED],
        marks=(*job.marks[-MIGRATION_MARKS:], mark),
        waits="",
    )
    return _ended(job, now_s) if job.is_resting else job


def _ended(job: Job, now_s: float) -> Job:
    report = Report(job.task_begun_s, now_s, job.tally, job.named)
    copies = job.task in (Task.COPY, Task.SWITCH)
    return _with(
        job,
        reports={**job.reports, job.task.value: report},
        next_s=now_s + max(MIGRATION_REST_S, now_s - job.task_begun_s),
        # After the way back clients write there again: what they do is read through until it was copied.
        whole=job.task is not Task.BACK and (job.whole or (copies and not job.tally.failed)),
        paused=job.paused or job.task is Task.BACK,
    )


def asked(job: Job, task: Task) -> Job:
    """It comes when the one under way is done; asked for twice it comes once."""
    return job if task in job.wanted else _with(job, wanted=(*job.wanted, task), paused=False)


def clean(job: Job) -> str:
    """Why the bucket is not proven to be whole; "": it is."""
    reports = [job.reports[e] for e in (Task.VERIFY, Task.CONTENT) if e in job.reports]
    if not reports:
        return "nothing was compared yet"
    last = max(reports, key=lambda report: report.finished_s)
    if last.tally.different or last.tally.failed:
        return f"{last.tally.different + last.tally.failed} versions are different"
    moved = [job.reports[e] for e in (Task.COPY, Task.SWITCH) if e in job.reports]
    if any(r.finished_s > last.begun_s and r.tally.copied for r in moved):
        return "versions have come since the last comparison"
    return ""


def rate(job: Job) -> tuple[float, float]:
    """Versions and bytes a second, over the last ranges."""
    if len(job.marks) < 2:
        return 0.0, 0.0
    first, last = job.marks[0], job.marks[-1]
    seconds = max(last.time_s - first.time_s, 0.001)
    return (last.versions - first.versions) / seconds, (
        last.size_bytes - first.size_bytes
    ) / seconds


def left_s(job: Job) -> float | None:
    """Until the task is done; None: nobody knows."""
    versions, size_bytes = rate(job)
    if job.is_resting or job.ahead.after is not None or not versions:
        return None
    by_bytes = (job.ahead.size_bytes - job.tally.size_bytes) / size_bytes if size_bytes else 0.0
    return max((job.ahead.versions - job.tally.versions) / versions, by_bytes, 0.0)
