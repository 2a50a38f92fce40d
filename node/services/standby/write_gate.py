"""Lets only a primary take changes, and acknowledges one only when its standby is sure to learn of it.

A change passes three checks of the role: before it starts, before each commit, and before it is acknowledged. The last
one follows the write to the change log, and uses a quorum read that began less than ROLE_LEASE_S ago. A planned switch
pauses the primary and waits that long, so the log then has every change that will ever be acknowledged.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from contextlib import suppress
from contextvars import ContextVar

from node.base.errors import CodedError, DeadlineExceeded, Unavailable
from node.base.limits import EVENTS_WRITE_S
from node.base.model.operation_pairs import Operation, State, find_obstacle
from node.base.model.standby import ROLE_LEASE_S, Change, Role, StandbyLink
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.coordinator import WriteCoordinator
from node.runtime.system.shielding import shield
from node.services.standby.change_log import ChangeLog, identify_change
from node.services.standby.interfaces import LinkStore

_UNKNOWN_WAIT_S = 2.0  # for the identities; root can write without them
_MAX_REMEMBERED = 4096  # changes of one request; others may be noted twice


class StoreIsStandby(CodedError):
    def __init__(self, link: StandbyLink) -> None:
        # All operations that a standby refuses have the same words.
        obstacle = find_obstacle(Operation.REWIND, State.STANDBY)
        primary = f" The primary is {link.peer_urls[0]}" if link.peer_urls else ""
        super().__init__("AccessDenied", f"Access Denied: {obstacle}.{primary}")


class ChangeRequest:
    """A request that changes what a standby follows. Tasks that it starts belong to it until `close`."""

    __slots__ = ("is_open", "noted", "term")

    def __init__(self, term: int) -> None:
        self.term = term  # 0 without a link
        self.noted: set[Change] = set()
        self.is_open = True

    def close(self) -> None:
        self.is_open = False


_current_request: ContextVar[ChangeRequest | None] = ContextVar("change request", default=None)


class WriteGate:
    """The gate of one process. It also observes the writes of `writer`."""

    def __init__(
        self, cluster: Cluster, writer: WriteCoordinator, links: LinkStore, log: ChangeLog
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self.links = links
        self._log = log
        self._confirmed_at = -math.inf  # when the last successful read of the link began
        self._reading: asyncio.Future[None] | None = None
        self._writer = writer
        self.apply_link()

    def apply_link(self) -> None:
        """Call it when the cached link changes. A store without one then pays for no check."""
        link = self.links.get_cached()
        self.is_active = link is not None or not self.links.is_known
        self._term = 0 if link is None else link.term
        self._writer.write_observer = self if self.is_active else None

    @property
    def is_standby(self) -> bool:
        link = self.links.get_cached()
        return link is not None and link.role is Role.STANDBY

    @property
    def refuses_changes(self) -> bool:
        link = self.links.get_cached()
        return link is not None and link.role is not Role.PRIMARY

    def get_promotion_s(self) -> float:
        """Returns when this store became the primary by a promotion, or 0."""
        link = self.links.get_cached()
        return link.since_s if link and link.role is Role.PRIMARY and link.term > 1 else 0.0

    # ---- requests ----
    def open_request(self) -> ChangeRequest:
        """Makes the running task a changing request. Close the result when the request ends."""
        request = ChangeRequest(self._term)
        _current_request.set(request)
        return request

    async def admit(self, deadline: float) -> None:
        """Raises StoreIsStandby, or Unavailable during a switch. Call it after authorization."""
        if not self.links.is_known:
            until = min(deadline, self._clock.monotonic() + _UNKNOWN_WAIT_S)
            with suppress(Unavailable):
                await self.links.read(deadline=until)
        if (link := self.links.get_cached()) is not None:
            _require_primary(link)

    def note_targets(self, changes: Iterable[Change]) -> None:
        """Notes what the request was to change, unless it did.

        A repeated request may find its work done by an attempt that failed before it reached the log.
        """
        request = _current_request.get()
        if request is not None and self.links.get_cached() is not None:
            for change in changes:
                if change not in request.noted:
                    self._log.note(change)

    async def confirm(self, request: ChangeRequest, deadline: float) -> None:
        """Returns if the request may be acknowledged, and raises Unavailable otherwise."""
        link = self.links.get_cached()
        if link is not None and not link.peer_id:
            # An open invitation delays no write. The log catches up automatically if it was just accepted.
            link = await self._confirm_link(deadline)
        if link is None or not link.peer_id:
            return
        await self._log.wait_until_stored(deadline)
        link = await self._confirm_link(deadline)
        if link is not None and (
            link.role is not Role.PRIMARY or request.term not in (0, link.term)
        ):
            raise Unavailable("the role of this store changed during the request")

    async def _confirm_link(self, deadline: float) -> StandbyLink | None:
        """Returns a link that is no older than ROLE_LEASE_S."""
        while (age_s := self._clock.monotonic() - self._confirmed_at) >= ROLE_LEASE_S:
            try:
                async with asyncio.timeout(deadline - self._clock.monotonic()):
                    await shield(self._start_or_join_read())
            except TimeoutError:
                raise DeadlineExceeded("timed out confirming that this is the primary") from None
        if age_s >= ROLE_LEASE_S / 2:
            self._start_or_join_read()
        return self.links.get_cached()

    def _start_or_join_read(self) -> asyncio.Future[None]:
        if self._reading is None or self._reading.done():
            self._reading = self._cluster.spawn_task(self._read_role())
        return self._reading

    async def _read_role(self) -> None:
        began = self._clock.monotonic()
        await self.links.read(deadline=began + EVENTS_WRITE_S)
        self._confirmed_at = began

    # ---- commits ----
    def check_write(self, name: tuple[str, str]) -> None:
        """Stops a request that began before the role changed, such as a long upload."""
        link = self.links.get_cached()
        if link is not None and link.role is not Role.PRIMARY:
            request = _current_request.get()
            if request is not None and request.is_open and identify_change(name) is not None:
                raise Unavailable("this store takes no changes, because it is not the primary")

    def note_write(self, name: tuple[str, str]) -> None:
        if (change := identify_change(name)) is not None:
            self._log.note(change)
            request = _current_request.get()
            if self._term and request is not None and len(request.noted) < _MAX_REMEMBERED:
                request.noted.add(change)


def _require_primary(link: StandbyLink) -> None:
    if link.role is Role.STANDBY:
        raise StoreIsStandby(link)
    if link.role is Role.PAUSED:
        raise Unavailable("the primary takes no changes during a planned switch")
