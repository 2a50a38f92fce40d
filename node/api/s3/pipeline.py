"""The request pipeline that every S3 request passes through.

The stages are: request id, routing, admission (or SlowDown), deadline (node.runtime.guard), authentication,
authorization, XML body, handler, response. Any exception becomes an S3 error document. If a response body fails midway,
the connection is aborted, so that the client cannot mistake it for a complete one. The body is first read after
authentication, which is what sends 100 Continue.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
from collections.abc import Awaitable, Mapping
from contextlib import suppress
from functools import partial

from iam.sigv4 import RequestParts
from node.api.http.asgi import (
    ABORT,
    BEGAN,
    RECEIVE_INTO,
    REJECTED_EARLY,
    TLS,
    Message,
    Receive,
    ReceiveInto,
    Scope,
    Send,
    with_receive_timeout,
)
from node.api.http.proxies import resolve_client_origin, resolve_tls_version
from node.api.s3 import errors, key_spellings
from node.api.s3.access_log import format_log_line
from node.api.s3.admission import (
    AdmissionController,
    AdmissionPermit,
    TrafficClass,
    classify_request,
)
from node.api.s3.authorization.reauthorization import (
    check_download,
    check_late_input,
    check_upload,
    refresh_request,
)
from node.api.s3.errors import SERVER_HEADER, XML_HEADER, ErrorResponse
from node.api.s3.handlers.cors_preflight import build_cors_headers
from node.api.s3.handlers.steps.run_handler import authorize_operation, run_handler
from node.api.s3.messages import codec
from node.api.s3.messages.body import open_body
from node.api.s3.messages.codec import encode_header
from node.api.s3.messages.header_support import require_signed_extensions
from node.api.s3.messages.headers import CHECKSUM_HEADERS, parse_checksum_algorithm
from node.api.s3.request_trace import describe_request
from node.api.s3.response_stream import send_stream
from node.api.s3.response_writer import ResponseWriter
from node.api.s3.routing import Router, is_s3_control_request
from node.api.s3.types import BodyKind, Operation, Reply, Request, S3Services
from node.base import limits
from node.base.errors import CodedError, DeadlineExceeded, HoldfastError, Shed, Unavailable
from node.base.model.objects import ObjectReader
from node.cluster.shards.object_reader import InMemoryReader
from node.runtime.guard.guard import Guard
from node.runtime.guard.remote_waits import current_permit
from node.runtime.observe import audit
from node.runtime.observe.log import Log, get_logger
from node.runtime.observe.log import request_id as request_ids
from node.runtime.observe.metrics.requests import RequestMetrics
from node.runtime.observe.ring_buffers import RingBuffer, TracedRequest
from node.services.identity.account_shares import get_caller_share
from node.services.identity.callers import SigningScope
from node.services.identity.revocation import CHECK_INTERVAL_S, while_authorized

SLOW_REQUEST_S = 3.0  # slower requests are logged even if they succeed
SLOW_BYTES_PER_S = 4 * limits.MIB  # a transfer gets additional time at this rate
_QUIET = frozenset({304, 404, 412, 416})


class ResponseBodyError(Exception):
    """A response body could not be completed, so the server must abort the connection."""


class S3Pipeline:
    """The ASGI application that routes, admits, authenticates and answers S3 requests."""

    def __init__(
        self,
        services: S3Services,
        router: Router,
        guard: Guard,
        timeouts_s: Mapping[str, float],
        metrics: RequestMetrics,
        memory_bytes: int,
        log: Log | None = None,
        trace: RingBuffer[TracedRequest] | None = None,
    ) -> None:
        """`timeouts_s` maps each operation's policy name to its timeout. `memory_bytes` is the memory for all
        requests, excluding stripe buffers. Each finished request is added to `trace`.
        """
        self._services = services
        self._router = router
        self._guard = guard
        self._timeouts_s = timeouts_s
        self._metrics = metrics
        self._log = log if log is not None else get_logger("s3")
        self._trace = trace if trace is not None else RingBuffer(limits.RECENT_REQUESTS)
        self.admission = AdmissionController(
            services.clock, metrics, memory_bytes, backpressure=guard.backpressure
        )
        self._node_headers = [(b"x-amz-id-2", services.host_id.encode("ascii"))]
        if services.minio_compatible:  # a cache must not reuse a response that lacks CORS headers
            self._node_headers.append((b"Vary", b"Origin"))
        self._signing_scope = SigningScope(services=("s3",), sigv2_header=services.minio_compatible)

    def would_reject_upload(self, scope: Scope) -> bool:
        """Returns whether the request is a PUT of over 1 MiB that admission control would reject right now."""
        return (
            scope["method"] == "PUT"
            and _parse_content_length(dict(scope["headers"]).get(b"content-length", b""))
            > limits.MIB
            and self.admission.would_reject_immediately(TrafficClass.UPLOAD, limits.UPLOAD_BYTES)
        )

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        services = self._services
        extensions = scope.get("extensions", {})
        began = extensions.get(BEGAN) or services.clock.monotonic()
        client_ip, scheme = resolve_client_origin(scope, services.trusted_proxies)
        request = Request(
            method=scope["method"],
            raw_path=scope["raw_path"],
            raw_query=scope["query_string"],
            header_list=scope["headers"],
            receive=receive if ABORT in extensions else with_receive_timeout(receive),
            services=services,
            request_id=services.rng.bytes(8).hex().upper(),
            client_ip=client_ip,
            scheme=scheme,
            tls_version=resolve_tls_version(scope, client_ip) if TLS in extensions else "",
            receive_into=extensions.get(RECEIVE_INTO),
        )
        request.common_headers = [
            SERVER_HEADER,
            (b"Date", codec.format_http_date(int(services.clock.now())).encode("ascii")),
            (b"x-amz-request-id", request.request_id.encode("ascii")),
            *self._node_headers,
        ]
        responder = ResponseWriter(
            send, request.common_headers, request.method == "HEAD", self._metrics
        )
        name = "Unknown"
        fault: ErrorResponse | None = None
        request_ids.set(request.request_id)  # each request's task has its own context
        try:
            operation = self._router.route(request)
            name = operation.name if operation.implemented else "NotImplemented"
            if REJECTED_EARLY in extensions:
                raise self.admission.record_rejection(TrafficClass.UPLOAD)
            reply = await self._admit_and_serve(request, operation, responder, began)
            if reply.stream is not None:
                try:
                    await send_stream(reply, responder, receive, send)
                finally:  # the time for which a client listens is not latency
                    waited_s = responder.first_byte_at - began
                    responder.first_byte_at = services.clock.monotonic()
                    began = responder.first_byte_at - waited_s
        except asyncio.CancelledError:
            # The shutdown grace period has expired.
            if responder.status:
                self._abort_connection(scope)
                raise
            fault = errors.to_error_response(Unavailable("the node is stopping"))
            await self._send_error(scope, request, responder, fault)
        except Exception as error:  # every failure becomes an S3 error
            fault = errors.to_error_response(error)
            if isinstance(error, Shed):
                self._metrics.count_load_shedding("s3")
            if fault.internal:
                self._log.error(
                    "unexpected error",
                    operation=name,
                    request_id=request.request_id,
                    exc_info=error,
                )
            is_refused_root = name == "ListBuckets" and fault.code == "AccessDenied"
            if is_refused_root and (console := services.find_console_url(request)):
                fault = None
                headers = [(b"Location", console.encode()), (b"Cache-Control", b"no-store")]
                await responder.send_response(307, headers, b"")
            else:
                await self._send_error(scope, request, responder, fault)
        finally:
            self._record_logs_and_metrics(request, responder, name, fault, began)

    # ---- request ---------------------------------------------------------------------------------
    async def _admit_and_serve(
        self, request: Request, operation: Operation, responder: ResponseWriter, began: float
    ) -> Reply:
        admission = self.admission
        size_bytes = _declared_body_size(request)
        client = await admission.admit(*classify_request(operation, size_bytes), size_bytes)
        name = operation.name if operation.implemented else "NotImplemented"
        self._metrics.adjust_in_flight(name, 1)
        request.receive = partial(self._receive_and_measure, client, request.receive)
        if request.receive_into is not None:
            request.receive_into = partial(
                self._receive_into_and_measure, client, request.receive_into
            )
        responder.client = client
        current_permit.set(client)
        try:
            time_limit = self._set_deadline(request, operation, size_bytes, began)
            serving = self._authenticate_and_run(request, operation, client, began)
            work = self._guard.run_request("s3", operation.name, serving, deadline=time_limit)
            reply = await (responder.run_with_keepalive(work) if operation.slow else work)
            await self._send_reply(request, responder, reply)
            return reply
        except asyncio.CancelledError:
            if not client.evicted:
                raise
            client.task.uncancel()
            raise CodedError(
                "RequestTimeout",
                "The client was too slow while other requests were waiting. Please retry.",
            ) from None
        finally:
            self._metrics.adjust_in_flight(name, -1)
            admission.release(client)
            current_permit.set(None)  # it would form a reference cycle with the task

    def _receive_and_measure(self, client: AdmissionPermit, receive: Receive) -> Awaitable[Message]:
        """Receives the next body message, and records its size and the time spent waiting for the client."""
        return client.track_transfer(
            receive(), lambda it: self._metrics.count_received_bytes(len(it.get("body", b"")))
        )

    def _receive_into_and_measure(
        self, client: AdmissionPermit, into: ReceiveInto, view: memoryview
    ) -> Awaitable[int]:
        """Reads body bytes into `view`, and records their number and the time spent waiting for the client."""
        return client.track_transfer(into(view), self._metrics.count_received_bytes)

    def _set_deadline(
        self, request: Request, operation: Operation, size_bytes: int, began: float
    ) -> float:
        """Sets `request.deadline` for the store, and returns the deadline for the handler's reply.

        They differ for a download: the handler only opens the object, and the store's deadline covers the whole
        stream.
        """
        backpressure = self._guard.backpressure
        if backpressure.latest.streams_s:  # the wait for admission does not count then
            began = self._services.clock.monotonic() + backpressure.extend_for_progress(0.0)
        request.deadline = began + self._timeouts_s[operation.policy]
        if operation.body is BodyKind.PAYLOAD:
            request.deadline = min(request.deadline, began + transfer_timeout_s(size_bytes))
        elif operation.body is BodyKind.STREAM:
            return began + limits.OPEN_TIMEOUT_S
        return request.deadline

    async def _authenticate_and_run(
        self, request: Request, operation: Operation, client: AdmissionPermit, began: float
    ) -> Reply:
        request.store = self._services.store
        if operation.method == "OPTIONS":
            return await operation.handler(request)
        if "origin" in request.headers:
            with suppress(HoldfastError):  # the operation itself reports the error
                request.common_headers += await build_cors_headers(request)
        request.auth = await self._services.identity.authenticate(
            RequestParts(
                request.method,
                request.raw_path,
                request.raw_query,
                request.header_list,
                request.bucket if request.virtual_host else "",
            ),
            deadline=request.deadline,
            scope=self._signing_scope,
        )
        require_signed_extensions(request.headers, request.auth.auth)
        caller = request.caller = request.auth.caller
        if not caller.is_root and (share := get_caller_share(self._services.identity, caller)):
            await self.admission.charge_to_share(client, share)
        if request.key[:1] == "/":
            await key_spellings.resolve_key(request)
        if key_spellings.COPY_SOURCE in operation.headers:
            await key_spellings.resolve_copy_source(request)
        if operation.conditions is not None:  # policy conditions may refer to the body
            request.document = await self._read_xml_body(request, operation)
        await authorize_operation(request, operation)
        if operation.body is BodyKind.XML and operation.conditions is None:
            request.document = await self._read_xml_body(request, operation)
        if expected := request.headers.get("x-amz-expected-bucket-owner"):
            await request.services.authorizer.check_expected_owner(
                request, request.bucket, expected
            )
        if operation.body is BodyKind.PAYLOAD and request.key and not caller.is_root:
            if client.size_bytes > limits.MIB:
                async with while_authorized(self._services.clock, partial(check_upload, request)):
                    return await run_handler(request, operation.handler)
            check_late_input(request)
        elif request.document and self._services.clock.monotonic() - began > CHECK_INTERVAL_S:
            # The client may have held the body back until after a revocation.
            fresh = refresh_request(request, request.deadline, is_transfer=True)
            await authorize_operation(fresh, operation)
            request.caller, request.cached_bucket = fresh.caller, fresh.cached_bucket
        return await run_handler(request, operation.handler)

    async def _read_xml_body(self, request: Request, operation: Operation) -> bytes:
        assert request.auth is not None
        headers = request.headers
        if "content-length" not in headers and "transfer-encoding" not in headers:
            return b""
        if "uploadId" in request.query:  # CompleteMultipartUpload's checksums describe the object
            headers = {name: headers[name] for name in headers if name not in CHECKSUM_HEADERS}
        # A body that conditions need is read before authorization. None may exceed what admission has reserved.
        most = limits.MAX_CONFIGURATION_BYTES if operation.conditions else limits.MAX_XML_BYTES
        try:
            body = open_body(
                request.receive,
                headers,
                request.auth.auth,
                request.auth.verification,
                max_bytes=min(most, _declared_body_size(request)),
                wanted_algorithm=parse_checksum_algorithm(headers, "x-amz-sdk-checksum-algorithm"),
            )
        except CodedError as error:
            if error.code != "EntityTooLarge":
                raise
            raise CodedError(
                "MaxMessageLengthExceeded",
                "Your request was too big.",
                MaxMessageLengthBytes=str(most),
            ) from None
        data = bytearray(body.size)
        with memoryview(data) as view:
            await body.readinto(view)
            body.update_digests(view)
        await body.finish_and_verify()
        return bytes(data)

    # ---- response --------------------------------------------------------------------------------
    async def _send_reply(self, request: Request, responder: ResponseWriter, reply: Reply) -> None:
        reading = reply.reading
        if reading is None:
            responder.first_byte_at = self._services.clock.monotonic()
            if reply.stream is None:  # a stream follows after the permit is released
                await responder.send_response(reply.status, reply.headers, reply.body)
            return
        if type(reading) is InMemoryReader and reading.min_memory_bytes <= limits.SMALL_BODY_BYTES:
            responder.first_byte_at = self._services.clock.monotonic()
            await responder.send_headers(reply.status, reply.headers)
            await responder.end_response(reading.data)
            return
        size = reading.end - reading.start
        if max(size, reading.min_memory_bytes) > limits.SMALL_BODY_BYTES:
            assert responder.client is not None
            try:
                await self.admission.change_traffic_class(
                    responder.client, TrafficClass.DOWNLOAD, reading.min_memory_bytes, size
                )
            except BaseException:
                await reading.close()
                raise
        if size <= limits.MIB:
            # A body that fits into the kernel's buffers needs only the server's write timeout.
            try:
                await self._stream_object(responder, reply, reading)
            finally:
                await reading.close()
            return
        time_limit = asyncio.timeout(transfer_timeout_s(size))
        check = partial(check_download, request, reading.record)
        try:
            async with time_limit, while_authorized(self._services.clock, check):
                await self._stream_object(responder, reply, reading)
        except TimeoutError:
            if not time_limit.expired():
                raise
            raise DeadlineExceeded("the client read the object too slowly") from None
        finally:
            await reading.close()

    async def _stream_object(
        self, responder: ResponseWriter, reply: Reply, reading: ObjectReader
    ) -> None:
        """Streams an object. Headers wait for the first chunk, so that an unreadable object still returns 503."""
        left, ended = reading.end - reading.start, False
        async for chunk in reading.chunks(responder.client):
            if not responder.status:
                responder.first_byte_at = self._services.clock.monotonic()
                await responder.send_headers(reply.status, reply.headers)
            left -= len(chunk)
            if left < 0:
                raise ResponseBodyError("the object is longer than its recorded size")
            # An immutable chunk may stay buffered after the send returns, so it can end the response.
            ended = not left and (isinstance(chunk, bytes) or chunk.readonly)
            await responder.send_chunk(chunk, more=not ended)
            del chunk  # free it before the next one is read
        if left:
            raise ResponseBodyError(f"the object is {left} bytes shorter than its recorded size")
        if not responder.status:
            responder.first_byte_at = self._services.clock.monotonic()
            await responder.send_headers(reply.status, reply.headers)
        if not ended:
            await responder.end_response()

    async def _send_error(
        self, scope: Scope, request: Request, responder: ResponseWriter, fault: ErrorResponse
    ) -> None:
        if responder.status and not responder.is_late:
            self._abort_connection(scope)
            if ABORT not in scope.get("extensions", {}):
                raise ResponseBodyError(fault.code)
            return
        headers = [] if fault.status == 304 else [XML_HEADER]
        headers += errors.retry_after_headers(fault.retry_after_s)
        details = fault.details
        if fault.status == 416 and "ActualObjectSize" in details:
            headers.append((b"Content-Range", f"bytes */{details['ActualObjectSize']}".encode()))
        if fault.status == 304:
            headers.extend(encode_header(name.encode(), value) for name, value in details.items())
        headers.extend(
            (name.encode(), value.encode("latin-1"))
            for name, value in details.items()
            if name.startswith("x-amz-")
        )
        if fault.code == "NoSuchBucket" or "Region" in details:
            headers.append((b"x-amz-bucket-region", self._services.region.encode("latin-1")))
        body = b""
        request_id, host = request.request_id, self._services.host_id
        if is_s3_control_request(request):
            body = errors.render_s3_control_error(fault, request_id=request_id, host_id=host)
        elif fault.status != 304 and request.method != "HEAD":
            path = request.raw_path.decode("latin-1")
            body = errors.render_error(fault, resource=path, request_id=request_id, host_id=host)
        await responder.send_response(fault.status, headers, body)

    def _abort_connection(self, scope: Scope) -> None:
        abort = scope.get("extensions", {}).get(ABORT)
        if abort is not None:
            abort()

    def _record_logs_and_metrics(
        self,
        request: Request,
        responder: ResponseWriter,
        name: str,
        fault: ErrorResponse | None,
        began: float,
    ) -> None:
        seconds = self._services.clock.monotonic() - began
        first_byte_s = responder.first_byte_at - began if responder.first_byte_at else None
        code = fault.code if fault else ""
        if request.bucket and (request.cached_bucket is None or request.cached_bucket.settings):
            with suppress(HoldfastError):  # there is no access log before the cluster is ready
                self._services.store.log_access(
                    request.bucket,
                    lambda info: format_log_line(
                        request,
                        info,
                        status=responder.status,
                        code=code,
                        sent_bytes=responder.sent_bytes,
                        seconds=seconds,
                        first_byte_s=first_byte_s,
                    ),
                )
        self._metrics.record_request(name, responder.status or 499, seconds, first_byte_s)
        slow = seconds > SLOW_REQUEST_S and seconds > _slow_request_threshold_s(request, responder)
        if audit.current_record.get() is not None:
            if request.caller is not None:
                audit.record_caller(request.caller.principal.arn, request.caller.access_key)
            audit.record_action(f"s3:{name}")
            sent = responder.sent_bytes
            audit.record_result(request.request_id, responder.status, error=code, sent_bytes=sent)
        self._trace.add(
            TracedRequest(
                self._services.clock.now(),
                request.request_id,
                name,
                request.bucket[: limits.RECENT_BUCKET_CHARACTERS],
                responder.status,
                code,
                seconds,
                request.client_ip,
                slow,
                describe_request(request, responder, first_byte_s)
                if began + seconds < self._trace.detailed_until
                else None,
            )
        )
        if fault is not None and fault.status not in _QUIET:
            write = self._log.warning if fault.status >= 500 else self._log.info
        elif slow:
            write = self._log.info
        else:
            return
        write(
            "request",
            operation=name,
            status=responder.status,
            code=code,
            reason=fault.reason if fault else "",
            seconds=round(seconds, 6),
            request_id=request.request_id,
            client=request.client_ip,
        )


def _declared_body_size(request: Request) -> int:
    """Returns the declared body size, or 0 if it is invalid, in which case opening the body reports the error."""
    headers = request.headers
    text = headers.get("x-amz-decoded-content-length") or headers.get("content-length") or ""
    return (
        min(_parse_content_length(text.encode("latin-1")), limits.MAX_OBJECT_BYTES) if text else 0
    )


def _parse_content_length(text: bytes) -> int:
    return int(text) if text.isdigit() and len(text) < 19 else 0


def _slow_request_threshold_s(request: Request, responder: ResponseWriter) -> float:
    size = max(_declared_body_size(request), responder.sent_bytes)
    return SLOW_REQUEST_S + size / SLOW_BYTES_PER_S


def transfer_timeout_s(size_bytes: int) -> float:
    """Returns the time limit for a transfer of this size at the minimum supported client speed."""
    return limits.TRANSFER_BASE_S + size_bytes / limits.MIN_CLIENT_BYTES_PER_S


def make_host_id(node: str) -> str:
    """Returns a stable, opaque identifier of the node, for x-amz-id-2."""
    return base64.b64encode(hashlib.sha256(node.encode()).digest()).decode()
