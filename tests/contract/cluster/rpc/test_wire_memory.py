"""Tests that peer messages leak no memory, since links stay open for months."""

from __future__ import annotations

import gc
import os
from pathlib import Path

from node.base.limits import KIB, MIB
from node.cluster.rpc.methods import RpcMethod
from node.runtime.network.event_loop import run_event_loop
from tests.contract.wire_harness import ListeningPeer, deadline_in, echo, open_client, serve_peer


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


async def talk(count: int, payload: bytes) -> None:
    async with (
        serve_peer(ListeningPeer(handlers={RpcMethod.DRIVE_OPS: echo})) as callee,
        open_client(callee.name) as peers,
    ):
        await peers.call(callee.name, RpcMethod.DRIVE_OPS, payload, deadline=deadline_in(20))
        gc.collect()
        before = resident_bytes()
        for _ in range(count):
            answer = peers.call(callee.name, RpcMethod.DRIVE_OPS, payload, deadline=deadline_in(20))
            assert await answer == payload
        kept = resident_bytes() - before
    allowed = count * len(payload) / 4
    assert kept < allowed


def test_messages_are_freed_when_they_were_read() -> None:
    run_event_loop(talk(500, os.urandom(512 * KIB)))


def test_responses_are_freed_without_the_garbage_collector() -> None:
    """The collector runs rarely, and a response may be a megabyte."""
    gc.disable()
    try:
        run_event_loop(talk(200, os.urandom(1 * MIB)))
    finally:
        gc.enable()
