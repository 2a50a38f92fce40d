"""Runs key ranges on behalf of the node that coordinates a job.

A range can take longer than any call may, so the coordinator starts it and then polls. A range that is no longer
polled is cancelled, because its coordinator has lost power or given it to another node.
"""

from __future__ import annotations

import asyncio
import enum
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import msgspec

from node.base.errors import HoldfastError
from node.runtime.observe.log import Log

POLL_WAIT_S = 1.0  # for which a call waits for the result
ABANDON_AFTER_S = 15.0
MAX_RUNNING_RANGES = 1024  # per process and job

RangeHandler = Callable[[bytes], Awaitable[bytes]]


class RangeState(enum.IntEnum):
    RUNNING = 0
    DONE = 1
    FAILED = 2


class RangeCall(msgspec.Struct, array_like=True, frozen=True):
    """Starts the range `range_id` of a job or, without a `request`, polls it. Returns RangeReply."""

    job: str
    range_id: int
    request: bytes | None = None


class RangeReply(msgspec.Struct, array_like=True, frozen=True):
    state: RangeState
    result: bytes = b""
    error: str = ""


encode = msgspec.msgpack.Encoder().encode
decode_call = msgspec.msgpack.Decoder(RangeCall).decode
decode_reply = msgspec.msgpack.Decoder(RangeReply).decode


@dataclass(slots=True)
class _RunningRange:
    job: str
    task: asyncio.Task[RangeReply]
    timer: asyncio.TimerHandle | None = None


class RangeExecutor:
    """Runs ranges in this process, with the handler of each job in `handlers`."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self.handlers: dict[str, RangeHandler] = {}
        self._running: dict[int, _RunningRange] = {}
        self._counts: Counter[str] = Counter()  # by job

    async def handle_call(self, payload: bytes) -> bytes:
        call = decode_call(payload)
        running = self._running.get(call.range_id)
        if running is None:
            if refusal := self._find_refusal(call):
                return encode(RangeReply(RangeState.FAILED, error=refusal))
            running = _RunningRange(call.job, asyncio.ensure_future(self._run_handler(call)))
            self._running[call.range_id] = running
            self._counts[call.job] += 1
        if running.timer is not None:
            running.timer.cancel()
        loop = asyncio.get_running_loop()
        running.timer = loop.call_later(ABANDON_AFTER_S, self._drop_range, call.range_id)
        await asyncio.wait([running.task], timeout=POLL_WAIT_S)
        if not running.task.done():
            return encode(RangeReply(RangeState.RUNNING))
        self._drop_range(call.range_id)
        if running.task.cancelled():
            return encode(RangeReply(RangeState.FAILED, error="the range was cancelled"))
        return encode(running.task.result())

    async def stop(self) -> None:
        tasks = [running.task for running in self._running.values()]
        for range_id in list(self._running):
            self._drop_range(range_id)
        await asyncio.gather(*tasks, return_exceptions=True)

    def _find_refusal(self, call: RangeCall) -> str:
        if call.request is None:
            return "the range is unknown, because the process restarted"
        if call.job not in self.handlers:
            return f"this version does not run ranges of the job {call.job}"
        return "too many ranges are running" if self._counts[call.job] >= MAX_RUNNING_RANGES else ""

    async def _run_handler(self, call: RangeCall) -> RangeReply:
        assert call.request is not None
        try:
            return RangeReply(RangeState.DONE, await self.handlers[call.job](call.request))
        except HoldfastError as error:
            return RangeReply(RangeState.FAILED, error=str(error))
        except Exception as error:
            self._log.exception("job failed unexpectedly", job=call.job)
            return RangeReply(RangeState.FAILED, error=repr(error))

    def _drop_range(self, range_id: int) -> None:
        if (running := self._running.pop(range_id, None)) is not None:
            self._counts[running.job] -= 1
            running.task.cancel()
            if running.timer is not None:
                running.timer.cancel()
