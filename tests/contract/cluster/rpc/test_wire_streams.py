"""Tests uploads and downloads over gRPC and direct TCP: complete, refused, stalled and aborted."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import hashlib
from collections.abc import AsyncIterator, Callable

import pytest

from node.base.errors import DriveFailed, Shed, TargetDown, TargetFailed
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.methods import Lane
from node.cluster.rpc.server import CallContext
from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import PEER_METHODS
from node.runtime.system.system_resources import SystemClock
from tests.contract import wire_harness
from tests.contract.wire_harness import CLOCK, RNG, ListeningPeer, deadline_in, serve_peer
from tests.fakes.waiting import until

MIB = 1 << 20

Caller = Callable[..., contextlib.AbstractAsyncContextManager[PeerClient]]


@pytest.fixture(params=["over gRPC", "past gRPC"])
def caller(request: pytest.FixtureRequest) -> Caller:
    @contextlib.asynccontextmanager
    async def connected(callee: ListeningPeer, **options: object) -> AsyncIterator[PeerClient]:
        async with wire_harness.open_client(callee.name, **options) as peers:
            if request.param == "past gRPC":
                await wire_harness.use_direct_streams(peers, callee)
            yield peers

    return connected


async def take_all(context: CallContext, header: bytes, data: AsyncIterator[bytes]) -> bytes:
    digest = hashlib.sha256(header)
    async for message in data:
        digest.update(message)
    return digest.digest()


async def stuck(_context: CallContext, _header: bytes, _data: AsyncIterator[bytes]) -> bytes:
    await asyncio.Event().wait()
    raise AssertionError


@pytest.fixture
def short_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Halves the progress timeouts. Shorter ones would fail healthy streams on a busy machine."""
    for name in ("upload", "download"):
        row = dataclasses.replace(PEER_METHODS[name], attempt_s=1.5)
        monkeypatch.setitem(PEER_METHODS, name, row)


async def test_upload_of_8_mib_arrives_intact(caller: Caller) -> None:
    parts = [RNG.bytes(MIB) for _ in range(8)]
    async with serve_peer(ListeningPeer(upload=take_all)) as callee, caller(callee) as peers:
        upload = await peers.open_upload(callee.name, b"header", deadline=deadline_in(60))
        for part in parts:
            await upload.send(part)
        expected = hashlib.sha256(b"header" + b"".join(parts)).digest()
        assert await upload.finish() == expected
        with pytest.raises(TargetFailed):
            await upload.send(b"more")


async def test_uploads_run_concurrently(caller: Caller) -> None:
    async with serve_peer(ListeningPeer(upload=take_all)) as callee, caller(callee) as peers:

        async def one(number: int) -> None:
            data = bytes([number]) * MIB
            upload = await peers.open_upload(callee.name, b"", deadline=deadline_in(60))
            for _ in range(3):
                await upload.send(data)
            assert await upload.finish() == hashlib.sha256(data * 3).digest()

        await asyncio.gather(*(one(n) for n in range(8)))
        assert peers.streams.running == {"upload": 0, "download": 0}


async def test_an_empty_upload_has_a_reply_too(caller: Caller) -> None:
    async with serve_peer(ListeningPeer(upload=take_all)) as callee, caller(callee) as peers:
        upload = await peers.open_upload(callee.name, b"h", deadline=deadline_in(60))
        assert await upload.finish() == hashlib.sha256(b"h").digest()


async def test_receiver_error_mid_upload_reaches_the_sender(caller: Caller) -> None:
    async def full(_context: CallContext, _header: bytes, data: AsyncIterator[bytes]) -> bytes:
        await anext(data)
        raise DriveFailed("no_space", "disk1")

    guard = Guard(CLOCK, RNG)
    async with (
        serve_peer(ListeningPeer(upload=full)) as callee,
        caller(callee, guard=guard) as peers,
    ):
        for _ in range(4):
            upload = await peers.open_upload(callee.name, b"", deadline=deadline_in(60))
            with pytest.raises(DriveFailed, match="no_space"):
                while True:
                    await upload.send(bytes(MIB))
        bulk = guard.get_target("peer", callee.name, Lane.BULK)
        assert bulk.breaker.state is BreakerState.CLOSED, "the peer responded, so it is healthy"


@pytest.mark.usefixtures("short_timeouts")
async def test_a_receiver_that_stops_reading_fails_the_upload(caller: Caller) -> None:
    async with serve_peer(ListeningPeer(upload=stuck)) as callee, caller(callee) as peers:
        upload = await peers.open_upload(callee.name, b"", deadline=deadline_in(60))
        with pytest.raises(TargetFailed, match="no progress"):
            for _ in range(200):
                await upload.send(bytes(MIB))
        assert peers.is_connected(callee.name, Lane.BULK), "the link itself is not to blame"


@pytest.mark.parametrize("reading", [False, True])
async def test_an_abort_ends_the_receivers_handler(caller: Caller, reading: bool) -> None:
    """This includes a handler blocked in a read, where gRPC makes a cancelled stream look like a finished one."""
    began = asyncio.Event()
    ended = asyncio.Event()
    arrived = asyncio.Event()

    async def watch(_context: CallContext, _header: bytes, data: AsyncIterator[bytes]) -> bytes:
        began.set()
        try:
            async for _ in data:
                arrived.set()
        except BaseException:
            ended.set()
            raise
        return b"an aborted upload must not look like a finished one"

    async with serve_peer(ListeningPeer(upload=watch)) as callee, caller(callee) as peers:
        upload = await peers.open_upload(callee.name, b"", deadline=deadline_in(60))
        await upload.send(b"part")
        # An abort that overtakes the opening message would leave no handler to end.
        await asyncio.wait_for((arrived if reading else began).wait(), 20)
        upload.abort()
        await asyncio.wait_for(ended.wait(), 20)


async def test_offline_peer_aborts_only_stalled_transfers(
    caller: Caller,
) -> None:
    clock = SystemClock()
    async with (
        serve_peer(ListeningPeer(upload=take_all)) as callee,
        caller(callee, clock=clock) as peers,
    ):
        still = await peers.open_upload(callee.name, b"", deadline=deadline_in(60))
        clock.monotonic = lambda: deadline_in(2.0)  # two seconds later
        busy = await peers.open_upload(callee.name, b"", deadline=deadline_in(60))
        peers.on_peer_offline(callee.name)
        with pytest.raises(TargetDown):
            await still.send(b"x")
        await busy.send(b"x")
        assert await busy.finish() == hashlib.sha256(b"x").digest()
        with pytest.raises(TargetDown):
            await peers.open_upload(callee.name, b"", deadline=deadline_in(60))


async def test_more_uploads_than_allowed_are_shed(
    caller: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = dataclasses.replace(PEER_METHODS["upload"], max_running=2)
    monkeypatch.setitem(PEER_METHODS, "upload", row)
    async with serve_peer(ListeningPeer(upload=take_all)) as callee, caller(callee) as peers:
        uploads = [
            await peers.open_upload(callee.name, b"", deadline=deadline_in(60)) for _ in range(2)
        ]
        with pytest.raises(Shed):
            await peers.open_upload(callee.name, b"", deadline=deadline_in(60))
        for upload in uploads:
            await upload.finish()
        await (await peers.open_upload(callee.name, b"", deadline=deadline_in(60))).finish()


# ---- downloads -----------------------------------------------------------------------------------
async def test_download_of_8_mib_arrives_intact(caller: Caller) -> None:
    parts = [RNG.bytes(MIB) for _ in range(8)]

    async def give(_context: CallContext, header: bytes) -> AsyncIterator[bytes]:
        assert header == b"which"
        for part in parts:
            yield part

    async with serve_peer(ListeningPeer(download=give)) as callee, caller(callee) as peers:
        download = peers.open_download(callee.name, b"which", deadline=deadline_in(60))
        assert [data async for data in download] == parts
        assert peers.streams.running["download"] == 0


async def test_download_errors_are_raised_instead_of_truncating(
    caller: Caller,
) -> None:
    async def refuse(_context: CallContext, _header: bytes) -> AsyncIterator[bytes]:
        raise DriveFailed("not_found", "shard")
        yield b""

    async def broken(_context: CallContext, _header: bytes) -> AsyncIterator[bytes]:
        yield b"first"
        raise DriveFailed("io", "disk2")

    async with serve_peer(ListeningPeer(download=refuse)) as callee, caller(callee) as peers:
        with pytest.raises(DriveFailed, match="not_found"):
            async for _ in peers.open_download(callee.name, b"", deadline=deadline_in(60)):
                pass
    async with serve_peer(ListeningPeer(download=broken)) as callee, caller(callee) as peers:
        download = peers.open_download(callee.name, b"", deadline=deadline_in(60))
        assert await anext(download) == b"first"
        with pytest.raises(TargetFailed, match="disk2"):
            await anext(download)
        with pytest.raises(StopAsyncIteration):
            await anext(download)


@pytest.mark.usefixtures("short_timeouts")
async def test_a_sender_that_stalls_fails_the_download(caller: Caller) -> None:
    async def stall(_context: CallContext, _header: bytes) -> AsyncIterator[bytes]:
        yield b"first"
        await asyncio.Event().wait()

    async with serve_peer(ListeningPeer(download=stall)) as callee, caller(callee) as peers:
        download = peers.open_download(callee.name, b"", deadline=deadline_in(60))
        assert await anext(download) == b"first"
        with pytest.raises(TargetFailed, match="no progress"):
            await anext(download)


async def test_closing_a_download_early_stops_the_sender(caller: Caller) -> None:
    stopped = asyncio.Event()

    async def endless(_context: CallContext, _header: bytes) -> AsyncIterator[bytes]:
        try:
            while True:
                yield bytes(MIB)
        finally:
            stopped.set()

    async with serve_peer(ListeningPeer(download=endless)) as callee, caller(callee) as peers:
        download = peers.open_download(callee.name, b"", deadline=deadline_in(60))
        await anext(download)
        download.close()
        await asyncio.wait_for(stopped.wait(), 20)
        await until(lambda: peers.streams.running["download"] == 0)
