"""Tests a peer link over a fake wire on virtual time: dialling, backoff, redialling and queue overflow."""

from __future__ import annotations

import asyncio

import pytest

from node.base import limits
from node.base.errors import HoldfastError, Shed, TargetFailed
from node.cluster.rpc.auth import ClusterKeys, IncarnationTable
from node.cluster.rpc.link import LinkState, NodeCredentials, PeerLink
from node.cluster.rpc.methods import Lane, RpcMethod
from node.runtime.system.shielding import shield
from tests.fakes.virtual_time import LoopClock, run_virtual
from tests.unit.runtime.guard.guard_harness import NoJitterRng

CLOCK = LoopClock()


class FakeStream:
    """Records sent messages and never responds. Fails once it is aborted."""

    def __init__(self) -> None:
        self.sent: list[bytes] = []
        self.broken: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    async def send(self, message: bytes) -> None:
        if self.broken.done():
            raise TargetFailed("broken")
        self.sent.append(message)

    async def receive(self) -> bytes | None:
        await shield(self.broken)
        raise TargetFailed("broken")

    async def half_close(self) -> None:
        pass

    def abort(self) -> None:
        if not self.broken.done():
            self.broken.set_result(None)


class FakeWire:
    """Records when it is dialled. If `refuses` is set, connections fail immediately, as with a closed port."""

    def __init__(self, *, refuses: bool) -> None:
        self.refuses = refuses
        self.dialled: list[float] = []
        self.streams: list[FakeStream] = []
        self.closed = 0
        self._began = CLOCK.monotonic()

    def dial(self, peer: str, lane: str) -> FakeWire:
        self.dialled.append(round(CLOCK.monotonic() - self._began, 3))
        return self

    def open(self, kind: str) -> FakeStream:
        stream = FakeStream()
        self.streams.append(stream)
        if self.refuses:
            stream.abort()
        return stream

    def close(self) -> None:
        self.closed += 1


def make_link(wire: FakeWire, lost: list[str] | None = None) -> PeerLink:
    def on_lost(_link: PeerLink, error: HoldfastError) -> None:
        if lost is not None:
            lost.append(str(error))

    return PeerLink(
        "n2:9002",
        Lane.FAST,
        me=NodeCredentials(node="n1:9002", incarnation=1, keys=ClusterKeys(b"secret")),
        wire=wire,
        incarnations=IncarnationTable(),
        clock=CLOCK,
        rng=NoJitterRng(),
        on_ready=lambda _link: None,
        on_lost=on_lost,
    )


def test_reconnect_backoff_grows_to_a_second() -> None:
    async def scenario() -> None:
        wire = FakeWire(refuses=True)
        lost: list[str] = []
        link = make_link(wire, lost)
        link.start()
        await asyncio.sleep(5.0)
        gaps = [round(b - a, 3) for a, b in zip(wire.dialled, wire.dialled[1:], strict=False)]
        # Without jitter, each delay is at its minimum: four fifths of 0.1, 0.2, 0.4, 0.8, 1, 1 ...
        assert gaps[:6] == [0.08, 0.16, 0.32, 0.64, 0.8, 0.8]
        assert len(lost) == len(wire.dialled) == wire.closed
        await link.stop()

    run_virtual(scenario())


def test_call_fails_fast_during_backoff_and_a_kick_reconnects() -> None:
    async def scenario() -> None:
        wire = FakeWire(refuses=True)
        link = make_link(wire)
        link.start()
        await asyncio.sleep(3.0)
        assert link.state is LinkState.PAUSING
        attempts = len(wire.dialled)
        began = CLOCK.monotonic()
        with pytest.raises(TargetFailed):
            await link.submit_call(RpcMethod.DRIVE_OPS, b"", began + 5, "")
        link.end_reconnect_backoff()
        await asyncio.sleep(0)
        await asyncio.sleep(0)
        assert len(wire.dialled) == attempts + 1 and CLOCK.monotonic() == began
        await link.stop()

    run_virtual(scenario())


def test_handshake_timeout_fails_waiting_calls() -> None:
    async def scenario() -> None:
        wire = FakeWire(refuses=False)
        lost: list[str] = []
        link = make_link(wire, lost)
        link.start()
        began = CLOCK.monotonic()
        call = link.submit_call(RpcMethod.DRIVE_OPS, b"", began + 60, "")
        ready = link.wait_for_session()
        with pytest.raises(TargetFailed, match="handshake timed out"):
            await call
        assert CLOCK.monotonic() - began == pytest.approx(2.0)
        with pytest.raises(TargetFailed):
            await ready
        assert "handshake" in lost[0]
        await link.stop()

    run_virtual(scenario())


def test_redial_replaces_a_pending_attempt() -> None:
    async def scenario() -> None:
        wire = FakeWire(refuses=False)
        link = make_link(wire)
        link.start()
        await asyncio.sleep(0.5)
        assert wire.dialled == [0.0]
        link.restart_connection_attempt()
        await asyncio.sleep(0.001)
        assert wire.dialled == [0.0, 0.5]
        assert link.state is LinkState.DIALLING
        await link.stop()

    run_virtual(scenario())


def test_waiting_calls_survive_a_redial() -> None:
    """A node is ready once it receives heartbeats, so its first calls must not be aborted by the redial."""

    async def scenario() -> None:
        wire = FakeWire(refuses=False)
        link = make_link(wire)
        link.start()
        await asyncio.sleep(0.5)
        call = link.submit_call(RpcMethod.DRIVE_OPS, b"", CLOCK.monotonic() + 60, "")
        session = link.wait_for_session()
        link.restart_connection_attempt()
        await asyncio.sleep(0.001)
        assert wire.dialled == [0.0, 0.5]
        assert not call.done()
        assert not session.done()
        await link.stop()
        with pytest.raises(TargetFailed):
            await call
        with pytest.raises(TargetFailed):
            await session

    run_virtual(scenario())


def test_full_queue_sheds_calls_and_cancelled_calls_free_slots() -> None:
    async def scenario() -> None:
        wire = FakeWire(refuses=False)
        link = make_link(wire)
        link.start()
        deadline = CLOCK.monotonic() + 60
        calls = [
            link.submit_call(RpcMethod.DRIVE_OPS, b"", deadline, "")
            for _ in range(limits.PEER_QUEUE_FRAMES)
        ]
        with pytest.raises(Shed):
            await link.submit_call(RpcMethod.DRIVE_OPS, b"", deadline, "")
        for call in calls[:10]:
            call.cancel()
        kept = link.submit_call(RpcMethod.DRIVE_OPS, b"", deadline, "")
        assert not kept.done()
        link.send_one_way(RpcMethod.FINISH, b"", deadline, "")  # kept for the next session
        await link.stop()
        results = await asyncio.gather(*calls, kept, return_exceptions=True)
        assert all(isinstance(each, TargetFailed | asyncio.CancelledError) for each in results)

    run_virtual(scenario())


def test_invalid_handshake_is_retried() -> None:
    class Junk(FakeStream):
        async def receive(self) -> bytes | None:
            return b"\xff\xff\xff\xff"

    class JunkWire(FakeWire):
        def open(self, kind: str) -> FakeStream:
            return Junk()

    async def scenario() -> None:
        wire = JunkWire(refuses=False)
        lost: list[str] = []
        link = make_link(wire, lost)
        link.start()
        await asyncio.sleep(3.0)
        assert len(wire.dialled) > 3 and len(lost) >= 3
        await link.stop()

    run_virtual(scenario())
