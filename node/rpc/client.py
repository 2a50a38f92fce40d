"""The outbound chokepoint: every question to a peer goes through here, and through the guard.

The only user of the Wire port. A link per peer and lane stands from the start; calls ride on it in
batches (node.rpc.link), bytes ride beside it in streams of their own (node.rpc.transfer).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from node.errors import HoldfastError, TargetDown
from node.guard.guard import Guard
from node.guard.policy import PEER_METHODS, assert_tables
from node.guard.targets import Target
from node.rpc.auth import IncarnationTable
from node.rpc.errors import PeerRefused
from node.rpc.link import Identity, Link, LinkState
from node.rpc.methods import LANES, LINK_LANES, Lane, Method
from node.rpc.transfer import Download, Streams, Upload
from node.runtime.ports import Clock, Rng, Wire

PATH = "peer"

_NAMES = {method: method.name for method in Method}
_POLICIES = {method: PEER_METHODS[method.name] for method in Method}


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkFailure:
    """Why a link to a peer does not stand: the last reason, and how often links to it failed."""

    reason: str  # a REASON of node.rpc.errors, or "unreachable"
    message: str
    count: int
    # The incarnation of this node that the peer has heard of, if this process never had a link to it.
    current: int = 0


def no_request() -> str:
    return ""


def _ignore_activity(_peer: str) -> None:
    pass


class Peers:
    """Calls to the other nodes. `peers` are their names; a node that is not listed (any more) is down."""

    def __init__(
        self,
        *,
        me: Identity,
        peers: Sequence[str],
        wire: Wire,
        guard: Guard,
        clock: Clock,
        rng: Rng,
        roster: IncarnationTable,
        request_id: Callable[[], str] = no_request,
    ) -> None:
        assert me.node not in peers
        assert_tables(method.name for method in Method)
        self.peers = tuple(peers)
        self._guard = guard
        self._clock = clock
        self._request_id = request_id
        self._troubles: dict[str, LinkFailure] = {}
        self._linked_once: set[str] = set()
        self._on_trouble: Callable[[str, LinkFailure], None] | None = None
        self.links: dict[tuple[str, Lane], Link] = {}
        self._routes: dict[tuple[str, Method], tuple[Link, Target]] = {}
        for peer in self.peers:
            for lane in LINK_LANES:
                self.links[(peer, lane)] = Link(
                    peer,
                    lane,
                    me=me,
                    wire=wire,
                    roster=roster,
                    clock=clock,
                    rng=rng,
                    on_ready=self._ready,
                    on_lost=self._lost,
                    on_life=_ignore_activity,
                )
                guard.target("peer", peer, lane)
            for method in Method:
                lane = LANES[method] if LANES[method] is not Lane.HEARTBEAT else Lane.CONTROL
                target = guard.target("peer", peer, lane)
                self._routes[(peer, method)] = (self.links[(peer, lane)], target)
        self.streams = Streams(guard=guard, clock=clock, request_id=request_id)

    # ---- life ---------------------------------------------------------------------------------------
    def start(self) -> None:
        for link in self.links.values():
            link.start()

    async def stop(self) -> None:
        await asyncio.gather(*(link.stop() for link in self.links.values()))

    def on_life(self, callback: Callable[[str], None]) -> None:
        """`callback(peer)` is called for every batch that comes from a peer: it is evidence of life."""
        for link in self.links.values():
            link.on_life = callback

    def on_trouble(self, notice: Callable[[str, LinkFailure], None]) -> None:
        """`notice(peer, trouble)` is called when the reason why a peer is not linked changes: log it."""
        self._on_trouble = notice

    def lost(self, peer: str) -> None:
        """Membership declared the peer dead: whoever waits for it fails now."""
        self._guard.fail_waiting(peer)
        for lane in LINK_LANES:
            # Bulk streams have a bound of their own, progress; they are not cut by a verdict.
            if lane is not Lane.BULK:
                self.links[(peer, lane)].cut()

    def returned(self, peer: str) -> None:
        """The peer's heartbeats are back: use it again at once."""
        self._guard.allow(peer)
        for lane in LINK_LANES:
            link = self.links[(peer, lane)]
            link.redial()
            if link.state is LinkState.READY:
                self._guard.probe_succeeded(self._guard.target("peer", peer, lane))

    def kick(self, peer: str) -> None:
        """A heartbeat came: links that pause dial at once, and breakers that no call probes are probed."""
        now = self._clock.monotonic()
        for lane in LINK_LANES:
            link = self.links[(peer, lane)]
            link.kick()
            # A link that opens closes its breaker; a probe that waited for it would keep real calls out.
            breaker = self._guard.target("peer", peer, lane).breaker
            if link.state is LinkState.READY and breaker.is_idle(now):
                self._shake_hands(link, now)

    def linked(self, peer: str, lane: Lane = Lane.FAST) -> bool:
        return self.links[(peer, lane)].state is LinkState.READY

    def troubles(self) -> dict[str, LinkFailure]:
        """Peers that a link could not be opened to, and why; for the console and the readiness page."""
        return dict(self._troubles)

    # ---- calls --------------------------------------------------------------------------------------
    def call(
        self, peer: str, method: Method, payload: bytes, *, deadline: float
    ) -> asyncio.Future[bytes]:
        """Ask a peer; the future never fails to end by the deadline or the method's bound.

        Fails with what the peer's handler raised (`answered` set on it), TargetFailed (the effect is
        unknown), TargetDown or Shed (nothing was sent), DeadlineExceeded (the effect is unknown).
        """
        route = self._routes.get((peer, method))
        if route is None:
            unlisted: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
            unlisted.set_exception(TargetDown(f"{peer} is not in the volume list of this node"))
            return unlisted
        link, target = route
        policy = _POLICIES[method]
        expires_at = min(deadline, self._clock.monotonic() + policy.attempt_s)
        return self._guard.start(
            PATH,
            _NAMES[method],
            policy,
            target,
            partial(link.submit, method, payload, expires_at, self._request_id()),
            deadline=deadline,
        )

    def tell(self, peer: str, method: Method, payload: bytes) -> None:
        """Sends a one-way message, also past an open breaker: no caller waits for it. It may arrive twice."""
        route = self._routes.get((peer, method))
        if route is None:
            return
        link, _ = route
        expires_at = self._clock.monotonic() + _POLICIES[method].attempt_s
        link.tell(method, payload, expires_at, self._request_id())

    async def open_upload(self, peer: str, header: bytes, *, deadline: float) -> Upload:
        """A stream of bytes to a peer, which ends with its reply."""
        link = self.links[(peer, Lane.BULK)]
        target = self._guard.target("peer", peer, Lane.BULK)
        return await self.streams.upload(link, target, header, deadline)

    def open_download(self, peer: str, header: bytes, *, deadline: float) -> Download:
        """A stream of bytes from a peer; it is opened when the first one is asked for."""
        link = self.links[(peer, Lane.BULK)]
        target = self._guard.target("peer", peer, Lane.BULK)
        return self.streams.download(link, target, header, deadline)

    def _shake_hands(self, link: Link, now: float) -> None:
        """Ask for nothing but an answer; the guard makes of it what it makes of any call's."""
        policy = _POLICIES[Method.HELLO]
        deadline = now + policy.attempt_s
        self._guard.start(
            PATH,
            _NAMES[Method.HELLO],
            policy,
            self._guard.target("peer", link.peer, link.lane),
            lambda: link.submit(Method.HELLO, b"", deadline, self._request_id()),
            deadline=deadline,
        )

    # ---- what links report -----------------------------------------------------------------------------

    def _ready(self, link: Link) -> None:
        self._troubles.pop(link.peer, None)
        self._linked_once.add(link.peer)
        link.on_life(link.peer)
        self._guard.probe_succeeded(self._guard.target("peer", link.peer, link.lane))

    def _lost(self, link: Link, error: HoldfastError) -> None:
        if isinstance(error, TargetDown):
            return
        reason = error.reason if isinstance(error, PeerRefused) else "unreachable"
        before = self._troubles.get(link.peer)
        refused = isinstance(error, PeerRefused) and link.peer not in self._linked_once
        trouble = LinkFailure(
            reason=reason,
            message=str(error),
            count=1 if before is None else before.count + 1,
            current=error.current if refused else 0,  # type: ignore[attr-defined]
        )
        self._troubles[link.peer] = trouble
        if self._on_trouble is not None and (before is None or before.reason != reason):
            self._on_trouble(link.peer, trouble)
