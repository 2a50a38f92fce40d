"""ASGI middleware that writes an audit record for each request. It is installed only if HOLDFAST_AUDIT is set."""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Protocol

from node.api.http.asgi import Receive, Scope, Send
from node.api.http.proxies import resolve_client_origin
from node.api.s3.errors import bad_request_response
from node.app.core import ProcessCore
from node.app.machine import App
from node.base.config.settings import Settings
from node.base.errors import ConfigError, Unavailable
from node.runtime.interfaces import Clock
from node.runtime.observe import audit
from node.runtime.observe.audit import AuditRecord
from node.runtime.observe.audit_log import (
    AuditFile,
    AuditLog,
    AuditOutbox,
    create_syslog_sender,
    create_webhook_sender,
)
from node.runtime.observe.log import get_logger
from node.runtime.observe.metrics import Metrics

_CLAIM = re.compile(
    rb"(?:Credential=|X-Amz-Credential=|AWSAccessKeyId=|AWS )([A-Za-z0-9._@+-]{1,128})"
)


def build_audit_log(
    settings: Settings, post: Callable[[str, bytes], Awaitable[int]], clock: Clock, metrics: Metrics
) -> AuditLog | None:
    """Returns the configured audit log, or None. Raises ConfigError if its outbox cannot be used."""
    if settings.audit is None:
        return None
    address = settings.audit.value
    if address.startswith("/"):
        destination: AuditFile | AuditOutbox = AuditFile(Path(address))
        send = None
    else:
        assert settings.audit_outbox is not None
        try:
            destination = AuditOutbox(Path(settings.audit_outbox))
        except OSError as error:
            raise ConfigError(f"HOLDFAST_AUDIT_OUTBOX cannot be used: {error}") from error
        is_syslog = address.startswith("syslog:")
        send = create_syslog_sender(address) if is_syslog else create_webhook_sender(address, post)
    return AuditLog(
        destination,
        send,
        refuses=settings.audit_when_full == "refuse",
        clock=clock,
        observer=metrics.audit,
        log=get_logger("holdfast.audit"),
    )


class AuditSink(Protocol):
    """A destination for audit records. While it is full, S3 requests get 503 if `refuses` is set."""

    refuses: bool

    @property
    def is_full(self) -> bool: ...

    def append(self, line: bytes) -> None: ...


def wrap_with_audit(app: App, log: AuditSink | None, core: ProcessCore) -> App:
    return app if log is None else AuditMiddleware(app, log, core.clock, core.settings)


class AuditMiddleware:
    """Wraps an ASGI application and writes an audit record for each of its requests."""

    def __init__(self, app: App, log: AuditSink, clock: Clock, settings: Settings) -> None:
        self._app = app
        self._log = log
        self._clock = clock
        self._settings = settings
        # Called by the HTTP server.
        self.would_reject_upload = getattr(app, "would_reject_upload", None)
        self._free: frozenset[str] = getattr(app, "own_paths", frozenset())  # health and metrics

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            await self._app(scope, receive, send)
            return
        if self._log.is_full and self._log.refuses and scope["path"] not in self._free:
            await _send_audit_full_response(send)
            return
        began, headers = self._clock.monotonic(), dict(scope["headers"])
        record = AuditRecord(
            time=datetime.fromtimestamp(self._clock.now(), UTC).isoformat(timespec="milliseconds"),
            node=self._settings.node,
            client=resolve_client_origin(scope, self._settings.trusted_proxies)[0],
            method=scope["method"],
            path=scope["raw_path"].decode("latin-1"),
            agent=headers.get(b"user-agent", b"").decode("latin-1"),
        )
        length = headers.get(b"content-length", b"")
        record.received_bytes = int(length) if length.isdigit() and len(length) < 19 else 0
        token = audit.current_record.set(record)
        try:
            await self._app(scope, receive, send)
        finally:
            audit.current_record.reset(token)
            if audit.should_log(record):
                record.seconds = round(self._clock.monotonic() - began, 6)
                if not record.who:
                    signed = headers.get(b"authorization", b"") or scope["query_string"]
                    claim = _CLAIM.search(signed)
                    record.key, record.claimed = (claim[1].decode(), True) if claim else ("", False)
                self._log.append(audit.encode_line(record))


async def _send_audit_full_response(send: Send) -> None:
    status, headers, body = bad_request_response(Unavailable("the audit log is full"))
    headers = [*headers, (b"Content-Length", str(len(body)).encode())]
    await send({"type": "http.response.start", "status": status, "headers": headers})
    await send({"type": "http.response.body", "body": body})
