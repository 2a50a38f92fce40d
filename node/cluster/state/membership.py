"""Tracks which peers are online by exchanging heartbeats and running a failure detector for each peer.

A dedicated thread sends each peer a heartbeat every half second, with this node's incarnation, its event loop lag,
the time since it last saw that peer and its published values. The peer responds with its own heartbeat, so both
ends observe both directions. One exchange suffices, so the node with the higher name initiates only if it has not
responded to one recently. Heartbeats are signed with a cluster key and numbered, so an old one is never taken for a
new one.

Ten times a second, a tick on the event loop polls the detectors. A late tick means that this node stalled, which is
discounted for every peer. DEAD fails the requests waiting for a peer and opens its circuit breakers, and its next
heartbeat makes it usable immediately. A new incarnation counts as going offline and returning.

An idle node ticks twice a second. A late heartbeat wakes it before any timeout, and so does a changed value. Two nodes
that have told each other that they are idle skip every second exchange, until either wakes.

The timeouts grow while this node keeps stalling, or while so many peers are late that no majority can avoid them
(node.cluster.state.delay_history). A single slow peer and silent peers extend nothing.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Callable, Mapping, Sequence

import msgspec
from google.protobuf.message import DecodeError

from node.base.limits import DRIVE_STATE_CHECK_S
from node.cluster.rpc.auth import IncarnationTable, wrong_secret_error
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.errors import (
    BAD_MESSAGE,
    STALE_INCARNATION,
    UNKNOWN_NODE,
    WRONG_TARGET,
    PeerRefused,
    too_old_error,
)
from node.cluster.rpc.link import NodeCredentials
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.cluster.state.delay_history import (
    CALM_S,
    PROMPT_S,
    DelayHistory,
    compute_timeout_extension_s,
)
from node.cluster.state.failure_detector import DetectorTimeouts, FailureDetector, PeerStatus
from node.cluster.state.peer_directory import PeerTable
from node.cluster.state.tracked_peer import TrackedPeer
from node.runtime.guard.breaker import BreakerState
from node.runtime.guard.guard import Guard
from node.runtime.guard.targets import CallTarget
from node.runtime.interfaces import Clock, HeartbeatSender
from node.runtime.observe.metrics.calls_and_peers import CallMetrics
from node.runtime.system.idle_pacer import IdlePacer, delay_until_multiple
from node.runtime.system.scheduling import align_delay_to_tick

__all__ = ["Membership", "PeerState", "PeerStatus"]

TICK_S = 0.1
REPORT_EVERY_TICKS = 10
ESTIMATE_EVERY_TICKS = 3
# A tick this late is a stall of this node, not scheduling noise.
STANDSTILL_S = 0.25
# An unlisted node counts as online for this long after its last heartbeat.
STRANGER_S = 10.0
# The endings of values that report space. Other programs change those on a shared file system.
_SPACE_UNITS = ("_mib", "_gib")

OnChange = Callable[[str, PeerStatus, PeerStatus], None]


class PeerState(msgspec.Struct, frozen=True, kw_only=True):
    """A peer's current state. `since_s` is the time in this status; `rtt_s` is the heartbeat round trip."""

    name: str
    status: PeerStatus
    incarnation: int = 0
    rtt_s: float = 0.0
    lag_s: float = 0.0
    since_s: float = 0.0
    suspicion: float = 0.0
    versions: Mapping[str, int] = {}


class Membership:
    """Tracks each peer's status, and the values that the nodes publish in their heartbeats."""

    def __init__(
        self,
        *,
        me: NodeCredentials,
        peers: Sequence[str],
        links: PeerClient,
        clock: Clock,
        observer: CallMetrics,
        incarnations: IncarnationTable,
        rules: DetectorTimeouts | None = None,
        pacer: IdlePacer | None = None,
    ) -> None:
        now = clock.monotonic()
        self._me = me
        self._heartbeats: HeartbeatSender | None = None
        self._links = links
        self._clock = clock
        self._observer = observer
        self._incarnations = incarnations
        self._rules = rules or DetectorTimeouts()
        self._peers = {
            name: TrackedPeer(name, FailureDetector(self._rules, now), now) for name in peers
        }
        self._table = PeerTable((me.node, *peers), {name: name for name in peers}, me.node, "")
        self._sequences = itertools.count(1)  # next() is atomic across both threads
        # Sees each authenticated heartbeat first. It may change the peers, or raise PeerRefused.
        self.screen_heartbeat: Callable[[pb.Beat], None] = lambda _beat: None
        self.find_peer_refusal: Callable[[str, Mapping[str, int]], PeerRefused | None] = lambda *_: (
            None
        )
        self._alive: tuple[str, ...] = ()  # cached: every request reads it
        self.changes = 0  # counts status changes, to invalidate caches
        self._callbacks: list[OnChange] = []
        self._versions: dict[str, int] = {}
        self.data_ports: tuple[int, ...] = ()  # this node's, for its heartbeats
        self.main_data_port = 0  # likewise
        self._tick_at = now  # read by the heartbeat thread
        self._ticks = 0
        self._pacer = pacer or IdlePacer(clock)
        self._own_delays = DelayHistory()
        self.delay_s = 0.0  # the recurring delay that no majority avoids; 0 on a healthy cluster
        self.timeout_extension_s = (
            0.0  # what that delay adds to timeouts that wait for a sign of life
        )
        self._timer: asyncio.TimerHandle | None = None
        self._unlisted_seen_at: dict[str, float] = {}  # last heartbeat of unlisted nodes
        self.refused: dict[str, int] = {}  # refused heartbeats by reason
        links.set_peer_activity_callback(self.record_peer_activity)

    # ---- lifecycle -------------------------------------------------------------------------------
    def start(
        self, sender: HeartbeatSender, on_response: Callable[[str, bytes, float], None]
    ) -> None:
        """Starts sending heartbeats. `on_response` must call `on_heartbeat_response`."""
        self._heartbeats = sender
        self._tick_at = self._clock.monotonic()
        sender.start(
            lambda: self._table.peers,
            self._rules.interval_s,
            self.make_heartbeat_if_due,
            on_response,
        )
        self._schedule_next_peer_check()

    def stop(self) -> None:
        if self._heartbeats is not None:
            self._heartbeats.stop()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def set_peers(self, table: PeerTable) -> None:
        """Tracks these peers from now on. Listeners see a former peer go offline."""
        now, before = self._clock.monotonic(), self._peers
        # Replaced rather than mutated, because the heartbeat thread reads both.
        self._peers = {
            name: before.get(name) or TrackedPeer(name, FailureDetector(self._rules, now), now)
            for name in table.peers
        }
        self._table = table
        self._update_online_peers()
        for name, peer in before.items():
            if name not in self._peers:
                if peer.detector.status is not PeerStatus.DEAD:
                    for callback in self._callbacks:
                        callback(name, peer.detector.status, PeerStatus.DEAD)
                self._observer.remove_peer(name)

    def _schedule_next_peer_check(self) -> None:
        if self._pacer.is_idle:
            interval_s = self._rules.interval_s if self._peers else DRIVE_STATE_CHECK_S
            pause_s = delay_until_multiple(self._tick_at, interval_s)
            self._tick_at += pause_s - TICK_S  # the skipped ticks are no stall
        else:
            pause_s = align_delay_to_tick(self._clock.monotonic(), TICK_S)
        self._timer = asyncio.get_running_loop().call_later(pause_s, self._on_timer)

    def _on_timer(self) -> None:
        try:
            self.update_peer_statuses()
        finally:
            self._schedule_next_peer_check()

    def update_peer_statuses(self) -> None:
        now = self._clock.monotonic()
        late_s = now - self._tick_at - TICK_S
        self._tick_at = now
        self._ticks += 1
        if late_s > PROMPT_S:
            self._own_delays.record_delay(now, late_s)
            self._pacer.wake()
        if late_s > STANDSTILL_S:
            for peer in self._peers.values():
                peer.detector.compensate_for_local_stall(late_s, now)
        if late_s > STANDSTILL_S or self._ticks % ESTIMATE_EVERY_TICKS == 0:
            self.delay_s = self._estimate_cluster_delay_s(now)
            self.timeout_extension_s = compute_timeout_extension_s(self.delay_s)
        # Heartbeats that arrived during a shorter stall are still unread, so that time does not count as silence.
        judged_at = now - late_s if 0 < late_s <= STANDSTILL_S else now
        for peer in self._peers.values():
            detector = peer.detector
            detector.extension_s = self.timeout_extension_s
            before = detector.status
            after = detector.update_status(judged_at)
            if after is not PeerStatus.UP or detector.is_quiet(now):
                self._pacer.wake()
            if after is not before:
                self._on_status_change(peer, before, after)
            elif self._ticks % REPORT_EVERY_TICKS == 0:
                self._update_peer_metrics(peer)

    def _estimate_cluster_delay_s(self, now: float) -> float:
        """Returns the delay of the slowest member of the fastest majority, which includes this node."""
        own, needed = self._own_delays, (len(self._peers) + 1) // 2
        peers = [p.detector.delays for p in self._peers.values() if p.detector.is_sending(now)]
        delays_s = sorted([history.estimate_delay_s(now) for history in peers])[:needed]
        delay_s = max([own.estimate_delay_s(now), *delays_s])
        if delay_s:
            late_at = sorted([history.last_late_at for history in peers])[:needed]
            if now - max([own.last_late_at, *late_at]) >= CALM_S:
                for history in (own, *peers):
                    history.clear()
                return 0.0
        return delay_s

    # ---- queries ---------------------------------------------------------------------------------
    def peer_state(self, peer: str) -> PeerState:
        """Returns a peer's state. An unlisted node is DEAD."""
        now = self._clock.monotonic()
        known = self._peers.get(peer)
        if known is None:
            return PeerState(name=peer, status=PeerStatus.DEAD)
        return PeerState(
            name=peer,
            status=known.detector.status,
            incarnation=known.incarnation,
            rtt_s=known.rtt_s,
            lag_s=known.detector.lag_s,
            since_s=now - known.changed_at,
            suspicion=known.detector.suspicion_level(now),
            versions=dict(known.versions),
        )

    def peer_heartbeat_value(self, peer: str, name: str) -> int:
        """Returns a value from the peer's last heartbeat (see `set_heartbeat_value`), or 0."""
        known = self._peers.get(peer)
        return 0 if known is None else known.versions.get(name, 0)

    def highest_peer_heartbeat_value(self, name: str) -> int:
        return max([0, *(known.versions.get(name, 0) for known in self._peers.values())])

    def peer_states(self) -> tuple[PeerState, ...]:
        return tuple(self.peer_state(name) for name in self._peers)

    def online_peers(self) -> tuple[str, ...]:
        """Returns the peers that are UP or SUSPECT, in listed order."""
        return self._alive

    def is_offline(self, peer: str) -> bool:
        known = self._peers.get(peer)
        return known is None or known.detector.status is PeerStatus.DEAD

    def has_no_recent_traffic(self, peer: str) -> bool:
        """Returns whether a peer was inactive for QUIET_AFTER_S. This is only a reason to prefer others."""
        known = self._peers.get(peer)
        now = self._clock.monotonic() - self.timeout_extension_s
        return known is None or known.detector.is_quiet(now)

    def peers_without_recent_traffic(self) -> list[str]:
        now = self._clock.monotonic() - self.timeout_extension_s
        return [p.name for p in self._peers.values() if p.detector.is_quiet(now)]

    def is_suspect_or_offline(self, peer: str) -> bool:
        known = self._peers.get(peer)
        return known is None or known.detector.status in (PeerStatus.SUSPECT, PeerStatus.DEAD)

    def is_unconfigured_node_online(self, node: str) -> bool:
        if node in self._alive:  # a member of a stored layout is a peer even if it is not listed
            return True
        at = self._unlisted_seen_at.get(node)
        return at is not None and self._clock.monotonic() - at < STRANGER_S

    def local_heartbeat_value(self, name: str) -> int:
        return self._versions.get(name, 0)

    @property
    def incarnation(self) -> int:
        return self._me.incarnation

    @property
    def event_loop_lag_s(self) -> float:
        return max(0.0, self._clock.monotonic() - self._tick_at - TICK_S)

    def add_peer_status_listener(self, callback: OnChange) -> None:
        """Calls `callback(peer, old, new)` on the event loop at each change, after the RPC layer was notified."""
        self._callbacks.append(callback)

    def set_heartbeat_value(self, name: str, version: int) -> None:
        """Adds a value to this node's heartbeats. Peers read it with `peer_heartbeat_value`."""
        assert version >= 0, f"{name} is {version}: a negative value would break every heartbeat"
        if self._versions.get(name) != version:
            self._set_own_values({**self._versions, name: version})

    def replace_heartbeat_values(self, prefix: str, values: Mapping[str, int]) -> None:
        """Sets `values` and removes the others that begin with `prefix`. No heartbeat has only a part of the change."""
        kept = {name: v for name, v in self._versions.items() if not name.startswith(prefix)}
        self._set_own_values({**kept, **values})

    def _set_own_values(self, values: dict[str, int]) -> None:
        self._wake_if_changed(self._versions, values)
        # Replaced rather than mutated, because the heartbeat thread may be reading the old dict.
        self._versions = values

    def _wake_if_changed(self, old: dict[str, int], new: dict[str, int]) -> None:
        if self._pacer.is_quiet and old != new:
            changed = (name for name, _ in old.items() ^ new.items())
            if not all(name.endswith(_SPACE_UNITS) for name in changed):
                self._pacer.wake()

    def may_open_circuit_breaker(self, target: CallTarget, guard: Guard) -> bool:
        """Returns whether a circuit breaker may open. Errors alone must never cost a quorum.

        The breaker of an UP peer stays closed if opening it would leave more nodes without a closed breaker in this
        lane than a quorum can spare.
        """
        known = self._peers.get(target.name)
        if target.kind != "peer" or known is None or known.detector.status is not PeerStatus.UP:
            return True
        others_open = sum(
            1
            for other in guard.list_targets("peer")
            if other.klass == target.klass
            and other.name != target.name
            and other.breaker.state is not BreakerState.CLOSED
        )
        spare = len(self._peers) // 2  # of n = peers + me: (n - 1) // 2
        return others_open + 1 <= spare

    # ---- heartbeats ------------------------------------------------------------------------------------------
    def make_heartbeat_if_due(self, peer: str) -> bytes:
        """Returns the heartbeat to send to a peer now, or b"" if a recent response already carried one."""
        if (known := self._peers.get(peer)) is None:
            return b""
        if known.too_old_incarnation == self._incarnations.highest_seen(peer):
            return b""  # it must count this node as offline too
        is_due = known.is_heartbeat_due(
            self._clock.monotonic(),
            self._rules.interval_s,
            is_responder=peer < self._me.node,
            is_idle=self._reports_idle(),
        )
        return self.make_heartbeat(peer) if is_due else b""

    def _reports_idle(self) -> bool:
        """A stalled event loop cannot wake the pacer, and its lag must be reported at the usual rate."""
        return self._pacer.is_idle and self.event_loop_lag_s <= PROMPT_S

    def make_heartbeat(self, peer: str) -> bytes:
        """Returns a signed heartbeat for a peer. Also called from the heartbeat thread."""
        known, table = self._peers.get(peer), self._table
        if known is None:
            return b""
        now = self._clock.monotonic()
        last_seen_at = known.last_seen_at
        rtt_s, known.unreported_rtt_s = known.unreported_rtt_s, 0.0
        known.sent_at, known.told_idle = now, (is_idle := self._reports_idle())
        beat = pb.Beat(
            node=self._me.node,
            target=peer,
            incarnation=self._me.incarnation,
            sequence=next(self._sequences),
            lag_ms=int(1000 * max(0.0, now - self._tick_at - TICK_S)),
            heard_ms=-1 if last_seen_at is None else int(1000 * max(0.0, now - last_seen_at)),
            versions=self._versions,
            rtt_ms=int(1000 * rtt_s),
            data_ports=self.data_ports,
            main_data_port=self.main_data_port,
            proves_first=True,
            is_idle=is_idle,
            cluster_id=table.cluster_id,
            address=table.address if table.cluster_id else "",
        )
        body = beat.SerializeToString()
        sealed = pb.Sealed(body=body, macs=self._me.keys.sign_heartbeat(body))
        data: bytes = sealed.SerializeToString()
        return data

    def handle_heartbeat(self, data: bytes) -> bytes:
        """Records a peer's heartbeat and returns this node's. Raises PeerRefused if it is invalid."""
        peer = self.receive_heartbeat(data)
        self._peers[peer].answered_at = self._clock.monotonic()
        return self.make_heartbeat(peer)

    def receive_heartbeat(self, data: bytes) -> str:
        """Like `handle_heartbeat`, but returns the sender instead of a response."""
        beat = self._verify_heartbeat(data, None)
        self._record_heartbeat(beat)
        return beat.node

    def on_heartbeat_response(self, peer: str, data: bytes, rtt_s: float) -> bool:
        """Returns whether the response was valid."""
        try:
            beat = self._verify_heartbeat(data, peer)
        except PeerRefused:
            return False  # counted; the detector will time out
        known = self._peers[peer]
        known.rtt_s = known.unreported_rtt_s = rtt_s
        known.detector.delays.record_delay(self._clock.monotonic(), rtt_s)
        self._observer.record_heartbeat_rtt(peer, rtt_s)
        self._record_heartbeat(beat)
        return True

    def record_peer_activity(self, peer: str) -> None:
        """Records that a batch or a chunk of a transfer arrived from the peer."""
        known = self._peers.get(peer)
        if known is not None:
            known.traffic_at = now = self._clock.monotonic()
            known.last_seen_at = known.detector.last_activity_at = now

    def list_traffic_since(self, since: float) -> dict[str, float]:
        """Returns when each peer last sent anything other than a heartbeat, if that was after `since`."""
        return {name: p.traffic_at for name, p in self._peers.items() if p.traffic_at > since}

    def record_worker_traffic(self, traffic_at: Mapping[str, float]) -> None:
        """Counts a worker's traffic as activity, because heartbeats can be late on a congested network."""
        for name, at in traffic_at.items():
            known = self._peers.get(name)
            if known is not None and at > known.detector.last_activity_at:
                known.last_seen_at = known.detector.last_activity_at = at

    def _verify_heartbeat(self, data: bytes, sender: str | None) -> pb.Beat:
        try:
            sealed = pb.Sealed.FromString(data)
            beat = pb.Beat.FromString(sealed.body)
        except DecodeError:
            raise self._record_rejected_heartbeat(
                PeerRefused(BAD_MESSAGE, "malformed heartbeat")
            ) from None
        if not self._me.keys.verify_heartbeat(sealed.body, sealed.macs):
            raise self._record_rejected_heartbeat(wrong_secret_error(sender or beat.node))
        try:
            self.screen_heartbeat(beat)
        except PeerRefused as error:
            raise self._record_rejected_heartbeat(error) from None
        if beat.target != self._me.node:
            raise self._record_rejected_heartbeat(
                PeerRefused(WRONG_TARGET, f"this is {self._me.node}, not {beat.target}")
            )
        if beat.node not in self._peers:
            self._unlisted_seen_at[beat.node] = self._clock.monotonic()
        if beat.node not in self._peers or (sender is not None and beat.node != sender):
            raise self._record_rejected_heartbeat(
                PeerRefused(UNKNOWN_NODE, f"{beat.node} is not in the volume list")
            )
        if not self._incarnations.record_if_current(beat.node, beat.incarnation):
            raise self._record_rejected_heartbeat(
                PeerRefused(STALE_INCARNATION, f"{beat.node}: heartbeat from a stale incarnation")
            )
        refusal = None if beat.proves_first else too_old_error(beat.node)
        if refusal := refusal or self.find_peer_refusal(beat.node, beat.versions):
            self._peers[beat.node].too_old_incarnation = beat.incarnation
            raise self._record_rejected_heartbeat(refusal)
        return beat

    def _record_rejected_heartbeat(self, error: PeerRefused) -> PeerRefused:
        self.refused[error.reason] = self.refused.get(error.reason, 0) + 1
        return error

    def _record_heartbeat(self, beat: pb.Beat) -> None:
        peer = self._peers[beat.node]
        now = self._clock.monotonic()
        if beat.incarnation != peer.incarnation:
            self._on_peer_restart(peer, beat.incarnation, now)
        elif beat.sequence <= peer.sequence:
            return  # out of order, or replayed
        peer.sequence = beat.sequence
        peer.last_seen_at = now
        old, peer.versions = peer.versions, dict(beat.versions)
        self._wake_if_changed(old, peer.versions)
        self._links.set_data_ports(peer.name, beat.data_ports, beat.main_data_port)
        peer.detector.delays.record_delay(now, beat.rtt_ms / 1000)
        before = peer.detector.status
        unseen_s = None if beat.heard_ms < 0 else beat.heard_ms / 1000
        if unseen_s and (stalled_s := self.event_loop_lag_s) > STANDSTILL_S:
            # After a stall, heartbeats can be read before the tick that discounts it.
            unseen_s = max(0.0, unseen_s - stalled_s)
        after = peer.detector.record_heartbeat(
            now, beat.lag_ms / 1000, unseen_s, is_idle=beat.is_idle
        )
        if after is not before:
            self._on_status_change(peer, before, after)
        elif after is not PeerStatus.DEAD:
            self._links.reconnect_and_probe(peer.name)

    def _on_peer_restart(self, peer: TrackedPeer, incarnation: int, now: float) -> None:
        """Handles a new incarnation of a peer, which proves that the previous process is gone."""
        before = peer.detector.status
        if before in (PeerStatus.UP, PeerStatus.SUSPECT):
            peer.detector.status = PeerStatus.DEAD
            self._on_status_change(peer, before, PeerStatus.DEAD)
        was_dead = peer.detector.status is PeerStatus.DEAD
        peer.detector = FailureDetector(self._rules, now)
        if was_dead:
            peer.detector.status = PeerStatus.DEAD
        peer.incarnation = incarnation
        peer.sequence = 0

    # ---- status changes --------------------------------------------------------------------------
    def _update_online_peers(self) -> None:
        self.changes += 1
        self._pacer.wake()
        self._alive = tuple(
            name
            for name, each in self._peers.items()
            if each.detector.status in (PeerStatus.UP, PeerStatus.SUSPECT)
        )

    def _on_status_change(self, peer: TrackedPeer, old: PeerStatus, new: PeerStatus) -> None:
        peer.changed_at = self._clock.monotonic()
        self._update_online_peers()
        if new is PeerStatus.DEAD:
            self._links.on_peer_offline(peer.name)
        elif old in (PeerStatus.DEAD, PeerStatus.UNKNOWN):
            self._links.on_peer_online(peer.name)
        self._update_peer_metrics(peer)
        for callback in self._callbacks:
            callback(peer.name, old, new)

    def _update_peer_metrics(self, peer: TrackedPeer) -> None:
        self._observer.set_peer_state(
            peer.name,
            peer.detector.status in (PeerStatus.UP, PeerStatus.SUSPECT),
            peer.detector.suspicion_level(self._clock.monotonic()),
            peer.incarnation,
        )
