"""Passes the calls for a job's key range to one process of the node, however workers come and go meanwhile."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from node.app.workers.messages import MessageType
from node.app.workers.worker_slot import WorkerSlot
from node.runtime.interfaces import Clock
from node.services.jobs.executor import ABANDON_AFTER_S, RangeState, decode_reply

Executor = Callable[[bytes], Awaitable[bytes]]


class RangeRouter:
    """A range runs in the worker that its id selects or, if that is not serving, in the main process."""

    def __init__(self, slots: Sequence[WorkerSlot], clock: Clock, run_here: Executor) -> None:
        self._slots, self._clock, self._run_here = slots, clock, run_here
        self._running: dict[int, tuple[Executor, float]] = {}  # with the time of the last call

    async def handle_call(self, range_id: int, payload: bytes) -> bytes:
        self._forget_abandoned()
        known = self._running.get(range_id)
        execute = known[0] if known else self._choose_process(range_id)
        self._running[range_id] = execute, self._clock.monotonic()
        reply = await execute(payload)
        if decode_reply(reply).state is not RangeState.RUNNING:
            self._running.pop(range_id, None)
        return reply

    def count_running(self) -> int:
        self._forget_abandoned()
        return len(self._running)

    def _choose_process(self, range_id: int) -> Executor:
        slot = self._slots[range_id % len(self._slots)]
        if slot.process is None or not slot.is_serving:
            return self._run_here
        return partial(slot.process.channel.request, MessageType.RANGE)

    def _forget_abandoned(self) -> None:
        oldest = self._clock.monotonic() - ABANDON_AFTER_S
        self._running = {key: each for key, each in self._running.items() if each[1] > oldest}
