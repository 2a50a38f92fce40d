"""Tests the lock server that a node's workers and main process share."""

from __future__ import annotations

import asyncio
import contextlib
import random
import subprocess
import sys
from types import SimpleNamespace

import pytest

from locks.messages import (
    Acquire,
    ForceRelease,
    GetTable,
    Granted,
    LockEntry,
    LockMode,
    Owner,
    RefusalReason,
    Release,
    encode,
)
from node.app.workers.lock_servers import MainLockServer, WorkerLockServer
from node.app.workers.lock_slots import LockSlots
from node.cluster.state.membership import PeerStatus
from node.runtime.system.shared_memory import SharedMemory
from tests.servers.process import ROOT
from tests.sim import loop as virtual_time

KEY = "object:bucket/key"
ONE, OTHER = Owner("a", 1, 1), Owner("b", 1, 1)


class SharedServer:
    """The lock servers of a main process and two workers. `forwarded` counts the messages between them."""

    def __init__(self, slots=1024, peers=()):
        self.clock = SimpleNamespace(monotonic=asyncio.get_running_loop().time, sleep=asyncio.sleep)
        self.peer = SimpleNamespace(incarnation=1, status=PeerStatus.UP, versions={})
        membership = SimpleNamespace(
            add_peer_status_listener=lambda listener: setattr(self, "on_peer_status", listener),
            peer_states=tuple,
            peer_state=lambda _peer: self.peer,
            set_heartbeat_value=lambda *_: None,
            incarnation=1,
        )
        node = SimpleNamespace(incarnation=1, clock=self.clock, membership=membership, peers=None)
        topology = SimpleNamespace(
            me="me", lock_servers=("me", *peers), voters_revision=0, has_layout=False
        )
        self.slots, self.forwarded = LockSlots.create(slots), 0
        self.main = MainLockServer(node, topology, self.slots)
        self.workers = [WorkerLockServer(node, topology, self.slots, self) for _ in range(2)]

    def request(self, _subject, payload):
        self.forwarded += 1
        reply = self.main.handle_encoded_request(payload)

        async def respond():
            return encode(await reply if asyncio.isfuture(reply) else reply)

        return asyncio.ensure_future(respond())

    def notify(self, _subject, payload):
        self.forwarded += 1
        self.main.handle_one_way_request(payload)


def run_scenario(scenario, **options):
    async def main():
        server = SharedServer(**options)
        server.main.start()
        await asyncio.sleep(0)
        await scenario(server)
        await server.main.stop()

    virtual_time.run(main())


async def acquire(process, owner, resources=(KEY,), *, wait=False):
    reply = process.handle_encoded_request(
        encode(Acquire(resources, LockMode.WRITE, owner, 1.0, wait))
    )
    return await reply if asyncio.isfuture(reply) else reply


async def is_granted(*arguments, **options):
    return isinstance(await acquire(*arguments, **options), Granted)


def release(process, owner, resources=(KEY,)):
    process.handle_one_way_request(encode(Release(resources, owner)))


def test_no_process_grants_under_replaced_servers():
    async def scenario(server):
        server.main.apply_voters_revision(2)
        for process in (server.main, *server.workers):
            assert (await acquire(process, ONE)).reason is RefusalReason.OUTDATED
        request = encode(Acquire((KEY,), LockMode.WRITE, ONE, 1.0, revision=1))
        assert isinstance(server.workers[0].handle_encoded_request(request), Granted)
        assert server.main.count_locks() == 1

    run_scenario(scenario)


def test_uncontended_locks_do_not_reach_the_main_process():
    async def scenario(server):
        first, second = server.workers
        assert await is_granted(first, ONE) and server.main.count_locks() == 1
        release(second, ONE)
        assert await is_granted(second, OTHER)
        release(second, OTHER)
        assert (server.forwarded, server.main.count_locks()) == (0, 0)

    run_scenario(scenario)


def test_a_waiter_follows_the_holder_and_the_slot_then_returns_to_the_workers():
    async def scenario(server):
        first, second = server.workers
        assert await is_granted(first, ONE)
        assert (await acquire(second, OTHER)).holder == ONE
        assert await is_granted(second, ONE), "a repeated request must get the same reply"
        waiter = asyncio.ensure_future(is_granted(server.main, OTHER, wait=True))
        await asyncio.sleep(0.1)
        assert not waiter.done()
        release(first, ONE)
        assert await waiter
        release(server.main, OTHER)
        server.forwarded = 0
        assert await is_granted(first, Owner("a", 1, 2)) and not server.forwarded

    run_scenario(scenario)


@pytest.mark.parametrize("cause", ["lease", "suspicion", "restart", "operator", "early release"])
def test_a_workers_grant_ends_like_any_other(cause):
    async def scenario(server):
        if cause == "early release":
            release(server.workers[1], ONE)
        assert await is_granted(server.workers[0], ONE)
        if cause == "lease":
            await asyncio.sleep(8.9)
            assert not await is_granted(server.workers[1], OTHER)
            await asyncio.sleep(1.7)
        elif cause == "suspicion":
            server.on_peer_status("a", PeerStatus.UP, PeerStatus.SUSPECT)
        elif cause == "restart":
            server.peer.incarnation = 2
            server.on_peer_status("a", PeerStatus.DEAD, PeerStatus.UP)
        elif cause == "operator":
            await server.main.handle_request(ForceRelease(KEY))
        assert await is_granted(server.workers[1], OTHER)

    run_scenario(scenario)


def test_a_recovering_peer_learns_the_workers_grants():
    async def scenario(server):
        await acquire(server.workers[0], ONE)
        await asyncio.sleep(0.25)
        (entry,) = (await server.main.handle_request(GetTable("b", 2))).entries
        assert (entry.resource, entry.owner, entry.age_s) == (
            KEY,
            ONE,
            pytest.approx(0.25, abs=0.01),
        )

    run_scenario(scenario)


def test_workers_grant_nothing_during_recovery_and_respect_what_it_adopted():
    async def scenario(server):
        assert (await acquire(server.workers[0], OTHER)).reason is RefusalReason.RECOVERING
        await asyncio.sleep(3)
        held = [LockEntry(KEY, LockMode.WRITE, ONE, 0.0)]
        for peer in "ab":
            server.main.table.adopt_table(peer, held, server.clock.monotonic())
        await asyncio.sleep(1)
        assert server.slots.is_open
        assert (await acquire(server.workers[0], OTHER)).holder == ONE

    run_scenario(scenario, peers="ab")


@pytest.mark.parametrize("seed", range(4))
def test_colliding_and_long_names_are_granted_exactly_when_they_are_free(seed):
    chance = random.Random(seed)
    names = [f"object:b/{'é' * length}" for length in (*range(10), *range(235, 245), 512)]

    async def scenario(server):
        held = {}
        for number in range(2000):
            process = chance.choice([*server.workers, *server.workers, server.main])
            if held and chance.random() < 0.45:
                owner = chance.choice(list(held))
                release(process, owner, held.pop(owner))
                continue
            owner = Owner(chance.choice("abc"), 1, number)
            wanted = tuple(sorted(chance.sample(names, chance.choice((1, 1, 1, 3)))))
            is_free = all(set(wanted).isdisjoint(each) for each in held.values())
            assert await is_granted(process, owner, wanted) == is_free
            if is_free:
                held[owner] = wanted
            assert server.main.count_locks() == sum(map(len, held.values()))
            await asyncio.sleep(0.005)

    run_scenario(scenario, slots=7)


@contextlib.contextmanager
def run_process(code, *memories):
    """Runs `code` in a new interpreter, in which `memories` has the same memory."""
    descriptors = [memory.descriptor for memory in memories]
    prelude = (
        "from node.app.workers.lock_slots import *\n"
        f"memories = list(map(SharedMemory, {descriptors}))\n"
    )
    with subprocess.Popen(
        [sys.executable, "-c", prelude + code],
        cwd=ROOT,
        pass_fds=descriptors,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def test_a_worker_that_stops_inside_a_slot_blocks_no_process_and_its_death_frees_the_slot():
    async def scenario(server):
        assert await is_granted(server.workers[0], ONE)
        code = f"print(memories[0].try_lock({server.slots.find_slot(KEY)}), flush=True); input()"
        with run_process(code, server.slots.memory) as stopped:
            assert stopped.stdout.readline() == b"True\n"
            release(server.workers[0], ONE)
            await asyncio.sleep(2)
            assert (await acquire(server.workers[1], OTHER)).reason is RefusalReason.HELD
            assert await is_granted(server.workers[1], OTHER, ("object:bucket/other",))
        assert await is_granted(server.workers[1], OTHER)

    run_scenario(scenario)


_INCREMENT_UNDER_LOCK = """
import os
slots, counter, owner = LockSlots(memories[0]), memories[1].data, Owner("a", 1, os.getpid())
print(flush=True)
input()
for _ in range(2000):
    while not slots.try_grant("key", owner, 0.0):
        os.sched_yield()
    counter[:] = (int.from_bytes(counter[:], "big") + 1).to_bytes(8, "big")
    while not slots.try_release("key", encode(Release(("key",), owner))):
        os.sched_yield()
"""


def test_real_processes_exclude_each_other():
    slots, counter = LockSlots.create(1), SharedMemory.create("counter", 8)
    slots.open()
    with contextlib.ExitStack() as stack:
        processes = [
            stack.enter_context(run_process(_INCREMENT_UNDER_LOCK, slots.memory, counter))
            for _ in range(3)
        ]
        assert [process.stdout.readline() for process in processes] == [b"\n"] * 3
        for process in processes:
            process.stdin.write(b"\n")
            process.stdin.flush()
        assert [process.wait(100) for process in processes] == [0] * 3
    assert int.from_bytes(counter.data[:], "big") == 6000
