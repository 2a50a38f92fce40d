"""Implements `mc admin service restart`: restarts the nodes one at a time, so that the cluster stays available.

The protocol responds immediately and clients then poll, so one node runs the restart in the background. That node
restarts last. If it stops earlier, the remaining nodes are not restarted.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress

from node.api.admin.interfaces import ClusterView, NodeControl
from node.api.admin.models import NodeReadiness
from node.base import limits
from node.base.errors import CodedError, HoldfastError
from node.runtime.interfaces import Clock
from node.runtime.observe.log import Log

_REQUEST_TIMEOUT_S = 5.0


class RollingRestart:
    def __init__(self, view: ClusterView, nodes: NodeControl, clock: Clock, log: Log) -> None:
        self._view = view
        self._nodes = nodes
        self._clock = clock
        self._log = log
        self.work: asyncio.Task[None] | None = None

    async def start(self, names: tuple[str, ...], *, deadline: float) -> None:
        """Starts restarting the nodes in order. Raises CodedError if the first one cannot be stopped safely."""
        if self.work is not None and not self.work.done():
            raise CodedError("OperationAborted", "a rolling restart is already in progress")
        # A single-node cluster cannot stay available, so its restart is forced.
        before = await self._nodes.stop_node(
            names[0], restart=True, force=len(names) == 1, deadline=deadline
        )
        self.work = asyncio.create_task(self._restart_all(names, before))

    async def _restart_all(self, names: tuple[str, ...], before: NodeReadiness) -> None:
        for number, name in enumerate(names):
            try:
                if number:
                    await self._wait_for_repair()
                    before = await self._restart_node(name)
                self._log.info("node restarting", node=name)
                await self._wait_until_ready(name, before.incarnation)
            except HoldfastError as error:
                self._log.error("rolling restart aborted", reason=str(error), left=names[number:])
                return

    async def _restart_node(self, name: str) -> NodeReadiness:
        """Restarts a node, retrying until it can be stopped safely."""
        end = self._clock.monotonic() + limits.NODE_RESTART_TIMEOUT_S
        while True:
            try:
                return await self._nodes.stop_node(
                    name, restart=True, force=False, deadline=self._new_deadline()
                )
            except HoldfastError:
                await self._sleep_or_raise_timeout(end)

    async def _wait_until_ready(self, name: str, incarnation: int) -> None:
        end = self._clock.monotonic() + limits.NODE_RESTART_TIMEOUT_S
        while True:
            await self._sleep_or_raise_timeout(end)
            with suppress(HoldfastError):  # the node is still starting
                now = await self._nodes.fetch_readiness(name, deadline=self._new_deadline())
                if now.incarnation != incarnation and now.takes_writes:
                    return

    async def _wait_for_repair(self) -> None:
        """Waits until the writes that a node missed have been repaired, so that the next node can be stopped."""
        back = self._clock.monotonic()
        while True:
            await self._sleep_or_raise_timeout(back + limits.NODE_RESTART_TIMEOUT_S)
            since_s, repair = self._clock.monotonic() - back, self._view.repair_status()
            oldest_s = repair.oldest_repairable_s
            if since_s >= limits.REPAIR_STATUS_DELAY_S and (
                not repair.queue or oldest_s + limits.REPAIR_RUN_S < since_s
            ):
                return

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + _REQUEST_TIMEOUT_S

    async def _sleep_or_raise_timeout(self, end: float) -> None:
        if self._clock.monotonic() >= end:
            raise CodedError("OperationAborted", "a step of the rolling restart timed out")
        await self._clock.sleep(limits.NODE_POLL_INTERVAL_S)
