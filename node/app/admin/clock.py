"""Shows the trusted time, and confirms a jump of the system clock."""

from __future__ import annotations

from node.api.admin import models
from node.app.clock.keeper import ClockKeeper
from node.app.clock.rules import ClockState
from node.app.status.interfaces import NodeStatusSource
from node.base.errors import Unavailable


class ClockAdmin:
    def __init__(self, node: NodeStatusSource) -> None:
        self._node = node

    async def read_clock(self, *, deadline: float) -> models.ClockStatus:
        return self._describe(await self._require_keeper().refresh(deadline))

    async def confirm_clock(
        self, wanted: models.ConfirmClockRequest, *, deadline: float
    ) -> models.ClockStatus:
        keeper, keep_ages = self._require_keeper(), wanted.keep_ages
        if moved_s := await keeper.confirm(wanted.time_s, keep_ages=keep_ages, deadline=deadline):
            log = self._node.core.log
            log.warning("clock jump confirmed", seconds=round(moved_s), keep_ages=keep_ages)
        state = keeper.advance()
        assert state is not None
        return self._describe(state, moved_s)

    def _describe(self, state: ClockState, moved_s: float = 0.0) -> models.ClockStatus:
        keeper = self._require_keeper()
        return models.ClockStatus(
            trusted_s=state.time_s,
            system_s=keeper.read_system_time(state.time_s),
            jumped=bool(state.held_gap_s),
            nodes=keeper.list_system_clocks(),
            moved_s=moved_s,
        )

    def _require_keeper(self) -> ClockKeeper:
        if self._node.clock_keeper is None:
            raise Unavailable("the node is waiting for its cluster")
        return self._node.clock_keeper
