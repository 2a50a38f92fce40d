"""Compares the listings of both stores, and queues a copy of each key that differs.

It makes the first copy, and finds what the log lacks. The stored cursor stays behind every unfinished copy, so a
restart misses nothing, while the listing runs ahead of large and failing ones.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from msgspec.structs import replace

from node.base.errors import HoldfastError
from node.base.model.standby import ALL_VERSIONS, Change
from node.runtime.interfaces import Clock
from node.services.jobs.job import JobHandle
from node.services.standby.copy_queue import CopyQueue, Work
from node.services.standby.documents import ALL_BUCKETS, ComparisonCursor, Moment
from node.services.standby.key_differences import find_differences, list_bucket_names
from node.services.standby.key_messages import PrimaryData

MAX_COMPARISONS = 1000  # more are replaced by one of all buckets
_MAX_QUEUED_KEYS = 2000  # of one comparison
_WAIT_S, _RETRY_S = 0.1, 2.0
_SCHEDULED_SHARE = 0.25  # of the time, because both stores serve clients meanwhile


@dataclass(slots=True)
class _Stretch:
    """Listed keys that end at (`bucket`, `after`), and those of their copies that were not done when last checked."""

    bucket: str
    after: str
    copies: list[Work]


@dataclass(eq=False, slots=True)
class Comparison:
    scope: str  # a bucket, or ALL_BUCKETS
    cursor: ComparisonCursor
    before: Moment  # if it is needed, the standby is complete only until then
    is_held: bool = False  # until the primary has deleted the bucket's overflow marker
    is_listed: bool = False
    ahead: list[_Stretch] = field(default_factory=list)  # of the cursor
    error: str = ""

    def add_page(self, bucket: str, after: str, keys: int, copies: list[Work]) -> None:
        self.ahead.append(_Stretch(bucket, after, copies))
        self.cursor = replace(self.cursor, keys=self.cursor.keys + keys)
        self.error = ""

    def advance(self) -> bool:
        """Moves the cursor past the copies that are done. Returns whether the comparison has ended."""
        cursor, waiting = self.cursor, list[_Stretch]()
        for each in self.ahead:
            done = [work for work in each.copies if work.is_done]
            each.copies = [work for work in each.copies if not work.is_done]
            corrected = cursor.corrected + sum(work.has_changed for work in done)
            cursor = replace(cursor, corrected=corrected)
            if each.copies:
                waiting.append(each)
            elif waiting:  # so that a copy which keeps failing holds no memory for those after it
                waiting[-1].bucket, waiting[-1].after = each.bucket, each.after
            else:
                cursor = replace(cursor, bucket=each.bucket, after=each.after)
        self.cursor, self.ahead = cursor, waiting
        return self.is_listed and not waiting

    def count_queued(self) -> int:
        return sum(len(each.copies) for each in self.ahead)


class Comparisons:
    """Runs the comparison of all buckets beside those of single ones, which take turns."""

    def __init__(
        self,
        local: PrimaryData,
        primary: PrimaryData,
        queue: CopyQueue,
        job: JobHandle,
        clock: Clock,
        get_latest_poll: Callable[[], Moment],
    ) -> None:
        self._local = local
        self._primary = primary
        self._queue = queue
        self._job = job
        self._clock = clock
        self._get_latest_poll = get_latest_poll
        self.running: dict[str, Comparison] = {}

    def start(self, scope: str, cursor: ComparisonCursor, before: Moment) -> Comparison:
        """Starts a comparison, or starts it over: the keys that it has passed may be the changed ones."""
        if scope not in self.running and len(self.running) > MAX_COMPARISONS:
            scope = ALL_BUCKETS
        if (earlier := self.running.get(scope)) and earlier.cursor.is_needed:
            before, cursor = min(before, earlier.before), replace(cursor, is_needed=True)
        is_held = earlier is not None and earlier.is_held
        self.running[scope] = Comparison(scope, cursor, before, is_held)
        return self.running[scope]

    def pop_finished(self) -> list[Comparison]:
        finished = [each for each in self.running.values() if each.advance()]
        return [self.running.pop(each.scope) for each in finished]

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self._run_each(lambda scope: scope == ALL_BUCKETS))
            group.create_task(self._run_each(lambda scope: scope != ALL_BUCKETS))

    async def _run_each(self, is_own: Callable[[str], bool]) -> None:
        while True:
            for each in list(self.running.values()):
                if is_own(each.scope) and not (each.is_held or each.is_listed):
                    try:
                        await self._list_all(each)
                    except HoldfastError as error:
                        each.error = f"Cannot compare the listings: {error}"
                        await self._clock.sleep(_RETRY_S)
            await self._clock.sleep(2 * _WAIT_S)

    async def _list_all(self, each: Comparison) -> None:
        last = each.ahead[-1] if each.ahead else each.cursor
        bucket, after = last.bucket, last.after
        if each.scope != ALL_BUCKETS:
            await self._list_bucket(each, each.scope, after)
            each.is_listed = True
            return
        if bucket:
            await self._list_bucket(each, bucket, after, self._add_bucket(each, bucket))
        position: str | None = bucket
        while position is not None and await self._wait_for_turn(each):
            names, position = await list_bucket_names(self._local, self._primary, position)
            copies = [self._add_bucket(each, name) for name in names]
            for name, copy in zip(names, copies, strict=True):
                await self._list_bucket(each, name, "", copy)
        each.is_listed = True

    async def _list_bucket(
        self, each: Comparison, bucket: str, after: str, copy: Work | None = None
    ) -> None:
        """`copy` is that of the bucket itself."""
        if copy is not None:
            while not (copy.is_done or copy.failures):
                await self._clock.sleep(_WAIT_S)
            each.add_page(bucket, after, 0, [copy])
        while await self._wait_for_turn(each):
            began = self._clock.monotonic()
            async with self._job.step():
                page = await find_differences(self._local, self._primary, bucket, after)
            copies = [self._add(each, Change(bucket, key, ALL_VERSIONS)) for key in page.keys]
            each.add_page(bucket, page.next_after or after, page.compared, copies)
            if each.cursor.is_scheduled:
                took_s = self._clock.monotonic() - began
                await self._clock.sleep(took_s * (1 / _SCHEDULED_SHARE - 1))
            if page.next_after is None:
                return
            after = page.next_after

    def _add(self, each: Comparison, change: Change) -> Work:
        """If the log is complete, it names every deletion. Any other absence at the primary may be a loss."""
        before = each.before if each.cursor.is_needed else self._get_latest_poll()
        return self._queue.add(change, before, may_delete=each.cursor.is_needed)

    def _add_bucket(self, each: Comparison, name: str) -> Work:
        copy = self._add(each, Change(name))
        copy.is_listed_next = True
        return copy

    async def _wait_for_turn(self, each: Comparison) -> bool:
        """Returns False if the comparison was started over."""
        await self._queue.may_run.wait()
        while self.running.get(each.scope) is each and each.count_queued() >= _MAX_QUEUED_KEYS:
            await self._clock.sleep(_WAIT_S)
        return self.running.get(each.scope) is each
