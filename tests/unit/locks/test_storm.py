"""Tests that slow, unresponsive or refusing lock servers cause no retry storm."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable

import pytest

from locks.errors import LockFailure
from locks.messages import (
    Acquire,
    LockMode,
    RefusalReason,
    Refused,
    Release,
    Released,
    Reply,
    Request,
)
from tests.fakes.virtual_time import run_virtual
from tests.unit.locks.locks_cluster import LockCluster

CLIENTS = 8
STORM_S = 6.0
CLIENT_PAUSE_S = 0.1  # shorter than any real client's backoff after SlowDown
# Per client, server and second: four attempts, each with a direct and a queued round, plus the start of the next
# request. Each has a release, which is retried twice if it gets no response.
ACQUIRES_PER_S = 16
MESSAGES_PER_S = 4 * ACQUIRES_PER_S

Behaviour = Callable[[Request], Awaitable[Reply]]


async def slow(message: Request) -> Reply:
    await asyncio.sleep(0.9)
    return Released() if isinstance(message, Release) else Refused(RefusalReason.HELD)


async def silent(_message: Request) -> Reply:
    await asyncio.sleep(3600)
    raise AssertionError("the caller must time out first")


async def broken(_message: Request) -> Reply:
    raise ConnectionError("at once")


def refusing(reason: RefusalReason) -> Behaviour:
    async def refuse(message: Request) -> Reply:
        return Released() if isinstance(message, Release) else Refused(reason)

    return refuse


BEHAVIOURS = {"slow": slow, "silent": silent, "broken": broken} | {
    f"refuses: {reason}": refusing(reason) for reason in RefusalReason
}


class Storm(LockCluster):
    """A cluster whose first `faulty` servers respond with `behaviour`."""

    def __init__(self, faulty: int, behaviour: Behaviour) -> None:
        super().__init__()
        self.faulty = frozenset(self.names[:faulty])
        self.behaviour = behaviour

    async def call(self, server: str, message: Request, timeout_s: float) -> Reply:
        if server not in self.faulty:
            return await super().call(server, message, timeout_s)
        self.calls.append((self.clock.monotonic(), server, message))
        await asyncio.sleep(self.delay_s)
        return await self.behaviour(message)


async def acquire_repeatedly(world: Storm, number: int) -> None:
    """Acquires the lock repeatedly, with almost no pause."""
    service, _ = world.service(f"client{number}")
    until = world.clock.monotonic() + STORM_S
    while (now := world.clock.monotonic()) < until:
        try:
            async with await service.acquire(("object:b/k",), LockMode.WRITE, now + 5.0):
                pass
        except LockFailure:
            pass
        await asyncio.sleep(CLIENT_PAUSE_S)
    await service.aclose()


def worst_second(times: list[float]) -> int:
    """Returns the largest number of events within any one second."""
    most = first = 0
    for last, at in enumerate(times):
        while times[first] <= at - 1.0:
            first += 1
        most = max(most, last - first + 1)
    return most


@pytest.mark.parametrize("behaviour", BEHAVIOURS)
@pytest.mark.parametrize("faulty", [1, 4])
def test_client_request_rate_is_limited_whatever_servers_do(faulty: int, behaviour: str) -> None:
    async def scenario() -> None:
        world = Storm(faulty, BEHAVIOURS[behaviour])
        await asyncio.gather(*(acquire_repeatedly(world, number) for number in range(CLIENTS)))
        acquires: dict[tuple[str, str], list[float]] = {}
        messages: Counter[str] = Counter()
        for at, server, message in world.calls:
            messages[server] += 1
            if isinstance(message, Acquire):
                acquires.setdefault((message.owner.node, server), []).append(at)
        assert max(map(worst_second, acquires.values())) <= ACQUIRES_PER_S
        assert max(messages.values()) / CLIENTS / STORM_S <= MESSAGES_PER_S
        world.close()

    run_virtual(scenario())
