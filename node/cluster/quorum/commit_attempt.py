"""Sends one commit to the drives of a key and counts their votes."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from functools import partial

from locks.messages import decode as decode_lock
from locks.round import Round
from node.base.errors import OutcomeUnknown
from node.base.limits import DRIVE_RECALL_S
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.quorum import messages
from node.cluster.quorum.cluster import Cluster, SetMember, SetView
from node.cluster.quorum.fan_out import FanOut, ReadOnlyFuture
from node.cluster.quorum.latency_tracker import RequestKind


class ShardsMissing(OutcomeUnknown):
    """Too few drives accepted a record because `slots` are missing shard files that it refers to.

    `nowhere`: every contacted drive replied and none accepted, so the write can never be completed.
    """

    def __init__(self, message: str, epoch: bytes, slots: tuple[int, ...], nowhere: bool) -> None:
        super().__init__(message)
        self.epoch = epoch
        self.slots = slots
        self.nowhere = nowhere


_CLOCKS_DIFFER_MS = 50  # clock drift of two machines over the life of an attempt
_LATEST_SEND_S, _TALLY_S = 0.75 * DRIVE_RECALL_S, 0.25


class CommitAttempt:
    """One attempt to commit a record on a write quorum of drives.

    It is accepted once W drives vote yes, and permanently refused once more than n - W vote no or no drive can have
    accepted it. Otherwise it is in doubt.
    """

    # Python is slow to find the attributes and methods of an instance whose dictionary has over 30 entries.
    __slots__ = (
        "_cluster", "_encoded", "_fan_out", "_faults", "_latest", "_locks", "_missing_votes",
        "_regardless_until", "_requests", "_resent_to", "_round", "_shards", "_staged", "_usual_yes",
        "_view_number", "accepted", "began", "contacted", "full", "gone", "has_met_seal", "highest",
        "is_found_aborted", "is_unanimous", "key", "no", "pending", "quorum", "record", "resend_until",
        "skipped", "source", "source_must_be_newest", "uncertain", "unstaged", "view", "yes",
    )  # fmt: skip

    def __init__(
        self,
        cluster: Cluster,
        view: SetView,
        key: bytes,
        record: Record,
        shards: Mapping[int, bytes] | None,
        staged: Collection[int] | None,
    ) -> None:
        """See WriteCoordinator.write for `shards` and `staged`."""
        self.view = view
        self.key = key
        self.record = record
        self.quorum = max(record.k, view.n // 2 + 1)
        self.yes: set[int] = set()
        self.accepted = False
        self.is_found_aborted = False  # a lookup showed that more than n - W drives would refuse it
        self.is_unanimous = True  # every member so far has granted the lock and voted yes
        self.has_met_seal = False
        self.no: set[int] = set()
        self.gone: set[int] = set()  # refused because of the bucket generation
        # Refused by drives that do not remember the attempt's whole life: they may have accepted it before.
        self.uncertain: set[int] = set()
        self.unstaged: set[int] = set()  # missing shard files that the record refers to
        self.full: set[int] = set()  # out of space
        self.highest = ep.ZERO  # highest epoch in any vote
        self.skipped: list[SetMember] = []  # refused the lock; drives not contacted
        self._faults: dict[int, str] = {}
        self._cluster = cluster
        self.began = cluster.clock.monotonic()  # no drive can have received it earlier
        self.resend_until = 0.0  # set by the coordinator when a node first loses a vote
        self._resent_to: tuple[str, ...] = ()
        self._encoded = records.encode(record)
        self._usual_yes = drive_ops.encode(drive_ops.CommitVote(True, record.epoch))
        # Fixed at the first message: votes from two views do not add up to a quorum.
        self._view_number = cluster.set_replacement_count(view)
        self._shards = shards
        self._staged = staged
        self.source: tuple[bytes, bytes] | None = None  # see drive_ops.CommitCopy
        self.source_must_be_newest = False
        self._round: Round | None = None
        self._locks: list[tuple[str, bytes]] = []  # lock replies not yet given to the round
        self._regardless_until: float | None = None  # set once the lock no longer matters
        self.contacted = 0  # distinct drives contacted
        self._requests: dict[str, tuple[SetMember, tuple[int, ...]]] = {}
        self._latest: dict[str, tuple[int, ...]] = {}  # by node: slots of its latest request
        self._missing_votes: set[int] = set()  # slots whose node responded without their vote
        self._fan_out: FanOut[str, tuple[bytes, ...] | bytes] = FanOut(
            partial(cluster.latencies.record_latency, RequestKind.COMMIT), cluster.clock.monotonic
        )
        self.pending = self._fan_out.pending  # nodes that have not responded yet

    def slots_with_data(self, member: SetMember) -> tuple[int, ...]:
        if self._staged is None:
            return member.slots
        return tuple(slot for slot in member.slots if slot in self._staged)

    def send(self, members: Iterable[SetMember], *, deadline: float) -> None:
        for member in members:
            slots = self.slots_with_data(member)
            if slots:
                self._send_to_member(member, slots, b"", deadline)

    def send_with_lock_request(
        self, members: Sequence[SetMember], lock: bytes, *, deadline: float
    ) -> None:
        """Sends the commit with a lock request. A node contacts its drives only if its lock server grants `lock`."""
        for member in members:
            slots = member.slots if self._staged is None else self.slots_with_data(member)
            self._send_to_member(member, slots, lock, deadline)

    def forward_lock_replies_to(self, round_: Round) -> None:
        self._round = round_
        self.tally_received_responses()

    def send_to_skipped_members(self, *, deadline: float) -> None:
        """Sends the commit to drives that were skipped for lack of the lock, including those of later responses."""
        self._regardless_until = deadline
        if self.skipped:
            skipped, self.skipped = self.skipped, []
            self.send(skipped, deadline=deadline)

    async def collect_votes_before_drives_forget(self, deadline: float) -> None:
        """Runs during a wait for the lock, because a refusal after DRIVE_RECALL_S would leave the write in doubt."""
        clock = self._cluster.clock
        await clock.sleep(max(0.0, self.began + _LATEST_SEND_S - clock.monotonic()))
        self.send_to_skipped_members(deadline=deadline)
        while self.pending:  # the coordinator must remain the only waiter for responses
            await clock.sleep(_TALLY_S)
            self.tally_received_responses()

    def resend_for_lost_votes(self, lock: bytes, *, deadline: float) -> None:
        """Resends to online drives whose vote was lost. Drives and lock servers reply identically to a duplicate."""
        for member, slots in self._find_lost_votes():
            self._fan_out.errors.pop(member.node, None)
            self._resent_to += (member.node,)
            self._send_to_member(member, slots, lock, deadline)

    @property
    def has_first_lost_vote(self) -> bool:
        """Whether a node that has had no resend lost its vote. It gets one, however late the loss was noticed."""
        return any(member.node not in self._resent_to for member, _ in self._find_lost_votes())

    def _find_lost_votes(self) -> list[tuple[SetMember, tuple[int, ...]]]:
        """Returns the slots whose response was lost, or that lagged behind the other drives of their node."""
        if not self._missing_votes and not self._fan_out.errors:
            return []
        found = []
        for member in self._cluster.online_members(self.view):
            _, slots = self._requests.get(member.node, (member, ()))
            if member.node not in self._fan_out.errors:
                slots = tuple(slot for slot in slots if slot in self._missing_votes)
            if slots and member.node not in self._fan_out.pending:
                found.append((member, slots))
        return found

    def _send_to_member(
        self, member: SetMember, slots: tuple[int, ...], lock: bytes, deadline: float
    ) -> None:
        drive_of, shards = self.view.slot_ids, self._shards
        self._record_request(member, slots)
        response: ReadOnlyFuture[tuple[bytes, ...] | bytes]
        if self.source is None:
            drives = tuple([(drive_of[s], b"" if shards is None else shards[s]) for s in slots])
            request = messages.CommitRequest(
                self.key, self._encoded, drives, self._view_number, lock, member.stamp
            )
            response = self._cluster.send_commit(member, request, deadline=deadline)
        else:
            ops = self.encode_commit_ops()
            items = tuple([(drive_of[slot], ops[slot]) for slot in slots])
            response = self._cluster.run_drive_ops(member, items, deadline=deadline)
        self._fan_out.add(member.node, response)

    def _record_request(self, member: SetMember, slots: tuple[int, ...]) -> None:
        if member.node not in self._requests:
            self._requests[member.node] = member, slots
            self.contacted += len(slots)
        self._latest[member.node] = slots

    # ---- group commit (node.cluster.quorum.group_commit) -------------------------------------------------
    def encode_commit_ops(self) -> list[bytes]:
        """Returns the encoded operation for each slot."""
        key, record, view, n = self.key, self._encoded, self._view_number, self.view.n
        if self.source is not None:
            copy = drive_ops.CommitCopy(key, record, self.source, view, self.source_must_be_newest)
            return [drive_ops.encode(copy)] * n
        if (shards := self._shards) is None:
            return [drive_ops.encode(drive_ops.Commit(key, record, b"", view))] * n
        return [drive_ops.encode(drive_ops.Commit(key, record, shards[s], view)) for s in range(n)]

    def mark_sent(self, member: SetMember) -> None:
        self._record_request(member, member.slots)

    def mark_response_lost(self, node: str, error: BaseException) -> None:
        """Records a lost response, so that `resend_for_lost_votes` retries it."""
        self._fan_out.errors[node] = error

    # ---- votes ---------------------------------------------------------------------------------------

    def is_awaiting_responsive_node(self, is_straggler: Callable[[str], bool]) -> bool:
        return not all(map(is_straggler, self._fan_out.pending))

    def survives_site_loss(self) -> bool:
        """Returns whether the object stays readable after the loss of any one site that parity can cover."""
        k, n = self.record.k, self.view.n
        sites = self.view.slots_by_site
        return len(sites) == 1 or all(
            len(self.yes - site) >= k for site in sites if len(site) <= n - k
        )

    @property
    def is_refused(self) -> bool:
        known = len(self.no) + len(self.gone)
        if known > self.view.n - self.quorum or self.is_found_aborted:
            return True
        # If no drive accepted it from this coordinator, no reader saw it, so none can have completed it.
        none_accepted = known + len(self.uncertain) == self.contacted
        return none_accepted and not self.pending and not self.skipped

    @property
    def is_bucket_deleted(self) -> bool:
        return len(self.gone) > self.view.n - self.quorum

    @property
    def reached_no_drive(self) -> bool:
        """Whether every lock server refused, so that no drive received the commit."""
        return len(self.skipped) == sum(bool(slots) for _, slots in self._requests.values())

    @property
    def vote_count(self) -> int:
        return len(self.yes) + len(self.no) + len(self.gone) + len(self.uncertain)

    @property
    def missed_slots(self) -> tuple[int, ...]:
        """Slots that did not vote yes. The rebuild of a slot that is still vacant will find the write."""
        if len(self.yes) == self.view.n:
            return ()
        occupied = self._cluster.latest_set_view(self.view).occupied
        return tuple(slot for slot in occupied if slot not in self.yes)

    @property
    def is_decided(self) -> bool:
        return self.accepted or self.is_refused

    @property
    def has_lost_votes(self) -> bool:
        """Whether the attempt is in doubt and a lost vote might decide it."""
        return bool(self._find_lost_votes()) and not self.is_decided

    @property
    def has_drives_without_data(self) -> bool:
        """Whether online drives were left out because they do not have the data."""
        return self._staged is not None and any(
            self.slots_with_data(member) != member.slots
            for member in self._cluster.online_members(self.view)
        )

    @property
    def has_lost_uploaded_shards(self) -> bool:
        """Whether drives dropped uploaded shards with an earlier, overwritten attempt, and k still have them."""
        return self._staged is not None and bool(self.unstaged) and len(self.yes) >= self.record.k

    def wait_until(self, enough: Callable[[], bool], timeout_s: float) -> Awaitable[bool]:
        """Waits until `enough()` holds after a response, the timeout expires or no response is pending."""
        return self._fan_out.wait_until(self._count_votes_before(enough), timeout_s)

    def wait_while_unanimous(self, timeout_s: float) -> Awaitable[bool]:
        """Waits until the attempt is accepted or anything other than a yes arrives."""
        return self._fan_out.wait_until(self.tally_received_responses, timeout_s)

    def wait_for_responsive_nodes(
        self, is_straggler: Callable[[str], bool], enough: Callable[[], bool]
    ) -> Awaitable[None]:
        """Waits until `enough()` holds after a response or only stragglers are pending."""
        return self._fan_out.wait_for_responsive_nodes(
            is_straggler, self._count_votes_before(enough)
        )

    def _count_votes_before(self, enough: Callable[[], bool]) -> Callable[[], bool]:
        def evaluated() -> bool:
            self.tally_received_responses()
            return enough()

        return evaluated

    def tally_received_responses(self) -> bool:
        """Counts the responses received. Returns whether the attempt is accepted or no longer unanimous."""
        results = self._fan_out.results
        while results:
            node = next(iter(results))
            raw, slots = results.pop(node), self._latest[node]
            response = (
                messages.decode_replies(raw) if isinstance(raw, bytes) else messages.Replies(raw)
            )
            if response.lock:
                self._locks.append((node, response.lock))
                if slots and not response.replies:
                    member = self._requests[node][0]
                    if self._regardless_until is None:
                        self.skipped.append(member)
                    else:
                        self._send_to_member(member, slots, b"", self._regardless_until)
            if slots:  # a lock server need not be a member of the set
                self.count_votes(slots, response.replies)
        if self._round is not None:
            for node, raw in self._locks:
                self._round.on_reply(node, decode_lock(raw))  # type: ignore[arg-type]
            self._locks.clear()
            for node in self._fan_out.errors:
                self._round.on_error(node)
        return self.accepted or not self.is_unanimous or bool(self._fan_out.errors)

    def count_votes(self, slots: tuple[int, ...], replies: tuple[bytes, ...]) -> None:
        """Counts the votes of one node's drives, given in the order of `slots`."""
        if slots and replies.count(self._usual_yes) == len(slots):
            self.yes.update(slots)
            self._missing_votes.difference_update(slots)
            self.highest = max(self.highest, self.record.epoch)
            self.accepted = len(self.yes) >= self.quorum
            return
        self.is_unanimous = False
        raw: dict[bytes, list[int]] = {}  # the drives of a node mostly reply identically
        for slot, data in zip(slots, replies, strict=False):
            raw.setdefault(data, []).append(slot)
        for data, alike in raw.items():
            reply = drive_ops.decode_reply(data)
            self._missing_votes.difference_update(alike)
            if isinstance(reply, drive_ops.CommitVote):
                votes = self.yes if reply.accepted else self._slot_set_for_refusal(reply)
                votes.update(alike)
                self.highest = max(self.highest, reply.highest)
            elif isinstance(reply, drive_ops.Failed):
                if reply.fault == drive_ops.DriveFault.NOT_FOUND:
                    self.unstaged.update(alike)
                elif reply.fault == drive_ops.DriveFault.NO_SPACE:
                    self.full.update(alike)
                elif reply.fault == drive_ops.DriveFault.OLD_PLACEMENT and not self._resent_to:
                    # The drive may have accepted the write earlier, from a reader or before a resend.
                    self.uncertain.update(alike)
                    self.has_met_seal = True
                elif reply.fault == drive_ops.DriveFault.IO:
                    self._missing_votes.update(alike)
                self._faults |= dict.fromkeys(alike, f"{reply.fault} {reply.detail}")
        self.accepted = len(self.yes) >= self.quorum

    def _slot_set_for_refusal(self, vote: drive_ops.CommitVote) -> set[int]:
        if vote.bucket_gone:
            return self.gone
        age_ms = (self._cluster.clock.monotonic() - self.began) * 1000
        forgot = (vote.recalls_ms or DRIVE_RECALL_S * 1000) <= age_ms + _CLOCKS_DIFFER_MS
        return self.uncertain if forgot else self.no

    def in_doubt_error(self) -> OutcomeUnknown:
        message = (
            f"write outcome unknown: {len(self.yes)} drives confirmed, {self.quorum} needed "
            f"({self.describe_failure()})"
        )
        if len(self.yes) + len(self.unstaged) < self.quorum:
            unknown = OutcomeUnknown(message)
            unknown.drives_full = len(self.yes) + len(self.full) >= self.quorum
            return unknown
        answered = len(self.unstaged) + self.vote_count - len(self.yes)
        slots = tuple(sorted(self.unstaged))
        return ShardsMissing(message, self.record.epoch, slots, answered == self.contacted)

    def describe_failure(self) -> str:
        for fault in self._faults.values():
            return fault
        for node, error in self._fan_out.errors.items():
            return f"{node}: {error}"
        if self.uncertain:
            return "the key was overwritten, and some drives may have accepted this write before"
        return "responses timed out"
