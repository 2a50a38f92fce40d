"""Chooses each revision of the layout by Paxos among the voters of the previous one (decision 0050).

Any member may propose, and needs no lock, erasure set or engine. An attempt has four rounds:

    query      all online members exchange layouts, and report their votes. Nothing is written
    promise    a quorum of voters promises to refuse lower ballots
    accept     a quorum accepts the value of the highest earlier ballot or, if there is none, the edited layout
    announce   all online members adopt it
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Mapping

import msgspec
from msgspec.structs import replace

from node.base.errors import ClientError, HoldfastError, QuorumLost, TargetFailed, Unavailable
from node.base.model.operation_pairs import Operation, State, require_allowed
from node.cluster.drives.format_file import ClusterLayout, LayoutEdit, decode_format, encode_format
from node.cluster.layout import voting_rules as rules
from node.cluster.layout.acceptor import (
    Acceptor,
    FormatKeeper,
    Query,
    Response,
    VoteRequest,
    draw_number,
    finish_by,
    open_revision,
)
from node.cluster.layout.responses import collect
from node.cluster.layout.size_limit import check_layout_size
from node.cluster.layout.vote_files import VoteFiles
from node.cluster.layout.voting_rules import Ballot, Votes
from node.cluster.state.upgrade import FINALIZING_CONTINUES
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.log import Log

HISTORY_LENGTH = 32  # revisions within which diverged layouts are recognized
ROUND_S = 6.0  # exceeds the timeout of a drive's write
ANNOUNCE_S = 1.0
QUORUM_WAIT_S = 3.0  # for nodes that are just connecting
ABANDONED_S = 3.0  # a ballot without progress for one to two times as long is finished by a voter
_QUORUM_RETRY_S = 0.3
_MIN_BACKOFF_S = 0.02
_MAX_BACKOFF_S = 2.0

_request_decoder = msgspec.msgpack.Decoder(Query | VoteRequest)
_response_decoder = msgspec.msgpack.Decoder(Response)


class _Preempted(Unavailable):
    """Another proposer or a newer layout ended the attempt."""


class LayoutAgreement:
    """Proposes changes of the layout, and serves the other nodes' proposals."""

    def __init__(
        self,
        *,
        me: str,
        formats: FormatKeeper,
        files: VoteFiles,
        online_peers: Callable[[], Collection[str]],
        call_peer: Callable[[str, bytes, float], Awaitable[bytes]],
        derive_layout: LayoutEdit,
        clock: Clock,
        rng: Rng,
        log: Log,
    ) -> None:
        """`derive_layout` converts an older format, once `upgrade finalize` has given it voters."""
        self._me = me
        self._formats = formats
        self._online_peers = online_peers
        self._call_peer = call_peer
        self._derive_layout = derive_layout
        self._clock = clock
        self._rng = rng
        self._log = log
        self._files = files
        self._has_work = asyncio.Event()
        self._acceptor = Acceptor(me, formats, files, clock, rng, self.wake)
        self._proposing = asyncio.Lock()

    @property
    def has_intact_votes(self) -> bool:
        return self._formats.cluster is not None and self._acceptor.votes.is_intact

    async def handle_request(self, payload: bytes, *, deadline: float) -> bytes:
        try:
            request = _request_decoder.decode(payload)
        except msgspec.MsgspecError as error:
            raise ClientError(f"invalid layout request: {error}") from error
        return msgspec.msgpack.encode(await self._acceptor.handle(request, deadline))

    # ---- proposing ---------------------------------------------------------------------------------
    async def change(
        self, edit: LayoutEdit, *, deadline: float, lost: Collection[str] = ()
    ) -> ClusterLayout:
        """Applies `edit` to the newest layout, and returns the result once this node has adopted it.

        `lost` names the nodes that an operator declares lost with this change. Raises what `edit` raises, or
        Unavailable, after which the change may still take effect.
        """
        if not self._acceptor.layout.voters:
            require_allowed(Operation.LAYOUT_CHANGE, State.UNFINALIZED_UPGRADE)
        change_id = self._rng.bytes(8).hex()
        async with finish_by(self._clock, deadline, "the layout change"):
            give_up_at = deadline - 2 * _QUORUM_RETRY_S  # in time to report the reason
            while True:
                try:
                    async with self._proposing:
                        return await self._compete(edit, change_id, lost)
                except QuorumLost:
                    give_up_at = min(give_up_at, self._clock.monotonic() + QUORUM_WAIT_S)
                    if self._clock.monotonic() >= give_up_at:
                        raise
                await self._clock.sleep(_QUORUM_RETRY_S)

    async def _compete(
        self, edit: LayoutEdit, change_id: str, lost: Collection[str]
    ) -> ClusterLayout:
        """Repeats the attempt, with pauses that grow until each node has time for one, however slow the drives are."""
        spread, longest_s = 1, _MIN_BACKOFF_S
        while True:
            began = self._clock.monotonic()
            try:
                if result := await self._attempt(edit, change_id, lost):
                    return result
            except _Preempted:
                spread = min(2 * spread, 4 * len(self._acceptor.layout.nodes))
                longest_s = max(self._clock.monotonic() - began, longest_s)
                await self._clock.sleep(self._rng.uniform(0, spread * longest_s))

    async def choose_first_layout(self, deadline: float) -> None:
        """Raises Unavailable if the layout has not started yet. `run` then continues."""
        try:
            await self.change(lambda layout: layout, deadline=deadline)
        except Unavailable as error:
            if not self._acceptor.layout.has_layout:
                raise Unavailable(FINALIZING_CONTINUES) from error

    async def _attempt(
        self, edit: LayoutEdit, change_id: str, lost: Collection[str]
    ) -> ClusterLayout | None:
        """Returns the edited layout, or None if another revision had to be chosen first."""
        base, found = await self._query(lost)
        if change_id in dict(base.history).values():
            return base  # another proposer has finished an earlier attempt
        proposal = None
        if base.has_layout and not rules.find_accepted_value(found.values()):
            proposal = _drop_lost_half(edit(base), lost)
            if proposal.cluster_wide_fields == base.cluster_wide_fields:
                return base
        chosen = await self._run_ballot(base, found, lost, proposal, change_id if proposal else "")
        return chosen if change_id in dict(chosen.history).values() else None

    async def _run_ballot(
        self,
        base: ClusterLayout,
        found: Mapping[str, Votes],
        lost: Collection[str] = (),
        proposal: ClusterLayout | None = None,
        change_id: str = "",
    ) -> ClusterLayout:
        """Chooses and announces the revision after `base`. Without a proposal, it only ends earlier ballots."""
        proposal = proposal or (base if base.has_layout else self._derive_layout(base))
        own = _encode_successor(base, proposal, change_id or self._rng.bytes(8).hex())
        ballot = (max(votes.promised[0] for votes in found.values()) + 1, draw_number(self._rng))
        promises = await self._request_votes(base, lost, found, ballot, b"")
        value = rules.find_accepted_value(promises.values()) or own
        await self._request_votes(base, lost, promises, ballot, value)
        chosen = decode_format(value)
        self._formats.merge_peer_format(chosen)
        self._log.info("layout revision chosen", revision=chosen.revision)
        # The votes keep the result durable, and a node that misses it learns it from heartbeats.
        until = self._clock.monotonic() + ANNOUNCE_S
        told = self._list_online((*base.nodes, *chosen.nodes))
        calls: dict[str, Awaitable[object]] = {
            node: self._store(until) if node == self._me else self._send(node, Query(value), until)
            for node in told
        }
        await collect(calls)
        return chosen

    async def _store(self, deadline: float) -> None:
        async with finish_by(self._clock, deadline, "storing the layout"):
            await self._formats.write_format_to_local_drives()

    async def _query(
        self, lost: Collection[str] = (), *, is_recovering: bool = False
    ) -> tuple[ClusterLayout, dict[str, Votes]]:
        """Returns the newest layout, and the votes of a quorum on its successor."""
        base = self._acceptor.layout
        query = Query(encode_format(base), is_recovering)
        requests = dict.fromkeys(self._list_online(base.nodes), query)
        found = await self._run_round(base, lost, requests)
        if self._acceptor.layout.cluster_wide_fields != base.cluster_wide_fields:
            raise _Preempted
        return base, found

    async def _request_votes(
        self,
        base: ClusterLayout,
        lost: Collection[str],
        found: Mapping[str, Votes],
        ballot: Ballot,
        value: bytes,
    ) -> dict[str, Votes]:
        requests = {n: VoteRequest(v.revision, v.session, ballot, value) for n, v in found.items()}
        return await self._run_round(base, lost, requests)

    async def _run_round(
        self,
        base: ClusterLayout,
        lost: Collection[str],
        requests: Mapping[str, Query | VoteRequest],
    ) -> dict[str, Votes]:
        """Returns the votes of a quorum. Raises _Preempted or QuorumLost."""
        gone = {voter for voter in base.voters if voter in lost or voter not in base.nodes}

        def count(responses: Mapping[str, Response]) -> dict[str, Votes]:
            return {
                node: each.votes
                for node, each in responses.items()
                if node in base.voters and each.votes and each.votes.revision == open_revision(base)
            }

        def is_decided(responses: Mapping[str, Response]) -> bool:
            # The first layout waits for every online node, which may know of a drive replacement.
            return base.has_layout and rules.is_quorum(base.voters, gone, count(responses))

        until = self._clock.monotonic() + ROUND_S
        calls = {node: self._send(node, request, until) for node, request in requests.items()}
        responses, errors = await collect(calls, is_decided)
        if rules.is_quorum(base.voters, gone, found := count(responses)):
            return found
        if any(each.votes is None or each.layout for each in responses.values()):
            raise _Preempted
        raise QuorumLost(_describe_missing_quorum(base.voters, gone, found, errors))

    def _list_online(self, nodes: Collection[str]) -> list[str]:
        return [self._me, *sorted(peer for peer in self._online_peers() if peer in nodes)]

    async def _send(self, node: str, request: Query | VoteRequest, deadline: float) -> Response:
        if node == self._me:
            return await self._acceptor.handle(request, deadline)
        data = await self._call_peer(node, msgspec.msgpack.encode(request), deadline)
        try:
            response = _response_decoder.decode(data)
        except msgspec.MsgspecError as error:
            raise TargetFailed(f"{node} sent an invalid response: {error}") from error
        if response.layout:
            self._formats.merge_peer_format(decode_format(response.layout))
        return response

    # ---- in the background -------------------------------------------------------------------------
    def wake(self) -> None:
        """Call it when the format or this node's drives change."""
        self._has_work.set()

    async def run(self) -> None:
        """Finishes abandoned ballots and recovers lost votes. Sends and writes nothing if there are neither."""
        while await self._has_work.wait():
            self._has_work.clear()
            delay_s = _MIN_BACKOFF_S
            while (layout := self._formats.cluster) and layout.voters and self._me in layout.nodes:
                with contextlib.suppress(HoldfastError):  # `change` reports what is missing
                    if await self._settle():
                        break
                delay_s = min(2 * delay_s, _MAX_BACKOFF_S)
                await self._clock.sleep(self._rng.uniform(delay_s / 2, delay_s))

    async def _settle(self) -> bool:
        """Takes one step, and returns whether nothing is left to do."""
        acceptor = self._acceptor
        await acceptor.refresh_copies(self._clock.monotonic() + ROUND_S)
        before = acceptor.votes
        if not before.is_intact and self._files.has_drives:
            _, found = await self._query(is_recovering=True)
            if rules.may_recover(found.values()):
                await acceptor.mark_intact(self._clock.monotonic() + ROUND_S)
                return False
        elif not before.value and acceptor.layout.has_layout:
            return True
        if await self._is_abandoned(before):
            async with self._proposing:
                base, found = await self._query()
                if open_revision(base) == before.revision:
                    await self._run_ballot(base, found)
        return False

    async def _is_abandoned(self, before: Votes) -> bool:
        """Waits for the ballot to make progress, and returns whether it made none."""
        try:
            async with asyncio.timeout(self._rng.uniform(ABANDONED_S, 2 * ABANDONED_S)):
                while replace(self._acceptor.votes, session=before.session) == before:
                    self._has_work.clear()
                    await self._has_work.wait()
        except TimeoutError:
            return True
        return False


def _encode_successor(base: ClusterLayout, proposal: ClusterLayout, change_id: str) -> bytes:
    revision = base.revision + 1
    history = (*base.history, (revision, change_id))[-HISTORY_LENGTH:]
    successor = replace(proposal, revision=revision, history=history)
    check_layout_size(base, successor)
    value = encode_format(successor)
    decode_format(value)  # an invalid value, once accepted, would block every later change
    return value


def _drop_lost_half(layout: ClusterLayout, lost: Collection[str]) -> ClusterLayout:
    """Removes lost voters at once if the others are no majority, and so could not grant locks."""
    remaining = tuple(voter for voter in layout.voters if voter in layout.nodes)
    if not lost or 2 * len(remaining) > len(layout.voters):
        return layout
    return replace(layout, voters=remaining, voters_revision=layout.voters_revision + 1)


def _describe_missing_quorum(
    voters: Collection[str],
    gone: Collection[str],
    found: Mapping[str, Votes],
    errors: Mapping[str, HoldfastError],
) -> str:
    missing = [voter for voter in voters if voter not in found or voter in gone]
    reasons = [
        f"{node} cannot vote ({errors[node]})" if node in errors else f"{node} is offline"
        for node in missing
    ]
    if 2 * len(missing) < len(voters):
        reasons += [
            f"{n} may have lost votes with a drive" for n in found if not found[n].is_intact
        ]
    remedy = "start the missing nodes, with empty drives if theirs are lost"
    if 2 * len(missing) <= len(voters):
        remedy += (
            f". If they will never return, run `holdfast node remove {' '.join(missing)} --lost`"
        )
    return (
        f"a layout change needs a majority of the {len(voters)} voting nodes, but "
        f"{', '.join(reasons)}: {remedy}"
    )
