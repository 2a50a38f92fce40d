"""The S3 face on real sockets over a store in memory, with real signatures: for tests of the face."""

from __future__ import annotations

import asyncio
import json
import ssl
import threading
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, TypeVar

import boto3
import structlog
import uvloop
from botocore.config import Config

from iam import sigv4
from iam.document import Document
from iam.errors import AuthError
from iam.evaluate import CompiledPolicy, Decision, Request, evaluate, load
from iam.ids import ResolvedPrincipals
from iam.model import Ids, canonical_id
from node.guard.guard import Guard
from node.http.server import HttpServer
from node.observe.recent import RingBuffer, TracedRequest
from node.runtime.system import SystemClock, SystemRng
from node.s3.app import S3App, create_app
from node.s3.errors import refusal
from tests.fakes.memory_store import MemoryStore
from tests.fakes.s3_model import check_answer

T = TypeVar("T")

ROOT, ROOT_SECRET = "rootkey", "root-secret-key"
GUEST, GUEST_SECRET = "guestkey", "guest-secret-key"
GUEST_ARN = "arn:aws:iam::000000000000:user/guest"


@dataclass(frozen=True)
class FakeCaller:
    access_key: str
    name: str
    is_root: bool
    anonymous: bool
    speaks_for_owner: bool = True

    @property
    def owner(self) -> str:
        return "root" if self.is_root else self.name


@dataclass(frozen=True)
class FakeAuthenticated:
    caller: FakeCaller
    verification: sigv4.Verified | None
    auth: sigv4.Authentication


class FakeServiceRoles:
    """There are no roles."""

    async def find(self, arn: str, *, deadline: float) -> str:
        return ""

    async def assume(self, identifier: str, *, deadline: float) -> Any:
        return None


@dataclass
class FakeIdentity:
    """Root may do all; the guest only what `guest_actions` says; real SigV4 for both."""

    region: str = "us-east-1"
    now_s: Any = None
    guest_actions: set[str] = field(default_factory=set)
    asked: list[tuple[str, str, str]] = field(default_factory=list)
    failure: BaseException | None = None

    async def authenticate(
        self, parts: sigv4.RequestParts, *, deadline: float
    ) -> FakeAuthenticated:
        if self.failure is not None:
            raise self.failure
        auth = sigv4.parse(parts)
        if not auth.signed:
            return FakeAuthenticated(FakeCaller("", "anonymous", False, True), None, auth)
        secret = {ROOT: ROOT_SECRET, GUEST: GUEST_SECRET}.get(auth.access_key)
        if secret is None:
            raise AuthError("InvalidAccessKeyId", "The AWS Access Key Id does not exist.")
        verified = sigv4.verify(auth, parts, secret, now_s=self.now_s(), region=self.region)
        root = auth.access_key == ROOT
        caller = FakeCaller(auth.access_key, "admin" if root else "guest", root, False)
        return FakeAuthenticated(caller, verified, auth)

    async def authenticate_form(
        self, fields: Mapping[str, str], *, deadline: float
    ) -> tuple[FakeAuthenticated, sigv4.PostPolicy | None]:
        auth = sigv4.parse_post_form(fields)
        if not auth.access_key:
            return FakeAuthenticated(FakeCaller("", "anonymous", False, True), None, auth), None
        secret = {ROOT: ROOT_SECRET, GUEST: GUEST_SECRET}.get(auth.access_key)
        if secret is None:
            raise AuthError("InvalidAccessKeyId", "The AWS Access Key Id does not exist.")
        policy = sigv4.verify_post_policy(fields, secret, self.now_s(), region=self.region)
        root = auth.access_key == ROOT
        caller = FakeCaller(auth.access_key, "admin" if root else "guest", root, False)
        return FakeAuthenticated(caller, None, auth), policy

    def decide(
        self,
        caller: Any,
        action: str,
        resource_arn: str,
        context: dict[str, Any],
        *,
        resource_policy: CompiledPolicy | None = None,
        owner: str = "",
    ) -> Decision:
        self.asked.append((caller.name, action, resource_arn))
        if caller.is_root:
            return Decision.ALLOW
        policies = [resource_policy] if resource_policy is not None else []
        principal = ""
        if not caller.anonymous:
            principal = GUEST_ARN
            if self.guest_actions:
                statement = {
                    "Effect": "Allow", "Action": sorted(self.guest_actions), "Resource": "*"
                }  # fmt: skip
                policies.append(load(json.dumps({"Statement": [statement]})))
        return evaluate(
            policies,
            Request(
                action, resource_arn, context, principal, canonical_id=canonical_id(caller.name)
            ),
        )

    @property
    def service_roles(self) -> FakeServiceRoles:
        return FakeServiceRoles()

    async def principals_of(self, document: Document, *, deadline: float) -> ResolvedPrincipals:
        return ResolvedPrincipals((), ())

    def has_minio_policy(self, caller: Any) -> bool:
        return False

    def check_dialect_level(self) -> None:
        pass

    def policy_shown(self, text: str, principals: Ids) -> str:
        return text

    async def name_of(self, wanted: str, *, deadline: float) -> str:
        return {canonical_id(name): name for name in ("root", "guest")}.get(wanted, "")

    def account_of(self, owner: str) -> str:
        return "000000000000"


class FakeMetrics:
    def __init__(self) -> None:
        self.requests: list[tuple[str, int]] = []
        self.running: dict[str, int] = {}
        self.sheds = 0
        self.admitted: Counter[tuple[str, str]] = Counter()
        self.refusals: Counter[str] = Counter()

    def request(
        self, operation: str, status: int, seconds: float, first_byte_s: float | None = None
    ) -> None:
        self.requests.append((operation, status))

    def received(self, size_bytes: int) -> int:
        return size_bytes

    def sent(self, size_bytes: int) -> int:
        return size_bytes

    def in_flight(self, operation: str, delta: int) -> None:
        self.running[operation] = self.running.get(operation, 0) + delta

    def shed(self, what: str) -> None:
        self.sheds += 1

    def admission(self, traffic: str, state: str, delta: int) -> None:
        self.admitted[traffic, state] += delta

    def refused(self, traffic: str) -> None:
        self.refusals[traffic] += 1

    def render(self) -> bytes:
        return b"# HELP up up\nup 1\n"


@dataclass
class FakeHealth:
    fine: bool = True

    def live(self) -> tuple[bool, dict[str, Any]]:
        return True, {"status": "live"}

    def ready(self) -> tuple[bool, dict[str, Any]]:
        return self.fine, {"status": "ready"}

    def ready_write(self) -> tuple[bool, dict[str, Any]]:
        return self.fine, {"status": "write"}

    def cluster(self, maintenance: bool) -> tuple[bool, dict[str, Any]]:
        return self.fine, {"maintenance": maintenance}

    def cluster_read(self) -> tuple[bool, dict[str, Any]]:
        return self.fine, {"status": "read"}


@dataclass(frozen=True)
class FakeSettings:
    node: str = "node1:9002"
    region: str = "us-east-1"
    domain: str | None = None
    website_domain: str | None = None
    webhooks: Mapping[str, object] = field(default_factory=dict)
    replication_targets: Mapping[str, object] = field(default_factory=dict)
    storage_classes: Mapping[str, object] = field(default_factory=dict)
    lifecycle_day_s: float = 86400.0
    trusted_proxies: tuple[str, ...] = ()
    memory_limit_bytes: int = 512 << 20


class World:
    """App and parts, not yet listening."""

    def __init__(
        self,
        settings: FakeSettings | None = None,
        store: Callable[[Callable[[], float]], MemoryStore] = MemoryStore,
        identity: Any = None,
    ) -> None:
        self.clock = SystemClock()
        self.rng = SystemRng()
        self.settings = settings or FakeSettings()
        self.store = store(self.clock.now)
        self.identity = identity or FakeIdentity(region=self.settings.region, now_s=self.clock.now)
        self.metrics = FakeMetrics()
        self.health = FakeHealth()
        self.logged: list[dict[str, Any]] = []
        self.log = structlog.wrap_logger(None, processors=[self._keep])
        self.trace: RingBuffer[TracedRequest] = RingBuffer(100)
        self.app: S3App = create_app(
            lambda: self.store,
            lambda: self.identity,
            self.metrics,
            self.clock,
            self.rng,
            self.settings,
            self.health,
            Guard(self.clock, self.rng),
            log=self.log,
            trace=self.trace,
        )
        self.port = 0
        self.loop: asyncio.AbstractEventLoop | None = None

    def in_loop(self, work: Coroutine[Any, Any, T]) -> T:
        """Run something on the loop that serves, for a test that has none."""
        assert self.loop is not None, "only while listening"
        return asyncio.run_coroutine_threadsafe(work, self.loop).result(30)

    def _keep(self, logger: Any, method: str, event: Any) -> Any:
        self.logged.append({**event, "level": method})
        raise structlog.DropEvent


@contextmanager
def listening(world: World, tls: ssl.SSLContext | None = None) -> Iterator[World]:
    """`world` on a port of the loopback, its loop (uvloop, as in production) in a thread of its own."""
    loop = world.loop = uvloop.new_event_loop()
    server = HttpServer(world.app, "127.0.0.1", 0, refusal=refusal, tls=tls)
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    asyncio.run_coroutine_threadsafe(server.start(), loop).result(10)
    world.port = server.port
    try:
        yield world
    finally:
        asyncio.run_coroutine_threadsafe(server.stop(2.0), loop).result(20)
        loop.call_soon_threadsafe(loop.stop)
        thread.join(10)
        loop.close()


def client_of(world: World, key: str = ROOT, secret: str = ROOT_SECRET, **config: Any) -> Any:
    """boto3, which holds each answer against its model on the way."""
    client = boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{world.port}",
        aws_access_key_id=key,
        aws_secret_access_key=secret,
        region_name="us-east-1",
        config=Config(retries={"max_attempts": 0}, connect_timeout=10, read_timeout=30, **config),
    )
    client.meta.events.register("before-parse.s3", check_answer)
    return client
