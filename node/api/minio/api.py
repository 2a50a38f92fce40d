"""The ASGI application for MinIO's administration API: `/minio/admin/v3/...` on the S3 port.

It looks up the route, authenticates, reads the body (up to a size limit), decrypts it if necessary, runs the
handler and responds in JSON. Handlers use the same authorization as the other APIs.
"""

from __future__ import annotations

import hashlib
import hmac
import uuid
from collections.abc import Callable
from functools import partial
from urllib.parse import parse_qs, unquote

import msgspec

from iam.claim import Authentication
from iam.minio.requests import OPERATION
from iam.sigv4 import AuthKind, PayloadKind, RequestParts, content_sha256_mismatch
from node.api.http.asgi import Receive, Send
from node.api.http.asgi import Scope as Connection
from node.api.iam.api import read_body
from node.api.minio import errors
from node.api.minio.body_encryption import BodyCipher, DecryptionFailed
from node.api.minio.dispatch import PREFIX
from node.api.minio.routes import EARLY_CHECKS, ROUTES
from node.api.minio.streams import OpenStream, RecordStream
from node.api.minio.types import (
    HandlerDependencies,
    MinioAdminError,
    MinioAdminRequest,
    Route,
    invalid_argument_error,
)
from node.api.minio.unsupported import unsupported_call_error
from node.api.s3.errors import ErrorResponse, retry_after_headers
from node.base import limits
from node.base.errors import Shed
from node.runtime.guard.bulkhead import Bulkhead
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN
from node.runtime.guard.shares import SharedLimit
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe import audit
from node.runtime.observe.log import Log, get_logger
from node.runtime.observe.log import request_id as request_ids
from node.runtime.observe.metrics.requests import RequestMetrics
from node.services.identity.callers import SigningScope
from node.services.identity.service import IdentityService

_POLICY = ADMIN["query"]
# MinIO ignores the region of an admin request, even if it has one configured.
_SCOPE = SigningScope(services=("s3",), regions=frozenset({""}), any_region=True)
_UNKNOWN = "Unknown"


class MinioAdminApi:
    """Serves the requests of MinIO's admin API, which clients such as `mc admin` send to the S3 port."""

    def __init__(
        self,
        services: HandlerDependencies,
        identity: Callable[[], IdentityService],
        sealer: BodyCipher,
        guard: Guard,
        metrics: RequestMetrics,
        clock: Clock,
        rng: Rng,
        *,
        log: Log | None = None,
    ) -> None:
        self._services = services
        self._identity = identity
        self._sealer = sealer
        self._guard = guard
        self._archives = Bulkhead("archives", 1, limits.ARCHIVES_WAITING)
        self._metrics = metrics
        self._clock = clock
        self._rng = rng
        self._log = log if log is not None else get_logger("madmin")
        self._streams = SharedLimit("admin streams", limits.ADMIN_STREAMS)

    async def __call__(self, scope: Connection, receive: Receive, send: Send) -> None:
        began = self._clock.monotonic()
        request_id = str(uuid.UUID(bytes=self._rng.bytes(16), version=4))
        request_ids.set(request_id)
        path = scope["raw_path"].removeprefix(PREFIX).decode("latin-1")
        route = ROUTES.get((scope["method"], path))
        name, code = _UNKNOWN if route is None else path, ""
        headers = [(b"Server", b"Holdfast"), (b"Cache-Control", b"no-store")]

        attempt = partial(self._handle_request, scope, receive, path, route)
        try:
            status, body = await self._guard.run_with_retries(
                "madmin", "request", _POLICY, None, attempt, deadline=began + _POLICY.total_s
            )
            if isinstance(body, OpenStream):
                body.take_slot()
        except Exception as error:  # every failure becomes an error document
            fault = errors.translate_error(error)
            self._record_error(name, error, fault)
            headers += retry_after_headers(fault.retry_after_s)
            status, code = fault.status, fault.code
            body = errors.encode_error_body(
                fault, resource=unquote(scope["path"]), request_id=request_id
            )
        if isinstance(body, OpenStream):
            self._metrics.record_request(name, status, self._clock.monotonic() - began)
            try:
                await body.send(headers, receive, send)
            finally:
                audit.record_result(
                    request_id, status, error="", sent_bytes=body.records.sent_bytes
                )
            return
        if status != 204:
            headers.append((b"Content-Length", str(len(body)).encode()))
        kind = b"application/json" if body[:1] in (b"{", b"[") else b"application/octet-stream"
        headers.append((b"Content-Type", kind))
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})
        audit.record_result(request_id, status, error=code, sent_bytes=len(body))
        self._metrics.record_request(name, status, self._clock.monotonic() - began)

    def _record_error(self, name: str, error: Exception, fault: ErrorResponse) -> None:
        if isinstance(error, Shed):
            self._metrics.count_load_shedding("madmin")
        if fault.internal:
            self._log.error("unexpected error", action=name, exc_info=error)
        else:
            self._log.info("request rejected", action=name, code=fault.code)

    async def _handle_request(
        self, scope: Connection, receive: Receive, path: str, route: Route | None, until: float
    ) -> tuple[int, bytes | OpenStream]:
        if path.startswith("/minio/admin/"):  # its status makes newer clients try version 3
            raise MinioAdminError(
                "XMinioAdminVersionMismatch", "only version v3 of the admin API is served"
            )
        parts = RequestParts(
            scope["method"], scope["raw_path"], scope["query_string"], scope["headers"]
        )
        found = await self._identity().authenticate(parts, deadline=until, scope=_SCOPE)
        audit.record_caller(found.caller.principal.arn, found.caller.access_key)
        audit.record_action(f"minio:{path}")
        if route is None:
            raise unsupported_call_error(scope["method"], path)
        call = MinioAdminRequest(
            query=parse_qs(scope["query_string"].decode("latin-1")),
            body=b"",
            caller=found.caller,
            scope={**scope, OPERATION: path},
            services=self._services,
            deadline=until,
        )
        if path in EARLY_CHECKS:
            await EARLY_CHECKS[path](call)
        if route.max_bytes <= limits.ADMIN_BODY_BYTES:
            return await self._run_route(route, call, found.auth, receive)
        await self._archives.acquire()
        try:
            return await self._run_route(route, call, found.auth, receive)
        finally:
            self._archives.release()

    async def _run_route(
        self, route: Route, call: MinioAdminRequest, auth: Authentication, receive: Receive
    ) -> tuple[int, bytes | OpenStream]:
        body = await read_body(receive, route.max_bytes)
        if body is None:
            raise invalid_argument_error("the request body is incomplete")
        if len(body) > route.max_bytes:
            raise invalid_argument_error(
                f"the request body must not exceed {route.max_bytes} bytes"
            )
        digest = hashlib.sha256(body).hexdigest()
        if auth.kind is not AuthKind.HEADER or auth.payload is not PayloadKind.SIGNED:
            raise invalid_argument_error(
                "the signature must cover the body's SHA-256 in x-amz-content-sha256"
            )
        if not hmac.compare_digest(auth.payload_sha256, digest):
            raise content_sha256_mismatch(auth.payload_sha256, digest)
        secret = ""
        if route.encrypted_request or route.encrypted_response:
            secret = await self._identity().get_secret_key(auth, deadline=call.deadline)
        if route.encrypted_request:
            try:
                body = await self._sealer.decrypt(secret, body)
            except DecryptionFailed:
                raise invalid_argument_error(
                    "the body is not encrypted with the caller's secret key"
                ) from None
        call.body = body
        result = await route.handler(call)
        if call.scope["method"] != "GET":
            self._log.info("admin change", action=call.scope[OPERATION], user=call.caller.name)
        if isinstance(result, RecordStream):
            return route.status, OpenStream(result, call, self._identity(), self._streams)
        if result is None:
            return route.status, b""
        data = result if isinstance(result, bytes) else msgspec.json.encode(result)
        if route.encrypted_response:
            data = await self._sealer.encrypt(secret, data)
        return route.status, data
