"""The S3, IAM and STS APIs on a loopback port, with the real IAM service and object store over in-memory drives."""

from __future__ import annotations

import asyncio
import json
import ssl
import threading
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import boto3
import httpx
import pytest
import structlog
import uvloop
from botocore.config import Config
from botocore.exceptions import ClientError

from node.api.http.server import HttpServer
from node.api.iam.api import IamApi
from node.api.s3.app import S3App, create_app
from node.api.s3.errors import bad_request_response
from node.runtime.guard.guard import Guard
from node.runtime.network.http_client import HttpClient
from node.runtime.observe.ring_buffers import RingBuffer, TracedRequest
from node.runtime.system.system_resources import SystemClock, SystemRng
from node.services.identity.key_usage import KeyUsageTracker
from node.services.identity.openid import IdTokenVerifier
from node.services.identity.service import IdentityService
from tests.fakes.in_process_cluster import InProcessCluster
from tests.fakes.local_store import LocalStore
from tests.fakes.response_schema import check_response
from tests.unit.services.identity import identity_cluster

ROOT, ROOT_SECRET = "rootkey", "root-secret-key"
GUEST_ARN = "arn:aws:iam::000000000000:user/guest"
# Shared because `httpx.get` loads the CA certificates on every call. Connections are not reused.
HTTP = httpx.Client(timeout=30, limits=httpx.Limits(max_keepalive_connections=0))
_CONFIG = Config(retries={"max_attempts": 0}, connect_timeout=10, read_timeout=30)


class FakeMetrics:
    def __init__(self) -> None:
        self.requests: list[tuple[str, int]] = []
        self.running: dict[str, int] = {}
        self.sheds = 0
        self.admitted: Counter[tuple[str, str]] = Counter()
        self.refusals: Counter[str] = Counter()

    def record_request(
        self, operation: str, status: int, seconds: float, first_byte_s: float | None = None
    ) -> None:
        self.requests.append((operation, status))

    def count_received_bytes(self, size_bytes: int) -> int:
        return size_bytes

    def count_sent_bytes(self, size_bytes: int) -> int:
        return size_bytes

    def adjust_in_flight(self, operation: str, delta: int) -> None:
        self.running[operation] = self.running.get(operation, 0) + delta

    def count_load_shedding(self, what: str) -> None:
        self.sheds += 1

    def adjust_admission_gauge(self, traffic: str, state: str, delta: int) -> None:
        self.admitted[traffic, state] += delta

    def count_admission_rejection(self, traffic: str) -> None:
        self.refusals[traffic] += 1

    def render(self) -> bytes:
        return b"# HELP up up\nup 1\n"


@dataclass
class FakeHealth:
    fine: bool = True

    def check_live(self) -> tuple[bool, dict[str, Any]]:
        return True, {"status": "live"}

    def check_read_ready(self) -> tuple[bool, dict[str, Any]]:
        return self.fine, {"status": "ready"}

    def check_write_ready(self) -> tuple[bool, dict[str, Any]]:
        return self.fine, {"status": "write"}

    def check_cluster_write_quorum(self, maintenance: bool) -> tuple[bool, dict[str, Any]]:
        return self.fine, {"maintenance": maintenance}

    def check_cluster_accepts_uploads(self) -> tuple[bool, dict[str, Any]]:
        return self.check_cluster_write_quorum(False)

    def check_cluster_read_quorum(self) -> tuple[bool, dict[str, Any]]:
        return self.fine, {"status": "read"}


@dataclass(frozen=True)
class FakeSettings:
    node: str = "node1:9002"
    region: str = "us-east-1"
    any_region: bool = False  # as if the region were configured
    minio_compatible: bool = False
    cors_origins: tuple[str, ...] = ("*",)
    domains: tuple[str, ...] = ()
    website_domain: str | None = None
    event_targets: frozenset[str] = frozenset()
    replication_targets: Mapping[str, object] = field(default_factory=dict)
    storage_classes: Mapping[str, object] = field(default_factory=dict)
    lifecycle_day_s: float = 86400.0
    trusted_proxies: tuple[str, ...] = ()
    memory_limit_bytes: int = 512 << 20
    serves_proxied_metrics: bool = True
    console_url: str | None = None


class ShiftedClock(SystemClock):
    """A system clock that tests can set ahead."""

    ahead_s = 0.0

    def now(self) -> float:
        return super().now() + self.ahead_s


class S3TestServer:
    """One node's S3 application and its parts, without a listening port."""

    def __init__(
        self,
        settings: FakeSettings | None = None,
        cluster: type[InProcessCluster] = InProcessCluster,
        drives: int = 1,
    ) -> None:
        self.clock, self.rng = SystemClock(), SystemRng()
        self.iam_clock = ShiftedClock()
        self.settings = settings or FakeSettings()
        self.identities = identity_cluster.IdentityCluster(nodes=1, clock=self.iam_clock)
        self.identities.store.delay_s = 0.0
        self.identity = root_identity(
            self.identities, self.settings.region, self.settings.any_region
        )
        self.store = LocalStore(self.clock, self.identity, cluster, drives)
        self.store.cluster.event_targets = self.settings.event_targets
        self.metrics = FakeMetrics()
        self.health = FakeHealth()
        self.logged: list[dict[str, Any]] = []
        self.log = recording_logger(self.logged)
        self.trace: RingBuffer[TracedRequest] = RingBuffer(100)
        guard = Guard(self.clock, self.rng)
        self.app: S3App = create_app(
            lambda: self.store,
            lambda: self.identity,
            self.metrics,
            self.clock,
            self.rng,
            self.settings,
            self.health,
            guard,
            log=self.log,
            trace=self.trace,
        )
        self.app.query = IamApi(
            lambda: self.identity,
            IdTokenVerifier(HttpClient().get, guard, self.iam_clock),
            guard,
            self.metrics,
            self.iam_clock,
            self.rng,
            minio_compatible=self.settings.minio_compatible,
            cors_origins=self.settings.cors_origins,
            log=self.log,
        )
        self.port = 0
        self.loop: asyncio.AbstractEventLoop | None = None

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    def deadline(self) -> float:
        return self.clock.monotonic() + 30

    def in_loop[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on the server's event loop and returns its result."""
        assert self.loop is not None, "the server is not listening"
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(30)

    def client(
        self,
        service: str,
        key: str = ROOT,
        secret: str = ROOT_SECRET,
        token: str | None = None,
        config: Config | None = None,
    ) -> Any:
        """Returns a boto3 client. An S3 client also checks every response against botocore's model."""
        client = boto3.client(
            service,
            endpoint_url=self.url,
            aws_access_key_id=key,
            aws_secret_access_key=secret,
            aws_session_token=token,
            region_name=identity_cluster.REGION,
            config=_CONFIG if config is None else _CONFIG.merge(config),
        )
        client.meta.events.register("before-parse.s3", check_response)
        return client

    def create_account(self, name: str) -> tuple[str, tuple[str, str]]:
        """Returns the ID of a new account, and its owner's access key and secret."""
        account = self.in_loop(
            self.identity.directory_writer.create_account(name, deadline=self.deadline())
        )
        (key,) = account.access_keys
        return account.id, (key.id, key.secret)

    @cached_property
    def guest_key(self) -> tuple[str, str]:
        """The access key and secret of the user `guest`, who is created on first use and has no permissions."""
        iam = self.client("iam")
        iam.create_user(UserName="guest")
        key = iam.create_access_key(UserName="guest")["AccessKey"]
        return key["AccessKeyId"], key["SecretAccessKey"]

    @contextmanager
    def guest_allowed(self, *actions: str) -> Iterator[None]:
        """Gives `guest` an inline policy that allows the actions on all resources."""
        assert self.guest_key
        iam, name = self.client("iam"), {"UserName": "guest", "PolicyName": "test"}
        statement = {"Effect": "Allow", "Action": actions, "Resource": "*"}
        document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        iam.put_user_policy(**name, PolicyDocument=document)
        try:
            yield
        finally:
            iam.delete_user_policy(**name)


def root_identity(
    identities: identity_cluster.IdentityCluster,
    region: str = "us-east-1",
    any_region: bool = False,
) -> IdentityService:
    """Returns an IAM service whose root credentials are ROOT and ROOT_SECRET."""
    clock, replica = identities.clock, identities.node(1).replica
    uses = KeyUsageTracker(identities.store, clock)
    return IdentityService(
        ROOT,
        ROOT_SECRET,
        region,
        replica,
        identity_cluster.KEKS,
        clock,
        SystemRng(),
        uses,
        any_region=any_region,
    )


def recording_logger(events: list[dict[str, Any]]) -> Any:
    """Returns a logger that appends its events to the list."""

    def keep(_logger: Any, method: str, event: Any) -> Any:
        events.append({**event, "level": method})
        raise structlog.DropEvent

    return structlog.wrap_logger(None, processors=[keep])


@contextmanager
def serve_s3(world: S3TestServer, tls: ssl.SSLContext | None = None) -> Iterator[S3TestServer]:
    """Serves `world` on a free loopback port from another thread, on uvloop as in production."""
    server = HttpServer(world.app, "127.0.0.1", 0, refusal=bad_request_response, tls=tls)

    async def start() -> None:
        world.store.start()
        await server.start()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        loop = world.loop = runner.get_loop()
        thread = threading.Thread(target=loop.run_forever, daemon=True)
        thread.start()
        try:
            world.in_loop(start())
            world.port = server.port
            yield world
        finally:
            world.in_loop(server.stop(2.0))
            loop.call_soon_threadsafe(loop.stop)
            thread.join(10)


def error_of(call: Callable[..., object], *arguments: Any, **options: Any) -> tuple[str, int]:
    """Returns the error code and status of a boto3 call that must fail."""
    with pytest.raises(ClientError) as caught:
        call(*arguments, **options)
    response = caught.value.response
    return response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]


def make_s3_client(
    world: S3TestServer, key: str = ROOT, secret: str = ROOT_SECRET, **config: Any
) -> Any:
    """Returns an S3 client with the given botocore options."""
    return world.client("s3", key, secret, config=Config(**config))
