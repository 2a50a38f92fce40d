"""A client's connection: HTTP/1 over httptools' parser, with a bound on everything a client may do or leave undone.

Theory of operation. A connection is idle, in a header, in a request, or lingering:

    idle       first byte -> header; KEEPALIVE_IDLE_S (HEADER_TIMEOUT_S before the first request) -> closed
    header     complete -> request; HEADER_TIMEOUT_S -> closed; MAX_HEADER_BYTES -> refused and closed
    request    answered -> idle; answered before the body was read -> lingering
    (too many connections: those idle for longest are closed for new ones)
    lingering  half closed, the rest of the upload is thrown away, LINGER_S -> closed

Lingering exists since closing with unread bytes resets the connection, and a reset can overtake the
answer. Bodies are not read before the request asks for them (that is also what sends 100 Continue),
and are then handed over in the chunks they arrived in, without joining, or read straight into the buffer
they are for (node.http.body_reader). Requests that come before the last one was answered wait, and no more is
read. One timer serves all states: most requests come and go before it rings, and leave it as it is.
"""

from __future__ import annotations

import asyncio
import contextvars
import heapq
import math
import socket
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol
from urllib.parse import unquote

import httptools

from node import limits
from node.errors import CodedError, HoldfastError, Shed
from node.http.asgi import ABORT, BEGAN, RECEIVE_INTO, REJECTED_EARLY, TLS, Headers, Refusal, Scope
from node.http.body_reader import DirectBodyReader
from node.http.exchange import Exchange
from node.http.flow_control import FlowControl
from node.http.head import STATUS_LINES, framing, split_target, too_large, without_upgrade

KEEPALIVE_IDLE_S = 75.0
LINGER_S = 2.0  # after an early answer: how long the rest of the upload is thrown away
_KEEPALIVE = (
    (socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1),
    (socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, 15),
    (socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, 5),
    (socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3),
    (socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(limits.BODY_PROGRESS_TIMEOUT_S * 1000)),
)

IDLE_CLOSE_BATCH = 64  # idle connections, when there are too many
_ASGI = {"version": "3.0", "spec_version": "2.3"}


class Register(Protocol):
    """What a server knows of its connections (uvicorn's `server_state`): it ends them by these."""

    connections: set[Any]
    tasks: set[asyncio.Task[None]]


class HttpConnection(asyncio.Protocol):
    """One connection. `app` is an ASGI application; one with `refuses` is asked by it about each long body."""

    transport: asyncio.Transport
    flow: FlowControl

    def __init__(self, app: Any, refusal: Refusal, state: Register) -> None:
        self.loop = asyncio.get_running_loop()
        self._app = app
        self._refuses: Callable[[Scope], bool] | None = getattr(app, "refuses", None)
        self._refusal = refusal
        self._connections = state.connections
        self._tasks = state.tasks
        self._parser = self._new_parser()
        self._timer: asyncio.TimerHandle | None = None
        self._ends_at = math.inf  # unless the client does what is expected of it
        self._made_at = self._head_at = 0.0
        self._lingering = False
        self._tls = ""  # its version, as "1.3"; "" without TLS
        self._peers: Scope = {}  # what all requests of the connection have in common
        # The request that is being received, and those that are not answered yet.
        self._in_header = False
        self._header_bytes = 0
        self._target = b""
        self._headers: Headers = []
        self._plain_head = b""  # of a request that offers an upgrade, until it is parsed again
        self._latest: Exchange | None = None
        self._unanswered: deque[tuple[Exchange, Scope]] = deque()

    # ---- connection ------------------------------------------------------------------------------------
    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        self.transport = transport
        self.flow = FlowControl(self.loop, transport)
        self._connections.add(self)
        encrypted = transport.get_extra_info("sslcontext") is not None
        # What speaks TLS counts a buffer of no bytes as full where the limit is 0.
        transport.set_write_buffer_limits(high=1 if encrypted else 0, low=0)
        secured = transport.get_extra_info("ssl_object")
        self._tls = "" if secured is None else (secured.version() or "").removeprefix("TLSv")
        self._peers = {
            "type": "http",
            "asgi": _ASGI,
            "scheme": "https" if encrypted else "http",
            "server": _address(transport, "sockname"),
            "client": _address(transport, "peername"),
            "root_path": "",
        }
        connection = transport.get_extra_info("socket")
        if connection is not None and connection.family in (socket.AF_INET, socket.AF_INET6):
            for level, option, value in _KEEPALIVE:
                connection.setsockopt(level, option, value)
        self._made_at = self.loop.time()
        if len(self._connections) > limits.MAX_CONNECTIONS and not self._close_idle():
            self._refuse(Shed())
        else:
            self._end_after(limits.HEADER_TIMEOUT_S)

    def _close_idle(self) -> bool:
        """Closes those that were idle for longest, as clients expect of them -> whether there were any.

        Several at a time: to look for them costs more than they do when they come back.
        """
        idle = [each for each in self._connections if each is not self and each.is_idle]
        for each in heapq.nsmallest(IDLE_CLOSE_BATCH, idle, key=HttpConnection._last_active_at):
            self._connections.discard(each)
            each.transport.close()
        return bool(idle)

    def _last_active_at(self) -> float:
        """When its last request began, or it did."""
        return self._head_at or self._made_at

    @property
    def is_idle(self) -> bool:
        """Nothing of a request is here, and none is under way."""
        busy = self._in_header or self._unanswered or self._lingering
        return not busy and not self.transport.is_closing()

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.discard(self)
        self._ends_at = math.inf
        if self._timer is not None:
            self._timer.cancel()
        for exchange, _ in self._unanswered:
            exchange.disconnect()
        self._unanswered.clear()
        self.flow.resume_writing()
        self._latest = self._parser = None  # they know this connection: no circle

    def shutdown(self) -> None:
        """The server stops: what is under way may end."""
        if self._unanswered:
            self._unanswered[-1][0].keep_alive = False
        else:
            self.transport.close()

    # ---- time --------------------------------------------------------------------------------------------
    def _end_after(self, seconds: float) -> None:
        """Closes the connection then, unless another time is set before."""
        self._ends_at = self.loop.time() + seconds
        if self._timer is not None and self._timer.when() > self._ends_at:
            self._timer.cancel()
            self._timer = None
        if self._timer is None:
            self._timer = self.loop.call_at(self._ends_at, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        if self.loop.time() >= self._ends_at:
            self.transport.close()
        elif self._ends_at < math.inf:
            self._timer = self.loop.call_at(self._ends_at, self._on_timer)

    # ---- bytes in ----------------------------------------------------------------------------------------
    def data_received(self, data: bytes) -> None:
        if self._lingering:
            return
        latest = self._latest
        began_before = self._in_header
        # Behind the body of a request under way, where a header begins in `data` is not known.
        all_header = began_before or (
            not self._unanswered and (latest is None or not latest.more_body)
        )
        unparsed = data
        while unparsed:
            try:
                self._parser.feed_data(unparsed)
                break
            except httptools.HttpParserUpgrade as upgrade:
                unparsed = self._decline_upgrade(unparsed[upgrade.args[0] :])
            except httptools.HttpParserError as error:
                cause = error.__context__
                if not isinstance(cause, CodedError):
                    cause = CodedError("InvalidRequest", "The request is not well-formed HTTP/1.1.")
                self._refuse(cause)
                return
        if not self._in_header:
            return
        self._header_bytes += len(data) if all_header else 0
        if self._header_bytes > limits.MAX_HEADER_BYTES:
            self._refuse(too_large())
        elif not began_before and self._latest is not None and not self._unanswered:
            self._end_after(limits.HEADER_TIMEOUT_S)

    def _decline_upgrade(self, rest: bytes) -> bytes:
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
        """The client sends no more; it may still wait for its answer (True keeps our direction open)."""
        if not self._unanswered:
            return False
        latest, _ = self._unanswered[-1]
        latest.keep_alive = False
        if latest.more_body:
            latest.break_body()
        return True

    def open_body_reader(self, full: Callable[[], None]) -> DirectBodyReader:
        """The rest of this request's body does not come by way of the parser."""
        return DirectBodyReader(self.loop, self.transport, self.flow, self, full)

    def close_body_reader(self) -> None:
        """The body has come to its end: what follows is the next request."""
        if self._parser is not None:  # else the connection is gone
            self._parser = self._new_parser()
            self.transport.set_protocol(self)
            self.flow.resume_reading()

    def _new_parser(self) -> Any:
        parser = httptools.HttpRequestParser(self)
        # Whatever follows a request that is its connection's last is not looked at, and no error.
        parser.set_dangerous_leniencies(lenient_data_after_close=True)
        return parser

    def _refuse(self, error: HoldfastError) -> None:
        """Answer what never became a request. One that is under way learns that its body broke."""
        if self._unanswered:
            self._unanswered[-1][0].break_body()
            self.flow.pause_reading()
            return
        status, headers, body = self._refusal(error)
        if self._parser.get_method() == b"HEAD":
            body = b""
        self.transport.write(
            STATUS_LINES[status]
            + b"".join(b"%b: %b\r\n" % each for each in headers)
            + b"Connection: close\r\nContent-Length: %d\r\n\r\n" % len(body)
            + body
        )
        self.linger()

    # ---- parser callbacks ----------------------------------------------------------------------------------
    def on_message_begin(self) -> None:
        self._in_header = True
        self._head_at = self.loop.time()  # when the loop woke up for it, not when its turn came
        self._header_bytes = 0
        self._target = b""
        self._headers = []

    def on_url(self, url: bytes) -> None:
        self._target += url

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers.append((name.lower(), value.rstrip(b" \t")))

    def on_headers_complete(self) -> None:
        self._in_header = False
        self._ends_at = math.inf
        body = framing(self._target, self._headers)
        parser = self._parser
        method = parser.get_method().decode("ascii")
        version = parser.get_http_version()
        if parser.should_upgrade() and method != "CONNECT":
            self._plain_head = without_upgrade(
                method.encode(), self._target, version, self._headers
            )
            return
        keep_alive = version != "1.0" and parser.should_keep_alive()
        exchange = self._latest = Exchange(self, method, version, body, keep_alive)
        extensions: dict[str, Any] = {ABORT: exchange.abort, BEGAN: self._head_at}
        if self._tls:
            extensions[TLS] = self._tls
        if body.length:
            extensions[RECEIVE_INTO] = exchange.receive_into
        raw_path, query = split_target(self._target)
        path = raw_path.decode("ascii")
        scope = {
            **self._peers,
            "http_version": version,
            "method": method,
            "path": unquote(path) if "%" in path else path,
            "raw_path": raw_path,
            "query_string": query,
            "headers": self._headers,
            "extensions": extensions,
        }
        self._unanswered.append((exchange, scope))
        if len(self._unanswered) > 1:
            self.flow.pause_reading()
        elif (body.length or 0) <= limits.MIB or not self._reject_early(exchange, scope):
            self._start(exchange, scope)

    def on_body(self, body: bytes) -> None:
        assert self._latest is not None, "a head came before"
        self._latest.take(body)

    def on_message_complete(self) -> None:
        if self._plain_head:
            return
        assert self._latest is not None, "a head came before"
        self._latest.end_body()

    # ---- requests and their ends -----------------------------------------------------------------------------
    def _start(self, exchange: Exchange, scope: Scope) -> None:
        task = self.loop.create_task(exchange.run(self._app, scope))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def _reject_early(self, exchange: Exchange, scope: Scope) -> bool:
        """Answers what has no chance before anything else of this turn of the loop, where a task would come last."""
        if self._refuses is None or self.flow.write_paused or not self._refuses(scope):
            return False
        scope["extensions"][REJECTED_EARLY] = True
        work = exchange.run(self._app, scope)
        try:
            contextvars.copy_context().run(work.send, None)
        except StopIteration:
            return True
        raise AssertionError("a refusal waits for nothing")

    def next_request(self) -> None:
        self._unanswered.popleft()
        if self.transport.is_closing():
            return
        self.flow.resume_reading()
        if self._unanswered:
            self._start(*self._unanswered[0])
        else:
            self._end_after(limits.HEADER_TIMEOUT_S if self._in_header else KEEPALIVE_IDLE_S)

    def linger(self) -> None:
        self._lingering = True
        self._unanswered.clear()
        self.transport.set_protocol(self)  # an inlet may have it
        if self.transport.is_closing():
            return
        if self.transport.can_write_eof():  # what speaks TLS cannot
            self.transport.write_eof()
        self.flow.resume_reading()
        self._end_after(LINGER_S)

    # ---- bytes out --------------------------------------------------------------------------------------------
    def pause_writing(self) -> None:
        self.flow.pause_writing()

    def resume_writing(self) -> None:
        self.flow.resume_writing()


def _address(transport: asyncio.Transport, which: str) -> tuple[str, int] | None:
    """Host and port of one end; None where it has none, or is gone."""
    found = transport.get_extra_info(which)
    return (str(found[0]), int(found[1])) if isinstance(found, tuple) else None
