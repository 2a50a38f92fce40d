"""Tests peer calls over real gRPC: responses, errors, batching and peer failures."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from types import SimpleNamespace

import pytest

from node.base.errors import (
    DeadlineExceeded,
    DriveFailed,
    LockContended,
    NoSuchKey,
    Shed,
    TargetDown,
    TargetFailed,
)
from node.cluster.rpc.errors import STALE_INCARNATION, UNKNOWN_NODE, WRONG_SECRET, WRONG_TARGET
from node.cluster.rpc.link import LinkState
from node.cluster.rpc.methods import Lane, RpcMethod
from node.cluster.rpc.server import CallContext, Handler
from node.cluster.rpc.transport.grpc_transport import GrpcConnection, GrpcStream, GrpcTransport
from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.guard import Guard
from tests.contract.wire_harness import (
    CLOCK,
    RNG,
    ListeningPeer,
    deadline_in,
    echo,
    open_client,
    serve_peer,
)
from tests.fakes.waiting import until


async def test_handlers_may_return_bytes_futures_or_coroutines() -> None:
    loop = asyncio.get_running_loop()

    def soon(_context: CallContext, payload: bytes) -> asyncio.Future[bytes]:
        future: asyncio.Future[bytes] = loop.create_future()
        loop.call_soon(future.set_result, b"soon " + payload)
        return future

    async def later(_context: CallContext, payload: bytes) -> bytes:
        await asyncio.sleep(0)
        return b"later " + payload

    handlers: dict[RpcMethod, Handler] = {
        RpcMethod.DRIVE_OPS: echo,
        RpcMethod.LOCK: soon,
        RpcMethod.INFO: later,
    }
    async with (
        serve_peer(ListeningPeer(handlers=handlers)) as callee,
        open_client(callee.name) as peers,
    ):
        assert (
            await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"x", deadline=deadline_in(5))
            == b"x"
        )
        assert (
            await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"", deadline=deadline_in(5)) == b""
        )
        assert (
            await peers.call(callee.name, RpcMethod.LOCK, b"x", deadline=deadline_in(5))
            == b"soon x"
        )
        assert (
            await peers.call(callee.name, RpcMethod.INFO, b"x", deadline=deadline_in(5))
            == b"later x"
        )


async def test_context_carries_caller_and_deadline() -> None:
    seen: list[CallContext] = []

    def note(context: CallContext, _payload: bytes) -> bytes:
        seen.append(context)
        return b""

    async with (
        serve_peer(ListeningPeer(handlers={RpcMethod.COMMIT: note})) as callee,
        open_client(callee.name, request_id=lambda: "request-1") as peers,
    ):
        deadline = deadline_in(2)
        await peers.call(callee.name, RpcMethod.COMMIT, b"", deadline=deadline)
    (context,) = seen
    assert (context.peer, context.incarnation, context.request_id) == ("caller:1", 7, "request-1")
    assert CLOCK.monotonic() < context.deadline < deadline


@pytest.mark.parametrize(
    ("raised", "cls", "text"),
    [
        (NoSuchKey(), NoSuchKey, "key does not exist"),
        (LockContended("taken"), LockContended, "taken"),
        (Shed("full"), Shed, "full"),
        (TargetDown("a third one"), TargetDown, "a third one"),
        (DriveFailed("no_space", "disk1"), DriveFailed, "no_space: disk1"),
        (ValueError("secret detail"), TargetFailed, "internal error (ValueError)"),
        (NoSuchKey("odd \udcff path"), NoSuchKey, "odd \\udcff path"),
    ],
)
async def test_handler_error_keeps_its_class_and_the_link_stays_usable(
    raised: Exception, cls: type[Exception], text: str
) -> None:
    def fail(_context: CallContext, _payload: bytes) -> bytes:
        raise raised

    async with (
        serve_peer(
            ListeningPeer(handlers={RpcMethod.DRIVE_OPS: fail, RpcMethod.FINISH: echo})
        ) as callee,
        open_client(callee.name) as peers,
    ):
        for _ in range(5):  # enough to open the breaker if these counted as peer failures
            with pytest.raises(cls) as caught:
                await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"", deadline=deadline_in(5))
            assert type(caught.value) is cls and text in str(caught.value)
            assert "secret" not in str(caught.value)
        assert (
            await peers.call(callee.name, RpcMethod.FINISH, b"y", deadline=deadline_in(5)) == b"y"
        )


async def test_unknown_method_fails_without_closing_the_link() -> None:
    async with serve_peer(ListeningPeer()) as callee, open_client(callee.name) as peers:
        with pytest.raises(TargetFailed, match="no handler"):
            await peers.call(callee.name, RpcMethod.ADMIN, b"", deadline=deadline_in(5))
        assert peers.is_connected(callee.name)


class CountingWire(GrpcTransport):
    def __init__(self) -> None:
        self.frames = 0

    def dial(self, peer: str, lane: str) -> GrpcConnection:
        wire = self

        class Connection(GrpcConnection):
            def open(self, kind: str) -> GrpcStream:
                stream = super().open(kind)

                async def send(message: bytes) -> None:
                    wire.frames += 1
                    await stream.send(message)

                return SimpleNamespace(send=send, receive=stream.receive, abort=stream.abort)

        return Connection(peer)


async def test_queued_calls_are_batched() -> None:
    wire = CountingWire()
    async with (
        serve_peer(ListeningPeer(handlers={RpcMethod.DRIVE_OPS: echo})) as callee,
        open_client(callee.name, wire=wire) as peers,
    ):
        wire.frames = 0
        calls = [
            peers.call(callee.name, RpcMethod.DRIVE_OPS, b"%d" % n, deadline=deadline_in(10))
            for n in range(500)
        ]
        assert await asyncio.gather(*calls) == [b"%d" % n for n in range(500)]
        assert wire.frames <= 3


async def test_one_way_message_is_delivered() -> None:
    received: list[bytes] = []

    def receive(_context: CallContext, payload: bytes) -> bytes:
        received.append(payload)
        return b"ignored"

    async with (
        serve_peer(ListeningPeer(handlers={RpcMethod.FINISH: receive})) as callee,
        open_client(callee.name) as peers,
    ):
        peers.send_one_way(callee.name, RpcMethod.FINISH, b"news")
        await until(lambda: received == [b"news"])


async def test_large_payloads_pass_both_ways() -> None:
    big = RNG.bytes(3 << 20)
    async with (
        serve_peer(ListeningPeer(handlers={RpcMethod.PREPARE: echo})) as callee,
        open_client(callee.name) as peers,
    ):
        calls = [
            peers.call(callee.name, RpcMethod.PREPARE, big, deadline=deadline_in(20))
            for _ in range(3)
        ]
        assert await asyncio.gather(*calls) == [big] * 3


# ---- peer failures -------------------------------------------------------------------------------
async def test_hung_handler_times_out_and_the_link_stays_usable() -> None:
    async def never(_context: CallContext, _payload: bytes) -> bytes:
        await asyncio.Event().wait()
        raise AssertionError

    async with (
        serve_peer(
            ListeningPeer(handlers={RpcMethod.LOCK: never, RpcMethod.DRIVE_OPS: echo})
        ) as callee,
        open_client(callee.name) as peers,
    ):
        with pytest.raises(DeadlineExceeded):
            await peers.call(callee.name, RpcMethod.LOCK, b"", deadline=deadline_in(0.2))
        assert (
            await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"x", deadline=deadline_in(5))
            == b"x"
        )


@contextlib.asynccontextmanager
async def silent_listener() -> AsyncIterator[str]:
    """Accepts connections and never responds."""
    kept: list[asyncio.StreamWriter] = []

    async def accept(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        kept.append(writer)

    server = await asyncio.start_server(accept, "127.0.0.1", 0)
    try:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    finally:
        for writer in kept:
            writer.close()
        server.close()


async def test_unresponsive_peer_times_out_until_the_breaker_opens() -> None:
    guard = Guard(CLOCK, RNG)
    async with silent_listener() as name, open_client(name, linked=False, guard=guard) as peers:
        target = guard.get_target("peer", name, Lane.LOCK)
        async with asyncio.timeout(60):
            while target.breaker.state is not BreakerState.OPEN:
                with pytest.raises((DeadlineExceeded, TargetFailed)):
                    await peers.call(name, RpcMethod.LOCK, b"", deadline=deadline_in(5))
        with pytest.raises(TargetDown):
            await peers.call(name, RpcMethod.LOCK, b"", deadline=deadline_in(5))


@pytest.mark.parametrize("lane", [Lane.LOCK, Lane.BULK])
async def test_idle_breaker_is_closed_by_a_probe(lane: Lane) -> None:
    guard = Guard(CLOCK, RNG)
    async with (
        serve_peer(ListeningPeer()) as callee,
        open_client(callee.name, guard=guard) as peers,
    ):
        target = guard.get_target("peer", callee.name, lane)
        for _ in range(3):
            guard.record_error(target, guard.admit_call(target), TargetFailed("late"), 1.0)
        assert target.breaker.state is BreakerState.OPEN

        def heartbeat_closes_it() -> bool:
            peers.reconnect_and_probe(callee.name)
            return target.breaker.state is BreakerState.CLOSED

        await until(heartbeat_closes_it)


async def test_probe_slot_stays_free_while_the_link_connects() -> None:
    guard = Guard(CLOCK, RNG)
    async with silent_listener() as name, open_client(name, linked=False, guard=guard) as peers:
        peers.on_peer_offline(name)
        peers.on_peer_online(name)
        peers.reconnect_and_probe(name)
        breaker = guard.get_target("peer", name, Lane.BULK).breaker
        assert breaker.state is BreakerState.HALF_OPEN
        assert not breaker.would_refuse(CLOCK.monotonic())


async def test_unresolvable_names_and_closed_ports_only_fail_calls() -> None:
    closed = socket.socket()  # bound but not listening, so it refuses connections
    closed.bind(("127.0.0.1", 0))
    port = closed.getsockname()[1]
    # A label of more than 63 characters cannot be encoded, so no DNS query leaves the process.
    names = (f"{'x' * 64}.invalid:{port}", f"127.0.0.1:{port}")
    async with contextlib.AsyncExitStack() as stack:
        stack.enter_context(closed)
        peers = await stack.enter_async_context(open_client(*names, linked=False))
        for name in names:
            with pytest.raises((TargetFailed, DeadlineExceeded, TargetDown)):
                await peers.call(name, RpcMethod.DRIVE_OPS, b"", deadline=deadline_in(4))
            await until(lambda name=name: name in peers.link_failures())  # type: ignore[misc]
            assert peers.link_failures()[name].reason == "unreachable"


PEER_PROCESS = """
import asyncio, sys
from node.cluster.rpc.methods import RpcMethod
from tests.contract.wire_harness import ListeningPeer, echo

async def never(_context, _payload):
    await asyncio.Event().wait()

async def main():
    callee = ListeningPeer(handlers={RpcMethod.DRIVE_OPS: echo, RpcMethod.COMMIT: never})
    await callee.start(int(sys.argv[1]))
    print(callee.port, flush=True)
    await asyncio.Event().wait()

asyncio.run(main())
"""


async def peer_process(port: int = 0) -> tuple[asyncio.subprocess.Process, int]:
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", PEER_PROCESS, str(port), stdout=asyncio.subprocess.PIPE
    )
    assert process.stdout is not None
    return process, int(await asyncio.wait_for(process.stdout.readline(), 30))


async def test_killed_peer_fails_pending_calls_and_is_used_after_restart() -> None:
    process, port = await peer_process()
    name = f"127.0.0.1:{port}"
    try:
        async with open_client(name) as peers:
            waiting = peers.call(name, RpcMethod.COMMIT, b"", deadline=deadline_in(30))
            assert (
                await peers.call(name, RpcMethod.DRIVE_OPS, b"x", deadline=deadline_in(5)) == b"x"
            )
            os.kill(process.pid, signal.SIGKILL)
            with pytest.raises(TargetFailed):  # not DeadlineExceeded
                await waiting
            await process.wait()
            process, _ = await peer_process(port)
            await until(lambda: peers.is_connected(name))
            assert (
                await peers.call(name, RpcMethod.DRIVE_OPS, b"y", deadline=deadline_in(5)) == b"y"
            )
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()


async def test_frozen_peer_times_out_and_is_used_after_it_resumes() -> None:
    process, port = await peer_process()
    name = f"127.0.0.1:{port}"
    try:
        async with open_client(name) as peers:
            os.kill(process.pid, signal.SIGSTOP)
            with pytest.raises((DeadlineExceeded, TargetFailed)):
                await peers.call(name, RpcMethod.DRIVE_OPS, b"", deadline=deadline_in(0.5))
            os.kill(process.pid, signal.SIGCONT)
            await until(lambda: peers.is_connected(name))
            assert (
                await peers.call(name, RpcMethod.DRIVE_OPS, b"y", deadline=deadline_in(10)) == b"y"
            )
    finally:
        process.kill()
        await process.wait()


async def test_offline_peer_fails_calls_until_it_is_declared_online() -> None:
    async def never(_context: CallContext, _payload: bytes) -> bytes:
        await asyncio.Event().wait()
        raise AssertionError

    guard = Guard(CLOCK, RNG)
    async with (
        serve_peer(
            ListeningPeer(handlers={RpcMethod.COMMIT: never, RpcMethod.DRIVE_OPS: echo})
        ) as callee,
        open_client(callee.name, guard=guard) as peers,
    ):
        waiting = [
            peers.call(callee.name, RpcMethod.COMMIT, b"", deadline=deadline_in(30))
            for _ in range(4)
        ]
        peers.on_peer_offline(callee.name)
        for each in waiting:
            with pytest.raises(TargetDown):
                await each
        with pytest.raises(TargetDown):
            await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"", deadline=deadline_in(5))
        # The links reconnect because the process still runs, but only membership can declare the peer online.
        await until(lambda: peers.is_connected(callee.name))
        with pytest.raises(TargetDown):
            await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"", deadline=deadline_in(5))
        peers.on_peer_online(callee.name)
        assert (
            await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"x", deadline=deadline_in(5))
            == b"x"
        )
        fast = guard.get_target("peer", callee.name, Lane.FAST)
        assert fast.breaker.state is BreakerState.CLOSED


# ---- authentication ------------------------------------------------------------------------------
async def test_a_wrong_secret_is_a_clear_error_on_both_sides_and_counted() -> None:
    async with (
        serve_peer(ListeningPeer(secret=b"another cluster's")) as callee,
        open_client(callee.name, linked=False) as peers,
    ):
        await until(lambda: callee.name in peers.link_failures())
        trouble = peers.link_failures()[callee.name]
        assert trouble.reason == WRONG_SECRET
        assert trouble.message == (
            f"peer {callee.name} does not share this cluster's secret (HOLDFAST_CLUSTER_SECRET)"
        )
        await until(lambda: peers.link_failures()[callee.name].count >= 8)
        assert callee.inbound is not None
        assert callee.inbound.refused[WRONG_SECRET] >= 4
        with pytest.raises((TargetFailed, TargetDown)):
            await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"", deadline=deadline_in(5))


async def test_callers_that_are_not_in_the_volume_list_are_refused() -> None:
    async with (
        serve_peer(ListeningPeer(callers=("other:1",))) as callee,
        open_client(callee.name, linked=False) as peers,
    ):
        await until(lambda: callee.name in peers.link_failures())
        assert peers.link_failures()[callee.name].reason == UNKNOWN_NODE


async def test_callee_with_another_name_is_refused() -> None:
    async with serve_peer(ListeningPeer()) as callee:
        alias = f"localhost:{callee.port}"
        async with open_client(alias, linked=False) as peers:
            await until(lambda: alias in peers.link_failures())
            assert peers.link_failures()[alias].reason == WRONG_TARGET


async def test_a_stale_incarnation_is_refused_and_cut_off() -> None:
    async with (
        serve_peer(ListeningPeer(handlers={RpcMethod.DRIVE_OPS: echo})) as callee,
        open_client(callee.name, incarnation=5) as old,
    ):
        assert (
            await old.call(callee.name, RpcMethod.DRIVE_OPS, b"x", deadline=deadline_in(5)) == b"x"
        )
        async with open_client(callee.name, incarnation=6) as new:
            assert (
                await new.call(callee.name, RpcMethod.DRIVE_OPS, b"y", deadline=deadline_in(5))
                == b"y"
            )
            await until(lambda: not old.is_connected(callee.name))
            with pytest.raises((TargetFailed, TargetDown)):
                await old.call(callee.name, RpcMethod.DRIVE_OPS, b"x", deadline=deadline_in(5))
            await until(
                lambda: (
                    callee.name in old.link_failures()
                    and old.link_failures()[callee.name].reason == STALE_INCARNATION
                )
            )
            assert (
                await new.call(callee.name, RpcMethod.DRIVE_OPS, b"y", deadline=deadline_in(5))
                == b"y"
            )


async def test_a_stopped_client_refuses_calls() -> None:
    async with serve_peer(ListeningPeer(handlers={RpcMethod.DRIVE_OPS: echo})) as callee:
        async with open_client(callee.name) as peers:
            assert (
                await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"x", deadline=deadline_in(5))
                == b"x"
            )
        assert all(link.state is LinkState.STOPPED for link in peers.links.values())
        with pytest.raises(TargetFailed):
            await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"", deadline=deadline_in(5))


def test_server_stop_closes_links_and_leaves_no_tasks(
    capfd: pytest.CaptureFixture[str],
) -> None:
    """Closing a loop cancels the remaining tasks, and cancelled gRPC tasks print a traceback."""

    async def scenario() -> None:
        callee = ListeningPeer(handlers={RpcMethod.DRIVE_OPS: echo})
        await callee.start()
        async with open_client(callee.name) as peers:
            assert (
                await peers.call(callee.name, RpcMethod.DRIVE_OPS, b"x", deadline=deadline_in(5))
                == b"x"
            )
            assert callee.server is not None
            async with asyncio.timeout(60):  # stop must not wait for open links
                await callee.server.stop(600.0)
            await until(lambda: not peers.is_connected(callee.name))
            left = [repr(task.get_coro()) for task in asyncio.all_tasks()]
            assert not any("_schedule_rpc_coro" in name for name in left), left

    asyncio.run(scenario())
    out, err = capfd.readouterr()
    assert "Traceback" not in out + err


async def test_abort_ends_a_send_that_waits_for_its_connection() -> None:
    """Otherwise a link that is redialled, as at each start, would wait for the full handshake timeout."""
    with socket.create_server(("127.0.0.1", 0)) as silent:
        connection = GrpcTransport().dial("{}:{}".format(*silent.getsockname()), Lane.FAST)
        stream = connection.open("frames")
        sending = asyncio.ensure_future(stream.send(b"hello"))
        await asyncio.sleep(0)
        stream.abort()
        try:
            with pytest.raises(TargetFailed):
                await asyncio.wait_for(sending, 10)
        finally:
            connection.close()
