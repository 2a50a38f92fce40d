"""The console of one node, with the real IAM service and object store and a scripted cluster status."""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass, field
from typing import Any

import httpx

from iam.sigv4 import encode_pairs, sign_headers
from node import limits
from node.admin_api import models
from node.console.app import create_console
from node.errors import CodedError
from node.guard.guard import Guard
from node.iam_api.local_client import LocalIamClient
from node.identity.openid import TokenVerifier
from node.runtime.http_client import fetch
from node.s3.app import create_app
from tests.fakes.local_store import LocalStore
from tests.fakes.s3_server import FakeHealth, FakeMetrics, log_into
from tests.fakes.s3_server import FakeSettings as S3Settings
from tests.fakes.virtual_time import LoopClock, SeededRng
from tests.unit.identity_cluster import REGION, ROOT_PASSWORD, ROOT_USER
from tests.unit.identity_cluster import IdentityCluster as Identities

HOST = "node1:9001"
TIB = 1 << 40


def drive(index: int, *, state: str = "online") -> models.Drive:
    return models.Drive(
        index=index,
        path=f"/data/disk{index + 1}",
        drive_id=f"{index:032x}",
        set=0,
        state=state,
        total_bytes=4 * TIB,
        free_bytes=3 * TIB - index * TIB // 3,
    )


def node(number: int, **change: Any) -> models.Node:
    facts: dict[str, Any] = {
        "name": f"node{number}:9002",
        "state": "up",
        "this": number == 1,
        "incarnation": number,
        "rtt_ms": None if number == 1 else 0.4 + number / 10,
        "since_s": 7300.0,
        "facts_age_s": 0.4,
        "breakers": {}
        if number == 1
        else dict.fromkeys(("bulk", "control", "fast", "heartbeat", "lock"), "closed"),
        "drives": tuple(drive(index) for index in range(4)),
    }
    return models.Node(**(facts | change))


def healthy() -> models.Cluster:
    return models.Cluster(
        cluster_id="0d1f" * 8,
        node="node1:9002",
        version="0.1.0",
        parity=8,
        durability="strict",
        ready=True,
        write_ready=True,
        nodes=tuple(node(number) for number in (1, 2, 3, 4)),
        sets=(
            models.ErasureSet(
                index=0,
                online=16,
                n=16,
                k=8,
                write_quorum=9,
                read_tolerance=8,
                write_tolerance=7,
                margin=8,
                drives_per_node=4,
            ),
        ),
    )


def one_node_offline() -> models.Cluster:
    """Returns a status with node 4 offline, a hung drive on node 2 and a repair backlog."""
    offline = node(
        4,
        state="dead",
        since_s=201.0,
        facts_age_s=203.0,
        rtt_ms=None,
        breakers=dict.fromkeys(("bulk", "control", "fast", "heartbeat", "lock"), "open"),
    )
    hung = node(2, drives=(drive(0), drive(1, state="hung"), drive(2), drive(3)))
    cluster = healthy()
    return cluster.model_copy(
        update={
            "nodes": (cluster.nodes[0], hung, cluster.nodes[2], offline),
            "sets": (
                cluster.sets[0].model_copy(
                    update={"online": 11, "read_tolerance": 3, "write_tolerance": 2, "margin": 3}
                ),
            ),
            "repair": models.Repair(queue=1234, oldest_s=200.0, rate_per_s=40.0, eta_s=31.0),
        }
    )


@dataclass
class FakeView:
    """Implements `ClusterView` with scripted results."""

    facts: models.Cluster = field(default_factory=healthy)
    held: dict[str, models.Lock] = field(default_factory=dict)
    accepted: list[tuple[str, str]] = field(default_factory=list)
    asked: list[tuple[object, object]] = field(default_factory=list)  # changes of pools and nodes
    failure: BaseException | None = None
    counting: bool = False
    past: models.History = field(
        default_factory=lambda: models.History(step_s=10, nodes=("node1:9002",))
    )
    active: models.Alerts = field(default_factory=models.Alerts)

    def cluster(self) -> models.Cluster:
        if self.failure is not None:
            raise self.failure
        return self.facts

    def repair(self) -> models.Repair:
        return self.facts.repair

    async def vault_keys(self) -> models.VaultKeys:
        return models.VaultKeys()

    async def key_step(
        self, wanted: models.KeyScanRequest, *, rewrap: bool, deadline: float
    ) -> models.KeyScanResult:
        self.asked.append((wanted.name, rewrap))
        return models.KeyScanResult(newest_version=1, in_use={})

    def pools(self) -> models.Pools:
        return self.facts.placement

    async def add_pool(self, parity: int | None, *, deadline: float) -> models.Pools:
        self.asked.append(("add", parity))
        return self.pools()

    async def drain_pool(self, number: int, *, force: bool, deadline: float) -> models.Pools:
        self.asked.append(("drain", (number, force)))
        return self.pools()

    async def remove_pool(self, number: int, *, deadline: float) -> models.Pools:
        self.asked.append(("remove", number))
        return self.pools()

    async def replace_node(self, old: str, new: str, *, deadline: float) -> models.Pools:
        self.asked.append((old, new))
        return self.pools()

    async def readiness(self, node: str, *, deadline: float) -> models.NodeReadiness:
        return models.NodeReadiness(node=node, incarnation=7, takes_writes=True)

    async def diagnosis(self, node: str, *, deadline: float) -> models.SupportBundle:
        return models.SupportBundle(node=node, files={"config.json": "[]"})

    async def stop_node(
        self, node: str, *, restart: bool, force: bool, deadline: float
    ) -> models.NodeReadiness:
        if node == "needed:1" and not force:
            raise CodedError("NodeNeeded", "set 0 misses 1 drives for writes")
        self.asked.append(("restart" if restart else "stop", node))
        return await self.readiness(node, deadline=deadline)

    async def pause_repair(self, paused: bool, *, deadline: float) -> models.Repair:
        repair = self.facts.repair.model_copy(update={"paused": paused})
        self.facts = self.facts.model_copy(update={"repair": repair})
        return repair

    async def census(self, *, deadline: float) -> models.RedundancyScan:
        return models.RedundancyScan(objects=3, by_shards={"16": 2, "12": 1}, complete=True)

    def start_scan(self) -> models.RedundancyScan:
        self.counting = True
        return self.scan_progress()

    async def start_scrub(self, *, deadline: float) -> models.Scrub:
        return self.scrub()

    def scrub(self) -> models.Scrub:
        return models.Scrub(drives=(models.ScrubbedDrive(drive="node1:9002/data/disk1", keys=3),))

    def scan_progress(self) -> models.RedundancyScan:
        return models.RedundancyScan(
            objects=3,
            by_shards={"12": 1, "16": 2},
            complete=True,
            finished_s=1_700_000_000.0,
            running=self.counting,
            counted=2,
            expected=3,
            sets=(
                models.SetRedundancy(
                    index=0, n=16, k=8, objects=4, by_shards={"7": 1, "12": 1, "16": 2}, whole=False
                ),
            ),
        )

    async def replication(self, bucket: str, *, deadline: float) -> models.Replication:
        there = models.Destination(name="default/there", waiting=3, oldest_s=60.0)
        return models.Replication(bucket=bucket, destinations=(there,))

    def locks(self, after: str | None = None) -> tuple[models.Lock, ...]:
        if after is None:
            return tuple(self.held.values())[: limits.ADMIN_PAGE]
        names = sorted(name for name in self.held if name > after)
        return tuple(self.held[name] for name in names[: limits.ADMIN_PAGE])

    async def log(
        self, node: str, after: int | None, level: models.LogLevel, *, deadline: float
    ) -> models.Log:
        self.asked.append(("log", (node, after, level)))
        line = models.LogLine.model_validate({"event": "a drive is full", "drive": "/data/disk1"})
        return models.Log(node=node or "node1:9002", lines=(line,), next_after=7)

    async def trace(
        self, node: str, after: int | None, *, failed: bool, slow: bool, deadline: float
    ) -> models.Trace:
        self.asked.append(("trace", (node, after, failed, slow)))
        return models.Trace(node=node or "node1:9002", requests=(), next_after=7)

    async def history(self, node: str, *, coarse: bool, deadline: float) -> models.History:
        self.asked.append(("history", (node, coarse)))
        return self.past

    def alerts(self) -> models.Alerts:
        return self.active

    async def release_lock(self, resource: str, *, deadline: float) -> bool:
        return self.held.pop(resource, None) is not None

    async def accept_drive(
        self, node: str, path: str, *, rebuild: bool = False, deadline: float
    ) -> None:
        if path.startswith("/nowhere"):
            raise CodedError("NoSuchDrive", f"{node} has no {path}")
        self.accepted.append((node, path))

    def config(self) -> tuple[models.ConfigValue, ...]:
        return (models.ConfigValue(name="root_password", value="********", origin="environment"),)


@dataclass
class FakeMigrations:
    """Implements `Migrations` and records each call with its bucket."""

    asked: list[tuple[str, str]] = field(default_factory=list)

    def _move(self, what: str, bucket: str) -> models.Migration:
        self.asked.append((what, bucket))
        return models.Migration(
            bucket=bucket, source=f"minio/{bucket}", begun_s=0.0, state="working", task="copy"
        )

    async def source_buckets(self, target: str) -> tuple[str, ...]:
        return ("docs", "photos")

    async def plan(
        self, scope: Any, caller: Any, wanted: models.NewMigration, *, deadline: float
    ) -> Any:
        place = f"{wanted.target}/{wanted.bucket}"
        return models.MigrationPlan(bucket=wanted.bucket, source=place, versioned=True)

    async def begin(
        self, scope: Any, caller: Any, wanted: models.NewMigration, *, deadline: float
    ) -> models.Migration:
        return self._move(f"begin for {caller.owner}", wanted.bucket)

    async def migrations(self, *, deadline: float) -> tuple[models.Migration, ...]:
        return (self._move("moves", "photos"),)

    async def migration(self, bucket: str, *, deadline: float) -> models.Migration:
        return self._move("move", bucket)

    async def pause(self, bucket: str, paused: bool, *, deadline: float) -> models.Migration:
        return self._move("pause" if paused else "resume", bucket)

    async def request(
        self, scope: Any, caller: Any, bucket: str, task: str, wanted: Any, *, deadline: float
    ) -> models.Migration:
        return self._move(task, bucket)

    async def finish(self, bucket: str, force: bool, *, deadline: float) -> models.Migration:
        return self._move("force" if force else "finish", bucket)


@dataclass(frozen=True)
class FakeSettings:
    node: str = "node1:9002"
    trusted_proxies: tuple[str, ...] = ("10.0.0.0/8",)
    s3_url: str | None = None
    s3_listen: tuple[str, int] = ("0.0.0.0", 9000)
    region: str = REGION


class ShedCounter:
    def __init__(self) -> None:
        self.count = 0

    def shed(self, what: str) -> None:
        assert what == "console"
        self.count += 1


class ShiftedClock(LoopClock):
    def __init__(self) -> None:
        self.shift_s = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.shift_s


class Console:
    """One node's console. Consoles that share `identities` act as nodes of one cluster."""

    def __init__(self, identities: Identities | None = None, number: int = 1) -> None:
        self.identities = identities or Identities()
        self.clock = ShiftedClock()
        self.store = LocalStore(LoopClock(), self.identities.identity(number))
        self.view = FakeView()
        self.migrations = FakeMigrations()
        self.metrics = ShedCounter()
        self.logged: list[dict[str, Any]] = []
        self.guard = Guard(self.clock, SeededRng())
        identity, proxies = self.identities.identity(number), FakeSettings.trusted_proxies
        issuers = TokenVerifier(fetch, self.guard, self.clock)
        self.s3 = create_app(
            lambda: self.store,
            lambda: identity,
            FakeMetrics(),
            self.clock,
            SeededRng(number),
            S3Settings(trusted_proxies=proxies),
            FakeHealth(),
            self.guard,
        )
        self.app = create_console(
            lambda: self.store,
            lambda: identity,
            self.s3.local_client,
            LocalIamClient(lambda: identity, issuers, self.clock, proxies),
            lambda: self.identities.store,
            self.view,
            lambda: self.migrations,
            self.metrics,
            self.clock,
            SeededRng(number),
            FakeSettings(),
            self.guard,
            log=log_into(self.logged),
        )

    def client(self, address: str = "192.0.2.1") -> httpx.AsyncClient:
        transport = httpx.ASGITransport(
            self.app, raise_app_exceptions=False, client=(address, 4711)
        )
        return httpx.AsyncClient(transport=transport, base_url=f"http://{HOST}")

    async def logged_in(
        self, access_key: str = ROOT_USER, secret: str = ROOT_PASSWORD
    ) -> httpx.AsyncClient:
        """Returns a client with a session and its CSRF token."""
        client = self.client()
        answer = await client.post(
            "/api/login", json={"access_key": access_key, "secret_key": secret}
        )
        assert answer.status_code == 200, answer.text
        client.headers["X-CSRF-Token"] = answer.json()["csrf"]
        return client

    async def signed(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        query: tuple[tuple[str, str], ...] = (),
        access_key: str = ROOT_USER,
        secret: str = ROOT_PASSWORD,
        sends: bytes | None = None,
        **change: str,
    ) -> httpx.Response:
        """Sends a request signed as the CLI does. `sends` replaces the body after signing."""
        data = b"" if body is None else json.dumps(body).encode()
        digest = change.get("payload") or hashlib.sha256(data).hexdigest()
        headers = {"host": HOST} | ({"content-type": "application/json"} if data else {})
        headers |= sign_headers(
            method, path, query, headers, access_key, secret, REGION, self.clock.now(), digest
        )
        async with self.client() as client:
            target = f"{path}?{encode_pairs(query)}" if query else path
            content = data if sends is None else sends
            return await client.request(method, target, headers=headers, content=content)
