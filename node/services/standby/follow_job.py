"""The job `standby`: runs a Follower while this node is the leader of a standby."""

from __future__ import annotations

from collections.abc import Callable

from node.base.model.standby import ROLE_LEASE_S, Role, StandbyLink
from node.runtime.guard.policy import HOUR_S
from node.services.standby import roles
from node.services.standby.documents import (
    ALL_BUCKETS,
    ComparisonCursor,
    FollowerState,
    identify_term,
)
from node.services.standby.follower import Follower, FollowerServices
from node.services.standby.primary_client import CALL_TIMEOUT_S
from node.services.standby.unsent import Rejoin


class FollowJob:
    def __init__(self, services: FollowerServices, is_leader: Callable[[], bool]) -> None:
        self._services = services
        self._clock = services.clock
        self._is_leader = is_leader

    def is_due(self) -> bool:
        link = self._services.peer.links.get_cached()
        return link is not None and link.role is Role.STANDBY and self._is_leader()

    async def run_once(self, deadline: float) -> None:
        links = self._services.peer.links
        link = await links.read(deadline=self._new_deadline())
        if link is None or link.role is not Role.STANDBY:
            return
        state, version = await self._services.documents.state.read(
            link, deadline=self._new_deadline()
        )
        if state is None:
            state = await self._begin_term(link)
        rejoin = await self._read_own_log(link) if state.is_rejoining else None

        def has_ended() -> bool:
            is_following = self._is_leader() and roles.follows_in_same_term(
                links.get_cached(), link
            )
            return not is_following or self._clock.monotonic() > deadline - HOUR_S

        await Follower(self._services, link, state, version, rejoin).run(has_ended)

    async def _begin_term(self, link: StandbyLink) -> FollowerState:
        # By then every process of both stores acts in its new role, so the comparison and the log leave no gap.
        await self._clock.sleep(ROLE_LEASE_S)
        # If the stores were equal at a planned switch, the new primary's log has everything since.
        cursor = ComparisonCursor(started_s=self._services.peer.now(), is_needed=not link.was_equal)
        return FollowerState(comparisons={ALL_BUCKETS: cursor}, is_rejoining=link.may_have_unsent)

    async def _read_own_log(self, link: StandbyLink) -> Rejoin:
        """Returns what this store wrote as the primary, and its standby had not confirmed."""
        changed: set[tuple[str, str]] = set()
        overflowed: set[str] = set()
        known: dict[str, int] = {}
        is_complete = False
        while not is_complete:
            page = await self._services.changes.read(known, deadline=self._new_deadline())
            for name, (version, changes) in page.documents.items():
                known[name] = version
                changed.update((each.change.bucket, each.change.key) for each in changes)
            is_complete = page.is_complete
            overflowed.update(page.overflowed)
            if is_complete and page.has_more_overflowed:
                overflowed.update(await self._list_own_buckets())
        return Rejoin(link.fork_s, frozenset(changed), frozenset(overflowed), identify_term(link))

    async def _list_own_buckets(self) -> list[str]:
        names: list[str] = []
        after: str | None = ""
        while after is not None:
            page = await self._services.objects.buckets.lister.list_summaries(
                after, 1000, deadline=self._new_deadline()
            )
            names += [each.name for each in page.buckets]
            after = page.next_after
        return names

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + CALL_TIMEOUT_S
