"""Lets the drives of a node share the steps of a job whose work is done by each drive on its own."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator

from node.services.jobs.job import JobHandle


class DriveSteps:
    """Admits all waiting drives with one step, so that each gets the job's share however many drives there are.

    The step lasts as long as the work of the drive that waited first.
    """

    def __init__(self, job: JobHandle) -> None:
        self._job = job
        self._admitted: asyncio.Event | None = None  # exists while a drive waits for a step

    @contextlib.asynccontextmanager
    async def step(self) -> AsyncIterator[None]:
        async with contextlib.AsyncExitStack() as stack:
            if self._admitted is not None:
                await self._admitted.wait()
            else:
                admitted = self._admitted = asyncio.Event()
                try:
                    await stack.enter_async_context(self._job.step())
                finally:
                    self._admitted = None
                    admitted.set()
            yield
