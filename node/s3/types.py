"""The layer's own values: an operation's row, a request as routed, a reply as handlers give it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import Any, Protocol

from node.guard.bulkhead import Bulkhead
from node.http.asgi import Receive, ReceiveInto
from node.model.buckets import BucketInfo
from node.model.objects import ObjectReader
from node.objects.store import ObjectStore
from node.runtime.ports import Clock, Rng
from node.s3.bucket_rules import BucketRules
from node.s3.ports import Authenticated, Caller, Identity


class Level(StrEnum):
    """What an operation addresses."""

    SERVICE = "service"
    BUCKET = "bucket"
    OBJECT = "object"
    PAGE = "page"  # of a bucket's web site
    CONTROL = "control"  # a bucket by its ARN, at S3 Control


class BodyKind(StrEnum):
    NONE = "none"
    XML = "xml"  # a small document, read whole before the handler runs
    PAYLOAD = "payload"  # an object's bytes, streamed in
    STREAM = "stream"  # none comes in, an object's bytes are streamed out


class Access(Protocol):
    """Who may do what (node.s3.authorization.access)."""

    async def rules(self, bucket: str, *, deadline: float) -> BucketRules: ...
    async def rules_of(self, info: BucketInfo, *, deadline: float) -> BucketRules: ...
    async def check(
        self, request: Request, action: str, bucket: str, key: str | None, version: str | None
    ) -> None: ...
    async def check_new(self, request: Request, action: str) -> None: ...
    async def check_owner(self, request: Request) -> None: ...
    async def check_expected(self, request: Request, bucket: str, expected: str) -> None: ...
    async def may_list(self, request: Request, info: BucketInfo) -> bool: ...
    async def may_see(self, request: Request, info: BucketInfo) -> bool: ...
    async def cors_headers(self, request: Request) -> list[tuple[bytes, bytes]]: ...


@dataclass(frozen=True, kw_only=True)
class Services:
    """The dependencies of handlers. `store`, `identity` and `access` raise Unavailable until the node is ready."""

    get_store: Callable[[], ObjectStore]
    get_identity: Callable[[], Identity]
    forms: Bulkhead
    clock: Clock
    rng: Rng
    region: str
    domain: str
    website_domain: str
    webhooks: frozenset[str]  # by name
    replication_targets: frozenset[str]  # by name
    storage_classes: frozenset[str]  # beside STANDARD
    lifecycle_day_s: float
    host_id: str
    trusted_proxies: tuple[str, ...]

    @cached_property
    def store(self) -> ObjectStore:
        return self.get_store()

    @cached_property
    def identity(self) -> Identity:
        return self.get_identity()

    @cached_property
    def access(self) -> Access:
        return Access(self.store, self.identity)


class Request:
    """One request: filled by routing, then by authentication. Header names in lower case."""

    __slots__ = (
        "auth",
        "bucket",
        "caller",
        "client_ip",
        "common",
        "context",
        "deadline",
        "document",
        "header_list",
        "headers",
        "host",
        "key",
        "known",
        "method",
        "operation",
        "query",
        "raw_path",
        "raw_query",
        "receive",
        "receive_into",
        "request_id",
        "scheme",
        "services",
        "store",
        "tls_version",
        "virtual_host",
    )

    def __init__(
        self,
        *,
        method: str,
        raw_path: bytes,
        raw_query: bytes,
        header_list: list[tuple[bytes, bytes]],
        receive: Receive,
        services: Services,
        request_id: str,
        client_ip: str,
        scheme: str,
        tls_version: str = "",
        receive_into: ReceiveInto | None = None,
    ) -> None:
        self.method = method
        self.raw_path = raw_path
        self.raw_query = raw_query
        self.header_list = header_list
        self.headers: dict[str, str] = {}
        self.query: dict[str, str] = {}
        self.receive = receive
        self.receive_into = receive_into
        self.services = services
        self.store: ObjectStore  # set after routing, because a node that is not ready has none
        self.request_id = request_id
        self.client_ip = client_ip
        self.scheme = scheme
        self.tls_version = tls_version
        self.host = ""
        self.bucket = ""
        self.key = ""
        self.virtual_host = False
        self.known: BucketInfo | None = None  # see `info`
        self.operation: Operation | None = None
        self.deadline = 0.0
        self.auth: Authenticated | None = None
        self.caller: Caller | None = None
        self.document = b""
        self.context: dict[str, Any] = {}
        self.common: list[tuple[bytes, bytes]] = []  # headers of the answer, whatever it will be

    @property
    def owner(self) -> str:
        """The name under which the caller owns what it makes."""
        assert self.caller is not None, "authentication comes first"
        return self.caller.owner

    async def info(self) -> BucketInfo:
        """The bucket, as this node knew it when the request first asked. NoSuchBucket."""
        if self.known is None:
            self.known = await self.store.known_bucket(self.bucket, deadline=self.deadline)
        return self.known

    async def allow(
        self, action: str, bucket: str, key: str | None = None, version: str | None = None
    ) -> None:
        """Check a permission of the caller; raises AuthError("AccessDenied").

        `version`: of the key, as a client names it; None: the one that the request's query names.
        """
        await self.services.access.check(self, action, bucket, key, version)


@dataclass(slots=True)
class Reply:
    """Status, headers and either a body or an open object to stream.

    The pipeline adds request id, server and date, and Content-Length for `body`; with `reading` the
    handler gives Content-Length itself.
    """

    status: int = 200
    headers: list[tuple[bytes, bytes]] = field(default_factory=list)
    body: bytes = b""
    reading: ObjectReader | None = None


Handler = Callable[[Request], Awaitable[Reply]]


@dataclass(frozen=True, kw_only=True)
class Operation:
    """One row of the operation table.

    `query`: keys (or key=value) that must be there; `headers` likewise. `optional`: further query keys
    the operation knows. `policy` names its row in node.guard.policy.S3_OPERATIONS. `note` is for the
    published table: what of the operation is not done. `authorizes_itself`: the handler checks the
    permission, since it depends on the document. `conditions`: what policies may ask of the document, which is read
    before they are asked then. `slow`: its answer, a document, may take longer than clients wait
    for a first byte.
    """

    name: str
    method: str
    level: Level
    action: str
    handler: Handler
    policy: str
    body: BodyKind
    query: tuple[str, ...]
    headers: tuple[str, ...]
    optional: frozenset[str]
    version_action: str
    implemented: bool
    note: str = ""
    authorizes_itself: bool = False
    conditions: Callable[[Request], Mapping[str, Any]] | None = None
    slow: bool = False

    @cached_property
    def required_keys(self) -> frozenset[str]:
        return frozenset(item.partition("=")[0] for item in self.query)


def xml_reply(text: str, *, status: int = 200) -> Reply:
    return Reply(
        status=status,
        headers=[(b"Content-Type", b"application/xml")],
        body=text.encode("utf-8"),
    )
