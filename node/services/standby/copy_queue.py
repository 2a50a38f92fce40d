"""Orders and retries the standby's copies: one at a time for each key, and a bucket before its keys.

A copy fetches the current state, so changes of one key that wait together need only one. The queue is in memory.
The log's reader and the comparisons wait while it is long.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass, field

from node.base.errors import HoldfastError, Unavailable
from node.base.model.standby import ALL_VERSIONS, Change
from node.services.standby.documents import Moment

COPIES_AT_ONCE = 256  # most of a small copy is spent waiting for round trips
_MAX_SINGLE_VERSIONS = 4  # of one key; more are cheaper to copy by listing all
_FIRST_RETRY_S, _MAX_RETRY_S = 0.25, 10.0
_FAILURES_BEFORE_REPORT = 3

_Name = tuple[str, str]  # a bucket and a key, or "" for the bucket itself


def describe_error(error: HoldfastError) -> str:
    """Full drives refuse a write like offline ones, so the error's own text speaks of a quorum."""
    if isinstance(error, Unavailable) and error.drives_full:
        return "the standby is out of space. Add a drive to it with `holdfast drive add`"
    return str(error)


@dataclass(eq=False, slots=True)
class Work:
    """The waiting changes of one key or bucket. While it is not done, the standby is complete only until `before`."""

    bucket: str
    key: str
    before: Moment
    versions: set[str] = field(default_factory=set)
    is_logged: bool = False
    may_delete: bool = False  # otherwise the primary may lack something because it has lost it
    is_listed_next: bool = False  # of a bucket: a comparison lists its keys afterwards
    has_started: bool = False
    is_done: bool = False
    has_changed: bool = False
    failures: int = 0
    error: str = ""

    def list_changes(self) -> list[Change]:
        versions = sorted(self.versions)
        if ALL_VERSIONS in versions or len(versions) > _MAX_SINGLE_VERSIONS:
            versions = [ALL_VERSIONS]
        return [Change(self.bucket, self.key, version) for version in versions]


class CopyQueue:
    def __init__(self, copy: Callable[[Work], Awaitable[None]]) -> None:
        self._copy = copy
        self._work: dict[_Name, list[Work]] = {}  # the one that has started, and the next
        self._ready: asyncio.PriorityQueue[tuple[int, int, _Name]] = asyncio.PriorityQueue()
        self._behind_bucket: dict[str, list[_Name]] = {}
        self._order = itertools.count()
        self.may_run = asyncio.Event()

    def __len__(self) -> int:
        return len(self._work)

    def __iter__(self) -> Iterator[Work]:
        return itertools.chain.from_iterable(self._work.values())

    def add(
        self, change: Change, before: Moment, *, is_logged: bool = False, may_delete: bool = True
    ) -> Work:
        name = change.bucket, change.key
        waiting = self._work.setdefault(name, [])
        if not waiting or waiting[-1].has_started:
            waiting.append(Work(*name, before, is_logged=is_logged))
            if len(waiting) == 1:
                self._make_ready(name)
        work = waiting[-1]
        work.before = min(work.before, before)
        work.is_logged |= is_logged
        work.may_delete |= may_delete
        work.versions.add(change.version)
        return work

    def describe_failures(self) -> str:
        failing = [work for work in self if work.failures >= _FAILURES_BEFORE_REPORT]
        if not failing:
            return ""
        first = failing[0]
        name = f"{first.bucket}/{first.key}" if first.key else f"the bucket {first.bucket}"
        others = f" and {len(failing) - 1:,} more" if len(failing) > 1 else ""
        return f"Cannot copy {name}{others}: {first.error}"

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            for _ in range(COPIES_AT_ONCE):
                group.create_task(self._run_ready_work())

    def _make_ready(self, name: _Name) -> None:
        """Clients' changes go before those of a comparison, which may have a whole store to copy."""
        work = self._work[name][0]
        priority = 0 if not work.key else 1 if work.is_logged else 2
        self._ready.put_nowait((priority, next(self._order), name))

    async def _run_ready_work(self) -> None:
        while True:
            _, _, name = await self._ready.get()
            await self.may_run.wait()
            work = self._work[name][0]
            if work.key and (work.bucket, "") in self._work:
                self._behind_bucket.setdefault(work.bucket, []).append(name)
                continue
            work.has_started = True
            try:
                await self._copy(work)
            except HoldfastError as error:
                self._retry_later(work, describe_error(error))
            else:
                self._finish(work)

    def _retry_later(self, work: Work, error: str) -> None:
        work.failures, work.error = work.failures + 1, error
        delay_s = min(_FIRST_RETRY_S * 2 ** min(work.failures - 1, 10), _MAX_RETRY_S)
        asyncio.get_running_loop().call_later(delay_s, self._make_ready, (work.bucket, work.key))

    def _finish(self, work: Work) -> None:
        name, work.is_done = (work.bucket, work.key), True
        self._work[name].pop(0)
        if self._work[name]:
            self._make_ready(name)
        else:
            del self._work[name]
        if not work.key and name not in self._work:
            for waiting in self._behind_bucket.pop(work.bucket, ()):
                self._make_ready(waiting)
