"""Tests the lock service and lock servers together, on virtual time."""

from __future__ import annotations

import asyncio
import gc
import itertools
import warnings
from collections.abc import Awaitable, Callable
from unittest import mock

import pytest

from locks.driver import HeldLock, LockService
from locks.errors import LockBusy, LockFailure, LockLost, LockTimeout
from locks.messages import (
    Acquire,
    ForceRelease,
    Granted,
    LockMode,
    Owner,
    Refresh,
    RefusalReason,
    Refused,
    Release,
    Released,
)
from locks.policy import LockPolicy
from locks.server import LockServer
from locks.server_driver import LockServerDriver
from locks.table import LockTable
from tests.fakes.virtual_time import run_virtual
from tests.unit.locks.locks_cluster import LockCluster

_W = LockMode.WRITE
_R = LockMode.READ
_KEY = ("object:b/k",)


def run_scenario(
    scenario: Callable[[LockCluster], Awaitable[None]], servers: int = 4, seed: int = 1
) -> None:
    async def main() -> None:
        world = LockCluster(servers, seed=seed)
        await scenario(world)
        world.close()

    run_virtual(main())


async def _take(
    service: LockService, mode: LockMode = _W, timeout_s: float = 5.0, wait: bool = True
) -> HeldLock:
    deadline_s = service.clock.monotonic() + timeout_s
    return await service.acquire(_KEY, mode, deadline_s, wait=wait)


def _background() -> set[asyncio.Task]:
    return asyncio.all_tasks() - {asyncio.current_task()}


async def _settle() -> None:
    await asyncio.sleep(0.1)


@pytest.mark.parametrize("servers", [1, 2, 3, 4, 5])
def test_acquire_and_release(servers: int) -> None:
    async def scenario(world: LockCluster) -> None:
        service, seen = world.service("n1")
        async with await _take(service) as held:
            assert held.valid()
            assert held.attempts == 1
            await _settle()
            assert world.held() == {"object:b/k": servers}
        assert not held.valid()
        await _settle()
        assert world.held() == {}
        assert seen.events == ["acquired object"]
        assert world.acquires() == servers
        assert not service.held
        assert len(_background()) == 1, "no call is left; the refresher ends at its next turn"

    run_scenario(scenario, servers)


def test_one_offline_server_adds_no_latency_and_its_release_is_retried() -> None:
    async def scenario(world: LockCluster) -> None:
        world.offline = {"n3"}
        service, seen = world.service("n1")
        held = await _take(service)
        assert seen.acquired_s[0] < 0.01
        held.release()
        await asyncio.sleep(10)
        assert not _background()
        releases = [m for _, s, m in world.calls if s == "n3" and isinstance(m, Release)]
        assert len(releases) == 3

    run_scenario(scenario)


def test_next_waiter_acquires_after_release() -> None:
    async def scenario(world: LockCluster) -> None:
        first, _ = world.service("n1")
        second, seen = world.service("n2")
        held = await _take(first)
        waiting = asyncio.ensure_future(_take(second))
        await asyncio.sleep(0.5)
        assert not waiting.done()
        held.release()
        async with await waiting as other:
            assert other.valid()
            assert 0.5 < seen.acquired_s[0] < 0.52
        assert seen.events == ["acquired object"]

    run_scenario(scenario)


def test_retries_three_times_after_100_200_and_400_ms_with_jitter() -> None:
    async def scenario(world: LockCluster) -> None:
        first, _ = world.service("n1")
        second, seen = world.service("n2")
        await _take(first)
        begun_s = world.clock.monotonic()
        skip = len(world.calls)
        with pytest.raises(LockBusy) as caught:
            await _take(second, wait=False)
        assert (caught.value.resource_class, caught.value.attempts) == ("object", 4)
        assert caught.value.holder is not None and caught.value.holder.node == "n1"
        assert seen.events == ["retry object"] * 3 + ["timeout object"]
        starts = [s for s, server, m in world.calls[skip:] if isinstance(m, Acquire)][::4]
        waited = [b - a for a, b in itertools.pairwise(starts)]
        for gap_s, delay_s in zip(waited, (0.1, 0.2, 0.4), strict=True):
            assert 0.8 * delay_s <= gap_s <= 1.2 * delay_s + 0.01
        assert waited != pytest.approx([0.1, 0.2, 0.4], abs=1e-3)
        assert world.clock.monotonic() - begun_s < 0.9

    run_scenario(scenario)


def test_waiters_are_served_in_order() -> None:
    async def scenario(world: LockCluster) -> None:
        served: list[int] = []

        async def client(number: int, service: LockService) -> None:
            await asyncio.sleep(0.02 * number)
            async with await _take(service, timeout_s=10.0):
                served.append(number)
                await asyncio.sleep(0.3)

        services = [world.service(f"client{number}")[0] for number in range(12)]
        await asyncio.gather(*(client(*each) for each in enumerate(services)))
        assert served == list(range(12))

    for seed in range(5):
        run_scenario(scenario, seed=seed)


def test_waiting_times_out_as_busy() -> None:
    async def scenario(world: LockCluster) -> None:
        first, _ = world.service("n1")
        second, seen = world.service("n2")
        held = await _take(first)
        begun_s = world.clock.monotonic()
        with pytest.raises(LockBusy):
            await _take(second)
        assert 4.0 < world.clock.monotonic() - begun_s <= 5.0
        assert seen.events[-1] == "timeout object"
        held.release()
        await _settle()
        assert world.held() == {}
        assert all(d.server.table.waiters == 0 for d in world.drivers.values())

    run_scenario(scenario)


@pytest.mark.parametrize("timeout_s", [-1.0, 0.0, 0.05, 0.5, 1.3])
def test_acquire_never_exceeds_its_deadline(timeout_s: float) -> None:
    async def scenario(world: LockCluster) -> None:
        world.offline = set(world.names)
        service, seen = world.service("n1")
        begun_s = world.clock.monotonic()
        with pytest.raises(LockTimeout):
            await _take(service, timeout_s=timeout_s)
        assert world.clock.monotonic() - begun_s <= max(0.0, timeout_s) + 1e-6
        assert seen.events[-1] == "timeout object"

    run_scenario(scenario)


def test_no_quorum_of_servers_is_a_timeout_and_leaves_nothing() -> None:
    async def scenario(world: LockCluster) -> None:
        world.refusing = {"n1", "n4"}
        service, seen = world.service("n2")
        with pytest.raises(LockTimeout) as caught:
            await _take(service)
        assert caught.value.attempts == 4
        assert seen.events == ["retry object"] * 3 + ["timeout object"]
        await _settle()
        assert world.held() == {}
        world.refusing = set()
        (await _take(service)).release()

    run_scenario(scenario)


def test_contenders_all_acquire_one_at_a_time() -> None:
    async def scenario(world: LockCluster) -> None:
        inside = 0
        served: list[int] = []

        async def client(number: int, service: LockService) -> None:
            nonlocal inside
            async with await _take(service, timeout_s=10.0) as held:
                inside += 1
                assert inside == 1
                await asyncio.sleep(0.01)
                assert held.valid()
                inside -= 1
                served.append(number)

        services = [world.service(f"n{1 + number % 4}")[0] for number in range(4)]
        clients = (client(number, services[number % 4]) for number in range(30))
        await asyncio.gather(*clients)
        assert sorted(served) == list(range(30))
        await _settle()
        assert world.held() == {}

    for seed in range(5):
        run_scenario(scenario, seed=seed)


def test_readers_share_and_exclude_a_writer() -> None:
    async def scenario(world: LockCluster) -> None:
        first, _ = world.service("n1")
        second, _ = world.service("n2")
        async with await _take(first, _R), await _take(second, _R):
            with pytest.raises(LockBusy):
                await _take(first, _W, wait=False)
        await _settle()
        (await _take(first, _W)).release()

    run_scenario(scenario)


@pytest.mark.parametrize("after_s", [0.0, 0.0005, 0.0015, 0.002, 0.01, 0.4])
@pytest.mark.parametrize("taken", [False, True])
def test_a_cancelled_acquire_releases_what_it_got(after_s: float, taken: bool) -> None:
    async def scenario(world: LockCluster) -> None:
        first, _ = world.service("n1")
        second, _ = world.service("n2")
        held = await _take(first) if taken else None
        acquiring = asyncio.ensure_future(_take(second))
        await asyncio.sleep(after_s)
        if acquiring.cancel():
            with pytest.raises(asyncio.CancelledError):
                await acquiring
        else:
            acquiring.result().release()
        if held is not None:
            held.release()
        await asyncio.sleep(3.0)
        assert world.held() == {}
        assert not second.held
        assert not _background()

    run_scenario(scenario)


def test_grant_with_a_lost_response_is_released() -> None:
    async def scenario(world: LockCluster) -> None:
        world.drops_response = lambda server, m: isinstance(m, Acquire) and server in ("n1", "n2")
        service, _ = world.service("n3")
        with pytest.raises(LockTimeout):
            await _take(service)
        await asyncio.sleep(3.0)
        assert world.held() == {}

    run_scenario(scenario)


def test_release_is_sent_to_a_recovering_server() -> None:
    """The server refused the lock, but may since have learned from its peers that it is held."""

    async def scenario(world: LockCluster) -> None:
        world.restart("n4", 2)
        service, _ = world.service("n1")
        held = await _take(service)
        await _settle()
        held.release()
        await _settle()
        assert [s for _, s, m in world.calls if isinstance(m, Release)] == ["n1", "n2", "n3", "n4"]

    run_scenario(scenario)


def test_a_lost_release_is_sent_again() -> None:
    async def scenario(world: LockCluster) -> None:
        lost = {"n1", "n2"}
        world.drops_request = lambda server, m: isinstance(m, Release) and server in lost
        service, _ = world.service("n3")
        (await _take(service)).release()
        await asyncio.sleep(0.5)
        assert world.held() == {"object:b/k": 2}
        lost.clear()
        await asyncio.sleep(3.0)
        assert world.held() == {}

    run_scenario(scenario)


def test_a_lock_held_long_is_refreshed_by_one_task_and_a_short_one_never() -> None:
    async def scenario(world: LockCluster) -> None:
        service, seen = world.service("n1")
        for _ in range(5):
            (await _take(service)).release()
        await asyncio.sleep(4.0)
        assert not any(isinstance(m, Refresh) for _, _, m in world.calls)
        assert not _background()
        deadline_s = world.clock.monotonic() + 1.0
        locks = [await service.acquire([f"heal:{n}"], _W, deadline_s, "heal") for n in range(3)]
        await _settle()
        (refresher,) = _background()
        await asyncio.sleep(30.0)
        assert all(lock.valid() for lock in locks)
        assert refresher in _background()
        refreshes = sum(isinstance(m, Refresh) for _, _, m in world.calls)
        assert 3 * 4 * 8 <= refreshes <= 3 * 4 * 10
        for lock in locks:
            lock.release()
        await asyncio.sleep(4.0)
        assert not _background()
        assert world.held() == {}
        assert "lost heal" not in seen.events

    run_scenario(scenario)


def test_partitioned_holder_stops_before_another_can_acquire() -> None:
    async def scenario(world: LockCluster) -> None:
        service, seen = world.service("n1")
        other, _ = world.service("n2")
        held = await _take(service)
        await asyncio.sleep(4.0)
        cut = True
        world.drops_request = lambda server, m: cut and isinstance(m, Refresh) and server != "n1"
        begun_s = world.clock.monotonic()
        await held.lost.wait()
        assert 7.0 < world.clock.monotonic() - begun_s < 9.0
        assert not held.valid()
        with pytest.raises(LockLost):
            held.check()
        assert seen.events == ["acquired object", "lost object"]
        with pytest.raises(LockFailure):
            await _take(other, wait=False, timeout_s=0.01)
        held.release()
        await asyncio.sleep(1.0)
        (await _take(other)).release()

    run_scenario(scenario)


def test_force_released_lock_is_lost_at_the_next_refresh() -> None:
    async def scenario(world: LockCluster) -> None:
        service, _ = world.service("n1")
        held = await _take(service)
        await _settle()
        for server in world.names:
            assert await world.call(server, ForceRelease(_KEY[0]), 1.0) == Released()
        await asyncio.wait_for(held.lost.wait(), 4.0)

    run_scenario(scenario)


def test_waiters_take_over_from_a_suspect_holder() -> None:
    async def scenario(world: LockCluster) -> None:
        dead, _ = world.service("n1")
        alive, seen = world.service("n2")
        held = await _take(dead)
        world.offline = {"n1"}
        waiting = asyncio.ensure_future(_take(alive))
        await asyncio.sleep(2.0)
        assert not waiting.done()
        for server in world.names[1:]:
            world.drivers[server].set_suspected("n1", True)
        alive.set_suspected("n1", True)
        await waiting
        assert seen.acquired_s[0] < 3.5
        assert held.valid()  # unaware so far; the drives' base check keeps this safe

    run_scenario(scenario)


def test_a_new_incarnation_frees_the_locks_of_the_old_one_and_stops_it() -> None:
    async def scenario(world: LockCluster) -> None:
        old, seen = world.service("n1", incarnation=1)
        new, _ = world.service("n1", incarnation=2)
        held = await _take(old)
        await _settle()
        (await _take(new)).release()
        await asyncio.wait_for(held.lost.wait(), 4.0)
        with pytest.raises(LockLost):
            await _take(old)
        assert seen.events == ["acquired object", "lost object", "timeout object"]

    run_scenario(scenario)


def test_a_restarted_server_learns_from_its_peers_and_a_holder_keeps_its_lock() -> None:
    async def scenario(world: LockCluster) -> None:
        service, seen = world.service("n4")
        held = await _take(service)
        for incarnation, server in enumerate(world.names, start=2):
            world.restart(server, incarnation)
            peers = [name for name in world.names if name != server]
            table = world.drivers[server].server.table
            begun_s = world.clock.monotonic()
            await world.drivers[server].recover(world, peers, server)
            assert not table.recovering
            assert 2.0 <= world.clock.monotonic() - begun_s < 3.5
        assert held.valid()
        assert world.held() == {"object:b/k": 4}
        held.release()
        await _settle()
        assert world.held() == {}
        assert seen.events == ["acquired object"]

    run_scenario(scenario)


def test_a_restarted_server_without_all_peers_waits_for_a_lease() -> None:
    async def scenario(world: LockCluster) -> None:
        world.offline = {"n3"}
        world.restart("n1", 2)
        begun_s = world.clock.monotonic()
        await world.drivers["n1"].recover(world, ["n2", "n3", "n4"], "n1")
        assert 9.0 <= world.clock.monotonic() - begun_s < 11.1

    run_scenario(scenario)


def test_restarted_server_skips_an_offline_peer_once_the_others_responded() -> None:
    async def scenario(world: LockCluster) -> None:
        world.offline = {"n3"}
        peers = ["n2", "n3", "n4"]
        table = LockTable(world.clock.monotonic(), 2, peers=peers, writes_only=True)
        driver = LockServerDriver(LockServer(table), world.clock)
        recovery = asyncio.ensure_future(driver.recover(world, peers, "n1"))
        await asyncio.sleep(2.1)
        assert not table.recovering
        await recovery
        driver.close()

    run_scenario(scenario)


def test_exceeding_max_held_fails_fast() -> None:
    async def scenario(world: LockCluster) -> None:
        service, seen = world.service("n1", LockPolicy(max_held=1, retry_delays_s=(0.01,)))
        held = await _take(service)
        with pytest.raises(LockBusy):
            await service.acquire(["object:b/other"], _W, world.clock.monotonic() + 5.0)
        assert seen.events == ["acquired object", "retry object", "timeout object"]
        held.release()
        await service.aclose()
        assert not _background()

    run_scenario(scenario)


def test_close_releases_all_locks() -> None:
    async def scenario(world: LockCluster) -> None:
        service, _ = world.service("n1")
        await _take(service)
        await asyncio.sleep(4.0)
        await service.aclose()
        assert world.held() == {}
        assert not _background()

    run_scenario(scenario)


def test_calls_that_are_cancelled_before_they_start_leave_nothing_unawaited() -> None:
    async def scenario(world: LockCluster) -> None:
        service, _ = world.service("n1")
        service.release_at(service.servers, Release(_KEY, Owner("n1", 1, 1)))
        for task in _background():
            task.cancel()
        await _settle()
        assert world.calls == []

    gc.collect()  # discard garbage from earlier tests
    with warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        run_scenario(scenario)
        gc.collect()
    assert [str(each.message) for each in warned] == []


def test_server_expires_waiters_at_their_deadlines() -> None:
    async def scenario(world: LockCluster) -> None:
        driver = world.drivers["n1"]
        assert driver.handle(Acquire(_KEY, _W, Owner("a", 1, 1), 1.0)) == Granted(9.0)
        futures = []
        for attempt, wait_s in enumerate((3.0, 1.0, 2.0)):
            reply = driver.handle(Acquire(_KEY, _W, Owner("b", 1, attempt), wait_s, True))
            assert isinstance(reply, asyncio.Future)
            futures.append(reply)
        begun_s = world.clock.monotonic()
        ends = []
        for future in (futures[1], futures[2], futures[0]):
            reply = await future
            assert isinstance(reply, Refused) and reply.reason is RefusalReason.HELD
            ends.append(world.clock.monotonic() - begun_s)
        assert ends == pytest.approx([1.0, 2.0, 3.0], abs=0.02)
        await asyncio.sleep(9.0)
        assert driver.server.table.size == 0
        with mock.patch.object(driver.server, "tick") as tick:
            await asyncio.sleep(3600.0)
        assert not tick.called, "an empty table keeps no timer"

    run_scenario(scenario)


def test_observer_names_the_class_it_was_given() -> None:
    async def scenario(world: LockCluster) -> None:
        service, seen = world.service("n1")
        deadline_s = world.clock.monotonic() + 1.0
        (await service.acquire(["config:x"], _R, deadline_s, "iam")).release()
        (await service.acquire(["config:x"], _R, deadline_s)).release()
        assert seen.events == ["acquired iam", "acquired config"]

    run_scenario(scenario)


def test_known_contention_queues_immediately() -> None:
    async def scenario(world: LockCluster) -> None:
        first, _ = world.service("n1")
        second, _ = world.service("n2")
        held = await _take(first)
        skip = len(world.calls)
        deadline_s = world.clock.monotonic() + 5.0
        waiting = asyncio.ensure_future(second.acquire(_KEY, _W, deadline_s, taken=True))
        await asyncio.sleep(0.1)
        assert [server for _, server, _ in world.calls[skip:]] == ["n1"]
        held.release()
        (await waiting).release()

    run_scenario(scenario)
