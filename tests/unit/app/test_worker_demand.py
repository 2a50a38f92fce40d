"""Tests when a node wants its workers, and how its work passes between its processes."""

from __future__ import annotations

import asyncio
import os
import random
from types import SimpleNamespace

from node.api.http.server import open_listener
from node.api.http.shared_server import SharedHttpServer
from node.api.s3.errors import bad_request_response
from node.app.workers.demand import QUIET_SAMPLES, Demand, LoadSample
from node.app.workers.range_router import RangeRouter
from node.base.limits import MIB
from node.runtime.system.arena import Arena
from node.services.jobs.executor import RangeReply, RangeState, encode
from tests.fakes.waiting import until


def test_a_steady_load_never_retires_the_workers_that_it_started_but_quiet_does() -> None:
    chance, started = random.Random(1), 0
    for _ in range(200):
        demand = Demand()
        load = LoadSample(chance.uniform(0, 0.5), chance.uniform(0, 40), chance.randrange(24))
        for _ in range(3 * QUIET_SAMPLES):
            was_high = demand.is_high
            demand.record(load._replace(cpu_share=load.cpu_share * chance.uniform(0.7, 1.3)))
            assert demand.is_high >= was_high
        started += demand.is_high
        for _ in range(QUIET_SAMPLES):
            demand.record(LoadSample(0.02, 0, 3))
        demand.record(LoadSample(1.0, 0, 3))  # one busy second is no load
        assert not demand.is_high
    assert 100 < started < 200


async def test_a_range_stays_in_its_process_while_workers_come_and_go() -> None:
    chance, owners, used = random.Random(1), {}, set()

    def build_executor(name):
        async def execute(*call):
            assert owners.setdefault(call[-1], name) == name
            used.add(name)
            if chance.random() < 0.8:
                return encode(RangeReply(RangeState.RUNNING))
            del owners[call[-1]]
            return encode(RangeReply(RangeState.DONE))

        return execute

    channels = [SimpleNamespace(request=build_executor(name)) for name in "ab"]
    slots = [
        SimpleNamespace(process=SimpleNamespace(channel=c), is_serving=False) for c in channels
    ]
    router = RangeRouter(slots, SimpleNamespace(monotonic=float), build_executor("main"))
    for _ in range(500):
        chance.choice(slots).is_serving ^= True
        range_id = chance.randrange(8)
        await router.handle_call(range_id, bytes([range_id]))
        assert router.count_running() == len(owners)
    assert used == {"a", "b", "main"}


async def test_a_full_server_leaves_connections_to_the_next_and_sends_its_clients_away() -> None:
    listener = await open_listener("127.0.0.1", 0)

    async def start_server(name, limit):
        async def app(_scope, _receive, send):
            await send({"type": "http.response.start", "status": 204, "headers": [(b"By", name)]})
            await send({"type": "http.response.body"})

        server = SharedHttpServer(
            app,
            [listener.dup()],
            lambda: server.count_connections() < limit,
            refusal=bad_request_response,
        )
        await server.start()
        return server

    async def ask(reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: h\r\n\r\n")
        head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 20)
        return b"By: first" in head, b"Connection: close" in head

    with listener:
        first = await start_server(b"first", 1)
        early, late = [await asyncio.open_connection(*listener.getsockname()) for _ in range(2)]
        assert await ask(*early) == (True, False)
        first.accept_from(())
        first.set_keep_alive(False)
        assert await ask(*early) == (True, True)
        await until(lambda: not first.count_connections())
        second = await start_server(b"second", 9)
        assert await ask(*late) == (False, False)
        for _, writer in (early, late):
            writer.close()
        await asyncio.gather(first.stop(1), second.stop(1))


def test_an_arena_returns_its_pages_only_when_no_drive_can_use_them() -> None:
    arena = Arena(MIB)
    slab = arena.try_alloc(3)
    slab.view[:] = b"abc"
    slab.pin()
    slab.release()
    arena.free_pages_if_unused()
    assert slab.view == b"abc"
    slab.unpin()
    arena.free_pages_if_unused()
    assert os.fstat(arena.descriptor).st_blocks == 0
    arena.close()
