"""Detects drives that lost acknowledged writes, by comparing watermarks (last write numbers) at startup.

A drive's watermark is the number of the last write that it acknowledged (node.storage_engine.catalog.watermarks).
Nodes that share an erasure set exchange the watermarks of all its drives whenever they advance, and store them on
their own drives of that set. After a start, a node's drives serve no key until these rules hold
(tests/model/watermark_model.py):

    round       Every node not known to be offline has responded. If one fails before responding, all are queried
                again, because it may have sent them something. Requests carry the sender's watermarks too.
                An online node that is not ready within WATERMARK_PEER_TIMEOUT_S is skipped: it may never be.
    quorum      The responders and this node hold a read quorum of the set. Until then no read can need its drives.
    review      A node that has served without a peer is not ready for it until it knows that they share one history.
    second-hand A node that learns of a higher watermark from a third party queries the drive's own node again.

Diverged copies of a cluster exchange nothing, because each would make the other's drives look rolled back. So a node
that starts beside such a peer serves no key until one of them is stopped.

Every slot of a shared drive has its own watermark and passes or fails separately.

Each drive makes the comparison itself. Writes that it acknowledged in the last WATERMARK_INTERVAL_S before a power
failure may not be remembered by any node.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Protocol

import msgspec

from node.base.errors import HoldfastError
from node.base.limits import (
    BACKGROUND_TICK_S,
    OFFLINE_AFTER_S,
    WATERMARK_INTERVAL_S,
    WATERMARK_PEER_TIMEOUT_S,
)
from node.base.protocol import drive_ops, watermarks
from node.base.protocol.drive_ops import Watermark
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.monitored_drive import DriveState
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.membership import Membership, PeerStatus
from node.cluster.state.topology import ErasureSet, Topology
from node.runtime.interfaces import Clock
from node.runtime.system.scheduling import align_delay_to_tick

WATERMARK_TIMEOUT_S = 1.0
INCOMPATIBLE = "watermarks of an incompatible peer are refused"  # sent between nodes
# A watermark of an incarnation that no drive has had, and so high that no real one displaces it.
_REJECTED_INCARNATION, _REJECTED_NUMBER = 1, 1 << 62
_SUSPENDED_NUMBER = _REJECTED_NUMBER - 1  # a later rejection replaces it

Marks = watermarks.Watermarks


class WatermarkMessage(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """Carries each drive's last write number between nodes. `ready` means that the sender has read its own drives."""

    watermarks: tuple[Watermark, ...]
    ready: bool | None  # None in an update, whose response lists no watermarks


class ReturnReview(Protocol):
    """Examines a starting peer that this node has served without, before that peer may serve."""

    def is_unmet(self, peer: str) -> bool: ...

    async def suspend_other_history(self) -> None: ...


_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(WatermarkMessage)


class RollbackCheck:
    """Keeps local drives out of service at startup until peers confirm that they lost no acknowledged writes."""

    def __init__(
        self,
        me: str,
        dispatcher: DriveDispatcher,
        peers: PeerClient,
        members: Membership,
        clock: Clock,
        shake_hands: Callable[[str, float], Awaitable[tuple[str, ...]]] | None = None,
        is_diverged: Callable[[bytes], Awaitable[bool]] | None = None,
        wake: Callable[[], None] = lambda: None,
    ) -> None:
        """`shake_hands(peer, deadline)` returns the reasons why the peer is incompatible.

        `wake` is called when there is something to store or send, because an idle node runs this job less often.
        """
        self._wake = wake
        self._shake_hands, self._is_diverged = shake_hands, is_diverged
        self._compatible: dict[str, int] = {}  # by peer: the incarnation that is known to be
        self._me = me
        self._dispatcher = dispatcher
        self._peers = peers
        self._members = members
        self._clock = clock
        self._began = self._next_at = clock.monotonic()
        self._topology: Topology | None = None
        self._set_peers: frozenset[str] = frozenset()  # the nodes that share an erasure set
        self._known = Marks()
        self._slots: frozenset[bytes] = frozenset()  # of all nodes
        self._has_shared_drives = False
        self._sets: dict[bytes, ErasureSet] = {}  # by local slot
        self._kept: dict[bytes, Marks] = {}  # by local slot: what it has stored
        self._sent: dict[tuple[str, int], Marks] = {}  # by (peer, incarnation): what it knows
        self._waiting: set[bytes] = set()  # local slots that have not passed the check
        self._responded: set[str] = set()
        self._asked_at: dict[str, float] = {}  # time of the first request to each peer
        self._awaited: frozenset[str] = frozenset()
        self.started_without: frozenset[str] | None = None  # peers, once the first slot has passed
        self.return_review: ReturnReview | None = None
        self._held: dict[str, int] = {}  # the incarnation of each peer that awaits the review
        self._reviewed: dict[str, int] = {}

    def apply_topology(self, topology: Topology) -> None:
        self._topology = topology
        shared = (s.nodes for s in topology.sets if self._me in s.nodes)
        self._set_peers = frozenset(
            node for nodes in shared for node in nodes if node in topology.nodes
        ) - {self._me}
        slots = [(slot, each) for each in topology.sets for slot in each.slots]
        self._sets = {slot.slot_id: each for slot, each in slots if slot.node == self._me}
        self._has_shared_drives = any(slot.slot_id != slot.drive_id for slot, _ in slots)
        before, self._slots = self._slots, frozenset(slot.slot_id for slot, _ in slots)
        self._known.remove_drives(before - self._slots)
        # The watermarks of slots that this node did not know of were ignored, so it asks again.
        if self._slots != before:
            self._sent.clear()
        if self._sets.keys() - before:
            self._responded.clear()

    def drive_watermarks(self, drive: bytes) -> tuple[Watermark, ...]:
        """Returns the watermarks of all slots of a local drive."""
        slots = {s.slot_id for e in self._sets.values() for s in e.slots if s.drive_id == drive}
        return tuple(mark for mark in self._known if mark.drive in slots)

    def reject_slots(self, slots: Iterable[bytes]) -> None:
        """Makes other nodes' slots count as rolled back, now or whenever they return."""
        self._stop_slots(slots, _REJECTED_NUMBER)

    def suspend_slots(self, slots: Iterable[bytes]) -> None:
        """Stops them in the same way, while the owner has not chosen a copy."""
        self._stop_slots(slots, _SUSPENDED_NUMBER)

    def _stop_slots(self, slots: Iterable[bytes], number: int) -> None:
        if self._known.add_all([Watermark(slot, _REJECTED_INCARNATION, number) for slot in slots]):
            self._next_at = self._clock.monotonic()
            self._wake()

    def is_rejected(self, slot: bytes) -> bool:
        return Watermark(slot, _REJECTED_INCARNATION, _REJECTED_NUMBER) in self._known

    def is_suspended(self, slot: bytes) -> bool:
        return Watermark(slot, _REJECTED_INCARNATION, _SUSPENDED_NUMBER) in self._known

    def is_due(self) -> bool:
        """Returns True while slots are waiting for the check, and otherwise every WATERMARK_INTERVAL_S."""
        return bool(self._waiting or self._held) or self._clock.monotonic() >= self._next_at

    async def run_once(self) -> None:
        """Exchanges watermarks with local drives and peers, and runs the check on waiting drives when allowed."""
        # The next exchange shares a wake-up of the drives with the other jobs.
        now = self._clock.monotonic()
        self._next_at = now + align_delay_to_tick(now, WATERMARK_INTERVAL_S) - BACKGROUND_TICK_S / 2
        drives = self._list_local_stores()
        self._kept = {drive: self._kept[drive] for drive in drives if drive in self._kept}
        held, self._held = self._held, {}
        await asyncio.gather(*(self._exchange_watermarks_with_drive(drive) for drive in drives))
        if held and self.return_review and self._has_read_local_watermarks():
            await self.return_review.suspend_other_history()
            self._reviewed |= held
        set_peers = self._set_peers
        self._discard_responses_if_peer_lost(set_peers)
        peers = self._peers_to_contact(set_peers)
        await asyncio.gather(*(self._exchange_watermarks_with_peer(peer) for peer in peers))
        self._waiting.intersection_update(drives)
        is_starting = self._clock.monotonic() - self._began < WATERMARK_PEER_TIMEOUT_S
        if is_starting and self._has_shared_drives and not self._has_read_local_watermarks():
            return  # only another local drive may know that one has rolled back
        if admitted := [d for d in drives if d in self._waiting and self._has_enough_responses(d)]:
            await asyncio.gather(
                *(
                    self._exchange_watermarks_with_drive(d, pass_rollback_check=True)
                    for d in admitted
                )
            )

    # ---- this node's drives ------------------------------------------------------------------------
    def _list_local_stores(self) -> list[bytes]:
        """Returns the slots of the working drives, including each top slot that is in no set.

        A slot that is being created is left out: its requests would time out, which counts against the whole drive.
        """
        stores = []
        for drive in self._dispatcher.local_drives():
            if drive.drive_id and drive.state in (DriveState.ONLINE, DriveState.STARTING):
                opened = dict(drive.usage.slots) if drive.usage else {}
                if not drive.usage or drive.drive_id not in dict(drive.usage.damaged):
                    stores.append(drive.drive_id)
                stores += [slot for slot in opened if slot in self._sets]
        return list(dict.fromkeys(stores))

    async def _exchange_watermarks_with_drive(
        self, drive: bytes, *, pass_rollback_check: bool = False
    ) -> None:
        first = drive not in self._kept
        if first and self._is_diverged and await self._is_diverged(drive):
            return
        kept = Marks() if first else self._kept[drive]
        slots = self._sets[drive].slots if drive in self._sets else ()
        unsent = self._known.newer_than(kept, (slot.slot_id for slot in slots))
        op = drive_ops.StoreWatermarks(
            unsent, pass_rollback_check=pass_rollback_check, include_others=first
        )
        deadline = self._clock.monotonic() + WATERMARK_TIMEOUT_S
        try:
            reply = await self._dispatcher.request_decoded_reply(drive, op, deadline=deadline)
        except HoldfastError:
            self._waiting.discard(drive)  # it is not serving; the dispatcher has the reason
            self._kept.pop(drive, None)  # its process may be restarted
            self._dispatcher.check_health_now(drive)
            return
        assert isinstance(reply, drive_ops.RollbackStatus)
        kept.add_all(unsent)
        self._kept[drive] = kept
        if first:
            self._merge_watermarks(reply.others, self._me)
        if not reply.rollback_checked:
            self._waiting.add(drive)
        elif drive in self._waiting:
            self._waiting.discard(drive)
            self._dispatcher.check_health_now(drive)
            if self.started_without is None and drive in self._sets:
                self.started_without = self._set_peers - self._responded
        if reply.rollback_checked:
            self._merge_watermarks((reply.mine,), self._me)

    # ---- the other nodes -----------------------------------------------------------------------------
    def _discard_responses_if_peer_lost(self, set_peers: frozenset[str]) -> None:
        """Restarts the round if an awaited peer went offline: the others must now report what it sent them."""
        awaited = frozenset(peer for peer in set_peers if self._may_be_online(peer))
        if self._waiting and not self._awaited <= awaited | self._responded:
            self._responded.clear()
        self._awaited = awaited

    def _may_be_online(self, peer: str) -> bool:
        status = self._members.peer_state(peer).status
        if status is PeerStatus.UNKNOWN:
            return self._clock.monotonic() - self._began < OFFLINE_AFTER_S
        return status is not PeerStatus.DEAD

    def _peers_to_contact(self, set_peers: frozenset[str]) -> list[str]:
        """Returns the peers to contact: those whose response is needed, and those missing some watermarks."""
        alive = set_peers.intersection(self._members.online_peers())
        return [
            peer
            for peer in sorted(alive)
            if (self._waiting and peer not in self._responded)
            or self._known.newer_than(self._watermarks_known_to(peer))
        ]

    def _watermarks_known_to(self, peer: str) -> Marks:
        """Returns what a peer is certain to know. The record starts empty for each incarnation."""
        life = (peer, self._members.peer_state(peer).incarnation)
        if life not in self._sent:
            self._sent = {
                other: received for other, received in self._sent.items() if other[0] != peer
            }
            self._sent[life] = Marks()
        return self._sent[life]

    async def _exchange_watermarks_with_peer(self, peer: str) -> None:
        peer_knows = self._watermarks_known_to(peer)
        unsent = self._known.newer_than(peer_knows)
        asked_at = self._asked_at.setdefault(peer, self._clock.monotonic())
        late = self._clock.monotonic() - asked_at >= WATERMARK_PEER_TIMEOUT_S
        # Shared drives multiply the watermarks, and each peer sends its new ones anyway.
        is_update = self._has_shared_drives and not self._waiting and bool(peer_knows.drives)
        is_ready = None if is_update else self._has_read_local_watermarks()
        payload = _encoder.encode(WatermarkMessage(unsent, is_ready))
        deadline = self._clock.monotonic() + WATERMARK_TIMEOUT_S
        incarnation = self._members.peer_state(peer).incarnation
        try:
            if self._shake_hands and self._compatible.get(peer) != incarnation:
                if await self._shake_hands(peer, deadline):
                    return
                deadline = self._clock.monotonic() + WATERMARK_TIMEOUT_S
            answer = await self._peers.call(peer, RpcMethod.FORMING, payload, deadline=deadline)
            received = _decoder.decode(answer)
        except (HoldfastError, msgspec.MsgspecError) as error:
            if late and not is_update and INCOMPATIBLE not in str(error):
                self._responded.add(peer)
            return
        if received.ready or is_update:
            self._compatible[peer] = incarnation
        peer_knows.add_all((*unsent, *received.watermarks))
        if (received.ready or late) and not is_update:
            self._responded.add(peer)
        self._merge_watermarks(received.watermarks, peer)

    def handle_peer_watermarks(self, peer: str, received: WatermarkMessage) -> WatermarkMessage:
        self._wake()
        answer = WatermarkMessage((), False)
        if received.ready is not None:
            is_ready = self._review_peer(peer, received.ready) and self._has_read_local_watermarks()
            answer = WatermarkMessage(tuple(self._known), is_ready)
        self._merge_watermarks(received.watermarks, peer)
        return answer

    def _review_peer(self, peer: str, has_sent_all: bool) -> bool:
        """Returns whether the peer needs no further review, and otherwise requests one once it has sent everything."""
        incarnation = self._members.peer_state(peer).incarnation
        if not (self.return_review and self.return_review.is_unmet(peer)):
            return True
        if has_sent_all and self._reviewed.get(peer) != incarnation:
            self._held[peer] = incarnation
        return self._reviewed.get(peer) == incarnation

    def _has_read_local_watermarks(self) -> bool:
        """Returns whether every starting local slot has reported the watermarks that it stores."""
        unread = self._sets.keys() - self._kept.keys()
        stores = set(self._list_local_stores() if unread else ())
        for slot in self._dispatcher.local_slots() if unread else ():
            # Only a drive's first health check shows which of its slots exist.
            may_exist = slot.slot_id in stores or not slot.checked_at
            if may_exist and slot.slot_id in unread and slot.state is DriveState.STARTING:
                return False
        return self._topology is not None

    def _merge_watermarks(self, received: Iterable[Watermark], sender: str) -> None:
        for mark in self._known.select_higher(received):
            slot = self._topology.find_slot(mark.drive) if self._topology is not None else None
            if slot is not None and self._known.add(mark) and slot.node != sender:
                self._responded.discard(slot.node)

    def _has_enough_responses(self, drive: bytes) -> bool:
        """A spare has no writes to lose. The round includes the peers of other sets, which relay watermarks too."""
        if drive not in self._sets:
            return True
        if any(self._may_be_online(p) and p not in self._responded for p in self._set_peers):
            return False
        there = {*self._responded, self._me}
        slots = self._sets[drive].slots
        return sum(slot.node in there for slot in slots) * 2 >= len(slots)
