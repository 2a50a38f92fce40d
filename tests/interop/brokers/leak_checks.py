"""Runs a test of an adapter in a node's event loop, and checks that the adapter leaves nothing behind."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import gc
import json
import logging.handlers
import os
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

from node.base.config.brokers import parse_broker_url
from node.base.model.notifications import NotificationEvent
from node.runtime.brokers.connection import BrokerConnection
from node.runtime.network.event_loop import run_event_loop
from tests.servers.brokers.base import Broker


def make_event(key: str = "key", size: int = 800) -> NotificationEvent:
    record = json.dumps({"eventName": "ObjectCreated:Put", "padding": "x" * size})
    return NotificationEvent("target", "bkt", key, "1", 0.0, record)


def client_context(broker: Broker, *, has_certificate: bool = False) -> ssl.SSLContext:
    tls = broker.servers.tls
    context = ssl.create_default_context(cafile=tls.ca)
    if has_certificate:
        context.load_cert_chain(tls.crt, tls.key)
    return context


def _sockets() -> set[str]:
    links = set()
    for path in Path("/proc/self/fd").iterdir():
        with contextlib.suppress(OSError):
            links.add(os.readlink(path))
    return {link for link in links if link.startswith("socket:")}


def in_node_loop(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Also fails if a library logs anything, or if a task or a socket remains."""

    async def check(**fixtures: Any) -> None:
        sockets = _sockets()
        await test(**fixtures)
        for _ in range(20):  # lets cancelled tasks and aborted transports finish
            await asyncio.sleep(0)
        assert asyncio.all_tasks() == {asyncio.current_task()}
        assert _sockets() <= sockets

    @functools.wraps(test)
    def run(**fixtures: Any) -> None:
        log = logging.handlers.BufferingHandler(10_000)
        logging.getLogger().addHandler(log)
        gc.freeze()  # the collection below then examines only this test's objects
        try:
            run_event_loop(check(**fixtures))
            gc.collect()  # reports exceptions that were never retrieved
        finally:
            gc.unfreeze()
            logging.getLogger().removeHandler(log)
        assert [record.getMessage() for record in log.buffer] == []

    return run


@contextlib.asynccontextmanager
async def closing(
    adapter: type[BrokerConnection], url: str, tls: ssl.SSLContext | None = None
) -> AsyncIterator[BrokerConnection]:
    connection = adapter(parse_broker_url(url), tls)
    try:
        yield connection
    finally:
        async with asyncio.timeout(30):
            await connection.close()


async def send_one(
    adapter: type[BrokerConnection], url: str, tls: ssl.SSLContext | None = None
) -> None:
    async with closing(adapter, url, tls) as connection:
        await connection.open()
        await connection.publish(make_event())


async def check_frozen_broker(
    adapter: type[BrokerConnection], broker: Broker, destination: str, *, tls: bool
) -> None:
    """Checks that nothing succeeds, and that closing needs no response. It leaves the broker frozen."""
    url, context = broker.url(destination, tls=tls), client_context(broker) if tls else None
    async with closing(adapter, url, context) as old, closing(adapter, url, context) as new:
        await old.open()
        broker.freeze()
        await asyncio.to_thread(os.waitid, os.P_PID, broker.process.pid, os.WSTOPPED | os.WNOWAIT)
        # More than the kernel buffers, so that some data cannot be sent.
        events = [make_event(str(number), 400_000) for number in range(32)]
        calls = [asyncio.create_task(c) for c in (new.open(), *map(old.publish, events))]
        finished, _ = await asyncio.wait(calls, timeout=0.3)
        assert not finished
        for call in calls[:16]:
            call.cancel()
        await asyncio.wait(calls[:16])
    async with asyncio.timeout(5):
        outcomes = await asyncio.gather(*calls[16:], return_exceptions=True)
    assert all(isinstance(outcome, Exception) for outcome in outcomes), outcomes


async def check_cancelled_opening(adapter: type[BrokerConnection], url: str) -> None:
    """Cancels `open` after more and more iterations of the loop, until it finishes first."""
    steps, is_open = 0, False
    while not is_open:
        async with closing(adapter, url) as connection:
            opening = asyncio.create_task(connection.open())
            for _ in range(steps):
                await asyncio.sleep(0)
            is_open = not opening.cancel()
            await asyncio.wait([opening])
        steps += 1 + steps // 8
    opening.result()
