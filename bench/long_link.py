"""A TCP proxy on loopback that behaves like a long link, without root.

    python -m bench.long_link LISTEN_PORT TARGET_PORT ROUND_TRIP_MS

Data takes half a round trip in each direction, and a new connection one more round trip. A connection carries at most
WINDOW_BYTES per round trip, as with Linux's default buffers. It has no packet loss and no slow start.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable

import uvloop

WINDOW_BYTES = 4 * 2**20


class _Side(asyncio.Protocol):
    """One socket of a connection. What it receives is written to the other one later."""

    transport: asyncio.Transport

    def __init__(self, round_trip_s: float, on_connected: Callable[[_Side], object]) -> None:
        self._round_trip_s = round_trip_s
        self._on_connected = on_connected
        self._loop = asyncio.get_running_loop()
        self._in_transit: list[bytes | None] = []  # None closes the connection
        self._unacknowledged = 0
        self._peer: _Side | None = None  # until it is connected
        self.is_peer_full = False

    def connect_to(self, peer: _Side) -> None:
        self._peer = peer
        for _ in self._in_transit:
            self._loop.call_later(self._round_trip_s / 2, self._arrive, peer)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = transport  # type: ignore[assignment]
        self._on_connected(self)

    def data_received(self, data: bytes) -> None:
        self._send(data)
        self._count_unacknowledged(len(data))
        self._loop.call_later(self._round_trip_s, self._count_unacknowledged, -len(data))

    def connection_lost(self, exc: Exception | None) -> None:
        self._send(None)

    def pause_writing(self) -> None:
        assert self._peer is not None
        self._peer.is_peer_full = True

    def resume_writing(self) -> None:
        assert self._peer is not None
        self._peer.is_peer_full = False
        self._peer.update_reading()

    def update_reading(self) -> None:
        if self.transport.is_closing():
            return
        if self.is_peer_full or self._unacknowledged >= WINDOW_BYTES:
            self.transport.pause_reading()
        else:
            self.transport.resume_reading()

    def _count_unacknowledged(self, size: int) -> None:
        self._unacknowledged += size
        self.update_reading()

    def _send(self, data: bytes | None) -> None:
        self._in_transit.append(data)  # timers that are due together may run in any order
        if self._peer is not None:
            self._loop.call_later(self._round_trip_s / 2, self._arrive, self._peer)

    def _arrive(self, peer: _Side) -> None:
        data = self._in_transit.pop(0)
        if peer.transport.is_closing():
            return
        if data is None:
            peer.transport.close()
        else:
            peer.transport.write(data)


async def serve(port: int, target_port: int, round_trip_s: float) -> None:
    loop = asyncio.get_running_loop()
    connecting: set[asyncio.Task[None]] = set()

    async def connect(client: _Side) -> None:
        def pair(server: _Side) -> None:
            client.connect_to(server)
            server.connect_to(client)

        await asyncio.sleep(round_trip_s)
        try:
            await loop.create_connection(
                lambda: _Side(round_trip_s, pair), "127.0.0.1", target_port
            )
        except OSError:
            client.transport.abort()

    def accept(client: _Side) -> None:
        connecting.add(task := loop.create_task(connect(client)))
        task.add_done_callback(connecting.discard)

    server = await loop.create_server(
        lambda: _Side(round_trip_s, accept), "127.0.0.1", port, backlog=1024
    )
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(serve(int(sys.argv[1]), int(sys.argv[2]), float(sys.argv[3]) / 1000))
