"""Answers the proposers of layout changes: reports this node's votes, and casts and stores new ones."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Protocol

import msgspec
from msgspec.structs import replace

from node.base.errors import DeadlineExceeded, Unavailable
from node.cluster.drives.format_file import ClusterLayout, decode_format, encode_format
from node.cluster.drives.members import MemberState
from node.cluster.layout import voting_rules as rules
from node.cluster.layout.vote_files import VoteFiles, are_intact
from node.cluster.layout.voting_rules import Ballot, Votes
from node.runtime.interfaces import Clock, Rng


class Query(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Announces the sender's layout, and requests the receiver's votes on the next revision."""

    layout: bytes
    is_recovering: bool = False


class VoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Requests a promise (phase 1) or, if there is a value, its acceptance (phase 2)."""

    revision: int
    session: int
    ballot: Ballot
    value: bytes = b""


class Response(msgspec.Struct, frozen=True, array_like=True):
    """`votes` is None for a refusal. `layout` is set if the receiver of a query knows more than its sender."""

    votes: Votes | None
    layout: bytes = b""


class FormatKeeper(Protocol):
    """The part of ClusterBootstrap that holds this node's newest format."""

    @property
    def cluster(self) -> ClusterLayout | None: ...

    def merge_peer_format(self, other: ClusterLayout, /) -> None: ...

    async def write_format_to_local_drives(self) -> None: ...


def open_revision(layout: ClusterLayout) -> int:
    """Returns the revision being voted on. It is 0 for the first layout, since older formats may still be merging."""
    return layout.revision + 1 if layout.has_layout else 0


def draw_number(rng: Rng) -> int:
    return int.from_bytes(rng.bytes(8))


@asynccontextmanager
async def finish_by(clock: Clock, deadline: float, what: str) -> AsyncIterator[None]:
    try:
        async with asyncio.timeout(deadline - clock.monotonic()):
            yield
    except TimeoutError:
        raise DeadlineExceeded(f"{what} timed out") from None


class Acceptor:
    """This node's part in every ballot. It calls `on_vote()` after each vote."""

    def __init__(
        self,
        me: str,
        formats: FormatKeeper,
        files: VoteFiles,
        clock: Clock,
        rng: Rng,
        on_vote: Callable[[], None],
    ) -> None:
        self._me = me
        self._formats = formats
        self._files = files
        self._clock = clock
        self._rng = rng
        self._on_vote = on_vote
        self._votes = Votes(session=draw_number(rng))
        self._is_loaded = False
        self._lock = asyncio.Lock()

    @property
    def layout(self) -> ClusterLayout:
        if (layout := self._formats.cluster) is None:
            raise Unavailable("the node is waiting for its cluster")
        return layout

    @property
    def votes(self) -> Votes:
        return rules.advance(self._votes, open_revision(self.layout))

    async def handle(self, request: Query | VoteRequest, deadline: float) -> Response:
        if isinstance(request, Query):
            return await self._answer_query(request, deadline)
        async with self._lock_votes(deadline):
            votes = rules.vote(
                self.votes, request.revision, request.session, request.ballot, request.value
            )
            if votes is not None:
                await self._store(votes, deadline)
                self._on_vote()
            return Response(votes)

    async def _answer_query(self, query: Query, deadline: float) -> Response:
        theirs = decode_format(query.layout)
        if not self.layout.is_compatible(theirs):
            raise Unavailable("its layout conflicts with the proposer's")
        self._formats.merge_peer_format(theirs)
        async with self._lock_votes(deadline):
            if self.layout.is_starting_layout:
                # This waits for a drive replacement in progress, and prevents others even after a restart.
                await self._formats.write_format_to_local_drives()
            if query.is_recovering:
                self._votes = rules.cancel_unseen_ballots(self.votes, draw_number(self._rng))
            is_same = self.layout.cluster_wide_fields == theirs.cluster_wide_fields
            return Response(self.votes, b"" if is_same else encode_format(self.layout))

    async def mark_intact(self, deadline: float) -> None:
        async with self._lock_votes(deadline):
            await self._store(replace(self.votes, is_intact=True), deadline)

    async def refresh_copies(self, deadline: float) -> None:
        """Loads the votes, and copies them to new drives so that they are still intact after a restart."""
        async with self._lock_votes(deadline):
            if self._votes.is_intact and self._files.has_drive_without_copy:
                await self._store(self.votes, deadline)

    @asynccontextmanager
    async def _lock_votes(self, deadline: float) -> AsyncIterator[None]:
        async with finish_by(self._clock, deadline, "access to the stored votes"), self._lock:
            await self._load(deadline)
            yield

    async def _load(self, deadline: float) -> None:
        known, records = self.layout, {}
        for drive, record in (await self._files.read_new_drives(deadline)).items():
            if known.is_compatible(layout := decode_format(record.layout)):
                self._formats.merge_peer_format(layout)
                self._votes = rules.combine(self._votes, record.votes)
                records[drive] = record
        if not self._is_loaded:
            self._is_loaded = True
            own = (d for d in self.layout.drives_of(self._me) if d.state is not MemberState.LOST)
            self._votes = replace(self._votes, is_intact=are_intact(records, [d.id for d in own]))

    async def _store(self, votes: Votes, deadline: float) -> None:
        # Empty drives are not formatted while the layout starts, and the start may need this node's vote. A restart
        # then loses it, which the rules tolerate.
        if self._files.has_drives or not self.layout.is_starting_layout:
            await self._files.write(votes, encode_format(self.layout), deadline)
        self._votes = votes
