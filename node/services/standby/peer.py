"""Calls the other store, and applies what each exchange says about the roles."""

from __future__ import annotations

from collections.abc import Callable

from node.base.errors import Unavailable
from node.base.model.standby import Role, StandbyLink
from node.runtime.observe.log import Log
from node.services.standby import messages, roles
from node.services.standby.interfaces import LinkRefused, LinkStore, Transport
from node.services.standby.roles import Side


class PrimaryRolledBack(LinkRefused):
    def __init__(self) -> None:
        super().__init__(
            "The primary has returned to an earlier state, as after restoring a snapshot. Following it would "
            "erase newer data here, so the standby has stopped."
        )


class BothAreStandbys(LinkRefused):
    """One of them has returned to a state from before its promotion."""

    def __init__(self, *, is_outdated: bool) -> None:
        newer = "the other store" if is_outdated else "this store"
        super().__init__(
            f"Both stores are standbys, so neither takes writes. Promote {newer}, which has the newer data."
        )
        self.is_outdated = is_outdated


class Peer:
    """The other store, as this one deals with it."""

    def __init__(
        self,
        links: LinkStore,
        transport: Transport,
        cluster_id: str,
        now: Callable[[], float],
        log: Log,
    ) -> None:
        self.links = links
        self.cluster_id = cluster_id
        self.now = now
        self._transport = transport
        self._log = log

    def describe_own_side(self, link: StandbyLink) -> Side:
        return roles.describe_side(link, self.cluster_id, self.now())

    async def call[T](
        self, link: StandbyLink, request: messages.Request, kind: type[T], *, deadline: float
    ) -> tuple[T, Side]:
        message = messages.encode(messages.Call(self.describe_own_side(link), request))
        data = await self._transport.call(link, message, deadline=deadline)
        reply = messages.decode(data, messages.Reply)
        await self.meet(link, reply.sender, deadline=deadline)
        if reply.is_answered:
            return messages.decode(reply.body, kind), reply.sender
        if reply.sender.role is Role.STANDBY:
            raise BothAreStandbys(is_outdated=reply.sender.term > link.term)
        if reply.sender.term < link.term:
            raise PrimaryRolledBack()
        raise Unavailable("the stores are changing roles")

    async def meet(self, link: StandbyLink, other: Side, *, deadline: float) -> StandbyLink:
        if roles.meet(link, other, self.now()) is link:
            return link
        return await self.change_link(
            link, lambda own: roles.meet(own, other, self.now()), deadline=deadline
        )

    async def change_link(
        self, link: StandbyLink, change: Callable[[StandbyLink], StandbyLink], *, deadline: float
    ) -> StandbyLink:
        """Applies `change` to the stored link, unless that has been removed or replaced."""

        def change_same_link(own: StandbyLink | None) -> StandbyLink:
            if own is None or own.secret != link.secret:
                raise LinkRefused("The link has been removed or replaced.")
            return change(own)

        changed = await self.links.update(change_same_link, deadline=deadline)
        assert changed is not None
        if (changed.role, changed.term) != (link.role, link.term):
            self._log.warning("standby role changed", role=changed.role.value, term=changed.term)
        return changed
