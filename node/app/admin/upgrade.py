"""Finalizes an upgrade."""

from __future__ import annotations

from node.api.admin import models
from node.app.status.cluster_status import ClusterStatusReporter
from node.app.status.interfaces import NodeStatusSource, require_maintenance


class UpgradeAdmin:
    def __init__(self, node: NodeStatusSource, status: ClusterStatusReporter) -> None:
        self._node, self._status = node, status

    async def finalize_upgrade(self, *, deadline: float) -> models.Upgrade:
        pools = require_maintenance(self._node).pools
        await self._node.formation.upgrade.finalize(pools.exclude_commands, deadline=deadline)
        return self._status.upgrade_status()
