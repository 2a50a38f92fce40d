"""The simulated network: connections, streams and heartbeats, with delays and partitions.

A connection delivers messages in order. While a direction is blocked or its target has no power, messages queue,
and they are delivered when the path is free again. A power-off sends no notification. A connection breaks after
`KEEPALIVE_S` without a response, or immediately if it reaches a new process. A frozen process receives its messages
when it thaws. Streams end, abort and cancel their handlers as in node.cluster.rpc.transport.grpc_transport.
"""

from __future__ import annotations

import asyncio
import collections
import contextlib
import contextvars
import random
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from node.base.errors import HoldfastError, TargetFailed
from node.base.limits import KEEPALIVE_INTERVAL_S, SLOWEST_PEER_S
from node.cluster.rpc.transport.grpc_heartbeats import HEARTBEATS_IN_FLIGHT, TRIAL_TIMEOUT_S
from tests.sim.loop import SimProcess
from tests.sim.uplink import Uplink

Accept = Callable[[str, Any], Awaitable[None]]
Beat = Callable[[bytes], bytes]

KEEPALIVE_S = KEEPALIVE_INTERVAL_S + SLOWEST_PEER_S
_CONNECT_S = 20.0
_NOWHERE = "nowhere"  # the host behind every unassigned address, which never has power
_WATCH_S = 1.0
_WINDOW = 4  # messages in flight per stream


@dataclass(eq=False, slots=True)
class Host:
    """A machine on the network, and the process that listens on it, if any."""

    name: str
    powered: bool = True
    proc: SimProcess | None = None
    accept: Accept | None = None
    beat: Beat | None = None
    data_ports: dict[int, tuple[SimProcess, Accept]] = field(default_factory=dict)
    last_port: int = 40_000

    def find_listener(self, port: int) -> tuple[SimProcess | None, Accept | None]:
        """Port 0 is the peer port."""
        return self.data_ports.get(port, (None, None)) if port else (self.proc, self.accept)


class Network:
    """All hosts and their links. `cut` holds the blocked (source, target) pairs, and `clog` their extra delays."""

    def __init__(self, names: Sequence[str], rng: random.Random) -> None:
        self.rng = rng
        self.hosts = {_NOWHERE: Host(_NOWHERE, powered=False)}
        self.addresses: dict[str, str] = {}  # by host name, which never changes
        self.cut: set[tuple[str, str]] = set()
        self.clog: dict[tuple[str, str], float] = {}
        self.messages = 0
        self.on_message: Callable[[str, str], None] = lambda source, target: None
        self._connections: dict[Connection, None] = {}
        self.context = contextvars.copy_context()  # a message in flight belongs to no process
        self.uplinks: dict[str, Uplink] = {}
        for name in names:
            self.add_host(name)

    def add_host(self, name: str) -> None:
        self.hosts[name], self.uplinks[name] = Host(name), Uplink(self.context)
        self.addresses[name] = name

    def find_host(self, address: str) -> str:
        return next((name for name, at in self.addresses.items() if at == address), _NOWHERE)

    def latency_s(self, source: str, target: str) -> float:
        return self.rng.uniform(0.00008, 0.0012) + self.clog.get((source, target), 0.0)

    def is_reachable(self, source: str, target: str) -> bool:
        return (source, target) not in self.cut and self.hosts[target].powered

    def sent(self, source: str, target: str) -> None:
        self.messages += 1
        self.on_message(source, target)

    def block(self, source: str, target: str) -> None:
        self.cut.add((source, target))

    def unblock(self, source: str, target: str) -> None:
        self.cut.discard((source, target))
        self.flush()

    def flush(self) -> None:
        """Delivers the queued messages whose path is now free."""
        for connection in list(self._connections):
            connection.flush()

    def drop_connections(self, first: str, second: str) -> int:
        """Resets all connections between two hosts, and returns their number."""
        count = 0
        for connection in list(self._connections):
            if {connection.source, connection.target} == {first, second}:
                connection.break_both("connection reset")
                count += 1
        return count

    def process_ended(self, proc: SimProcess) -> None:
        """Resets the connections of a process that ended on a running machine."""
        for connection in list(self._connections):
            connection.end_gone(proc)

    def start(self, proc: SimProcess) -> None:
        """Starts the keepalive checks in the simulator's own process."""
        proc.after(_WATCH_S, self._watch, proc)

    def _watch(self, proc: SimProcess) -> None:
        now = asyncio.get_running_loop().time()
        for connection in list(self._connections):
            connection.keep_alive(now)
        proc.after(_WATCH_S, self._watch, proc)

    def add(self, connection: Connection) -> None:
        self._connections[connection] = None

    def forget(self, connection: Connection) -> None:
        self._connections.pop(connection, None)


class Connection:
    """Implements both ends of `node.runtime.interfaces.PeerConnection`."""

    def __init__(
        self, network: Network, caller: SimProcess, source: str, target: str, port: int
    ) -> None:
        self.network, self.caller = network, caller
        self.source, self.target, self.port = source, target, port
        self.callee: SimProcess | None = None  # known when the first message has arrived
        self.open_ = True
        self.streams: list[tuple[Stream, Stream]] = []
        self._backlog: dict[bool, collections.deque[Callable[[], None]]] = {
            True: collections.deque(),
            False: collections.deque(),
        }
        self._last: dict[bool, float] = {True: 0.0, False: 0.0}
        self._silent_since: float | None = None
        self._began = asyncio.get_running_loop().time()
        network.add(self)

    def open(self, kind: str) -> Stream:
        ours = Stream(self, forward=True, kind=kind)
        theirs = Stream(self, forward=False, kind=kind)
        ours.other, theirs.other = theirs, ours
        if len(self.streams) >= 64:
            self.streams = [pair for pair in self.streams if not pair[0].over]
        self.streams.append((ours, theirs))
        if not self.open_:
            ours.fail("the connection is closed")
        return ours

    def close(self) -> None:
        if self.open_:
            for ours, _ in self.streams:
                ours.abort()
            self.open_ = False
            self.network.forget(self)

    def check_usable(self) -> bool:
        return True

    def transmit(self, forward: bool, size: int, arrive: Callable[[], None]) -> None:
        """Calls `arrive` in the process at the other end, in order, unless that process has ended."""
        sender = self.caller if forward else self.callee
        if not self.open_ or sender is None or not sender.alive:
            return
        source, target = self.ends(forward)
        self.network.sent(source, target)

        def leave() -> None:
            if sender.alive:
                self._backlog[forward].append(arrive)
                self.flush_way(forward)

        self.network.uplinks[source].send((self, forward), size, leave)

    def ends(self, forward: bool) -> tuple[str, str]:
        return (self.source, self.target) if forward else (self.target, self.source)

    def flush(self) -> None:
        self.flush_way(True)
        self.flush_way(False)

    def flush_way(self, forward: bool) -> None:
        source, target = self.ends(forward)
        backlog = self._backlog[forward]
        if not backlog or not self.network.is_reachable(source, target):
            return
        loop = asyncio.get_running_loop()
        host = self.network.hosts[target]
        while backlog:
            soonest = loop.time() + self.network.latency_s(source, target)
            at = max(soonest, self._last[forward] + 1e-6)  # never overtakes the previous message
            self._last[forward] = at
            work = backlog.popleft()
            loop.call_at(at, self._arrived, forward, host, work, context=self.network.context)

    def _arrived(self, forward: bool, host: Host, arrive: Callable[[], None]) -> None:
        """Passes a message that reached the machine to its process."""
        if not self.open_:
            return
        if not host.powered:
            self._backlog[forward].append(arrive)  # retransmitted until the host responds
            return
        if forward and self.callee is None:
            proc, _ = host.find_listener(self.port)
            if proc is None or not proc.alive:
                self._refused("connection refused")
                return
            self.callee = proc
        receiver = self.callee if forward else self.caller
        assert receiver is not None
        if not receiver.alive:
            self._refused("connection reset")
            return
        receiver.soon(arrive)

    def _refused(self, why: str) -> None:
        """Resets a connection that the machine does not know."""
        self.break_both(why)

    def break_both(self, why: str) -> None:
        if not self.open_:
            return
        self.open_ = False
        self.network.forget(self)
        for ours, theirs in self.streams:
            if self.caller.alive:
                self.caller.soon(ours.fail, why)
            if self.callee is not None and self.callee.alive:
                self.callee.soon(theirs.caller_gone)

    def end_gone(self, proc: SimProcess) -> None:
        if proc is self.caller or proc is self.callee:
            self.break_both("connection reset")

    def keep_alive(self, now: float) -> None:
        if self.callee is None:
            if now - self._began > _CONNECT_S:
                self.break_both("no connection")
            return
        there, back = self.ends(True), self.ends(False)
        answers = (
            self.network.is_reachable(*there)
            and self.network.is_reachable(*back)
            and not self.caller.frozen
            and not self.callee.frozen
            and self.caller.alive
            and self.callee.alive
        )
        if answers:
            self._silent_since = None
        elif self._silent_since is None:
            self._silent_since = now
        elif now - self._silent_since >= KEEPALIVE_S:
            self.break_both("keepalive: the peer does not answer")


class Stream:
    """Implements one end of `node.runtime.interfaces.PeerStream`."""

    def __init__(self, connection: Connection, *, forward: bool, kind: str) -> None:
        self._connection = connection
        self._forward = forward  # the end that dialled
        self._kind = kind
        self.other: Stream | None = None
        self._begun = False
        self._broken: TargetFailed | None = None
        self._inbox: collections.deque[bytes | None] = collections.deque()
        self._reader: asyncio.Future[None] | None = None
        self._writer: asyncio.Future[None] | None = None
        self._window = _WINDOW
        self._handler: asyncio.Task[None] | None = None
        self.aborted = False
        self._over = False

    @property
    def over(self) -> bool:
        return self._broken is not None or self._over

    async def send(self, message: bytes) -> None:
        try:
            while self._window <= 0 and self._broken is None:
                self._writer = asyncio.get_running_loop().create_future()
                await self._writer
        except asyncio.CancelledError:
            self._cancelled()
            raise
        if self._broken is not None:
            raise TargetFailed(str(self._broken))
        self._window -= 1
        self.transmit("message", bytes(message))

    async def receive(self) -> bytes | None:
        self._begin()
        try:
            while not self._inbox and self._broken is None and not self._over:
                self._reader = asyncio.get_running_loop().create_future()
                await self._reader
        except asyncio.CancelledError:
            self._cancelled()
            raise
        if self._inbox:
            message = self._inbox.popleft()
            if message is None:
                self._over = True
            else:
                self.transmit("window", b"")
            return message
        if self._broken is not None and (self._forward or self.aborted):
            raise TargetFailed(str(self._broken))
        return None

    def mark_authenticated(self) -> None:
        """The simulated network has no limits to lift."""

    async def half_close(self) -> None:
        if self._broken is not None:
            raise TargetFailed(str(self._broken))
        if self._forward:
            self.transmit("end", b"")

    def abort(self) -> None:
        if self._broken is not None:
            return
        self.aborted = True
        self.fail("stream aborted")
        if self._forward:
            self.transmit("gone", b"")
        elif self._handler is not None and not self._handler.done():
            self._handler.cancel()

    def _cancelled(self) -> None:
        """A cancelled read or write cancels the call."""
        if self._forward:
            self.abort()

    def _begin(self) -> None:
        if self._forward and not self._begun:
            self._begun = True
            self.transmit("open", b"")

    def transmit(self, what: str, data: bytes) -> None:
        if what != "open":
            self._begin()
        other = self.other
        assert other is not None
        self._connection.transmit(self._forward, len(data), lambda: other.arrived(what, data))

    def arrived(self, what: str, data: bytes) -> None:
        """Handles a message from the other end."""
        if what == "open":
            self._serve()
        elif what == "message":
            if self._broken is None:
                self._inbox.append(data)
                self._wake()
        elif what == "window":
            self._window += 1
            self._wake()
        elif what == "end":
            self._inbox.append(None)
            self._wake()
        elif what == "gone":
            self.caller_gone()
        elif what == "failed":
            self.fail(data.decode())

    def _wake(self) -> None:
        for waiting in (self._reader, self._writer):
            if waiting is not None and not waiting.done():
                waiting.set_result(None)

    def fail(self, why: str) -> None:
        if self._broken is None:
            self._broken = TargetFailed(why)
            self._wake()

    def caller_gone(self) -> None:
        """Ends the listening side's reads, then cancels its handler."""
        if self._broken is not None:
            return
        self.fail("the caller is gone")
        if self._handler is not None and not self._handler.done():
            asyncio.get_running_loop().call_soon(self._handler.cancel)

    def _serve(self) -> None:
        connection = self._connection
        host = connection.network.hosts[connection.target]
        _, accept = host.find_listener(connection.port)
        if accept is None:
            self.transmit("failed", b"UNAVAILABLE")
            return
        self._handler = asyncio.get_running_loop().create_task(self._handle(accept))

    async def _handle(self, accept: Accept) -> None:
        try:
            await accept(self._kind, self)
        except HoldfastError as error:
            self.transmit("failed", f"ABORTED: {type(error).__name__}: {error}".encode())
        except asyncio.CancelledError:
            self.transmit("failed", b"ABORTED: closed by the other side")
        else:
            self.transmit("end", b"")
        finally:
            if self._broken is None:
                self._broken = TargetFailed("the handler has ended")


class SimWire:
    """Implements `node.runtime.interfaces.PeerTransport` for one process."""

    def __init__(self, network: Network, proc: SimProcess, name: str) -> None:
        self._network, self._life, self._name = network, proc, name

    def dial(self, address: str, lane: str) -> Connection:
        return self.dial_data_port(address, 0)

    def dial_data_port(self, address: str, port: int) -> Connection:
        target = self._network.find_host(address)
        return Connection(self._network, self._life, self._name, target, port)

    async def probe(self, address: str, message: bytes) -> bytes:
        with contextlib.closing(self.dial(address, "heartbeat")) as connection:
            stream = connection.open("probe")
            await stream.send(message)
            return await stream.receive() or b""


class SimDataServer:
    """Implements `node.app.machine.DataListener`."""

    def __init__(self, network: Network, proc: SimProcess, name: str, accept: Accept) -> None:
        self._host, self._listener, self._port = network.hosts[name], (proc, accept), 0

    async def start(self, _host: str, port: int) -> int:
        host = self._host
        host.last_port += 1
        self._port = port or host.last_port
        host.data_ports = {at: each for at, each in host.data_ports.items() if each[0].alive}
        host.data_ports[self._port] = self._listener
        return self._port

    async def stop(self) -> None:
        self._host.data_ports.pop(self._port, None)


class SimPeerServer:
    """Implements `node.app.machine.PeerListener`."""

    def __init__(
        self, network: Network, proc: SimProcess, name: str, accept: Accept, beat: Beat
    ) -> None:
        self._host = network.hosts[name]
        self._life, self._accept, self._beat = proc, accept, beat
        self._data_server = SimDataServer(network, proc, name, accept)
        self.data_port = 0

    async def start(self, host: str, port: int, data_port: int | None) -> int:
        if data_port is not None:
            self.data_port = await self._data_server.start(host, data_port)
        self._host.proc, self._host.accept, self._host.beat = self._life, self._serve, self._beat
        return port

    async def _serve(self, kind: str, stream: Stream) -> None:
        if kind == "probe":
            await stream.send(self._beat(await stream.receive() or b""))
        else:
            await self._accept(kind, stream)

    async def stop(self, _grace_s: float = 0.0) -> None:
        await self._data_server.stop()
        if self._host.proc is self._life:
            self._host.proc = self._host.accept = self._host.beat = None


@dataclass(eq=False, slots=True)
class SimHeartbeatSender:
    """Implements `node.runtime.interfaces.HeartbeatSender`. Heartbeats on a blocked path are lost."""

    network: Network
    proc: SimProcess
    name: str
    _stopped: bool = False
    _unanswered: dict[str, list[float]] = field(default_factory=dict)  # send times, by peer
    _make: Callable[[str], bytes] | None = None
    _answered: Callable[[str, bytes, float], None] | None = None

    def start(
        self,
        get_addresses: Callable[[], Mapping[str, str]],
        interval_s: float,
        make: Callable[[str], bytes],
        answered: Callable[[str, bytes, float], None],
    ) -> None:
        self._make, self._answered = make, answered
        self._every(get_addresses, interval_s)

    def _every(self, get_addresses: Callable[[], Mapping[str, str]], interval_s: float) -> None:
        if self._stopped:
            return
        for node, address in get_addresses().items():
            self._send(node, self.network.find_host(address))
        self.proc.after(interval_s, self._every, get_addresses, interval_s)

    def _send(self, node: str, peer: str) -> None:
        if self._make is None or self._stopped:
            return
        beat, loop = self._make(node), asyncio.get_running_loop()
        if not beat:
            return
        sent_at, network = loop.time(), self.network
        # As in node.cluster.rpc.transport.grpc_heartbeats, a stalled connection leaves only short trials of new ones.
        waiting = self._unanswered.setdefault(peer, [])
        waiting[:] = [at for at in waiting if sent_at - at <= SLOWEST_PEER_S]
        is_trial = len(waiting) >= HEARTBEATS_IN_FLIGHT
        timeout_s = TRIAL_TIMEOUT_S if is_trial else SLOWEST_PEER_S
        if not is_trial:
            waiting.append(sent_at)
        network.sent(self.name, peer)
        if not self.proc.alive or not network.is_reachable(self.name, peer):
            return

        def arrive() -> None:
            host = network.hosts[peer]
            if host.powered and host.proc is not None and host.proc.alive:
                host.proc.soon(receive, host)

        def receive(host: Host) -> None:
            if host.beat is None or loop.time() - sent_at > timeout_s:
                return
            try:
                answer = host.beat(beat)
            except HoldfastError:
                return
            network.uplinks[peer].send((peer, self.name), len(answer), lambda: respond(answer))

        def respond(answer: bytes) -> None:
            if network.is_reachable(peer, self.name):
                self.proc.after(network.latency_s(peer, self.name), back, answer)

        def back(answer: bytes) -> None:
            rtt_s = loop.time() - sent_at
            if not self._stopped and rtt_s <= timeout_s and self._answered is not None:
                waiting[:] = [at for at in waiting if at > sent_at]
                self._answered(node, answer, rtt_s)

        def leave() -> None:
            loop.call_later(network.latency_s(self.name, peer), arrive, context=network.context)

        network.uplinks[self.name].send((self.name, peer), len(beat), leave)

    def stop(self) -> None:
        self._stopped = True
