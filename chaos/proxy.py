"""A loopback TCP proxy that simulates a node's power loss by freezing its connections.

One thread forwards every route. A cut freezes the node's inbound connections and its outbound ones (identified by
source port): nothing is forwarded or closed. New connections are accepted but never served, which is harder for a
peer to detect than a lost SYN. At power-on the frozen connections are reset, as by a rebooted host.
"""

from __future__ import annotations

import contextlib
import os
import selectors
import socket
import struct
import threading
from collections.abc import Callable
from dataclasses import dataclass, field

CHUNK = 256 * 1024
RESET = struct.pack("ii", 1, 0)  # SO_LINGER on, 0 s: close() sends RST
CALL_TIMEOUT_S = 10.0


@dataclass(slots=True, eq=False)
class Route:
    """A listener that forwards to one port of a node."""

    node: int
    listener: socket.socket
    target: tuple[str, int]


@dataclass(slots=True, eq=False)
class ProxySocket:
    """One socket of a proxied connection, with its pending output and shutdown state."""

    sock: socket.socket
    out: bytearray = field(default_factory=bytearray)
    read_open: bool = True
    closing: bool = False  # the other side ended: close our writing half once `out` is empty
    ready: bool = True  # False until a connection attempt has succeeded


@dataclass(slots=True, eq=False)
class ProxiedConnection:
    route: Route
    client: ProxySocket
    server: ProxySocket
    client_port: int
    frozen: set[int] = field(default_factory=set)  # the powered-off nodes that it belongs to

    def opposite_side(self, side: ProxySocket) -> ProxySocket:
        return self.server if side is self.client else self.client


class FaultProxy:
    """Forwards loopback ports to nodes. `freeze_node()` and `restore_node()` take effect before they return."""

    def __init__(self) -> None:
        self._selector = selectors.DefaultSelector()
        self._routes: list[Route] = []
        self._links: set[ProxiedConnection] = set()
        self._offline: set[int] = set()
        self._inbox: list[Callable[[], None]] = []
        self._mutex = threading.Lock()
        self._wake_in, self._wake_out = socket.socketpair()
        self._wake_in.setblocking(False)
        self._selector.register(self._wake_in, selectors.EVENT_READ, None)
        self._stopped = False
        self._thread = threading.Thread(target=self._run, daemon=True, name="fault-proxy")
        self._thread.start()

    # -- called from other threads

    def _run_on_proxy_thread(self, action: Callable[[], None]) -> None:
        done = threading.Event()

        def run() -> None:
            action()
            done.set()

        with self._mutex:
            self._inbox.append(run)
        self._wake_out.send(b"x")
        if not done.wait(CALL_TIMEOUT_S):
            raise TimeoutError("the fault proxy is not responding")

    def add_route(self, node: int, target: tuple[str, int]) -> int:
        """Opens a port that forwards to `target` on the node, and returns its number."""
        listener = socket.create_server(("127.0.0.1", 0), backlog=256)
        listener.setblocking(False)
        route = Route(node, listener, target)

        def add() -> None:
            self._routes.append(route)
            self._selector.register(listener, selectors.EVENT_READ, route)

        self._run_on_proxy_thread(add)
        port: int = listener.getsockname()[1]
        return port

    def freeze_node(self, node: int, own_ports: set[int]) -> None:
        """Freezes the connections to the node and those from `own_ports`, the node's local ports."""

        def freeze() -> None:
            self._offline.add(node)
            for link in self._links:
                if link.route.node == node or link.client_port in own_ports:
                    self._freeze_connection(link, node)

        self._run_on_proxy_thread(freeze)

    def restore_node(self, node: int) -> None:
        """Resets the node's frozen connections and forwards new ones again."""

        def reset() -> None:
            self._offline.discard(node)
            for link in [each for each in self._links if node in each.frozen]:
                self._close_connection(link, reset=True)

        self._run_on_proxy_thread(reset)

    def close(self) -> None:
        def stop() -> None:
            self._stopped = True

        self._run_on_proxy_thread(stop)
        self._thread.join(CALL_TIMEOUT_S)

    # -- the proxy's own thread

    def _run(self) -> None:
        while not self._stopped:
            for key, events in self._selector.select():
                if key.data is None:
                    self._run_queued_calls()
                elif isinstance(key.data, Route):
                    self._accept(key.data)
                else:
                    link, side = key.data
                    self._handle_events(link, side, events)
        for link in list(self._links):
            self._close_connection(link, reset=True)
        for route in self._routes:
            route.listener.close()
        self._selector.close()
        self._wake_in.close()
        self._wake_out.close()

    def _run_queued_calls(self) -> None:
        with contextlib.suppress(BlockingIOError):
            self._wake_in.recv(4096)
        with self._mutex:
            calls, self._inbox = self._inbox, []
        for call in calls:
            call()

    def _accept(self, route: Route) -> None:
        try:
            sock, address = route.listener.accept()
        except OSError:
            return
        onward = socket.socket()
        for each in (sock, onward):
            each.setblocking(False)
            each.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        link = ProxiedConnection(
            route, ProxySocket(sock), ProxySocket(onward, ready=False), address[1]
        )
        self._links.add(link)
        if route.node in self._offline:
            link.frozen.add(route.node)
            return
        onward.connect_ex(route.target)
        self._update_selector_events(link)

    def _update_selector_events(self, link: ProxiedConnection) -> None:
        if link.frozen or link not in self._links:
            return
        for side in (link.client, link.server):
            room = len(link.opposite_side(side).out) < CHUNK
            events = selectors.EVENT_READ if side.read_open and room and side.ready else 0
            if side.out or not side.ready:
                events |= selectors.EVENT_WRITE
            known = self._selector.get_map().get(side.sock.fileno())
            if known and not events:
                self._selector.unregister(side.sock)
            elif known and known.events != events:
                self._selector.modify(side.sock, events, (link, side))
            elif not known and events:
                self._selector.register(side.sock, events, (link, side))

    def _handle_events(self, link: ProxiedConnection, side: ProxySocket, events: int) -> None:
        if link.frozen or link not in self._links:
            return
        try:
            if not side.ready:
                if error := side.sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
                    raise OSError(error, os.strerror(error))
                side.ready = True
            if events & selectors.EVENT_READ and side.read_open:
                self._receive(link, side)
            for each in (link.client, link.server):
                self._flush(each)
        except BlockingIOError:
            pass
        except OSError:
            self._close_connection(link, reset=True)
            return
        if any(each.read_open or each.out for each in (link.client, link.server)):
            self._update_selector_events(link)
        else:
            self._close_connection(link, reset=False)

    def _receive(self, link: ProxiedConnection, side: ProxySocket) -> None:
        data = side.sock.recv(CHUNK)
        other = link.opposite_side(side)
        if data:
            other.out += data
        else:
            side.read_open = False
            other.closing = True

    @staticmethod
    def _flush(side: ProxySocket) -> None:
        if side.out and side.ready:
            with contextlib.suppress(BlockingIOError):
                sent = side.sock.send(side.out)
                del side.out[:sent]
        if side.closing and not side.out and side.ready:
            side.closing = False
            side.sock.shutdown(socket.SHUT_WR)

    def _unregister_sockets(self, link: ProxiedConnection) -> None:
        for side in (link.client, link.server):
            if self._selector.get_map().get(side.sock.fileno()):
                self._selector.unregister(side.sock)

    def _freeze_connection(self, link: ProxiedConnection, node: int) -> None:
        link.frozen.add(node)
        self._unregister_sockets(link)

    def _close_connection(self, link: ProxiedConnection, *, reset: bool) -> None:
        self._unregister_sockets(link)
        self._links.discard(link)
        for side in (link.client, link.server):
            if reset:
                with contextlib.suppress(OSError):
                    side.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
            side.sock.close()
