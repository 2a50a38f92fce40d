"""Types of the S3 layer: an operation's definition, a routed request and a handler's reply."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property
from typing import Any, Protocol

from node.api.http.asgi import Headers, Receive, ReceiveInto
from node.api.s3.bucket_access_rules import BucketAccessRules
from node.api.s3.errors import XML_HEADER
from node.api.s3.messages.codec import NAMESPACE
from node.base.model.buckets import BucketInfo
from node.base.model.objects import ObjectReader
from node.base.protocol.record import Record
from node.base.xml_writer import Content, Xml, encode_document
from node.runtime.guard.shares import SharedLimit
from node.runtime.interfaces import Clock, Rng
from node.services.identity.callers import AuthenticatedRequest, Caller
from node.services.identity.service import IdentityService
from node.services.objects.store import ObjectStore
from node.services.standby.write_gate import WriteGate


class ResourceLevel(StrEnum):
    """The kind of resource that an operation addresses."""

    SERVICE = "service"
    BUCKET = "bucket"
    OBJECT = "object"
    PAGE = "page"  # a page of a static website
    CONTROL = "control"  # a bucket, by ARN, in S3 Control


class BodyKind(StrEnum):
    """What an operation transfers in its request or response body."""

    NONE = "none"
    XML = "xml"  # a small document, read before the handler runs
    PAYLOAD = "payload"  # object data, streamed in
    STREAM = "stream"  # no request body; object data is streamed out


class Authorizer(Protocol):
    """Authorizes S3 requests. The package node.api.s3.authorization implements it."""

    async def load_access_rules(self, request: Request) -> BucketAccessRules: ...
    async def access_rules_from_info(
        self, info: BucketInfo, *, deadline: float
    ) -> BucketAccessRules: ...
    async def authorize(
        self, request: Request, action: str, bucket: str, key: str | None, version: str | None
    ) -> None: ...
    async def authorize_during_bucket_creation(self, request: Request, action: str) -> None: ...
    async def authorize_missing_key(self, request: Request, bucket: str, key: str) -> None: ...
    async def authorize_without_bucket(
        self, request: Request, action: str, bucket: str
    ) -> None: ...
    async def may_read_object(
        self,
        request: Request,
        action: str,
        bucket: str,
        key: str,
        version: str,
        record: Record | None,
    ) -> bool: ...
    async def require_bucket_owner_account(self, request: Request) -> None: ...
    async def check_expected_owner(self, request: Request, bucket: str, expected: str) -> None: ...
    async def may_list_objects(self, request: Request, info: BucketInfo) -> bool: ...
    async def is_bucket_visible(self, request: Request, info: BucketInfo) -> bool: ...
    async def cors_headers(self, request: Request) -> Headers: ...


@dataclass(frozen=True, kw_only=True)
class S3Services:
    """The dependencies and settings that S3 operation handlers use."""

    get_store: Callable[[], ObjectStore]
    get_identity: Callable[[], IdentityService]
    get_write_gate: Callable[[], WriteGate | None]  # None if the store can have no standby
    make_authorizer: Callable[[ObjectStore, IdentityService], Authorizer]
    forms: SharedLimit
    clock: Clock
    rng: Rng
    region: str
    any_region: bool = True
    minio_compatible: bool = False
    cors_origins: tuple[str, ...] = ("*",)
    website_domain: str
    event_targets: frozenset[str]
    replication_targets: frozenset[str]
    storage_classes: frozenset[str]  # in addition to STANDARD
    lifecycle_day_s: float
    host_id: str
    trusted_proxies: tuple[str, ...]
    find_console_url: Callable[[Request], str] = lambda _: ""  # for a browser at the root

    @cached_property
    def store(self) -> ObjectStore:
        return self.get_store()

    @cached_property
    def identity(self) -> IdentityService:
        return self.get_identity()

    @cached_property
    def write_gate(self) -> WriteGate | None:
        return self.get_write_gate()

    @cached_property
    def authorizer(self) -> Authorizer:
        return self.make_authorizer(self.store, self.identity)


@dataclass(slots=True, kw_only=True, eq=False, repr=False)
class Request:
    """One S3 request, filled in by routing and then by authentication. Header names are in lower case."""

    method: str
    raw_path: bytes
    raw_query: bytes
    header_list: Headers
    receive: Receive
    services: S3Services
    request_id: str
    client_ip: str
    scheme: str
    tls_version: str = ""
    receive_into: ReceiveInto | None = None
    store: ObjectStore = field(init=False)  # set after routing: a node that is not ready has none
    headers: dict[str, str] = field(default_factory=dict)
    query: dict[str, str] = field(default_factory=dict)
    host: str = ""
    bucket: str = ""
    key: str = ""
    virtual_host: bool = False
    cached_bucket: BucketInfo | None = None  # the bucket, once it has been read
    operation: Operation | None = None
    deadline: float = 0.0
    auth: AuthenticatedRequest | None = None
    caller: Caller | None = None
    key_actions: tuple[str, ...] = ()  # allowed on `key`; an open upload continues to need them
    document: bytes = b""
    context: dict[str, Any] = field(default_factory=dict)  # condition keys of the whole request
    effect_keys: dict[str, Any] = field(default_factory=dict)  # those of what it does to `key`
    unread_keys: tuple[str, ...] = ()  # further effect keys, which are read when a policy tests one
    # The action, bucket, key and version of each decision that depended on a stored record.
    decided_by_record: tuple[tuple[str, str, str, str], ...] = ()
    common_headers: Headers = field(default_factory=list)  # for any response, including errors
    is_recheck: bool = False  # of an open request; a delay would postpone its revocation
    is_forecast: bool = False  # never runs; a condition on an UNREAD key raises KeyNotRead

    @property
    def owner(self) -> str:
        """The owner name for resources that the caller creates."""
        assert self.caller is not None, "authentication comes first"
        return self.caller.owner

    async def load_bucket_info(self) -> BucketInfo:
        """Returns the bucket's settings, which are cached for the request. Raises NoSuchBucket."""
        if self.cached_bucket is None:
            self.cached_bucket = await self.store.get_cached_bucket(
                self.bucket, deadline=self.deadline
            )
        return self.cached_bucket

    async def authorize(
        self, action: str, bucket: str, key: str | None = None, version: str | None = None
    ) -> None:
        """Raises AuthError unless the caller may perform `action`. If `version` is None, the query's is used."""
        await self.services.authorizer.authorize(self, action, bucket, key, version)
        if key == self.key and action not in self.key_actions:
            self.key_actions += (action,)


Write = Callable[[bytes], Awaitable[None]]


@dataclass(slots=True)
class Reply:
    """A handler's response: a status, headers and either a body or an open object to stream.

    The pipeline adds request id, server and date, and Content-Length for `body`; with `reading` the
    handler gives Content-Length itself. `stream` writes a body without an end (node.api.s3.response_stream).
    """

    status: int = 200
    headers: Headers = field(default_factory=list)
    body: bytes = b""
    reading: ObjectReader | None = None
    stream: Callable[[Write], Awaitable[None]] | None = None


Handler = Callable[[Request], Awaitable[Reply]]


@dataclass(frozen=True, kw_only=True)
class Operation:
    """The definition of an S3 operation: its route, permission and handler.

    `query` and `headers` are required for a match (a key, or key=value); `optional` lists its other query
    parameters. `policy` is its name in node.runtime.guard.policy.S3_OPERATIONS. `note` appears in the compatibility
    page. `authorizes_itself` means that the handler checks the permission. `conditions` extracts condition keys from
    the body, which is then read before authorization. `slow` means that the response may take longer than clients wait
    for a first byte.
    """

    name: str
    method: str
    level: ResourceLevel
    action: str
    handler: Handler
    policy: str
    body: BodyKind = BodyKind.NONE
    query: tuple[str, ...]
    headers: tuple[str, ...] = ()
    optional: frozenset[str]
    repeatable: frozenset[str] = frozenset()  # parameters that the handler reads from the raw query
    version_action: str = ""
    implemented: bool = True
    note: str = ""
    authorizes_itself: bool = False
    conditions: Callable[[Request], Mapping[str, Any]] | None = None
    slow: bool = False

    @cached_property
    def required_query_parameters(self) -> frozenset[str]:
        return frozenset(item.partition("=")[0] for item in self.query)


def xml_reply(root: str, *content: Content, namespace: str = NAMESPACE) -> Reply:
    return Reply(200, [XML_HEADER], encode_document(root, namespace, content))


def reply_from_xml(document: Xml) -> Reply:
    return Reply(headers=[XML_HEADER], body=document.encode())
