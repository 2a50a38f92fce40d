"""ASGI middleware that applies limits, security headers and error handling to every console request.

It enforces timeouts, concurrency limits and body size limits before FastAPI sees the request, logs failures, and
aborts the connection if a response fails after it has started.
"""

from __future__ import annotations

import asyncio
import re

import msgspec
from starlette.types import ASGIApp

from node.api.admin.errors import HttpErrorDetails, translate_error
from node.api.admin.services import DEADLINE, RouteServices
from node.api.http.asgi import ABORT, Message, Receive, Scope, Send
from node.api.http.body_buffer import BodyBuffer
from node.base import limits
from node.base.errors import CodedError, Shed
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN
from node.runtime.observe import audit
from node.runtime.observe.log import request_id as request_ids
from node.runtime.observe.metrics.requests import RequestMetrics
from node.services.identity.declarations import MAX_APPLY_BYTES

REQUEST_ID = "holdfast.request"  # ASGI scope key

_SAFE_METHODS = frozenset({"GET", "HEAD", "OPTIONS"})


def build_csp_header(s3_url: str = "") -> str:
    """Returns the content security policy, which allows only the console itself and the S3 endpoint."""
    s3 = f" {s3_url}" if s3_url else ""
    return (
        f"default-src 'none'; script-src 'self'; style-src 'self'; font-src 'self'; img-src 'self'; "
        f"media-src 'self'; connect-src 'self'{s3}; frame-src 'self'{s3}; form-action 'self'; "
        "base-uri 'none'; frame-ancestors 'none'"
    )


_HEADERS: tuple[tuple[bytes, bytes], ...] = (
    (b"content-security-policy", build_csp_header().encode()),
    (b"x-content-type-options", b"nosniff"),
    (b"x-frame-options", b"DENY"),
    (b"referrer-policy", b"no-referrer"),
    (b"cross-origin-opener-policy", b"same-origin"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"permissions-policy", b"camera=(), geolocation=(), microphone=()"),
    (b"cache-control", b"no-store"),
    (b"server", b"Holdfast"),
)


# Routes that accept large bodies.
_ARCHIVES = (
    "/admin/v1/backup/restore",
    "/admin/v1/identities/import",
    "/admin/v1/identities/correct",
    "/admin/v1/identities/copy",
    "/admin/v1/buckets/import",
)
_S3_OPERATION = re.compile("/api/buckets/[^/]+/operations/[^/]+")
# S3 operations whose duration grows with the object size.
_LONG = ("/operations/CopyObject", "/operations/CompleteMultipartUpload")


def select_request_limits_policy(method: str, path: str) -> str:
    """Returns the name of the timeout and concurrency policy in `ADMIN` that applies to a request."""
    if path.startswith("/api/buckets/"):
        if path.endswith("/object") and method != "DELETE":
            return "transfer"
        if path.endswith(("/zip", "/rewrite", "/copy", *_LONG)):
            return "transfer"
    if path in _ARCHIVES or path == "/admin/v1/identities/apply":
        return "archive"
    if path.startswith("/admin/v1/layout/"):
        return "layout"
    if path.startswith("/admin/v1/replication/") and path.endswith("/add") and method == "POST":
        return "replication_setup"
    if path.startswith("/admin/v1/standby") and method not in _SAFE_METHODS:
        return "standby"
    if path == "/api/login":
        return "login"
    if path == "/admin/v1/alerts/test":
        return "alert_test"
    if path == "/admin/v1/openapi.json":
        return "schema"
    if path == "/admin/v1/heal/census" and method in _SAFE_METHODS:
        return "census"
    return "DEFAULT" if method in _SAFE_METHODS else "change"


class _ResponseSender:
    """Wraps ASGI `send` to add the standard headers and record the status."""

    __slots__ = ("_request_id", "_send", "status")

    def __init__(self, send: Send, request_id: str) -> None:
        self._send = send
        self._request_id = request_id.encode()
        self.status = 0

    async def send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            self.status = message["status"]
            headers = list(message.get("headers", ()))
            given = {name.lower() for name, _ in headers}
            headers += [pair for pair in _HEADERS if pair[0] not in given]
            headers.append((b"x-request-id", self._request_id))
            message = {**message, "headers": headers}
        await self._send(message)


class RequestMiddleware:
    """Applies each request's timeout and concurrency limit, and turns every exception into a response."""

    def __init__(
        self, app: ASGIApp, guard: Guard, services: RouteServices, metrics: RequestMetrics
    ) -> None:
        self._app = app
        self._guard = guard
        self._bodies = BodyBuffer()
        self._clock = services.clock
        self._rng = services.rng
        self._metrics = metrics
        self._log = services.log

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        policy_name = select_request_limits_policy(scope["method"], scope["path"])
        began = self._clock.monotonic()
        request_id = scope[REQUEST_ID] = self._rng.bytes(8).hex().upper()
        request_ids.set(request_id)  # each request is a task with its own context
        reply = _ResponseSender(send, request_id)

        async def attempt(until: float) -> None:
            scope[DEADLINE] = until
            await self._app(scope, receive, reply.send)

        try:
            if policy_name != "transfer" or scope["method"] != "PUT":  # not an upload
                max_bytes = _max_body_bytes(scope["path"])
                receive = _limit_body_size(scope, receive, max_bytes)
                # FastAPI reads JSON and forms before authentication. Routes with larger bodies authenticate first.
                if max_bytes == limits.ADMIN_BODY_BYTES and scope["method"] not in _SAFE_METHODS:
                    receive = await self._bodies.prefetch(receive, max_bytes)
            policy = self._guard.allow_for_spin_up(ADMIN[policy_name])
            await self._guard.run_with_retries(
                "console", policy_name, policy, None, attempt, deadline=began + policy.total_s
            )
        except asyncio.CancelledError:
            self._abort_connection(scope, reply)
            raise
        except Exception as error:  # no exception may escape
            await self._send_error(scope, reply, error)
        finally:
            if not scope["path"].startswith("/static/"):
                audit.record_result(request_id, reply.status)
            if reply.status >= 500:
                self._log.warning(
                    "console request failed",
                    path=scope["path"],
                    status=reply.status,
                    seconds=round(self._clock.monotonic() - began, 6),
                )

    async def _send_error(self, scope: Scope, reply: _ResponseSender, error: Exception) -> None:
        fault = translate_error(error)
        if isinstance(error, Shed):
            self._metrics.count_load_shedding("console")
        if fault is None:
            self._log.error(
                "console request raised unexpected error", path=scope["path"], exc_info=error
            )
            fault = HttpErrorDetails(
                status=500, code="InternalError", message="An internal error occurred."
            )
        if reply.status:
            self._abort_connection(scope, reply)
            return
        headers = [(b"content-type", b"application/json")]
        if fault.retry_after_s:
            headers.append((b"retry-after", str(fault.retry_after_s).encode()))
        body = msgspec.json.encode(fault.json_body)
        headers.append((b"content-length", str(len(body)).encode()))
        await reply.send(
            {"type": "http.response.start", "status": fault.status, "headers": headers}
        )
        await reply.send({"type": "http.response.body", "body": body})

    def _abort_connection(self, scope: Scope, reply: _ResponseSender) -> None:
        """Aborts the connection, so that the client cannot mistake a partial response for a complete one."""
        abort = scope.get("extensions", {}).get(ABORT)
        if abort is not None and reply.status:
            abort()


def _max_body_bytes(path: str) -> int:
    max_bytes = limits.ADMIN_BODY_BYTES
    if path in _ARCHIVES:
        max_bytes = limits.ARCHIVE_BYTES
    elif path == "/admin/v1/identities/apply":
        max_bytes = MAX_APPLY_BYTES
    elif _S3_OPERATION.fullmatch(path):
        max_bytes = limits.MAX_XML_BYTES
    return max_bytes


def _limit_body_size(scope: Scope, receive: Receive, max_bytes: int) -> Receive:
    announced = next((v for n, v in scope["headers"] if n == b"content-length"), b"0")
    if not announced.isdigit() or int(announced) > max_bytes:
        raise _body_too_large_error(max_bytes)
    received = 0

    async def receive_limited() -> Message:
        nonlocal received
        message = await receive()
        received += len(message.get("body", b""))
        if received > max_bytes:
            raise _body_too_large_error(max_bytes)
        return message

    return receive_limited


def _body_too_large_error(max_bytes: int) -> CodedError:
    return CodedError("RequestTooLarge", f"The request body exceeds {max_bytes // limits.KIB} KiB.")
