"""Lock servers and clients in one process, on virtual time."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Callable

from locks.driver import LockService
from locks.messages import Acquire, Owner, Reply, Request, decode, encode
from locks.policy import LockPolicy
from locks.server import LockServer
from locks.server_driver import LockServerDriver
from locks.table import LockTable
from tests.fakes.virtual_time import LoopClock


class RecordingObserver:
    """Records the events that a lock service reports."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.acquired_s: list[float] = []

    def on_retry(self, resource_class: str) -> None:
        self.events.append(f"retry {resource_class}")

    def on_timeout(self, resource_class: str) -> None:
        self.events.append(f"timeout {resource_class}")

    def on_acquired(self, resource_class: str, seconds: float) -> None:
        self.events.append(f"acquired {resource_class}")
        self.acquired_s.append(seconds)

    def on_lost(self, resource_class: str) -> None:
        self.events.append(f"lost {resource_class}")


class LockCluster:
    """A cluster of lock servers. `service(node)` creates a client.

    Servers in `offline` never respond. `drops_request` and `drops_response` select the messages to lose.
    """

    def __init__(self, servers: int = 4, delay_s: float = 0.001, seed: int = 1) -> None:
        self.names = tuple(f"n{number}" for number in range(1, servers + 1))
        self.clock = LoopClock()
        self.rng = random.Random(seed)
        self.delay_s = delay_s
        self.offline: set[str] = set()
        self.refusing: set[str] = set()
        self.drops_request: Callable[[str, Request], bool] = lambda server, message: False
        self.drops_response: Callable[[str, Request], bool] = lambda server, message: False
        self.calls: list[tuple[float, str, Request]] = []
        self.drivers: dict[str, LockServerDriver] = {}
        for name in self.names:
            self.restart(name, 1)
            self.drivers[name].server.table.skip_recovery()

    def restart(self, name: str, incarnation: int) -> None:
        peers = [peer for peer in self.names if peer != name]
        table = LockTable(self.clock.monotonic(), incarnation, peers=peers)
        if name in self.drivers:
            self.drivers[name].close()
        self.drivers[name] = LockServerDriver(LockServer(table), self.clock)

    def service(
        self, node: str, policy: LockPolicy | None = None, incarnation: int = 1
    ) -> tuple[LockService, RecordingObserver]:
        attempts = iter(range(1, 1_000_000))
        seen = RecordingObserver()
        service = LockService(
            self,
            self.clock,
            self.rng,
            self.names,
            lambda: Owner(node, incarnation, next(attempts)),
            seen,
            policy,
        )
        return service, seen

    async def call(self, server: str, message: Request, timeout_s: float) -> Reply:
        self.calls.append((self.clock.monotonic(), server, message))
        await asyncio.sleep(self.delay_s * self.rng.uniform(0.5, 1.5))
        if server in self.refusing:
            raise ConnectionError(server)
        if server in self.offline or self.drops_request(server, message):
            await asyncio.sleep(3600)
        arrived = decode(encode(message))
        assert isinstance(arrived, Request)
        reply = self.drivers[server].handle(arrived)
        if isinstance(reply, asyncio.Future):
            reply = await reply
        await asyncio.sleep(self.delay_s * self.rng.uniform(0.5, 1.5))
        if self.drops_response(server, message):
            await asyncio.sleep(3600)
        answer = decode(encode(reply))
        assert isinstance(answer, Reply)
        return answer

    def held(self) -> dict[str, int]:
        """Returns how many servers hold each resource."""
        now_s, drivers = self.clock.monotonic(), self.drivers.values()
        return Counter(e.resource for d in drivers for e in d.server.table.snapshot(now_s))

    def acquires(self) -> int:
        return sum(isinstance(message, Acquire) for _, _, message in self.calls)

    def close(self) -> None:
        for driver in self.drivers.values():
            driver.close()
