"""`mc admin service restart`: every node ends and starts anew, one after another, so that the cluster goes on.

The protocol answers at once and its clients look on by themselves, so that is work in the background of one node. It
restarts itself last; if it ends before, for whatever reason, the nodes that are left stay as they are.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Any

from node import limits
from node.admin_api.models import Standing
from node.admin_api.ports import ClusterView
from node.errors import CodedError, HoldfastError
from node.runtime.ports import Clock

_REQUEST_TIMEOUT_S = 5.0


class RollingRestart:
    def __init__(self, view: ClusterView, clock: Clock, log: Any) -> None:
        self._view = view
        self._clock = clock
        self._log = log
        self.work: asyncio.Task[None] | None = None

    async def begin(self, names: tuple[str, ...], *, deadline: float) -> None:
        """Of these nodes, in this order. CodedError where the cluster cannot spare the first one now."""
        if self.work is not None and not self.work.done():
            raise CodedError("OperationAborted", "the nodes are being restarted already")
        # Who restarts a cluster of one node wants just that.
        before = await self._view.end_node(
            names[0], anew=True, force=len(names) == 1, deadline=deadline
        )
        self.work = asyncio.create_task(self._restart(names, before))

    async def _restart(self, names: tuple[str, ...], before: Standing) -> None:
        for number, name in enumerate(names):
            try:
                if number:
                    await self._until_repaired()
                    before = await self._end(name)
                self._log.info("a node restarts", node=name)
                await self._until_back(name, before.incarnation)
            except HoldfastError as error:
                self._log.error(
                    "the restart of all nodes has stopped", reason=str(error), left=names[number:]
                )
                return

    async def _end(self, name: str) -> Standing:
        """One that cannot be spared now may be in a while."""
        end = self._clock.monotonic() + limits.NODE_RETURN_S
        while True:
            try:
                return await self._view.end_node(
                    name, anew=True, force=False, deadline=self._soon()
                )
            except HoldfastError:
                await self._wait(end)

    async def _until_back(self, name: str, incarnation: int) -> None:
        """Until it takes writes again."""
        end = self._clock.monotonic() + limits.NODE_RETURN_S
        while True:
            await self._wait(end)
            with suppress(HoldfastError):  # it is on its way
                now = await self._view.standing(name, deadline=self._soon())
                if now.incarnation != incarnation and now.takes_writes:
                    return

    async def _until_repaired(self) -> None:
        """What was written while a node was away lacks its shards: the next must not go before they are there."""
        back = self._clock.monotonic()
        while True:
            await self._wait(back + limits.NODE_RETURN_S)
            since_s, repair = self._clock.monotonic() - back, self._view.repair()
            if since_s >= limits.REPAIR_SEEN_S and (
                not repair.queue or repair.oldest_s + limits.REPAIR_RUN_S < since_s
            ):
                return

    def _soon(self) -> float:
        return self._clock.monotonic() + _REQUEST_TIMEOUT_S

    async def _wait(self, end: float) -> None:
        if self._clock.monotonic() >= end:
            raise CodedError("OperationAborted", "a step took too long")
        await self._clock.sleep(limits.NODE_LOOK_S)
