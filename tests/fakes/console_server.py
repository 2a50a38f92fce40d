"""The console of one node, with the real IAM service and object store and a scripted cluster status."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Sequence
from dataclasses import dataclass, field, fields
from typing import Any

import httpx

from iam.sigv4 import encode_pairs, sign_headers
from node.api.admin import models
from node.api.admin.interfaces import ClusterAdmin
from node.api.console.app import create_console
from node.api.iam.local_client import LocalIamClient
from node.api.s3.app import create_app
from node.app.status.problems import merge
from node.app.status.standby import describe_standby
from node.base import limits
from node.base.config.ldap import LdapConfig
from node.base.errors import CodedError
from node.base.model.standby import StandbyStatus
from node.runtime.guard.guard import Guard
from node.runtime.network.http_client import HttpClient
from node.services.identity.openid import IdTokenVerifier
from tests.fakes.confirmed_clock import ConfirmedClock
from tests.fakes.layout_models import make_layout, make_plan
from tests.fakes.local_store import LocalStore
from tests.fakes.s3_server import FakeHealth, FakeMetrics, recording_logger
from tests.fakes.s3_server import FakeSettings as S3Settings
from tests.fakes.virtual_time import LoopClock, SeededRng
from tests.unit.services.identity.identity_cluster import REGION, ROOT_PASSWORD, ROOT_USER
from tests.unit.services.identity.identity_cluster import IdentityCluster as Identities

HOST = "node1:9001"
TIB = 1 << 40


def make_drive(index: int, *, state: str = "online") -> models.Drive:
    return models.Drive(
        index=index,
        path=f"/data/disk{index + 1}",
        drive_id=f"{index:032x}",
        set=0,
        state=state,
        total_bytes=4 * TIB,
        free_bytes=3 * TIB - index * TIB // 3,
        live_bytes=TIB * 9 // 10,
        reclaimable_bytes=index * TIB // 50,
        delay_s=0.0,
    )


def make_node(number: int, **change: Any) -> models.Node:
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
        "drives": tuple(make_drive(index) for index in range(4)),
    }
    return models.Node(**(facts | change))


def healthy_status() -> models.ClusterStatus:
    return models.ClusterStatus(
        cluster_id="0d1f" * 8,
        node="node1:9002",
        version="0.1.0",
        parity=8,
        durability="strict",
        ready=True,
        write_ready=True,
        nodes=tuple(make_node(number) for number in (1, 2, 3, 4)),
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


def degraded_status() -> models.ClusterStatus:
    """Returns a status with node 4 offline, a hung drive on node 2 and a repair backlog."""
    offline = make_node(
        4,
        state="dead",
        since_s=201.0,
        facts_age_s=203.0,
        rtt_ms=None,
        breakers=dict.fromkeys(("bulk", "control", "fast", "heartbeat", "lock"), "open"),
    )
    hung = make_node(
        2, drives=(make_drive(0), make_drive(1, state="hung"), make_drive(2), make_drive(3))
    )
    cluster = healthy_status()
    return cluster.model_copy(
        update={
            "nodes": (cluster.nodes[0], hung, cluster.nodes[2], offline),
            "sets": (
                cluster.sets[0].model_copy(
                    update={"online": 11, "read_tolerance": 3, "write_tolerance": 2, "margin": 3}
                ),
            ),
            "repair": models.RepairStatus(queue=1234, oldest_s=200.0, rate_per_s=40.0, eta_s=31.0),
        }
    )


def with_problems(status, local=(), reports=None):
    """Returns the status with the list of problems that a node would add."""
    return merge.add_problems(status, merge.list_problems(status, local, reports or {}))


def blocked_rebuild() -> models.Job:
    runs = (
        models.JobRun(
            node="node1:9002", subject="/disk1", done=2500, total=10_000, rate_per_s=50, eta_s=150
        ),
        models.JobRun(node="node2:9002", subject="/<b>disk2", done=7, blocked="no quorum"),
    )
    return models.Job(
        name="rebuild",
        description="Fills replacement drives.",
        priority="high",
        state="blocked",
        share=30,
        effective_share=65,
        unit="keys",
        runs=runs,
    )


@dataclass
class FakeClusterView:
    """Stands in for `ClusterAdmin` and for each of its subjects, with scripted results."""

    facts: models.ClusterStatus = field(default_factory=healthy_status)
    held: dict[str, models.Lock] = field(default_factory=dict)
    accepted: list[tuple[str, str]] = field(default_factory=list)
    asked: list[tuple[object, object]] = field(default_factory=list)  # changes of pools and nodes
    failure: BaseException | None = None
    counting: bool = False
    job: models.Job = field(default_factory=blocked_rebuild)
    past: models.MetricsHistory = field(
        default_factory=lambda: models.MetricsHistory(step_s=10, nodes=("node1:9002",))
    )
    active: models.Alerts = field(default_factory=models.Alerts)
    link: StandbyStatus = field(default_factory=lambda: StandbyStatus(now_s=1.8e9))
    unsent: list[models.UnsentWrite] = field(default_factory=list)

    def __post_init__(self) -> None:
        for subject in fields(ClusterAdmin):
            setattr(self, subject.name, self)

    def cluster_status(self) -> models.ClusterStatus:
        if self.failure is not None:
            raise self.failure
        return with_problems(self.facts.model_copy(update={"standby": self.standby_status()}))

    def list_node_names(self) -> tuple[str, ...]:
        return tuple(each.name for each in self.facts.nodes)

    async def refresh_usage(self) -> None:
        pass

    async def list_uploads(self, after: str, *, deadline: float) -> models.IncompleteUploads:
        return models.IncompleteUploads()

    async def list_unreadable(self, after: str, *, deadline: float) -> models.UnreadableObjects:
        return models.UnreadableObjects()

    def repair_status(self) -> models.RepairStatus:
        return self.facts.repair

    async def list_vault_keys(self) -> models.VaultKeys:
        return models.VaultKeys()

    async def scan_master_key_usage(
        self, wanted: models.KeyScanRequest, *, rewrap: bool, deadline: float
    ) -> models.KeyScanResult:
        self.asked.append((wanted.name, rewrap))
        return models.KeyScanResult(newest_version=1, in_use={})

    async def get_layout(self, *, deadline: float) -> models.Layout:
        return make_layout()

    async def change_layout(
        self, wanted: models.LayoutChange, *, deadline: float
    ) -> models.LayoutPlan:
        self.asked.append(("layout", wanted))
        return make_plan(applied=bool(wanted.confirm))

    def list_pools(self) -> models.Pools:
        return self.facts.placement

    async def add_pool(self, parity: int | None, *, deadline: float) -> models.Pools:
        self.asked.append(("add", parity))
        return self.list_pools()

    async def drain_pool(self, number: int, *, force: bool, deadline: float) -> models.Pools:
        self.asked.append(("drain", (number, force)))
        return self.list_pools()

    async def remove_pool(self, number: int, *, deadline: float) -> models.Pools:
        self.asked.append(("remove", number))
        return self.list_pools()

    async def replace_node(
        self, old: str, new: str, *, force: bool, deadline: float
    ) -> models.Pools:
        self.asked.append((old, new))
        return self.list_pools()

    def upgrade_status(self) -> models.Upgrade:
        return self.facts.upgrade

    async def read_clock(self, *, deadline: float) -> models.ClockStatus:
        return models.ClockStatus(trusted_s=1.8e9, system_s=1.8e9, jumped=False, nodes={})

    async def confirm_clock(
        self, wanted: models.ConfirmClockRequest, *, deadline: float
    ) -> models.ClockStatus:
        self.asked.append(("confirm clock", wanted))
        return await self.read_clock(deadline=deadline)

    def standby_status(self) -> models.Standby | None:
        return describe_standby(self.link) if self.link.role else None

    async def read_standby(self, *, deadline: float) -> models.Standby:
        return describe_standby(self.link)

    async def invite_standby(
        self, urls: Sequence[str], *, deadline: float
    ) -> models.StandbyInvitation:
        self.asked.append(("invite standby", urls))
        return models.StandbyInvitation(token="the-token", expires_s=1.8e9)

    async def follow_primary(
        self, given: models.FollowRequest, *, deadline: float
    ) -> models.Standby:
        self.asked.append(("follow", given))
        return describe_standby(self.link)

    async def verify_standby(self, *, deadline: float) -> models.Standby:
        self.asked.append(("verify standby", None))
        return describe_standby(self.link)

    async def plan_promotion(self, *, deadline: float) -> models.PromotionPlan:
        reason, status = self.link.contact_error, describe_standby(self.link)
        return models.PromotionPlan(planned=not reason, reason=reason, status=status)

    async def promote_standby(self, *, failover: bool, deadline: float) -> models.Standby:
        self.asked.append(("promote", failover))
        return describe_standby(self.link)

    async def set_peer_urls(self, urls: Sequence[str], *, deadline: float) -> models.Standby:
        self.asked.append(("address", urls))
        return describe_standby(self.link)

    async def remove_standby(self, *, deadline: float) -> None:
        self.asked.append(("remove standby", None))

    async def list_unsent(self, after: str, limit: int, *, deadline: float) -> models.UnsentWrites:
        rest = [each for each in self.unsent if each.key > after]
        cursor = rest[limit - 1].key if rest[limit:] else None
        return models.UnsentWrites(entries=tuple(rest[:limit]), next_after=cursor)

    async def discard_unsent(self, *, deadline: float) -> bool:
        del self.unsent[:1]
        return bool(self.unsent)

    async def finalize_upgrade(self, *, deadline: float) -> models.Upgrade:
        self.asked.append(("finalize", None))
        return self.upgrade_status()

    async def fetch_readiness(self, node: str, *, deadline: float) -> models.NodeReadiness:
        return models.NodeReadiness(node=node, incarnation=7, takes_writes=True)

    async def fetch_support_bundle(self, node: str, *, deadline: float) -> models.SupportBundle:
        return models.SupportBundle(node=node, files={"config.json": "[]"})

    async def stop_node(
        self, node: str, *, restart: bool, force: bool, deadline: float
    ) -> models.NodeReadiness:
        if node == "needed:1" and not force:
            raise CodedError("NodeNeeded", "set 0 misses 1 drives for writes")
        self.asked.append(("restart" if restart else "stop", node))
        return await self.fetch_readiness(node, deadline=deadline)

    async def give_up_unreadable(self, *, records: bool, deadline: float) -> models.RepairStatus:
        return self.repair_status()

    async def set_repair_paused(self, paused: bool, *, deadline: float) -> models.RepairStatus:
        repair = self.facts.repair.model_copy(update={"paused": paused})
        self.facts = self.facts.model_copy(update={"repair": repair})
        return repair

    async def list_jobs(self, *, deadline: float) -> models.Jobs:
        return models.Jobs(jobs=(self.job,), client_load=0.25, unreported=("node4:9002",))

    async def update_job(
        self, name: str, wanted: models.UpdateJobRequest, *, deadline: float
    ) -> models.Jobs:
        self.asked.append((name, wanted.model_dump(exclude_none=True)))
        if wanted.paused is not None:
            state = "paused" if wanted.paused else "blocked"
            self.job = self.job.model_copy(update={"state": state})
        return await self.list_jobs(deadline=deadline)

    async def run_redundancy_scan_and_wait(self, *, deadline: float) -> models.RedundancyScan:
        return models.RedundancyScan(objects=3, by_shards={"16": 2, "12": 1}, complete=True)

    def start_redundancy_scan(self) -> models.RedundancyScan:
        self.counting = True
        return self.get_redundancy_scan_progress()

    async def start_scrub(self, *, deadline: float) -> models.ScrubStatus:
        return self.scrub_status()

    def scrub_status(self) -> models.ScrubStatus:
        return models.ScrubStatus(
            drives=(models.DriveScrubProgress(drive="node1:9002/data/disk1", keys=3),)
        )

    def get_redundancy_scan_progress(self) -> models.RedundancyScan:
        return models.RedundancyScan(
            objects=3,
            by_shards={"12": 1, "16": 2},
            complete=True,
            finished_s=1_700_000_000.0,
            running=self.counting,
            counted=2,
            expected=3,
            sets=(
                models.ErasureSetRedundancy(
                    index=0, n=16, k=8, objects=4, by_shards={"7": 1, "12": 1, "16": 2}, whole=False
                ),
            ),
        )

    async def replication_status(self, bucket: str, *, deadline: float) -> models.ReplicationStatus:
        there = models.DestinationBacklog(name="default/there", waiting=3, oldest_s=60.0)
        return models.ReplicationStatus(bucket=bucket, destinations=(there,))

    async def start_comparison(
        self, bucket: str, *, send: bool, content: bool, deadline: float
    ) -> models.ReplicationStatus:
        self.asked.append(("resync" if send else "verify", bucket))
        return await self.replication_status(bucket, deadline=deadline)

    def list_own_targets(self) -> list[str]:
        return ["own"]

    async def prepare_destination(
        self, info: Any, destination: str, *, merge: bool, dry_run: bool, deadline: float
    ) -> models.ReplicationSetup:
        self.asked.append((info.name, destination))
        return models.ReplicationSetup(bucket=info.name, destination=destination)

    def list_locks(self, after: str | None = None) -> tuple[models.Lock, ...]:
        if after is None:
            return tuple(self.held.values())[: limits.ADMIN_PAGE]
        names = sorted(name for name in self.held if name > after)
        return tuple(self.held[name] for name in names[: limits.ADMIN_PAGE])

    async def fetch_log(
        self, node: str, after: int | None, level: models.LogLevel, *, deadline: float
    ) -> models.RecentLogLines:
        self.asked.append(("log", (node, after, level)))
        line = models.LogLine.model_validate({"event": "a drive is full", "drive": "/data/disk1"})
        return models.RecentLogLines(node=node or "node1:9002", lines=(line,), next_after=7)

    async def fetch_recent_requests(
        self, node: str, after: int | None, *, failed: bool, slow: bool, deadline: float
    ) -> models.RecentRequests:
        self.asked.append(("trace", (node, after, failed, slow)))
        return models.RecentRequests(node=node or "node1:9002", requests=(), next_after=7)

    async def fetch_metrics_history(
        self, node: str, *, coarse: bool, deadline: float
    ) -> models.MetricsHistory:
        self.asked.append(("history", (node, coarse)))
        return self.past

    async def send_test_alert(self) -> dict[str, str]:
        return {"1 (json)": ""}

    def list_alerts(self) -> models.Alerts:
        return self.active

    async def force_release_lock(self, resource: str, *, deadline: float) -> bool:
        return self.held.pop(resource, None) is not None

    async def put_drive_into_service(
        self, node: str, path: str, *, rebuild: bool = False, force: bool = False, deadline: float
    ) -> None:
        if path.startswith("/nowhere"):
            raise CodedError("NoSuchDrive", f"{node} has no {path}")
        self.accepted.append((node, path))

    def list_settings(self) -> tuple[models.ConfigValue, ...]:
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

    async def continue_live(self, target: str, *, deadline: float) -> tuple[Any, ...]:
        return await self.list_migrations(deadline=deadline)

    async def list_source_buckets(self, target: str) -> tuple[str, ...]:
        return ("docs", "photos")

    async def plan(
        self, scope: Any, caller: Any, wanted: models.NewMigration, *, deadline: float
    ) -> Any:
        place = f"{wanted.target}/{wanted.bucket}"
        return models.MigrationPlan(bucket=wanted.bucket, source=place, versioned=True)

    async def start(
        self, scope: Any, caller: Any, wanted: models.NewMigration, *, deadline: float
    ) -> models.Migration:
        return self._move(f"begin for {caller.owner}", wanted.bucket)

    async def list_migrations(self, *, deadline: float) -> tuple[models.Migration, ...]:
        return (self._move("moves", "photos"),)

    async def get_migration(self, bucket: str, *, deadline: float) -> models.Migration:
        return self._move("move", bucket)

    async def set_paused(self, bucket: str, paused: bool, *, deadline: float) -> models.Migration:
        return self._move("pause" if paused else "resume", bucket)

    async def request_task(
        self, scope: Any, caller: Any, bucket: str, task: str, wanted: Any, *, deadline: float
    ) -> models.Migration:
        return self._move(task, bucket)

    async def list_losses(
        self, scope: Any, caller: Any, bucket: str, after: str, *, deadline: float
    ) -> models.TakeoverLosses:
        return models.TakeoverLosses()

    async def finish(
        self, bucket: str, force: bool, accept_losses: tuple[str, ...] = (), *, deadline: float
    ) -> models.Migration:
        return self._move("force" if force else "finish", bucket)


@dataclass(frozen=True)
class FakeSettings:
    node: str = "node1:9002"
    trusted_proxies: tuple[str, ...] = ("10.0.0.0/8",)
    s3_url: str | None = None
    console_url: str | None = None
    console_base_path: str = ""
    domains: tuple[str, ...] = ()
    openid_max_age_s: float = 86_400.0
    ldap: LdapConfig | None = None
    ldap_check_interval_s: float = 300.0
    ldap_max_age_s: float = 259_200.0
    s3_listen: tuple[str, int] = ("0.0.0.0", 9000)
    region: str = REGION
    website_domain: str | None = None


class ShedCounter:
    def __init__(self) -> None:
        self.count = 0

    def count_load_shedding(self, what: str) -> None:
        assert what == "console"
        self.count += 1


class ShiftedClock(LoopClock):
    def __init__(self) -> None:
        self.shift_s = 0.0

    def monotonic(self) -> float:
        return super().monotonic() + self.shift_s


class Console:
    """One node's console. Consoles that share `identities` act as nodes of one cluster."""

    def __init__(
        self,
        identities: Identities | None = None,
        number: int = 1,
        *,
        minio_compatible: bool = False,
    ) -> None:
        self.identities = identities or Identities()
        self.clock = ShiftedClock()
        self.store = LocalStore(LoopClock(), self.identities.identity(number))
        self.view = FakeClusterView()
        self.migrations = FakeMigrations()
        self.metrics = ShedCounter()
        self.logged: list[dict[str, Any]] = []
        self.guard = Guard(self.clock, SeededRng())
        identity, proxies = self.identities.identity(number), FakeSettings.trusted_proxies
        issuers = IdTokenVerifier(HttpClient().get, self.guard, self.clock)
        self.s3 = create_app(
            lambda: self.store,
            lambda: identity,
            FakeMetrics(),
            self.clock,
            SeededRng(number),
            S3Settings(trusted_proxies=proxies, minio_compatible=minio_compatible),
            FakeHealth(),
            self.guard,
        )
        self.identities.store.trusted_clock = ConfirmedClock(self.clock)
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
            log=recording_logger(self.logged),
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
