"""An HTTP/1 client connection, built on the httptools parser, with a timeout or size limit in every state.

    idle       first byte -> header; KEEPALIVE_IDLE_S (HEADER_TIMEOUT_S before the first request) -> closed
    header     complete -> request; HEADER_TIMEOUT_S -> closed; MAX_HEADER_BYTES -> rejected and closed
    request    response sent -> idle; response sent before the body was read -> lingering
    lingering  half closed, discarding the rest of the upload; LINGER_S -> closed

Lingering is needed because closing a socket with unread data resets the connection, and the reset can overtake the
response. A body is read only when the application requests it, which also sends 100 Continue. It is passed on in
the chunks in which it arrived, or read directly into its destination buffer (node.api.http.body_reader). A pipelined
request waits, with reading paused, until the previous response is complete. At the connection limit, the
connections that have been without a complete request for longest are closed. One timer serves all states, and most
requests finish without touching it.
"""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import math
import socket
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Any, Protocol
from urllib.parse import unquote

import httptools

from node.api.http.asgi import (
    ABORT,
    BEGAN,
    RECEIVE_INTO,
    REJECTED_EARLY,
    TLS,
    App,
    ErrorResponder,
    Headers,
    Scope,
)
from node.api.http.body_reader import DirectBodyReader
from node.api.http.flow_control import FlowControl
from node.api.http.input_budget import InputBudget
from node.api.http.request_cycle import KeepAlive, RequestResponseCycle
from node.api.http.request_head import (
    STATUS_LINES,
    headers_too_large_error,
    parse_body_framing,
    split_path_and_query,
    strip_upgrade_header,
)
from node.base import limits
from node.base.errors import CodedError, HoldfastError, Shed

KEEPALIVE_IDLE_S = 75.0
LINGER_S = 2.0  # how long the rest of an upload is discarded after an early response
_KEEPALIVE = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 15),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(limits.BODY_PROGRESS_TIMEOUT_S * 1000)),
)

IDLE_CLOSE_BATCH = 64  # idle connections closed at a time at the connection limit
_HEADER_OVERHEAD_BYTES, _REQUEST_OVERHEAD_BYTES = 160, 2048  # of their Python objects
_TLS_STATE_BYTES, _TLS_READ_BYTES = 64 * limits.KIB, 256 * limits.KIB
_ASGI = {"version": "3.0", "spec_version": "2.3"}


class _TooManyPipelined(Exception):
    """Stops the parser, which would otherwise build thousands of requests from one read."""


class ConnectionRegistry(Protocol):
    """The server's open connections and tasks (uvicorn's `server_state`), which it closes at shutdown."""

    connections: set[Any]
    tasks: set[asyncio.Task[None]]


class HttpConnection(asyncio.Protocol):
    """One client connection. Calls `would_reject_upload` of the ASGI `app`, if defined, for each large upload."""

    transport: asyncio.Transport
    flow: FlowControl

    def __init__(
        self,
        app: App,
        refusal: ErrorResponder,
        state: ConnectionRegistry,
        budget: InputBudget,
        tls_budget: InputBudget,
        unread_budget: InputBudget,
        keep_alive: KeepAlive,
    ) -> None:
        self.loop = asyncio.get_running_loop()
        self.keep_alive = keep_alive
        self._app = app
        self._would_reject_upload: Callable[[Scope], bool] | None = getattr(
            app, "would_reject_upload", None
        )
        self._error_response = refusal
        self._connections = state.connections
        self._tasks = state.tasks
        self._budget = budget
        self._tls_budget = tls_budget
        self._unread_budget = unread_budget
        self._largest_read = 0
        self._held_bytes = 0  # as last reported to the budget
        self._parser = self._new_parser()
        self._timer: asyncio.TimerHandle | None = None
        self._ends_at = math.inf  # when the connection times out
        self._opened_at = self._head_at = 0.0
        self._lingering = False
        self._tls = ""  # the TLS version, such as "1.3"; "" without TLS
        self._base_scope: Scope = {}  # scope entries shared by all requests of the connection
        # The request being received, and the requests that await a response.
        self._in_header = False
        self._header_bytes = 0
        self._first_read_bytes = 0  # of the read that began the head, if it also held other input
        self._unreported_bytes = (
            0  # of the reads since the parser last delivered a head or body data
        )
        self._target = b""
        self._headers: Headers = []
        self._plain_head = b""  # an upgrade request's head, until it is parsed again
        self._latest: RequestResponseCycle | None = None
        self._pending: deque[tuple[RequestResponseCycle, Scope]] = deque()

    # ---- connection ------------------------------------------------------------------------------------
    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.transport = transport
        self.flow = FlowControl(self.loop, transport, self._unread_budget)
        self._connections.add(self)
        encrypted = transport.get_extra_info("sslcontext") is not None
        # With a limit of 0, the TLS transport would treat an empty buffer as full.
        transport.set_write_buffer_limits(high=1 if encrypted else 0, low=0)
        secured = transport.get_extra_info("ssl_object")
        self._tls = "" if secured is None else (secured.version() or "").removeprefix("TLSv")
        self._base_scope = {
            "type": "http",
            "asgi": _ASGI,
            "scheme": "https" if encrypted else "http",
            "server": _get_socket_address(transport, "sockname"),
            "client": _get_socket_address(transport, "peername"),
            "root_path": "",
        }
        connection = transport.get_extra_info("socket")
        if connection is not None and connection.family in (socket.AF_INET, socket.AF_INET6):
            for level, option, value in _KEEPALIVE:
                connection.setsockopt(level, option, value)
        self._opened_at = self.loop.time()
        if self._tls:
            self._report_tls_memory()
        if len(self._connections) > limits.MAX_CONNECTIONS and not self._close_idle_connections():
            self._reject_malformed_request(Shed())
        else:
            self._set_timeout(limits.HEADER_TIMEOUT_S)

    def _close_idle_connections(self) -> bool:
        """Closes the connections that have been idle longest. Returns whether there were any.

        It closes a batch, because the search costs more than the clients' reconnections.
        """
        idle = [each for each in self._connections if each is not self and each.is_idle]
        for each in heapq.nsmallest(IDLE_CLOSE_BATCH, idle, key=HttpConnection._last_active_at):
            self._connections.discard(each)
            each.transport.close()
        return bool(idle)

    def _last_active_at(self) -> float:
        """Returns when the last request began, or when the connection opened."""
        return self._head_at or self._opened_at

    @property
    def is_idle(self) -> bool:
        busy = self._pending or self._lingering
        return not busy and not self.transport.is_closing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.discard(self)
        self._ends_at = math.inf
        if self._timer is not None:
            self._timer.cancel()
        for exchange, _ in self._pending:
            exchange.mark_disconnected()
        self._pending.clear()
        self.flow.resume_writing()
        self._latest = self._parser = None  # breaks the reference cycles
        if self._held_bytes:
            self._budget.hold(self.transport, 0)
        if self._tls:
            self._report_tls_memory()

    def shutdown(self) -> None:
        """Closes the connection once the requests in progress have finished."""
        if self._pending:
            self._pending[-1][0].keep_alive = False
        else:
            self.transport.close()

    # ---- timeouts --------------------------------------------------------------------------------
    def _set_timeout(self, seconds: float) -> None:
        """Sets the connection's timeout, replacing any earlier one."""
        self._ends_at = self.loop.time() + seconds
        if self._timer is not None and self._timer.when() > self._ends_at:
            self._timer.cancel()
            self._timer = None
        if self._timer is None:
            self._timer = self.loop.call_at(self._ends_at, self._on_timeout_timer)

    def _on_timeout_timer(self) -> None:
        self._timer = None
        if self.loop.time() >= self._ends_at:
            self.transport.close()
        elif self._ends_at < math.inf:
            self._timer = self.loop.call_at(self._ends_at, self._on_timeout_timer)

    # ---- input -----------------------------------------------------------------------------------
    def data_received(self, data: bytes) -> None:
        if self._tls and len(data) > self._largest_read:
            self._largest_read = len(data)
            self._report_tls_memory()
        if self._lingering:
            return
        latest = self._latest
        began_before = self._in_header
        # After the body of a request in progress, the offset of the next header in `data` is unknown.
        all_header = began_before or (
            not self._pending and (latest is None or not latest.more_body)
        )
        self._unreported_bytes += len(data)
        unparsed = data
        while unparsed:
            try:
                self._parser.feed_data(unparsed)
                break
            except httptools.HttpParserUpgrade as upgrade:
                unparsed = self._decline_protocol_upgrade(unparsed[upgrade.args[0] :])
            except httptools.HttpParserError as error:
                cause = error.__context__
                if isinstance(cause, _TooManyPipelined):
                    cause.__traceback__ = None
                    self._pending[-1][0].keep_alive = False
                    self._stop_parsing()
                    self.flow.resume_reading()  # closing with unread input would reset the connection
                    return
                if not isinstance(cause, CodedError):
                    cause = CodedError("InvalidRequest", "The request is not well-formed HTTP/1.1.")
                # The traceback would keep this frame, and with it the input, in a reference cycle.
                self._reject_malformed_request(cause.with_traceback(None))
                return
        if self._in_header:
            if all_header and self._latest is latest:
                self._header_bytes += len(data)
            else:
                self._first_read_bytes = len(data)
            if self._header_bytes > limits.MAX_HEADER_BYTES:
                self._reject_malformed_request(headers_too_large_error())
                return
            if not began_before and self._latest is not None and not self._pending:
                self._set_timeout(limits.HEADER_TIMEOUT_S)
        elif self._unreported_bytes > limits.MAX_HEADER_BYTES:  # such as an endless trailer
            self._reject_malformed_request(headers_too_large_error())
            return
        if self._in_header or self._held_bytes or len(self._pending) > 1:
            self._report_waiting_input()

    def _report_waiting_input(self) -> None:
        held = sum(
            _head_size(scope["headers"])
            + 2 * len(scope["raw_path"])
            + len(scope["query_string"])
            + exchange.buffered_bytes
            for exchange, scope in islice(self._pending, 1, None)
        )
        if self._in_header:
            held += self._first_read_bytes + self._header_bytes
            held += len(self._headers) * _HEADER_OVERHEAD_BYTES
        self._held_bytes = held
        self._budget.hold(self.transport, held)

    def _report_tls_memory(self, _: object = None) -> None:
        """Reports the memory of a TLS connection without a request. Its two receive buffers never shrink."""
        is_busy = self._pending and not self._pending[0][0].responded
        size = _TLS_STATE_BYTES + 2 * self._largest_read
        self._tls_budget.hold(self.transport, 0 if is_busy or self._parser is None else size)

    def _stop_parsing(self) -> None:
        """Discards all further input, and frees the unfinished head, part of which is inside the parser."""
        self._lingering, self._in_header = True, False
        self._target, self._headers = b"", []
        self._parser = self._new_parser()
        self._report_waiting_input()

    def _decline_protocol_upgrade(self, rest: bytes) -> bytes:
        """Returns the bytes to parse next. The connection stays with HTTP/1.1 (RFC 9110, 7.8).

        The parser skips the body of a request that offers an upgrade, so a new one reads it without the offer.
        """
        head, self._plain_head = self._plain_head, b""
        if not head:  # CONNECT: what follows is not HTTP, so this request is the last
            assert self._latest is not None
            self._latest.keep_alive = False
            return b""
        self._parser = self._new_parser()
        return head + rest

    def eof_received(self) -> bool:
        """Handles a half close. Returns True to keep the sending side open for a pending response."""
        if not self._pending:
            return False
        latest, _ = self._pending[-1]
        latest.keep_alive = False
        if latest.more_body:
            latest.mark_body_incomplete()
        return True

    def open_body_reader(self, on_buffer_full: Callable[[], None]) -> DirectBodyReader:
        """Switches to reading the rest of the request body directly, bypassing the parser."""
        self._largest_read = max(self._largest_read, _TLS_READ_BYTES)
        return DirectBodyReader(self.loop, self.transport, self.flow, self, on_buffer_full)

    def close_body_reader(self) -> None:
        if self._parser is not None:  # None after the connection was lost
            self._parser = self._new_parser()
            self.transport.set_protocol(self)
            self.flow.resume_reading()

    def _new_parser(self) -> Any:
        parser = httptools.HttpRequestParser(self)
        # Ignore any data after the connection's last request.
        parser.set_dangerous_leniencies(lenient_data_after_close=True)
        return parser

    def _reject_malformed_request(self, error: HoldfastError) -> None:
        """Sends an error for unparsable input. If a request is in progress, marks its body as broken instead."""
        if self._pending:
            self._pending[-1][0].mark_body_incomplete()
            self.flow.pause_reading()
            self._stop_parsing()
            return
        status, headers, body = self._error_response(error)
        if self._parser.get_method() == b"HEAD":
            body = b""
        self.transport.write(
            STATUS_LINES[status]
            + b"".join(b"%b: %b\r\n" % each for each in headers)
            + b"Connection: close\r\nContent-Length: %d\r\n\r\n" % len(body)
            + body
        )
        self._stop_parsing()
        self.start_lingering_close()

    # ---- parser callbacks ----------------------------------------------------------------------------------
    def on_message_begin(self) -> None:
        if len(self._pending) >= limits.MAX_PIPELINED_REQUESTS:
            raise _TooManyPipelined
        self._in_header = True
        self._head_at = self.loop.time()  # when this event loop iteration began
        self._header_bytes = self._first_read_bytes = 0
        self._target = b""
        self._headers = []

    def on_url(self, url: bytes) -> None:
        self._target += url

    def on_header(self, name: bytes, value: bytes) -> None:
        if not self._in_header:
            return  # a trailer must not become a header of the running request
        if len(self._headers) >= limits.MAX_HEADERS:
            raise headers_too_large_error()
        self._headers.append((name.lower(), value.rstrip(b" \t")))

    def on_headers_complete(self) -> None:
        self._in_header = False
        self._unreported_bytes = 0
        self._ends_at = math.inf
        body = parse_body_framing(self._target, self._headers)
        parser = self._parser
        method = parser.get_method().decode("ascii")
        version = parser.get_http_version()
        if parser.should_upgrade() and method != "CONNECT":
            self._plain_head = strip_upgrade_header(
                method.encode(), self._target, version, self._headers
            )
            return
        keep_alive = version != "1.0" and parser.should_keep_alive()
        exchange = self._latest = RequestResponseCycle(self, method, version, body, keep_alive)
        extensions: dict[str, Any] = {ABORT: exchange.abort, BEGAN: self._head_at}
        if self._tls:
            extensions[TLS] = self._tls
        if body.length:
            extensions[RECEIVE_INTO] = exchange.receive_into
        raw_path, query = split_path_and_query(self._target)
        path = raw_path.decode("ascii")
        scope = {
            **self._base_scope,
            "http_version": version,
            "method": method,
            "path": unquote(path) if "%" in path else path,
            "raw_path": raw_path,
            "query_string": query,
            "headers": self._headers,
            "extensions": extensions,
        }
        self._target, self._headers = b"", []  # an idle connection must not keep them
        self._pending.append((exchange, scope))
        if len(self._pending) > 1:
            self.flow.pause_reading()
        elif (body.length or 0) <= limits.MIB or not self._try_reject_upload_early(exchange, scope):
            self._start_request(exchange, scope)

    def on_body(self, body: bytes) -> None:
        assert self._latest is not None, "headers precede the body"
        self._unreported_bytes = 0
        self._latest.feed_body(body)

    def on_message_complete(self) -> None:
        if self._plain_head:
            return
        assert self._latest is not None, "headers precede the body"
        self._latest.end_body()

    # ---- running requests ------------------------------------------------------------------------
    def _start_request(self, exchange: RequestResponseCycle, scope: Scope) -> None:
        task = self.loop.create_task(exchange.run(self._app, scope))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        if self._tls:
            self._report_tls_memory()
            task.add_done_callback(self._report_tls_memory)

    def _try_reject_upload_early(self, exchange: RequestResponseCycle, scope: Scope) -> bool:
        """Rejects an upload that cannot be admitted. Runs inline, because a new task would wait behind all others."""
        if (
            self._would_reject_upload is None
            or self.flow.write_paused
            or not self._would_reject_upload(scope)
        ):
            return False
        scope["extensions"][REJECTED_EARLY] = True
        work = exchange.run(self._app, scope)
        try:
            contextvars.copy_context().run(work.send, None)
        except StopIteration:
            return True
        raise AssertionError("an early rejection must not suspend")

    def start_next_request(self) -> None:
        self._pending.popleft()
        if self.transport.is_closing():
            return
        if self._held_bytes:
            self._report_waiting_input()
        if len(self._pending) <= 1:
            self.flow.resume_reading()
        if self._pending:
            self._start_request(*self._pending[0])
        else:
            self._set_timeout(limits.HEADER_TIMEOUT_S if self._in_header else KEEPALIVE_IDLE_S)

    def start_lingering_close(self) -> None:
        self._lingering = True
        self._pending.clear()
        self.transport.set_protocol(self)  # a DirectBodyReader may be installed
        if self.transport.is_closing():
            return
        if self.transport.can_write_eof():  # TLS transports cannot half close
            self.transport.write_eof()
        self.flow.resume_reading()
        self._set_timeout(LINGER_S)

    # ---- output ----------------------------------------------------------------------------------
    def pause_writing(self) -> None:
        self.flow.pause_writing()

    def resume_writing(self) -> None:
        self.flow.resume_writing()


def _head_size(headers: Headers) -> int:
    sizes = (len(name) + len(value) + _HEADER_OVERHEAD_BYTES for name, value in headers)
    return _REQUEST_OVERHEAD_BYTES + sum(sizes)


def _get_socket_address(transport: asyncio.Transport, info_name: str) -> tuple[str, int] | None:
    found = transport.get_extra_info(info_name)
    if not isinstance(found, tuple):
        return None
    # A socket for both families reports an IPv4 address as ::ffff:192.0.2.1, which no policy or proxy list names.
    host = str(found[0])
    return host.removeprefix("::ffff:") if "." in host else host, int(found[1])
