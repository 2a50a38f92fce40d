"""Passes the standby commands to the engine, and converts their results to the admin API's models."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec import to_builtins

from node.api.admin import models
from node.app.status.interfaces import NodeStatusSource
from node.app.status.standby import describe_standby

if TYPE_CHECKING:
    from node.services.standby.control import StandbyControl

# The request's timeout is longer, so that the reason for a failure still reaches the caller.
_SWITCH_TIMEOUT_S = 30.0


class StandbyAdmin:
    def __init__(self, node: NodeStatusSource) -> None:
        self._node = node

    @property
    def _control(self) -> StandbyControl:
        return self._node.require_engine().standby.control

    async def read_standby(self, *, deadline: float) -> models.Standby:
        return describe_standby(await self._control.read_status(deadline=deadline))

    async def invite_standby(
        self, urls: Sequence[str], *, deadline: float
    ) -> models.StandbyInvitation:
        token, expires_s = await self._control.invite(urls, deadline=deadline)
        return models.StandbyInvitation(token=token, expires_s=expires_s)

    async def follow_primary(
        self, given: models.FollowRequest, *, deadline: float
    ) -> models.Standby:
        await self._control.follow(given.token, given.urls, deadline=deadline)
        return await self.read_standby(deadline=deadline)

    async def verify_standby(self, *, deadline: float) -> models.Standby:
        before = await self.read_standby(deadline=deadline)
        await self._control.verify(deadline=deadline)
        return before

    async def plan_promotion(self, *, deadline: float) -> models.PromotionPlan:
        plan = await self._control.plan_promotion(deadline=deadline)
        status = describe_standby(plan.status)
        return models.PromotionPlan(
            planned=plan.is_planned,
            reason=plan.reason,
            outdated=plan.is_outdated,
            unlinked=plan.is_unlinked,
            status=status,
        )

    async def promote_standby(self, *, failover: bool, deadline: float) -> models.Standby:
        until = min(deadline, self._node.core.clock.monotonic() + _SWITCH_TIMEOUT_S)
        await self._control.promote(failover=failover, deadline=until)
        return await self.read_standby(deadline=deadline)

    async def set_peer_urls(self, urls: Sequence[str], *, deadline: float) -> models.Standby:
        await self._control.set_peer_urls(urls, deadline=deadline)
        return await self.read_standby(deadline=deadline)

    async def remove_standby(self, *, deadline: float) -> None:
        await self._control.remove(deadline=deadline)

    async def list_unsent(self, after: str, limit: int, *, deadline: float) -> models.UnsentWrites:
        entries, cursor = await self._control.list_unsent(after, limit, deadline=deadline)
        rows = tuple(models.UnsentWrite(**to_builtins(each)) for each in entries)
        return models.UnsentWrites(entries=rows, next_after=cursor or None)

    async def discard_unsent(self, *, deadline: float) -> bool:
        return await self._control.discard_unsent(deadline=deadline)
