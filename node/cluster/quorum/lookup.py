"""Finds the current version of a key with a quorum read, and resolves in-doubt writes that it encounters.

A lookup queries this node's drives and enough others for R responses. It adds nodes when a response is late (a
hedged read) or inconclusive; node.base.protocol.read_rules interprets the responses. An UNKNOWN version is completed
under its own epoch and base if k of its shards were seen. Otherwise it is fenced on at least R drives and evaluated
again, or else the read fails with 503. A fence is tried only if the plain responses leave the version short of its
quorum, because a futile fence costs availability. The older version is never served in the meantime. For writes
that depend on lost drives, see node.cluster.quorum.lost_votes.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import repeat
from operator import attrgetter
from typing import Protocol

from node.base.errors import DeadlineExceeded, PlacementChanged, QuorumLost, Undecided
from node.base.limits import HEDGE_CEILING_S, LARGE_RECORD_BYTES, SHORT_RANGE_LOOKUP_BYTES
from node.base.protocol import drive_ops
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.read_rules import ReadOutcome, ReadResult
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum import lost_votes, messages
from node.cluster.quorum.cluster import Cluster, SetMember, SetView
from node.cluster.quorum.fan_out import FanOut
from node.cluster.quorum.latency_tracker import RequestKind
from node.cluster.quorum.lookup_responses import LookupResponses
from node.cluster.quorum.placement import check_not_refused
from node.cluster.quorum.record_cache import RecordCache
from node.cluster.quorum.slot_requests import SkipNode, run_ops_on_slots

_highest = attrgetter("highest")

_RESOLVE_ROUNDS = 6
_IN_FLIGHT_PAUSE_S = 0.02  # it grows with each round, to 0.3 s in all
_BEFORE_FENCE_S = 0.1  # for a commit in flight to reach the other nodes
_ROUNDS_BEFORE_WAITING = 2  # evaluations without stragglers before waiting for them again
_MAX_RETRIES = 3  # retries of unresponsive drives when the others do not suffice
_RETRY_TIMEOUT_S = 1.0  # timeout of each retry


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientRead:
    """What a GET or HEAD needs from a lookup. Drives may leave out a record that is cached (decision 0084).

    Repair must not use it, because a drive may then respond without reading its row.
    """

    with_shards: bool
    # If set, large inline shards are left out, and the reader fetches those that it needs.
    is_short_range: bool = False


READ_METADATA = ClientRead(with_shards=False)
READ_OBJECT = ClientRead(with_shards=True)
READ_SHORT_RANGE = ClientRead(with_shards=True, is_short_range=True)
InlineShards = bool | ClientRead  # whether a lookup collects them


@dataclass(slots=True)
class LookupResult:
    """The result of a lookup. `record` is None if the key is absent; a tombstone is returned as it is."""

    view: SetView
    key: bytes
    record: Record | None
    encoded: bytes
    responses: dict[int, drive_ops.KeyState]
    holders: frozenset[int] = frozenset()
    decided: bool = False
    dead: tuple[bytes, ...] = ()
    omits_shards: bool = False  # see ClientRead.is_short_range

    @property
    def highest_epoch(self) -> bytes:
        """The highest epoch in any response, which is the base for a write on top of this result."""
        return max(map(_highest, self.responses.values()), default=ep.ZERO)

    @property
    def is_safe_to_overwrite(self) -> bool:
        """Whether a write based on `highest_epoch` replaces exactly the record found."""
        highest = self.highest_epoch
        if highest == (self.record.epoch if self.record is not None else ep.ZERO):
            return True
        agreeing = sum(state.highest >= highest for state in self.responses.values())
        return agreeing >= self.view.read_quorum

    @property
    def supersedes_previous_set(self) -> bool:
        """Whether a key that is being relocated has been written in its new erasure set, which this result is from.

        A tombstone from before this placement does not count. It remains from when the key last left this set.
        """
        record = self.record
        if record is None or record.kind != RecordKind.TOMBSTONE:
            return record is not None
        return record.epoch >= ep.min_epoch_after_relocation(self.view.revision)

    def inline_shards(self) -> dict[int, drive_ops.Shard]:
        """Returns the framed inline shards that the holders sent, by slot."""
        assert self.record is not None
        epoch, answers = self.record.epoch, self.responses
        return {
            slot: entry.shard
            for slot in self.holders
            for entry in answers[slot].entries
            if entry.shard and entry.epoch == epoch
        }


class InDoubtCompleter(Protocol):
    """Completes in-doubt writes on drives that missed them (node.services.repair.key_repair)."""

    async def resend_commit(
        self, version: LookupResult, slots: frozenset[int], *, deadline: float
    ) -> None:
        """Rebuilds the shards of an in-doubt version at `slots` and resends its original commit."""
        ...


class QuorumLookup:
    """Performs quorum reads of keys."""

    def __init__(
        self,
        cluster: Cluster,
        forwarder: Callable[[], InDoubtCompleter],
        hedged: Callable[[str], None],
        cache: RecordCache,
    ) -> None:
        self._cache = cache
        self._cluster = cluster
        self._clock = cluster.clock
        self._took = partial(cluster.latencies.record_latency, RequestKind.READ)
        self._forwarder = forwarder  # set later: the repairer needs this QuorumLookup
        self.hedged = hedged  # counts hedged reads

    async def find(
        self,
        view: SetView,
        key: bytes,
        *,
        inline: InlineShards = False,
        everywhere: bool = False,
        fence: bytes = b"",
        needed: int = 0,
        deadline: float,
    ) -> LookupResult:
        """Returns the resolved version of a key. Raises QuorumLost or Undecided (503) if it cannot be determined.

        `inline`: also collect k inline shards. `everywhere`: wait for all reachable members. `fence`: first raise
        the highest epoch of every responding drive to this epoch, for a conditional write. `needed`: wait for this
        many drives as patiently as for a read quorum.
        """
        collected, needed = LookupResponses(view, key), needed or view.read_quorum
        if self._cluster.reachability(view).slots < view.read_quorum:
            raise QuorumLost(
                f"no read quorum: {self._cluster.reachability(view).slots} of {view.n} drives reachable, "
                f"{view.read_quorum} needed"
            )
        request: drive_ops.DriveOp
        if isinstance(inline, ClientRead):
            request, inline = self._prepare_client_read(collected, inline), inline.with_shards
        else:
            request = drive_ops.Read(key, inline)
        if fence:
            request = drive_ops.Fence(key, fence)
        op = drive_ops.encode(request)
        if view.is_local:
            if version := await self._query_own_drives(collected, op, needed, inline, deadline):
                return version
            queue = []
        else:
            queue = self._cluster.members_by_preference(view)
        fan_out: FanOut[str, tuple[bytes, ...] | bytes] = FanOut(self._took, self._clock.monotonic)
        wanted = view.n if everywhere else needed
        resolving_rounds = late_rounds = retries = 0
        forwarded: set[bytes] = set()
        while True:
            wait_for_slow = late_rounds >= _ROUNDS_BEFORE_WAITING
            await self._query_members(
                collected, fan_out, queue, op, wanted, needed, deadline, wait_for_slow=wait_for_slow
            )
            if len(collected.states) < needed:
                if retries < _MAX_RETRIES and await self._retry_unanswered_drives(
                    collected, request, deadline
                ):
                    retries += 1
                    continue
                check_not_refused(collected.failures)
                self._check_quorum(collected)
            verdict = collected.determine_read_result()
            if verdict.outcome is ReadOutcome.VERSION:
                version = self._build_result(collected, verdict)
                if inline and not version.omits_shards and not self._has_enough_shards(version):
                    if (queue or fan_out.pending) and self._clock.monotonic() < deadline:
                        wanted = view.n
                        # Their shards are needed, so wait for quiet nodes too. Otherwise this would loop forever.
                        late_rounds = max(late_rounds, _ROUNDS_BEFORE_WAITING)
                        continue
                    if not version.inline_shards():
                        # The response to a fence carries no shards.
                        holders, read = sorted(version.holders), drive_ops.Read(key, True)
                        await self._query_slots(collected, holders, read, deadline)
                    elif retries < _MAX_RETRIES and await self._retry_unanswered_drives(
                        collected, request, deadline
                    ):
                        retries += 1
                        continue
                self._cluster.check_placement_is_current(version.highest_epoch, view)
                return version
            if verdict.outcome is ReadOutcome.ABSENT:
                version = LookupResult(view, key, None, b"", collected.states, dead=verdict.dead)
                self._cluster.check_placement_is_current(version.highest_epoch, view)
                return version
            if verdict.outcome is ReadOutcome.STALE:
                again = collected.discard_stale_responses(verdict.epoch)
                await self._query_slots(collected, again, drive_ops.Read(key, True), deadline)
                continue
            if self._clock.monotonic() >= deadline:
                raise DeadlineExceeded("timed out resolving an in-doubt write of this key")
            if queue:
                wanted = view.n
                continue
            if fan_out.pending:
                # The stragglers may be offline, and then nothing arrives until the failure detector declares it.
                late_rounds += 1
                await self._retry_without_stragglers(
                    collected, verdict, forwarded, late_rounds > 1, deadline
                )
                wanted = needed if late_rounds <= _ROUNDS_BEFORE_WAITING else view.n
                continue
            check_not_refused(collected.failures)
            resolving_rounds += 1
            if resolving_rounds > _RESOLVE_ROUNDS:
                raise Undecided("the latest write of this key is in doubt")
            may_wait = not everywhere and resolving_rounds < _RESOLVE_ROUNDS
            pause_s = _IN_FLIGHT_PAUSE_S * resolving_rounds if may_wait else 0.0
            await self._resolve_or_await_writer(collected, verdict, forwarded, pause_s, deadline)

    def _prepare_client_read(self, collected: LookupResponses, read: ClientRead) -> drive_ops.Read:
        view, key, known_id = collected.view, collected.key, b""
        collected.is_for_client = True
        if (known := self._cache.entries.get(key)) is not None:
            collected.known, known_id = known, known.id
        if read.is_short_range:
            # The first round queries whole nodes until it has a read quorum.
            queried = -(-view.read_quorum // view.drives_per_node) * view.drives_per_node
            collected.max_shard_bytes = SHORT_RANGE_LOOKUP_BYTES // queried
        return drive_ops.Read(key, read.with_shards, known_id, collected.max_shard_bytes)

    async def _query_own_drives(
        self, collected: LookupResponses, op: bytes, needed: int, inline: bool, deadline: float
    ) -> LookupResult | None:
        """The first round for a set without peers, which has no one to hedge to. Returns a version that it settles."""
        (member,) = collected.view.members
        replies = await self._cluster.member.run_drive_ops(
            tuple(zip(member.drives, repeat(op))), tuple, member.stamp, deadline=deadline
        )
        collected.add_replies(zip(member.slots, map(drive_ops.decode_reply, replies), strict=True))
        if len(collected.states) < needed:
            return None
        verdict = collected.determine_read_result()
        if verdict.outcome is not ReadOutcome.VERSION:
            return None
        version = self._build_result(collected, verdict)
        if inline and not version.omits_shards and not self._has_enough_shards(version):
            return None
        self._cluster.check_placement_is_current(version.highest_epoch, collected.view)
        return version

    async def find_many_on_all_drives(
        self, view: SetView, keys: Sequence[bytes], *, deadline: float
    ) -> dict[bytes, LookupResult]:
        """Returns the versions of many keys, without data, using one request per online drive.

        Omits keys that need `find`: too few responses, an in-doubt write or a placement change.
        """
        collected = {key: LookupResponses(view, key) for key in keys}
        await self._query_keys_on_members(
            view, collected, self._cluster.online_members(view), deadline
        )
        return self._build_conclusive_results(collected.values())

    async def find_many_on_quorum(
        self,
        view: SetView,
        keys: Sequence[bytes],
        *,
        whole: bool = False,
        inline: bool = False,
        deadline: float,
    ) -> dict[bytes, LookupResult]:
        """Looks up keys for a waiting client: queries R drives first, and the rest only for unresolved keys.

        `whole`: return only versions that k drives were seen to hold. `inline`: also collect their inline shards.
        """
        collected = {key: LookupResponses(view, key) for key in keys}
        members, first, promised = self._cluster.members_by_preference(view), 0, 0
        while first < len(members) and promised < view.read_quorum:
            promised += len(members[first].slots)
            first += 1
        versions: dict[bytes, LookupResult] = {}
        for some in (members[:first], members[first:]):
            left = {key: one for key, one in collected.items() if key not in versions}
            if left and some:
                without = partial(self._is_node_late, self._clock.monotonic())
                await self._query_keys_on_members(
                    view, left, some, deadline, without=without, inline=inline
                )
                for key, one in self._build_conclusive_results(left.values()).items():
                    if not whole or one.record is None or len(one.holders) >= one.record.k:
                        versions[key] = one
        return versions

    def _is_node_late(self, asked_at: float, node: str) -> bool:
        """Returns whether to continue without a node. One that is not known to be slow gets the hedge delay."""
        waited_s = self._clock.monotonic() - asked_at
        return self._cluster.is_straggler(node) or (
            waited_s > self._cluster.backpressure.extend(HEDGE_CEILING_S)
        )

    async def _query_keys_on_members(
        self,
        view: SetView,
        collected: Mapping[bytes, LookupResponses],
        members: Sequence[SetMember],
        deadline: float,
        *,
        without: SkipNode = None,
        inline: bool = False,
    ) -> None:
        questions = [drive_ops.Read(key, inline) for key in collected]
        slots = [slot for member in members for slot in member.slots]
        wanted = dict.fromkeys(slots, questions)
        responses = await run_ops_on_slots(
            self._cluster, view, wanted, deadline=deadline, without=without
        )
        for slot, answers in responses.items():
            for one, state in zip(collected.values(), answers, strict=True):
                one.add_replies([(slot, state)])

    def _build_conclusive_results(
        self, responses_per_key: Iterable[LookupResponses]
    ) -> dict[bytes, LookupResult]:
        versions: dict[bytes, LookupResult] = {}
        for collected in responses_per_key:
            view, key = collected.view, collected.key
            if len(collected.states) < view.read_quorum:
                continue
            verdict = collected.determine_read_result()
            if verdict.outcome is ReadOutcome.VERSION:
                one = self._build_result(collected, verdict)
            elif verdict.outcome is ReadOutcome.ABSENT:
                one = LookupResult(view, key, None, b"", collected.states, dead=verdict.dead)
            else:
                continue
            with contextlib.suppress(PlacementChanged):
                self._cluster.check_placement_is_current(one.highest_epoch, view)
                versions[key] = one
        return versions

    def evaluate_key_states(
        self, view: SetView, key: bytes, states: Mapping[int, drive_ops.KeyState]
    ) -> LookupResult | None:
        """Returns the version, without data, that states by slot show, or None if the key needs `find`."""
        collected = LookupResponses(view, key)
        collected.add_replies(states.items())
        return self._build_conclusive_results((collected,)).get(key)

    async def read_key_states(
        self, view: SetView, key: bytes, *, fence: bytes = b"", deadline: float
    ) -> dict[int, drive_ops.KeyState]:
        """Returns the raw register states of a key from at least R drives, after any `fence`. Raises QuorumLost."""
        collected = LookupResponses(view, key)
        fan_out: FanOut[str, tuple[bytes, ...] | bytes] = FanOut(self._took, self._clock.monotonic)
        request = drive_ops.Fence(key, fence) if fence else drive_ops.Read(key)
        wanted = view.read_quorum
        queue = self._cluster.members_by_preference(view)
        op = drive_ops.encode(request)
        await self._query_members(
            collected, fan_out, queue, op, wanted, wanted, deadline, wait_for_slow=False
        )
        for _ in range(_MAX_RETRIES):
            if len(collected.states) >= wanted or not await self._retry_unanswered_drives(
                collected, request, deadline
            ):
                break
        self._check_quorum(collected)
        return collected.states

    async def find_in_current_or_previous_set(
        self,
        view: SetView,
        key: bytes,
        former: SetView | None,
        *,
        inline: InlineShards = False,
        deadline: float,
    ) -> LookupResult:
        """Returns the version of a key from its owning erasure set or, if it has not moved yet, from `former`."""
        version = await self.find(view, key, inline=inline, deadline=deadline)
        if former is None or version.supersedes_previous_set:
            return version
        left = await self.find(former, key, inline=inline, deadline=deadline)
        if left.record is not None and left.record.kind != RecordKind.TOMBSTONE:
            return left
        # It may have been relocated between the two reads.
        return await self.find(view, key, inline=inline, deadline=deadline)

    async def fence_and_find_in_previous_set(
        self, former: SetView, key: bytes, *, inline: bool = False, deadline: float
    ) -> LookupResult:
        """Returns a key's version in its previous erasure set, and fences it there against older writes.

        A reader that uses the old placement sees the fence and learns of the new one. Raises QuorumLost.
        """
        horizon = ep.first_epoch_of_revision(former.revision)
        needed = former.n - former.read_quorum + 1  # in a set of even size, one more than R
        version = await self.find(
            former,
            key,
            inline=inline,
            everywhere=True,
            fence=horizon,
            needed=needed,
            deadline=deadline,
        )
        frozen = sum(state.highest >= horizon for state in version.responses.values())
        if frozen < needed:
            raise QuorumLost(
                f"cannot fence the key in its previous erasure set: {frozen} of {former.n} drives "
                f"responded, {needed} needed"
            )
        return version

    async def _query_members(
        self,
        collected: LookupResponses,
        fan_out: FanOut[str, tuple[bytes, ...] | bytes],
        queue: list[SetMember],
        op: bytes,
        wanted: int,
        needed: int,
        deadline: float,
        *,
        wait_for_slow: bool,
    ) -> None:
        """Queries nodes until `wanted` drives have responded or none is left, hedging when a response is late.

        `wait_for_slow`: beyond the `needed` drives, wait for quiet and slow nodes like any other.
        """
        view = collected.view

        def enough() -> bool:
            while fan_out.results:
                node = next(iter(fan_out.results))
                raw = fan_out.results.pop(node)
                responses = messages.decode_in_place(raw).replies if isinstance(raw, bytes) else raw
                replies = map(drive_ops.decode_reply, responses)
                collected.add_replies(zip(view.by_node[node].slots, replies, strict=False))
            return len(collected.states) >= wanted

        def or_only_quiet_left() -> bool:
            if enough():
                return True
            has_quorum = len(collected.states) >= needed
            return has_quorum and all(map(self._cluster.is_straggler, fan_out.pending))

        done = enough if wait_for_slow or wanted <= needed else or_only_quiet_left
        while not enough():
            promised = len(collected.states)
            for node in fan_out.pending:
                promised += len(view.by_node[node].slots)
            while queue and promised < wanted:
                member = queue.pop(0)
                self._send_to_member(fan_out, member, op, deadline)
                promised += len(member.slots) if member.node in fan_out.pending else 0
            if not fan_out.pending:
                return
            left = deadline - self._clock.monotonic()
            late_s = self._cluster.latencies.adaptive_timeout_s(RequestKind.READ, fan_out.pending)
            wait_s = min(left, late_s) if queue else left
            # The quorum is enough to evaluate. The rest of `wanted` gets only the adaptive timeout.
            if len(collected.states) >= needed:
                wait_s = min(left, late_s)
            if await fan_out.wait_until(done, wait_s):
                return
            if queue and fan_out.pending:
                self.hedged("lookup")
                self._send_to_member(fan_out, queue.pop(0), op, deadline)
            elif left <= wait_s or len(collected.states) >= needed:
                return

    @staticmethod
    def _check_quorum(collected: LookupResponses) -> None:
        view = collected.view
        if len(collected.states) < view.read_quorum:
            check_not_refused(collected.failures)
            raise QuorumLost(
                f"no read quorum: {len(collected.states)} of {view.n} drives responded, {view.read_quorum} needed"
            )

    async def _retry_unanswered_drives(
        self, collected: LookupResponses, op: drive_ops.DriveOp, deadline: float
    ) -> bool:
        """Queries the drives that did not respond again. Returns whether there were any.

        A node omits a busy drive that lags behind its other drives (node.cluster.quorum.local_member). Queried alone,
        the drive has none to lag behind.
        """
        missing = [
            slot
            for member in self._cluster.members_by_preference(collected.view)
            for slot in member.slots
            if slot not in collected.states
        ]
        if missing:
            timeout_s = self._cluster.backpressure.extend(_RETRY_TIMEOUT_S)
            again_by = min(deadline, self._clock.monotonic() + timeout_s)
            await self._query_slots(collected, missing, op, again_by, wait_for_slow=True)
        return bool(missing)

    def _send_to_member(
        self,
        fan_out: FanOut[str, tuple[bytes, ...] | bytes],
        member: SetMember,
        op: bytes,
        deadline: float,
    ) -> None:
        items = tuple(zip(member.drives, repeat(op)))
        fan_out.add(member.node, self._cluster.run_drive_ops(member, items, deadline=deadline))

    def _build_result(self, collected: LookupResponses, verdict: ReadResult) -> LookupResult:
        record, limit = collected.decoded[verdict.epoch], collected.max_shard_bytes
        encoded = collected.encoded[verdict.epoch]
        if collected.known or (len(encoded) >= LARGE_RECORD_BYTES and collected.is_for_client):
            self._cache.update(collected.key, encoded, record)
        return LookupResult(
            collected.view,
            collected.key,
            record,
            encoded,
            collected.states,
            verdict.holders,
            verdict.decided,
            verdict.dead,
            limit > 0 and records.has_inline_shards_above(record, limit),
        )

    @staticmethod
    def _has_enough_shards(version: LookupResult) -> bool:
        record = version.record
        if (
            record is None
            or record.kind != RecordKind.OBJECT
            or not record.inline
            or not record.size
        ):
            return True
        return len(version.inline_shards()) >= record.k

    async def _query_slots(
        self,
        collected: LookupResponses,
        slots: list[int],
        op: drive_ops.DriveOp,
        deadline: float,
        *,
        wait_for_slow: bool = False,
    ) -> None:
        """Queries specific slots, so it waits for slow nodes. `wait_for_slow`: wait for unresponsive ones too."""
        wanted = dict.fromkeys(slots, (op,))
        without = None if wait_for_slow else self._cluster.is_unresponsive
        responses = await run_ops_on_slots(
            self._cluster, collected.view, wanted, deadline=deadline, without=without
        )
        collected.add_replies((slot, reply) for slot, (reply,) in responses.items())

    async def _retry_without_stragglers(
        self,
        collected: LookupResponses,
        verdict: ReadResult,
        forwarded: set[bytes],
        resolve: bool,
        deadline: float,
    ) -> None:
        """Takes a resolution step if `resolve`. Otherwise rereads the drives: a write may have been in flight."""
        if resolve:
            with contextlib.suppress(Undecided):  # the stragglers may still decide it
                await self.resolve_in_doubt(collected, verdict, forwarded, deadline)
                return
        await self._query_slots(
            collected, sorted(collected.states), drive_ops.Read(collected.key, True), deadline
        )

    async def _resolve_or_await_writer(
        self,
        collected: LookupResponses,
        verdict: ReadResult,
        forwarded: set[bytes],
        pause_s: float,
        deadline: float,
    ) -> None:
        """While drives are offline, a write that is merely in flight may be neither completed nor ruled out."""
        try:
            await self.resolve_in_doubt(collected, verdict, forwarded, deadline)
        except Undecided:
            if not 0 < pause_s < deadline - self._clock.monotonic():
                raise
            await self._clock.sleep(pause_s)
            read = drive_ops.Read(collected.key, True)
            await self._query_slots(collected, sorted(collected.states), read, deadline)

    async def _has_write_advanced(
        self, collected: LookupResponses, verdict: ReadResult, deadline: float
    ) -> bool:
        """Pauses, reads the drives again, and returns whether their verdict has changed.

        A fence that overtakes a commit on only some nodes splits the votes. While other drives are offline, that
        fails the write and leaves the key in doubt until they return.
        """
        pause_s = self._cluster.backpressure.extend(_BEFORE_FENCE_S)
        await self._clock.sleep(min(pause_s, (deadline - self._clock.monotonic()) / 4))
        read = drive_ops.Read(collected.key, True)
        await self._query_slots(collected, sorted(collected.states), read, deadline)
        return collected.determine_read_result() != verdict

    async def resolve_in_doubt(
        self,
        collected: LookupResponses,
        verdict: ReadResult,
        forwarded: set[bytes],
        deadline: float,
    ) -> None:
        """Takes one step to resolve `verdict.epoch`; the caller then evaluates again. Raises Undecided if stuck.

        `forwarded` has the epochs that were already resent. Drives that refused one for a reason other than its
        base (deleted bucket, no space) would refuse it again, so only a fence can resolve it.
        """
        record = collected.decoded[verdict.epoch]
        quorum = collected.quorums[verdict.epoch]
        needed = lost_votes.count_holders_needed(record)
        held = len(verdict.holders)
        if held + verdict.unanswered < quorum and collected.view.is_stray_write(
            collected.key, verdict.epoch
        ):
            forwarded.add(verdict.epoch)  # completing it would carry it past the seal, so fence it
        if held >= needed and held + verdict.acceptors >= quorum and verdict.epoch not in forwarded:
            forwarded.add(verdict.epoch)
            read = drive_ops.Read(collected.key, True)
            if (
                record.inline
                and record.size
                and not self._has_enough_shards(self._build_result(collected, verdict))
            ):
                await self._query_slots(collected, sorted(verdict.holders), read, deadline)
            acceptors = frozenset(
                slot
                for slot, state in collected.states.items()
                if slot not in verdict.holders and state.highest <= record.base
            )
            version = self._build_result(collected, verdict)
            with contextlib.suppress(QuorumLost):  # too few intact shards: fence it next
                await self._forwarder().resend_commit(version, acceptors, deadline=deadline)
            await self._query_slots(collected, sorted(collected.states), read, deadline)
            return
        if (
            held + verdict.unanswered < quorum
            and len(collected.states) >= collected.view.read_quorum
        ):
            if verdict.unanswered and await self._has_write_advanced(collected, verdict, deadline):
                return
            slots = sorted(collected.states)
            collected.states.clear()
            fence = drive_ops.Fence(collected.key, verdict.epoch)
            await self._query_slots(collected, slots, fence, deadline)
            return
        view, key, holders = collected.view, collected.key, sorted(verdict.holders)
        if lost_votes.is_held_by_remaining_half(self._cluster, view, collected.states, record):
            await lost_votes.commit_on_holders(
                self._cluster, view, key, verdict.epoch, holders, deadline
            )
            await self._query_slots(collected, holders, drive_ops.Read(key, True), deadline)
            return
        raise Undecided("the latest write of this key is in doubt")
