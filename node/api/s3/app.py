"""The FastAPI application of the S3 port. Middleware that is added to it sees every request once.

While it has none, S3 requests skip FastAPI's built-in middleware as well. They never use its router, which matches
decoded paths with regular expressions that fail on keys with line breaks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol

from fastapi import FastAPI, Request, Response
from fastapi.responses import JSONResponse
from starlette.routing import Route

from node.api.http.asgi import RELAYED, App, Receive, Scope, Send
from node.api.http.middleware_adapter import ADAPTER, MiddlewareAdapter
from node.api.s3.authorization.authorizer import S3Authorizer
from node.api.s3.console_isolation import ConsoleOrigin, drop_console_cookies
from node.api.s3.console_redirect import find_console_url
from node.api.s3.link_route import RAW_PATH, is_link_request
from node.api.s3.local_client import LocalS3Client
from node.api.s3.metrics_paths import BUCKET_PREFIX, METRICS_PATHS, select_bucket_series
from node.api.s3.operations.table import CONTROL, OPERATIONS, PAGES, timeout_policy_names
from node.api.s3.pipeline import S3Pipeline, make_host_id
from node.api.s3.routing import Router, bucket_from_host
from node.api.s3.types import S3Services
from node.base import limits
from node.base.config.settings import Settings
from node.base.errors import HoldfastError, NoSuchBucket
from node.runtime.guard.guard import Guard
from node.runtime.guard.memory_budget import split_memory_limit
from node.runtime.guard.policy import S3_OPERATIONS
from node.runtime.guard.shares import SharedLimit
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.health import HealthChecks, minio_quorum_headers
from node.runtime.observe.log import Log
from node.runtime.observe.metrics.requests import RequestMetrics
from node.runtime.observe.ring_buffers import RingBuffer, TracedRequest
from node.runtime.system.shielding import shield
from node.services.identity.service import IdentityService
from node.services.objects.store import ObjectStore
from node.services.standby.write_gate import WriteGate

METRICS_TYPE = "text/plain; version=0.0.4; charset=utf-8"

_MAX_RENDERING_WAIT_S = 0.5
_OF_MINIO = b"/minio/"
_PROXY_HEADERS = ("x-forwarded-for", "forwarded")
_READS = frozenset({"GET", "HEAD"})
_NO = frozenset({"", "0", "false", "no", "off"})

HealthResult = tuple[bool, dict[str, Any]]

_BUCKET_PREFIX_LENGTH = len(BUCKET_PREFIX)
# The /minio/ paths keep existing MinIO probes working.
_HEALTH_PATHS = {
    prefix + check: check
    for prefix in ("/health", "/minio/health")
    for check in ("/live", "/ready", "/ready/write", "/cluster", "/cluster/read")
}


class SharedPortApi(Protocol):
    """An API that shares the S3 port: node.api.iam at the root path, or node.api.minio below /minio/."""

    def handles(self, scope: Scope) -> bool: ...
    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None: ...


class MinioAdminPort(SharedPortApi, Protocol):
    """MinIO's admin API, whose paths are also keys of a bucket named "minio"."""

    def may_handle(self, scope: Scope) -> bool: ...


class S3App(FastAPI):
    """Serves the health and metrics paths as routes, and passes everything else to `pipeline` or a SharedPortApi."""

    def __init__(
        self,
        services: S3Services,
        pipeline: S3Pipeline,
        health: HealthChecks | App,
        metrics: RequestMetrics,
        domains: tuple[str, ...],
        query: SharedPortApi | None,
        madmin: MinioAdminPort | None,
        *,
        serves_proxied_metrics: bool,
        console_origin: ConsoleOrigin | None = None,
    ) -> None:
        super().__init__(title="Holdfast S3", docs_url=None, redoc_url=None, openapi_url=None)
        self.services = services
        self.pipeline = pipeline
        self.local_client = LocalS3Client(services)  # for the console and the admin APIs
        self._domains = domains
        self._console_origin = console_origin
        self.query, self.madmin = query, madmin
        self.standby_link: App | None = None  # serves the calls of a primary or standby
        self._metrics = metrics
        self._serves_proxied_metrics = serves_proxied_metrics
        # Takes a request and the result of `select_bucket_series`. Only the main process has it.
        self.render_bucket_series: Callable[[Scope, int, str], Awaitable[bytes]] | None = None
        self._rendering: asyncio.Future[bytes] | None = None
        self._next_rendering_at = 0.0
        self.own_paths = frozenset((*METRICS_PATHS, *_HEALTH_PATHS))
        self._relay = health if callable(health) else None
        if not callable(health):
            _add_health_routes(self, health)
            for path in (*METRICS_PATHS, BUCKET_PREFIX + "{rest:path}"):
                route = Route(path, self._serve_metrics)
                route.methods = {"GET"}  # Starlette adds HEAD, which is for the bucket of that name
                self.router.routes.append(route)
        self.mount("/", pipeline)
        self._match_route = self.router.middleware_stack
        self.router.middleware_stack = self._dispatch_after_middleware

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            for name, _ in scope["headers"]:
                if name == b"cookie":
                    scope["headers"] = drop_console_cookies(scope["headers"])
                    break
            if self._console_origin is not None:
                send = self._console_origin.sandbox_if_shared(scope, send)
        if scope["type"] != "http" or (
            (
                scope["path"] in self.own_paths
                or scope["path"][:_BUCKET_PREFIX_LENGTH] == BUCKET_PREFIX
            )
            and self._is_monitoring_request(scope)
        ):
            await (self._relay or super().__call__)(scope, receive, send)
        elif self.user_middleware and RELAYED not in scope.get("extensions", {}):
            await MiddlewareAdapter().call_middleware(super().__call__, scope, receive, send)
        else:  # there is no middleware, or the worker's has already seen the request
            await self._choose_api(scope)(scope, receive, send)

    def would_reject_upload(self, scope: Scope) -> bool:
        """Returns whether the server may reject the upload without awaiting anything, which middleware might do."""
        return (
            not self.user_middleware
            and self.pipeline.would_reject_upload(scope)
            and self._choose_api(scope) is self.pipeline  # the other APIs await too
        )

    async def _dispatch_after_middleware(self, scope: Scope, receive: Receive, send: Send) -> None:
        if adapter := scope.get(ADAPTER):
            await adapter.call_application(self._choose_api(scope), scope, receive, send)
        else:
            await self._match_route(scope, receive, send)

    def _choose_api(self, scope: Scope) -> App:
        if scope["raw_path"] == b"/" or scope["raw_path"].startswith(_OF_MINIO):
            for api in (self.query, self.madmin):
                if api and api.handles(scope) and not self._is_virtual_hosted(scope):
                    return api
            if (
                self.services.minio_compatible
                and self.madmin
                and self.madmin.may_handle(scope)
                and not self._is_virtual_hosted(scope)
            ):
                return partial(self._serve_bucket_or_admin_call, self.madmin)
        elif scope["raw_path"] == RAW_PATH and self.standby_link and is_link_request(scope):
            return self.standby_link
        return self.pipeline

    async def _serve_bucket_or_admin_call(
        self, admin: App, scope: Scope, receive: Receive, send: Send
    ) -> None:
        """MinIO reserves the bucket name "minio". Holdfast does not, so an existing bucket keeps its keys."""
        api: App = self.pipeline
        deadline = self.services.clock.monotonic() + limits.OPEN_TIMEOUT_S
        try:
            await self.services.store.get_cached_bucket("minio", deadline=deadline)
        except NoSuchBucket:
            api = admin
        except HoldfastError:
            pass  # the bucket may exist, and an upload to it must never run as an admin call
        await api(scope, receive, send)

    async def _serve_metrics(self, request: Request) -> Response:
        if not self._serves_proxied_metrics and any(h in request.headers for h in _PROXY_HEADERS):
            reason = "metrics are not served through a proxy (HOLDFAST_PROXIED_METRICS)\n"
            return Response(reason, 403, None, "text/plain")
        if "list" in request.query_params:
            return Response(
                "the HELP lines of /metrics list the metrics\n", 501, None, "text/plain"
            )
        buckets = b""
        if self.render_bucket_series and (wanted := select_bucket_series(request.scope["path"])):
            buckets = await self.render_bucket_series(request.scope, *wanted)
        # Anyone can request them, so requests that arrive together share one rendering.
        if self._rendering is None:
            self._rendering = asyncio.ensure_future(self._render_metrics())
        return Response(await shield(self._rendering) + buckets, media_type=METRICS_TYPE)

    async def _render_metrics(self) -> bytes:
        """Spends at most a quarter of the time on metrics. It delays a rendering, so the values are never stale."""
        clock = self.services.clock
        if (wait_s := self._next_rendering_at - clock.monotonic()) > 0:
            await clock.sleep(min(wait_s, _MAX_RENDERING_WAIT_S))
        self._rendering, began = None, clock.monotonic()
        text = self._metrics.render()
        self._next_rendering_at = began + 4 * (clock.monotonic() - began)
        return text

    def _is_monitoring_request(self, scope: Scope) -> bool:
        """Returns whether a request to one of `own_paths` is for health or metrics.

        Signed requests and writes address the bucket of the same name instead.
        """
        return (
            scope["method"] in _READS
            and not _has_aws_signature(scope)
            and not self._is_virtual_hosted(scope)
        )

    def _is_virtual_hosted(self, scope: Scope) -> bool:
        host = next((value for name, value in scope["headers"] if name == b"host"), b"")
        return bool(bucket_from_host(host.decode("latin-1"), *self._domains))


def _has_aws_signature(scope: Scope) -> bool:
    """Returns whether the request has an AWS signature. The credentials of monitoring systems do not count."""
    query = scope["query_string"]
    if b"X-Amz-" in query or b"AWSAccessKeyId=" in query:
        return True
    headers = scope["headers"]
    return any(name == b"authorization" and value.startswith(b"AWS") for name, value in headers)


def create_app(
    store: Callable[[], ObjectStore],
    identity: Callable[[], IdentityService],
    metrics: RequestMetrics,
    clock: Clock,
    rng: Rng,
    settings: Settings,
    health: HealthChecks | App,
    guard: Guard,
    *,
    log: Log | None = None,
    trace: RingBuffer[TracedRequest] | None = None,
    request_bytes: int | None = None,
    query: SharedPortApi | None = None,
    madmin: MinioAdminPort | None = None,
    write_gate: Callable[[], WriteGate | None] = lambda: None,
) -> S3App:
    """Creates the application for a node's S3 port. Each finished request is added to `trace`.

    `request_bytes` is this process's share of the request memory, if the node has several processes. In a worker,
    `health` is an application that relays health and metrics requests to the main process.
    """
    missing = timeout_policy_names() - S3_OPERATIONS.keys()
    unknown = S3_OPERATIONS.keys() - timeout_policy_names()
    assert not missing and not unknown, f"S3_OPERATIONS: missing {missing}, unknown {unknown}"
    website_domain = settings.website_domain or ""
    services = S3Services(
        get_store=store,
        get_identity=identity,
        get_write_gate=write_gate,
        make_authorizer=S3Authorizer,
        forms=SharedLimit("forms", limits.FORM_CONCURRENCY, limits.FORMS_WAITING),
        clock=clock,
        rng=rng,
        region=settings.region,
        any_region=settings.any_region,
        minio_compatible=settings.minio_compatible,
        cors_origins=settings.cors_origins,
        website_domain=website_domain,
        event_targets=settings.event_targets,
        replication_targets=frozenset(settings.replication_targets),
        storage_classes=frozenset(settings.storage_classes),
        lifecycle_day_s=settings.lifecycle_day_s,
        host_id=make_host_id(settings.node),
        trusted_proxies=settings.trusted_proxies,
        find_console_url=partial(find_console_url, settings),
    )
    router = Router((*OPERATIONS, *PAGES, *CONTROL), settings.domains, website_domain)
    request_bytes = request_bytes or split_memory_limit(settings.memory_limit_bytes).request_bytes
    pipeline = S3Pipeline(
        services, router, guard, S3_OPERATIONS, metrics, request_bytes, log, trace
    )
    domains = (*settings.domains, website_domain)
    return S3App(
        services,
        pipeline,
        health,
        metrics,
        domains,
        query,
        madmin,
        serves_proxied_metrics=settings.serves_proxied_metrics,
        console_origin=ConsoleOrigin(settings) if settings.console_url else None,
    )


def _add_health_routes(app: FastAPI, health: HealthChecks) -> None:
    """Adds plain routes, because FastAPI's validating ones are slow to build and these need no validation."""

    def respond(found: HealthResult, otherwise: int = 503) -> JSONResponse:
        healthy, details = found
        return JSONResponse(details, 200 if healthy else otherwise, minio_quorum_headers(details))

    async def live(_: Request) -> JSONResponse:
        return respond(health.check_live())

    async def ready(_: Request) -> JSONResponse:
        return respond(health.check_read_ready())

    async def ready_write(_: Request) -> JSONResponse:
        return respond(health.check_write_ready())

    async def cluster(request: Request) -> JSONResponse:
        maintenance = request.query_params.get("maintenance", "").lower() not in _NO
        # Load balancers that were set up for MinIO probe its path, which is about quorum alone.
        if not maintenance and not request.scope["path"].startswith("/minio/"):
            return respond(health.check_cluster_accepts_uploads())
        return respond(health.check_cluster_write_quorum(maintenance), 412 if maintenance else 503)

    async def cluster_read(_: Request) -> JSONResponse:
        return respond(health.check_cluster_read_quorum())

    endpoints: dict[str, Callable[..., Any]] = {
        "/live": live,
        "/ready": ready,
        "/ready/write": ready_write,
        "/cluster": cluster,
        "/cluster/read": cluster_read,
    }
    for path, check in _HEALTH_PATHS.items():
        app.add_route(path, endpoints[check], methods=["GET", "HEAD"])
