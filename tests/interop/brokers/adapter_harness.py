"""Runs a broker's adapter alone, in a node's event loop, and checks that it leaves nothing behind."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import json
import logging.handlers
import os
import ssl
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest

from node.base.config.brokers import parse_broker_url
from node.base.model.notifications import NotificationEvent
from node.runtime.brokers.connection import BrokerConnection, BrokerError
from node.runtime.network.event_loop import run_event_loop
from tests.servers.brokers.base import PASSWORD, Broker
from tests.servers.process import Servers

HUNG_S = 60  # only ends a test that would otherwise hang
_is_strict = ContextVar("is_strict", default=False)


def make_event(
    key: str = "a",
    name: str = "ObjectCreated:Put",
    sequencer: str = "1",
    padding: int = 0,
    *,
    bucket: str = "bucket",
) -> NotificationEvent:
    record = {
        "eventName": name,
        "eventTime": "2026-01-02T03:04:05.678Z",
        "s3": {"object": {"key": key, "sequencer": sequencer}},
        "padding": "x" * padding,
    }
    return NotificationEvent("target", bucket, key, sequencer, 0.0, json.dumps(record))


def make_tls(servers: Servers, *, with_certificate: bool = False) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=servers.tls.ca)
    if with_certificate:
        context.load_cert_chain(servers.tls.crt, servers.tls.key)
    return context


def list_sockets() -> set[str]:
    found = set()
    for entry in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            found.add(os.readlink(entry))
    return {name for name in found if name.startswith("socket:")}


async def wait_until(check: Callable[[], Any]) -> None:
    async with asyncio.timeout(HUNG_S):
        while not check():  # noqa: ASYNC110
            await asyncio.sleep(0.005)


async def settle(check: Callable[[], Any], iterations: int = 20) -> None:
    """Waits for what needs neither a timer nor the broker. It counts loop iterations, so load cannot fail it."""
    for _ in range(iterations):
        if check():
            return
        await asyncio.sleep(0)
    assert check(), asyncio.all_tasks()


def in_node_loop(
    test: Callable[..., Awaitable[None]],
    *,
    limit_s: float = HUNG_S,
    is_strict: bool = False,
) -> Callable[..., None]:
    """Runs a test, and fails it if a task, socket or thread remains, or if a library or the loop logs anything."""

    async def run(arguments: dict[str, Any], errors: list[Any]) -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
        _is_strict.set(is_strict)
        sockets, threads = list_sockets(), set(threading.enumerate())
        async with asyncio.timeout(limit_s):
            await test(**arguments)
        await _wait_for_release(sockets)
        await asyncio.get_running_loop().shutdown_default_executor()
        await wait_until(lambda: set(threading.enumerate()) <= threads)
        gc.collect()  # reports exceptions that were never retrieved

    @functools.wraps(test)
    def wrapper(**arguments: Any) -> None:
        errors: list[Any] = []
        log = logging.handlers.BufferingHandler(10_000)
        logging.getLogger().addHandler(log)
        gc.disable()  # it would close a leaked socket
        gc.freeze()  # the collections then examine only this test's objects
        try:
            run_event_loop(run(arguments, errors))
            gc.collect()
        finally:
            gc.unfreeze()
            gc.enable()
            logging.getLogger().removeHandler(log)
        assert not errors, errors
        assert not log.buffer, [record.getMessage() for record in log.buffer]

    return wrapper


def in_strict_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Like `in_node_loop`, but tasks and sockets must end at once. The test has time to restart a large broker."""
    return in_node_loop(test, limit_s=5 * HUNG_S, is_strict=True)


async def _wait_for_release(sockets: set[str]) -> None:
    wait = settle if _is_strict.get() else wait_until
    await wait(lambda: len(asyncio.all_tasks()) == 1 and list_sockets() <= sockets)


class Adapter:
    """Creates connections of one class from URLs."""

    def __init__(self, kind: type[BrokerConnection]) -> None:
        self.kind = kind

    @contextlib.asynccontextmanager
    async def create(
        self, url: str, tls: ssl.SSLContext | None = None
    ) -> AsyncIterator[BrokerConnection]:
        """Yields a connection that is not open yet."""
        connection = self.kind(parse_broker_url(url), tls)
        try:
            yield connection
        finally:
            async with asyncio.timeout(HUNG_S / 2):
                await connection.close()

    @contextlib.asynccontextmanager
    async def connect(
        self, url: str, tls: ssl.SSLContext | None = None
    ) -> AsyncIterator[BrokerConnection]:
        async with self.create(url, tls) as connection:
            await connection.open()
            yield connection

    async def send(self, url: str, tls: ssl.SSLContext | None = None) -> None:
        async with self.connect(url, tls) as connection:
            await connection.publish(make_event())

    async def check_refusal(self, url: str, text: str, tls: ssl.SSLContext | None = None) -> None:
        with pytest.raises(BrokerError, match=text) as caught:
            await self.send(url, tls)
        assert caught.type is BrokerError
        assert PASSWORD not in str(caught.value)

    async def check_frozen(self, broker: Broker, url: str, tls: ssl.SSLContext | None) -> None:
        """Closes one connection with full buffers and one that is still opening, while the broker hangs."""
        sockets = list_sockets()
        # More than the kernel buffers, so that some data cannot be sent.
        events = [make_event(str(number), padding=100_000) for number in range(128)]
        try:
            async with self.connect(url, tls) as connection:
                freeze(broker)
                calls = [asyncio.create_task(connection.publish(event)) for event in events]
                async with self.create(url, tls) as other:
                    opening = asyncio.create_task(other.open())
                    done, _ = await asyncio.wait([opening, *calls], timeout=0.3)
                    assert not done, done
                    cancelled, calls = [opening, *calls[:15]], calls[15:]
                    for call in cancelled:
                        call.cancel()
                    await asyncio.wait(cancelled)
                assert not (early := [call for call in calls if call.done()]), early[0]
                calls.pop(0).cancel()  # this one has no time to end before the connection closes
            await settle(lambda: all(call.done() for call in calls), 20 * len(calls))
            results = await asyncio.gather(*calls, return_exceptions=True)
            assert {type(result) for result in results} == {BrokerError}, set(map(repr, results))
            await _wait_for_release(sockets)
            await wait_until(lambda: all("mqtt" not in t.name for t in threading.enumerate()))
        finally:
            broker.thaw()

    async def check_cancelled(self, broker: Broker, url: str, tls: ssl.SSLContext | None) -> None:
        """Cancels `open` after more and more loop iterations, until it finishes first."""
        loop = asyncio.get_running_loop()
        record = loop.get_exception_handler()

        def record_unless_from_uvloop(_: Any, error: dict[str, Any]) -> None:
            """uvloop sometimes logs this for a cancelled TLS handshake, also after a plain `open_connection`."""
            is_closed = str(error.get("exception")).endswith("the handler is closed")
            if not (is_closed and error["message"] == "Fatal error on SSL protocol"):
                record(loop, error)

        loop.set_exception_handler(record_unless_from_uvloop)
        iterations, was_running = 0, True
        while was_running:
            async with self.create(url, tls) as connection:
                opening = asyncio.create_task(connection.open())
                for _ in range(iterations):
                    await asyncio.sleep(0)
                    time.sleep(0.001)  # noqa: ASYNC251 (lets the broker respond between two iterations)
                was_running = opening.cancel()
                await asyncio.wait([opening])
            assert opening.cancelled() == was_running, iterations
            iterations += 1 if iterations < 30 else iterations // 8
        opening.result()

    async def check_killed(self, broker: Broker, url: str, tls: ssl.SSLContext | None) -> None:
        """Kills the broker under waiting calls. They fail, and the connection does not return with the broker."""
        async with self.connect(url, tls) as connection:
            freeze(broker)
            calls = [asyncio.create_task(connection.publish(make_event())) for _ in range(50)]
            await asyncio.sleep(0)
            broker.process.kill()
            broker.process.wait()
            results = await asyncio.gather(*calls, return_exceptions=True)
            with pytest.raises(ConnectionRefusedError):
                await self.send(url, tls)
            broker.start()
            assert {repr(result) for result in results} == {"BrokerError('closed the connection')"}
            with pytest.raises(BrokerError):
                await connection.publish(make_event())

    async def check_crash(self, broker: Broker, connection: BrokerConnection) -> None:
        """Kills the broker under one waiting call, which fails. It leaves the broker dead."""
        freeze(broker)
        call = asyncio.create_task(connection.publish(make_event("lost")))
        for _ in range(
            20
        ):  # several iterations, however long each takes, so that the call has sent its event
            await asyncio.sleep(0.005)
        broker.process.kill()
        with pytest.raises(BrokerError, match="closed the connection"):
            await call
        broker.process.wait()


def freeze(broker: Broker) -> None:
    """Returns only when every thread of the broker has stopped."""
    broker.freeze()
    os.waitid(os.P_PID, broker.process.pid, os.WSTOPPED | os.WNOWAIT)


@contextlib.asynccontextmanager
async def serve(
    handle: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
    tls: ssl.SSLContext | None = None,
) -> AsyncIterator[int]:
    """Serves connections on loopback, and yields the port."""

    async def handle_and_close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError):
            await handle(reader, writer)

    with contextlib.closing(
        await asyncio.start_server(handle_and_close, "127.0.0.1", 0, ssl=tls)
    ) as server:
        yield server.sockets[0].getsockname()[1]


async def relay(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int, first: bytes = b""
) -> None:
    """Connects a client to a port on loopback. `first` has already been read from the client."""

    async def copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with contextlib.closing(sink), contextlib.suppress(OSError, RuntimeError):
            while data := await source.read(65_536):
                sink.write(data)

    back_reader, back_writer = await asyncio.open_connection("127.0.0.1", port)
    back_writer.write(first)
    await asyncio.gather(copy(reader, back_writer), copy(back_reader, writer))
