"""Keeps the two stores in touch, so that a former primary steps down and both can report the link's state."""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from node.base.errors import HoldfastError
from node.base.model.standby import (
    Role,
    StandbyLink,
    StandbyProgress,
    StandbyStatus,
)
from node.cluster.quorum.cluster import Cluster
from node.services.standby import messages, roles
from node.services.standby.documents import Contact, FollowerState, LinkDocuments
from node.services.standby.interfaces import IS_COPY
from node.services.standby.peer import Peer
from node.services.standby.roles import Side
from node.services.standby.unsent import UnsentStore

INVITATION_S = 3600.0
MAX_PAUSE_S = 30.0  # then a primary resumes, because its standby may have died during the switch
HELLO_TIMEOUT_S = 5.0
_QUIET_S = 4.0  # a primary calls only a standby that it has not heard for this long
_FOLLOWER_SILENT_S = 30.0
_UNSENT_COUNTED_PER_S = 1000  # a long list is counted less often


class LinkWatch:
    """Runs on the leader node of both stores. Any node can read the status and record a contact."""

    def __init__(
        self, cluster: Cluster, peer: Peer, documents: LinkDocuments, unsent: UnsentStore
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._peer = peer
        self._documents = documents
        self._unsent = unsent
        self._unsent_count = (0.0, 0)  # valid until, and the count
        self._pause = ("", 0.0)  # the switch, and when this node first saw it
        self.cached_status: StandbyStatus | None = None

    def is_due(self) -> bool:
        is_due = self._peer.links.get_cached() is not None and self._cluster.is_leader()
        if not is_due:
            self.cached_status = None
        return is_due

    async def run_once(self, deadline: float) -> None:
        link = self._peer.links.get_cached()
        if link is not None and link.peer_id:
            await self._end_long_pause(link, deadline)
            contact = await self._read_contact(link, deadline)
            is_heard = not contact.error and 0 <= self._peer.now() - contact.time_s < _QUIET_S
            if link.role is Role.STANDBY or not is_heard:
                with suppress(HoldfastError):  # the status shows it
                    await self.greet(link, deadline=deadline)
        self.cached_status = await self.read_status(deadline=deadline)

    async def _end_long_pause(self, link: StandbyLink, deadline: float) -> None:
        now = self._clock.monotonic()
        if link.role is not Role.PAUSED:
            return
        if self._pause[0] != link.switch_id:
            self._pause = link.switch_id, now
        elif now - self._pause[1] >= MAX_PAUSE_S:
            await self._peer.change_link(
                link,
                lambda own: roles.resume(own, link.switch_id, self._peer.now()),
                deadline=deadline,
            )

    async def greet(self, link: StandbyLink, *, deadline: float) -> Side:
        """Exchanges roles and progress with the other store, and records the outcome. Raises HoldfastError."""
        hello = messages.Hello(await self.report_progress(link, deadline))
        until = min(deadline, self._clock.monotonic() + HELLO_TIMEOUT_S)
        try:
            reply, other = await self._peer.call(link, hello, messages.Hello, deadline=until)
        except HoldfastError as error:
            contact = await self._read_contact(link, deadline)
            is_heard = 0 <= self._peer.now() - contact.time_s < _QUIET_S
            if contact.error != str(error) and (link.role is Role.STANDBY or not is_heard):
                await self._write_contact(link, replace(contact, error=str(error)), deadline)
            raise
        await self.record_contact(link, other, reply.progress, deadline)
        return other

    async def report_progress(self, link: StandbyLink, deadline: float) -> StandbyProgress | None:
        """The primary gets the lag as a time of its own clock, so neither clock skew nor a late message hides any."""
        if link.role is not Role.STANDBY:
            return None
        state = await self._read_state(link, deadline)
        return replace(state.progress, complete_until_s=state.complete.primary_s)

    async def record_contact(
        self, link: StandbyLink, other: Side, progress: StandbyProgress | None, deadline: float
    ) -> None:
        now_s, progress = self._peer.now(), progress or StandbyProgress()
        if other.term != link.term:  # its progress is that of another history
            progress = StandbyProgress(error=progress.error, is_stopped=progress.is_stopped)
        if (done := progress.verification) is not None:
            shift_s = now_s - other.now_s
            done = replace(
                done, started_s=done.started_s + shift_s, finished_s=done.finished_s + shift_s
            )
            progress = replace(progress, verification=done)
        await self._write_contact(link, Contact(time_s=now_s, progress=progress), deadline)

    async def read_status(self, *, deadline: float) -> StandbyStatus:
        link = await self._peer.links.read(deadline=deadline)
        unsent = await self._count_unsent(deadline)
        if link is None:
            return StandbyStatus(now_s=self._peer.now(), own_unsent=unsent)
        contact = await self._read_contact(link, deadline)
        progress = contact.progress
        if link.role is Role.STANDBY:
            progress = (await self._read_state(link, deadline)).progress
        if self._peer.links.is_copy:
            contact, progress = replace(contact, error=IS_COPY), replace(progress, error="")
        return StandbyStatus(
            now_s=self._peer.now(),
            role=link.role,
            term=link.term,
            since_s=link.since_s,
            peer_urls=link.peer_urls,
            invitation_expires_s=0.0 if link.peer_id else link.since_s + INVITATION_S,
            contact_s=contact.time_s,
            contact_error=contact.error,
            progress=progress,
            own_unsent=unsent,
        )

    def forget_unsent_count(self) -> None:
        self._unsent_count = 0.0, 0

    async def _count_unsent(self, deadline: float) -> int:
        if self._clock.monotonic() >= self._unsent_count[0]:
            count = await self._unsent.count(deadline=deadline)
            self._unsent_count = self._clock.monotonic() + count // _UNSENT_COUNTED_PER_S, count
        return self._unsent_count[1]

    async def _read_state(self, link: StandbyLink, deadline: float) -> FollowerState:
        state, _ = await self._documents.state.read(link, deadline=deadline)
        state = state or FollowerState()
        error = state.progress.error
        if not error and self._peer.now() - max(state.saved_s, link.since_s) > _FOLLOWER_SILENT_S:
            error = "The job `standby` is not running at the standby. See `holdfast status` there."
        unsent = await self._count_unsent(deadline)
        state.progress = replace(state.progress, error=error, unsent=unsent)
        return state

    async def _read_contact(self, link: StandbyLink, deadline: float) -> Contact:
        contact, _ = await self._documents.contact.read(link, deadline=deadline)
        return contact or Contact()

    async def _write_contact(self, link: StandbyLink, contact: Contact, deadline: float) -> None:
        await self._documents.contact.write(link, contact, expected=None, deadline=deadline)
