"""Records the outgoing calls of simulated nodes, and makes chosen ones hang.

- peer: an RPC method (node.cluster.rpc.methods) whose handler does not respond
- stream: a kind of stream (link, upload, download) whose messages are never received
- drive: a drive operation (node.base.protocol.drive_ops) that gets no response
- cpu: thread pool work that never finishes

`resume` lets all hung calls continue, because a late response must do no harm either.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any
from unittest import mock

from node.cluster.drives.dispatcher import peek_operation_name
from node.cluster.drives.monitored_drive import NO_DRIVE
from node.cluster.rpc.methods import RpcMethod
from tests.sim import world as worlds
from tests.sim.drive import SimDriveProcess
from tests.sim.loop import current_process
from tests.sim.wire import Stream
from tests.sim.world import SimCpu, SimulatedCluster


@dataclass(frozen=True, slots=True, order=True)
class Call:
    """A kind of outgoing call."""

    port: str
    name: str

    def __str__(self) -> str:
        return f"{self.port}:{self.name}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Hang:
    """Selects the calls that hang. `call` None means all calls, and an empty `place` all nodes and drives."""

    call: Call | None
    place: str = ""


class CallInterceptor:
    """Records every call, and holds back those that should hang."""

    def __init__(self) -> None:
        self.seen: dict[Call, set[str]] = {}
        self.hang: Hang | None = None
        self._kept: list[Callable[[], object]] = []

    def should_hang(self, call: Call, place: str) -> bool:
        self.seen.setdefault(call, set()).add(place)
        now = self.hang
        return now is not None and now.call in (None, call) and now.place in ("", place)

    def hold_call(self, proceed: Callable[[], object]) -> None:
        self._kept.append(proceed)

    def resume(self) -> None:
        """Ends the hang and runs all held calls."""
        self.hang = None
        kept, self._kept = self._kept, []
        for proceed in kept:
            proceed()

    def listen(self, world: SimulatedCluster, number: int) -> None:
        """Wraps a node's RPC handlers. Must be repeated after each restart."""
        node = world.boxes[number].node
        assert node is not None
        handlers = node.core.inbound.handlers
        for method, handler in list(handlers.items()):
            handlers[method] = functools.partial(
                self._handled, node.core.settings.node, method, handler
            )

    def _handled(
        self, place: str, method: RpcMethod, handler: Any, context: Any, payload: bytes
    ) -> Any:
        if not self.should_hang(Call("peer", method.name), place):
            return handler(context, payload)
        answer: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        proc = current_process()
        assert proc is not None

        async def late() -> None:
            response = handler(context, payload)
            result = response if isinstance(response, bytes) else await response
            if not answer.done():
                answer.set_result(result)

        self.hold_call(lambda: proc.spawn(_quiet(late())))
        return answer


async def _quiet(work: Any) -> None:
    with contextlib.suppress(Exception):  # the caller has given up
        await work


@contextlib.contextmanager
def intercept_calls() -> Iterator[CallInterceptor]:
    """Intercepts the drive, stream and CPU calls of all nodes. RPC methods also need `listen`."""
    found = CallInterceptor()
    send, transmit, run = SimDriveProcess.send, Stream.transmit, SimCpu.run

    def drive_send(self: SimDriveProcess, frame: bytes, answered: Any) -> None:
        call = Call("drive", peek_operation_name(frame[len(NO_DRIVE) :]) or "?")
        if not found.should_hang(call, self.drive.path):
            send(self, frame, answered)
            return
        self._next_call += 1
        self._calls[-self._next_call] = answered  # fails if the process ends

        def late(number: int = -self._next_call) -> None:
            if self._calls.pop(number, None) is not None:
                send(self, frame, answered)

        found.hold_call(late)

    def stream_transmit(self: Stream, what: str, data: bytes) -> None:
        target = self._connection.ends(self._forward)[1]
        if not found.should_hang(Call("stream", self._kind), target):
            transmit(self, what, data)
            return
        found.hold_call(lambda: transmit(self, what, data))

    async def cpu_run(self: SimCpu, work: Callable[..., Any], *arguments: object) -> Any:
        name = getattr(work, "__name__", type(work).__name__)
        proc = current_process()
        if found.should_hang(Call("cpu", name), proc.name if proc is not None else ""):
            done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
            found.hold_call(lambda: done.done() or done.set_result(None))
            await done
        return await run(self, work, *arguments)

    with (
        mock.patch.object(SimDriveProcess, "send", drive_send),
        mock.patch.object(Stream, "transmit", stream_transmit),
        mock.patch.object(worlds.SimCpu, "run", cpu_run),
    ):
        yield found
