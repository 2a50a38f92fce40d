"""The handle through which a background job uses the scheduler."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Collection, Sequence
from contextlib import AbstractAsyncContextManager, nullcontext

from node.runtime.interfaces import Clock
from node.services.jobs.admission import StepAdmission
from node.services.jobs.catalog import JobSpec
from node.services.jobs.dispatcher import RangeDispatcher
from node.services.jobs.executor import RangeHandler
from node.services.jobs.progress import Progress, ProgressReport
from node.services.jobs.ranges import MAX_UNSAVED_RANGES, RangeRun, RangeSource
from node.services.jobs.step import Step

MAX_REPORTED_RUNS = 64  # per job and node; a node has no more drives


class JobHandle:
    """One job in one process."""

    def __init__(
        self,
        spec: JobSpec,
        clock: Clock,
        admission: StepAdmission,
        dispatcher: RangeDispatcher,
        is_paused: Callable[[], bool],
    ) -> None:
        self.spec = spec
        self._clock = clock
        self._admission = admission
        self._dispatcher = dispatcher
        self._is_paused = is_paused
        self._runs: dict[str, Progress] = {}

    @property
    def paused(self) -> bool:
        """Whether an operator has paused the job, or it waits for a promotion. Loops check this between steps."""
        return self._is_paused()

    @property
    def are_clients_busy(self) -> bool:
        """Whether the client load is above a tenth, so that long steps would show in their latency."""
        return self._admission.compute_spare_limit() < 9

    # ---- steps ----------------------------------------------------------------------------------
    def step(self) -> AbstractAsyncContextManager[None]:
        """Waits until one unit of work may start. Steps must not nest, and deadlines start inside them."""
        if not self.spec.adjustable:
            return nullcontext()
        return Step(lambda: self._admission.admit(self.spec))

    async def run_all[T, R](
        self,
        items: Sequence[T],
        work: Callable[[T], Awaitable[R]],
        *,
        concurrency: int,
        until: float = math.inf,
    ) -> list[R]:
        """Runs `work` on each item as a step, and returns the results in the order in which they finished.

        Items start in order. Those that have not started by `until` (monotonic) or before a pause are skipped. An
        exception cancels the rest.
        """
        results: list[R] = []
        started = claimed = 0

        def may_start() -> bool:
            return self._clock.monotonic() < until and not self.paused

        async def run_items() -> None:
            nonlocal started, claimed
            while claimed < len(items) and may_start():
                claimed += 1
                async with self.step():
                    if may_start():
                        started += 1
                        results.append(await work(items[started - 1]))

        tasks = [asyncio.ensure_future(run_items()) for _ in range(min(concurrency, len(items)))]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()  # if another one failed
        return results

    # ---- ranges ---------------------------------------------------------------------------------
    def handle_ranges(self, handler: RangeHandler) -> None:
        """Registers the function that runs one range in any process. It must be safe to run twice, even at once."""
        self._dispatcher.register_handler(self.spec.name, handler)

    async def run_ranges[Cursor](
        self,
        source: RangeSource[Cursor],
        cursor: Cursor,
        *,
        until: float = math.inf,
        nodes: Collection[str] | None = None,
        max_ranges: int = MAX_UNSAVED_RANGES,
    ) -> bool:
        """Runs the ranges from `cursor` (never None) on `nodes` (by default all) or else here, `max_ranges` at once.

        Returns True after the last range. At `until` or a pause, it lets running ranges end, saves the cursor and
        returns False. An error of the source, or of a range that also failed in this process, is raised after the
        cursor is saved.
        """
        name, dispatcher = self.spec.name, self._dispatcher
        run = RangeRun(
            source,
            cursor,
            clock=self._clock,
            run_range=lambda request: dispatcher.run_range(name, request, nodes),
            count_slots=lambda: min(sum(dispatcher.count_slots(name, nodes).values()), max_ranges),
            is_paused=self._is_paused,
        )
        return await run.run(until)

    # ---- status ---------------------------------------------------------------------------------
    def track(self, subject: str = "", *, total: int | None = None, done: int = 0) -> Progress:
        """Returns the progress of the run on `subject` (a drive, a bucket), which is shown until its `finish`.

        Call it in the coordinating process. `done` applies only to a run that is not tracked yet.
        """
        if subject not in self._runs:
            self._runs[subject] = Progress(
                self._clock, self.spec.name, subject, done, lambda: self._runs.pop(subject, None)
            )
        if total is not None:
            self._runs[subject].total = total
        return self._runs[subject]

    def untrack_all(self, *, keep: Collection[str] = ()) -> None:
        """Stops showing runs, for example because another node has taken them over."""
        self._runs = {subject: run for subject, run in self._runs.items() if subject in keep}

    def build_reports(self) -> list[ProgressReport]:
        """Returns the reports of the runs, blocked ones first."""
        if not self._runs:
            return []
        runs = sorted(self._runs.values(), key=lambda run: not run.blocked)
        return [run.build_report() for run in runs[:MAX_REPORTED_RUNS]]
