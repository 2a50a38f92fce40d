"""Limits the rate at which the whole cluster replicates to a remote target.

Every node asks the leader node before it sends, so one large object may use the whole limit, whichever node sends it.
A small upload waits before its request begins. A large one waits between pieces that are short enough for every
server's idle timeout. While both kinds wait, the small ones get a third of the limit.
"""

from __future__ import annotations

import asyncio
import math
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass, field

import msgspec

from node.base.errors import HoldfastError
from node.base.limits import KIB, MIB
from node.cluster.quorum.cluster import Cluster
from node.services.jobs.dispatcher import RangeDispatcher
from node.services.remote_s3.client import RemoteTargets

REQUEST_BYTES = 1 * KIB  # charged for the headers of each upload
_HANDLER = "replication-bandwidth"
_BURST_S = 0.1  # of unused time that may be made up for
_PIECES_PER_S = 64
_MIN_PIECE_BYTES, _MAX_PIECE_BYTES = 16 * KIB, 1 * MIB
_SMALL_SHARE = 1 / 3
_STREAM_ACTIVE_S = 5.0  # after its last piece


class _Request(msgspec.Struct, array_like=True, frozen=True):
    """Returns when `seconds` of the target's bandwidth may be used."""

    target: str
    seconds: float
    is_streamed: bool


_decode_request = msgspec.msgpack.Decoder(_Request).decode


@dataclass(slots=True)
class _Schedule:
    """Hands out time in the order of the requests."""

    free_at: float = -math.inf

    def reserve(self, seconds: float, now: float) -> float:
        """Returns the delay until the reserved time has passed."""
        self.free_at = max(self.free_at, now - _BURST_S) + seconds
        return max(self.free_at - now, 0.0)


@dataclass(slots=True)
class _Link:
    all_uploads: _Schedule = field(default_factory=_Schedule)
    small_uploads: _Schedule = field(default_factory=_Schedule)
    # They queue here, or the next piece of a stream would wait for all of them.
    small_turn: asyncio.Lock = field(default_factory=asyncio.Lock)
    streamed_at: float = -math.inf


class BandwidthLimiter:
    def __init__(
        self, cluster: Cluster, targets: RemoteTargets, dispatcher: RangeDispatcher
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._targets = targets
        self._dispatcher = dispatcher
        self._links: defaultdict[str, _Link] = defaultdict(_Link)
        dispatcher.register_handler(_HANDLER, self._handle_request, in_workers=False)

    async def admit_request(self, target: str, size_bytes: int = 0) -> None:
        """Waits until a whole request with a body of this size may be sent."""
        if rate := await self._get_rate(target):
            await self._ask_leader(_Request(target, (REQUEST_BYTES + size_bytes) / rate, False))

    async def pace(self, target: str, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        """Yields the same data within the limit, which may change meanwhile."""
        async for chunk in chunks:
            at = 0
            while at < len(chunk):
                size = len(chunk) - at
                if rate := await self._get_rate(target):
                    size = min(size, max(rate // _PIECES_PER_S, _MIN_PIECE_BYTES), _MAX_PIECE_BYTES)
                    await self._ask_leader(_Request(target, size / rate, True))
                yield chunk[at : at + size]
                at += size

    async def _get_rate(self, target: str) -> int | None:
        await self._targets.get_current_config(target)  # reloads the limits
        return self._targets.get_limits(target)[0]

    async def _ask_leader(self, request: _Request) -> None:
        if (leader := self._cluster.find_leader()) and leader != self._cluster.me:
            with suppress(HoldfastError):  # until the next leader is known, this node limits itself
                await self._dispatcher.run_on(leader, _HANDLER, msgspec.msgpack.encode(request))
                return
        await self._wait_for_turn(request)

    async def _handle_request(self, payload: bytes) -> bytes:
        await self._wait_for_turn(_decode_request(payload))
        return b""

    async def _wait_for_turn(self, request: _Request) -> None:
        link, now = self._links[request.target], self._clock.monotonic
        if request.is_streamed:
            link.streamed_at = now()
        else:
            async with link.small_turn:
                share = _SMALL_SHARE if now() < link.streamed_at + _STREAM_ACTIVE_S else 1.0
                await self._clock.sleep(link.small_uploads.reserve(request.seconds / share, now()))
        await self._clock.sleep(link.all_uploads.reserve(request.seconds, now()))
