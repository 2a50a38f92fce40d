"""Clients that never retry, and a record of what they and the cluster experienced."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import itertools
import random
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass

import pytest

from node.base.limits import KIB, MIB
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.state.membership import PeerStatus
from tests.sim.world import SimulatedCluster, simulate

SMALL = random.Random(1).randbytes(4 * KIB)
MEDIUM = random.Random(2).randbytes(200 * KIB)
LARGE = random.Random(3).randbytes(2 * MIB)  # stored in shard files
_TIMEOUT_S = 300.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Result:
    """One finished request. `failure` is empty if it succeeded."""

    kind: str
    began: float
    seconds: float
    failure: str


class Load:
    """Sends requests to `nodes` in turn. `demotions` lists every drive and peer that was taken out of service."""

    def __init__(self, world: SimulatedCluster, nodes: Sequence[int] = ()) -> None:
        self.world = world
        self.results: list[Result] = []
        self.demotions: list[str] = []
        self._nodes = list(nodes or world.boxes)
        self._rng = random.Random(world.seed)
        self._names = itertools.count()
        self._began = world.now
        for number in world.boxes:
            self._watch_node(number)

    def _watch_node(self, number: int) -> None:
        node = self.world.boxes[number].node
        if node is None:
            return

        def record(what: str) -> None:
            self.demotions.append(f"{self.world.now - self._began:.1f} s, node{number}: {what}")

        def on_drive(drive: LocalDriveStatus) -> None:
            if drive.state is not DriveState.ONLINE:
                record(f"{drive.path} is {drive.state.name} ({drive.detail})")

        def on_peer(peer: str, _old: PeerStatus, new: PeerStatus) -> None:
            if new is PeerStatus.DEAD:
                record(f"{peer} is offline")

        node.core.dispatcher.add_state_listener(on_drive)
        node.core.membership.add_peer_status_listener(on_peer)

    async def prepare(self) -> None:
        """Creates the bucket and the objects that the read requests expect."""
        await self._send("create bucket", "PUT", "/bucket")
        await self.put(SMALL, "small")
        await self.put(LARGE, "large")
        self.assert_no_failures()
        self.results.clear()
        await asyncio.sleep(1.0)
        self._began = self.world.now

    async def _send(
        self,
        kind: str,
        method: str,
        path: str,
        body: bytes = b"",
        query: Sequence[tuple[str, str]] = (),
        expected: bytes | None = None,
    ) -> None:
        began = self.world.now
        digest = base64.b64encode(hashlib.md5(body).digest()).decode() if method == "POST" else ""
        response = await self.world.client.request(
            self._rng.choice(self._nodes),
            method,
            path,
            body=body,
            query=query,
            headers={"content-md5": digest} if digest else None,
            timeout_s=_TIMEOUT_S,
        )
        failure = ""
        if response.status not in (200, 204) or (digest and b"<Error>" in response.body):
            failure = response.reason
        elif expected is not None and response.body != expected:
            failure = "wrong data"
        seconds = self.world.now - began
        self.results.append(Result(kind=kind, began=began, seconds=seconds, failure=failure))

    async def put(self, body: bytes, key: str = "") -> None:
        kind = f"PUT {len(body) // KIB} KiB {key}".strip()
        await self._send(kind, "PUT", f"/bucket/{key or f'new{next(self._names)}'}", body)

    async def get_small(self) -> None:
        await self._send("small GET", "GET", "/bucket/small", expected=SMALL)

    async def get_large(self) -> None:
        await self._send("large GET", "GET", "/bucket/large", expected=LARGE)

    async def list_objects(self) -> None:
        await self._send("list", "GET", "/bucket", query=[("list-type", "2"), ("max-keys", "20")])

    async def delete_object(self, key: str) -> None:
        await self._send("DELETE", "DELETE", f"/bucket/{key}")

    async def delete_objects(self) -> None:
        keys = [f"doomed{next(self._names)}" for _ in range(3)]
        await self._send("PUT before DeleteObjects", "PUT", f"/bucket/{keys[0]}", SMALL)
        objects = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys)
        body = f"<Delete>{objects}</Delete>".encode()
        await self._send("DeleteObjects", "POST", "/bucket", body, [("delete", "")])

    async def repeat(
        self, request: Callable[[], Awaitable[None]], seconds: float, pause_s: float = 0.0
    ) -> None:
        """Acts as one connection, which starts requests for `seconds` and finishes the last."""
        until = self.world.now + seconds
        await asyncio.sleep(self._rng.uniform(0.0, pause_s))
        while self.world.now < until:
            await request()
            failed = bool(self.results[-1].failure)  # immediate failures must not spin
            await asyncio.sleep(max(pause_s, 0.5 * failed))

    async def run_mixed(
        self, seconds: float, pause_s: float = 0.5, *, shared_key: bool = True
    ) -> None:
        """Sends every kind of request. With `shared_key`, four more connections write one key."""
        requests: list[Callable[[], Awaitable[None]]] = [
            self.get_small,
            self.get_large,
            self.list_objects,
            self.delete_objects,
            lambda: self.put(SMALL),
            lambda: self.put(MEDIUM),
            lambda: self.put(LARGE),
            lambda: self.put(SMALL, "small"),
        ]
        contending: list[Callable[[], Awaitable[None]]] = [
            lambda: self.put(SMALL, "shared"),
            lambda: self.put(MEDIUM, "shared"),
            lambda: self.put(LARGE, "shared"),
            lambda: self.delete_object("shared"),
        ]
        requests += contending if shared_key else []
        await asyncio.gather(*(self.repeat(each, seconds, pause_s) for each in requests))

    async def run_uploads(self, body: bytes, seconds: float, connections: int = 32) -> None:
        """Uploads without pauses, while another connection sends small GETs until the last upload has ended."""
        uploads = asyncio.gather(
            *(self.repeat(lambda: self.put(body), seconds) for _ in range(connections))
        )
        while not uploads.done():
            await self.get_small()
            await asyncio.wait([uploads], timeout=0.25)
        await uploads

    def select(self, prefix: str) -> list[Result]:
        return [result for result in self.results if result.kind.startswith(prefix)]

    def describe(self, results: Sequence[Result]) -> str:
        """Groups requests by kind and by the server's reason, with the first example of each group."""
        counts: Counter[str] = Counter()
        examples: dict[str, str] = {}
        for result in results:
            group = result.kind + re.sub(r"\d+", "", result.failure)[:70]
            counts[group] += 1
            examples.setdefault(
                group,
                f"{result.kind}, sent at {result.began - self._began:.2f} s, "
                f"took {result.seconds:.2f} s: {result.failure or 'succeeded'}",
            )
        lines = [f"{count} x {examples[group]}" for group, count in counts.most_common(12)]
        return "\n".join([f"{len(results)} of {len(self.results)}:", *lines, *self.demotions[:6]])

    def assert_no_failures(self) -> None:
        failed = [result for result in self.results if result.failure]
        assert self.results and not failed, f"requests failed, {self.describe(failed)}"

    def assert_no_demotions(self) -> None:
        assert not self.demotions, "\n".join(self.demotions[:12])

    def assert_faster_than(self, limit_s: float, prefix: str = "") -> None:
        chosen = self.select(prefix)
        slow = sorted((r for r in chosen if r.seconds > limit_s), key=lambda r: -r.seconds)
        assert chosen and not slow, f"requests took over {limit_s} s, {self.describe(slow)}"


def parametrize_workers(*, in_ci: int) -> pytest.MarkDecorator:
    """Runs a test with one process and with two workers. CI runs one of them, and the full run the other."""
    return pytest.mark.parametrize(
        "workers",
        [pytest.param(n, marks=() if n == in_ci else pytest.mark.full) for n in (1, 2)],
        ids=["one process", "workers"],
    )


def run_with_load(
    scenario: Callable[[SimulatedCluster, Load], Awaitable[None]],
    workers: int = 1,
    seed: int = 1,
    drives: int = 4,
) -> None:
    """Runs the scenario on a started cluster with a prepared `Load`, and requires that it has no anomaly."""

    async def prepared(world: SimulatedCluster) -> None:
        await world.start()
        load = Load(world)
        await load.prepare()
        await scenario(world, load)

    assert simulate(prepared, seed=seed, workers=workers, drives=drives).anomalies == []
