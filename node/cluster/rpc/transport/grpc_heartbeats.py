"""Sends heartbeats with its own threads and blocking gRPC calls, so that a busy event loop delays nothing.

A heartbeat waits up to SLOWEST_PEER_S for its response, because a late response shows that the peer is slow rather than
offline. After an outage, however, TCP may take many seconds to retransmit on the old connection. While that connection
is stalled, each heartbeat therefore tries a new one for a moment, and the first that responds replaces it.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc

from node.base import limits
from node.base.config.volumes import MAX_VOLUMES
from node.cluster.rpc.transport.grpc_tls import client_credentials
from node.cluster.rpc.transport.grpc_transport import (
    BEAT,
    CLIENT_OPTIONS,
    STOP_S,
    build_channel_target,
)
from node.runtime.network.name_resolver import RESOLVER, Addresses, split_host_port
from node.runtime.network.tls import CertificateStore

RENEW_AFTER_S = 1.0  # a failing channel is replaced after this long
HEARTBEATS_IN_FLIGHT = 4  # a channel with this many is stalled
TRIAL_TIMEOUT_S = 1.0  # for a heartbeat on a new connection beside a stalled one
_TRIALS_IN_FLIGHT = 2

# Typed aliases for untyped grpc functions.
_open_channel: Callable[..., Any] = grpc.insecure_channel
_open_secure_channel: Callable[..., Any] = grpc.secure_channel


class _Channel:
    """One connection. Its calls block, which costs a third less than gRPC's thread per callback."""

    def __init__(
        self, peer: str, addresses: Addresses, certificates: CertificateStore | None
    ) -> None:
        target, options = build_channel_target(peer, addresses)
        options += CLIENT_OPTIONS
        if certificates is None:
            self._channel = _open_channel(target, options=options)
        else:
            credentials = client_credentials(certificates)
            self._channel = _open_secure_channel(target, credentials, options=options)
        self.call: Callable[..., bytes] = self._channel.unary_unary(BEAT)
        self.opened_at = time.monotonic()
        self.has_failed = False
        self.in_flight = 0

    def needs_renewal(self) -> bool:
        """A failed channel may be backing off or using an old address."""
        return self.has_failed and time.monotonic() - self.opened_at > RENEW_AFTER_S

    def close(self) -> None:
        """Closes the connection, which cancels its heartbeats."""
        self._channel.close()


class _PeerChannels:
    """The channel to one peer, and the trial channels that may replace it. Any thread may call the methods."""

    def __init__(self, peer: str, address: str, certificates: CertificateStore | None) -> None:
        self.peer = peer
        self._address = address
        self._certificates = certificates
        self._current: _Channel | None = None  # until the peer's name resolves
        self._trials: list[_Channel] = []
        self._lock = threading.Lock()

    def reserve_channel(self) -> tuple[_Channel, float] | None:
        """Returns the channel and timeout for the next heartbeat, if any. The caller must release the channel."""
        with self._lock:
            if self._current is None or self._current.needs_renewal():
                self._replace_current(self._create_channel())
            if self._current is None:
                return None
            if self._current.in_flight < HEARTBEATS_IN_FLIGHT:
                channel, timeout_s = self._current, limits.SLOWEST_PEER_S
            elif len(self._trials) < _TRIALS_IN_FLIGHT and (trial := self._create_channel()):
                channel, timeout_s = trial, TRIAL_TIMEOUT_S
                self._trials.append(channel)
            else:
                return None
            channel.in_flight += 1
            return channel, timeout_s

    def release_channel(self, channel: _Channel, *, has_failed: bool) -> None:
        with self._lock:
            channel.in_flight -= 1
            channel.has_failed = has_failed
            if channel in self._trials:
                self._trials.remove(channel)
                if has_failed:
                    channel.close()
                else:
                    self._replace_current(channel)

    def close(self) -> None:
        with self._lock:
            for channel in filter(None, (self._current, *self._trials)):
                channel.close()
            self._trials.clear()

    def _create_channel(self) -> _Channel | None:
        addresses = RESOLVER.resolve_peer_nowait(split_host_port(self._address)[0])
        return _Channel(self._address, addresses, self._certificates) if addresses else None

    def _replace_current(self, channel: _Channel | None) -> None:
        if self._current is not None:
            self._current.close()
        self._current = channel


class GrpcHeartbeatSender:
    """Implements HeartbeatSender."""

    def __init__(self, certificates: CertificateStore | None = None) -> None:
        self._certificates = certificates
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop | None = None

    def start(
        self,
        get_addresses: Callable[[], Mapping[str, str]],
        interval_s: float,
        build_heartbeat: Callable[[str], bytes],
        on_reply: Callable[[str, bytes, float], None],
    ) -> None:
        self._loop = asyncio.get_running_loop()
        self._thread = threading.Thread(
            target=self._send_periodically,
            args=(get_addresses, interval_s, build_heartbeat, on_reply),
            name="heartbeats",
            daemon=True,
        )
        self._thread.start()

    def stop(self) -> None:
        """Stops the thread and waits briefly for it."""
        self._stopping.set()
        if self._thread is not None:
            self._thread.join(STOP_S)

    def _send_periodically(
        self,
        get_addresses: Callable[[], Mapping[str, str]],
        interval_s: float,
        build_heartbeat: Callable[[str], bytes],
        on_reply: Callable[[str, bytes, float], None],
    ) -> None:
        routes: dict[tuple[str, str], _PeerChannels] = {}
        # Threads start on demand, and each route limits its own.
        threads = (HEARTBEATS_IN_FLIGHT + _TRIALS_IN_FLIGHT) * MAX_VOLUMES
        pool = ThreadPoolExecutor(threads, thread_name_prefix="heartbeat")
        due = time.monotonic()
        while not self._stopping.wait(max(0.0, due - time.monotonic())):
            # On the event loop's tick, so that the responses find it awake.
            due = round(time.monotonic() / interval_s + 1) * interval_s
            wanted = get_addresses().items()
            for former in routes.keys() - wanted:
                routes.pop(former).close()
            for added in wanted - routes.keys():
                routes[added] = _PeerChannels(*added, self._certificates)
            for route in routes.values():
                beat = build_heartbeat(route.peer)
                if beat and (reserved := route.reserve_channel()) is not None:
                    pool.submit(self._send_heartbeat, route, *reserved, beat, on_reply)
        for route in routes.values():
            route.close()
        pool.shutdown(wait=False, cancel_futures=True)

    def _send_heartbeat(
        self,
        route: _PeerChannels,
        channel: _Channel,
        timeout_s: float,
        beat: bytes,
        on_reply: Callable[[str, bytes, float], None],
    ) -> None:
        """Sends one heartbeat, on a pool thread."""
        sent_at, response = time.monotonic(), None
        try:
            response = channel.call(beat, timeout=timeout_s)
        except grpc.RpcError, ValueError:  # ValueError: the channel was closed meanwhile
            return
        finally:
            rtt_s = time.monotonic() - sent_at
            route.release_channel(channel, has_failed=response is None)
        loop = self._loop
        if loop is not None and not self._stopping.is_set() and not loop.is_closed():
            try:
                loop.call_soon_threadsafe(on_reply, route.peer, response, rtt_s)
            except RuntimeError:
                self._stopping.set()  # the loop has just been closed
