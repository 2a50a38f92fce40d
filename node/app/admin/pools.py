"""Adds, drains and removes pools, and replaces their nodes, with or without a stored layout."""

from __future__ import annotations

from node.api.admin import models
from node.app.admin import data_guards
from node.app.admin.pool_commands import PoolCommands
from node.app.status.cluster_status import ClusterStatusReporter
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_maintenance
from node.cluster.state.unfinalized_pools import UnfinalizedPools


class PoolAdmin:
    def __init__(
        self, node: NodeStatusSource, exchange: StatusExchange, status: ClusterStatusReporter
    ) -> None:
        self._node, self._exchange, self._status = node, exchange, status

    async def add_pool(self, parity: int | None, *, deadline: float) -> models.Pools:
        await self._choose_pool_commands().add(parity, deadline=deadline)
        return self._status.list_pools()

    async def drain_pool(self, number: int, *, force: bool, deadline: float) -> models.Pools:
        await self._choose_pool_commands().drain(number - 1, force=force, deadline=deadline)
        return self._status.list_pools()

    async def remove_pool(self, number: int, *, deadline: float) -> models.Pools:
        await self._choose_pool_commands().remove(number - 1, deadline=deadline)
        return self._status.list_pools()

    async def replace_node(
        self, old: str, new: str, *, force: bool, deadline: float
    ) -> models.Pools:
        if not force and not await data_guards.wait_for_data_elsewhere(self._node, old):
            await data_guards.require_data_elsewhere(
                require_maintenance(self._node).engine.cluster, old
            )
        await self._choose_pool_commands().replace_node(old, new, deadline=deadline)
        return self._status.list_pools()

    def _choose_pool_commands(self) -> PoolCommands | UnfinalizedPools:
        maintenance = require_maintenance(self._node)
        has_layout = maintenance.engine.topology.has_layout
        return PoolCommands(self._node, self._exchange) if has_layout else maintenance.pools
