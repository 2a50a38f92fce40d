"""Builds the subjects of the admin API. Import this lazily, because it loads the API's models."""

from __future__ import annotations

from node.api.admin.interfaces import ClusterAdmin
from node.app.admin.clock import ClockAdmin
from node.app.admin.drives import DriveAdmin
from node.app.admin.jobs import JobAdmin
from node.app.admin.local_admin import LocalAdmin
from node.app.admin.locks import LockAdmin
from node.app.admin.monitoring import MonitoringAdmin
from node.app.admin.nodes import NodeAdmin
from node.app.admin.pools import PoolAdmin
from node.app.admin.repair import RepairAdmin
from node.app.admin.replication_targets import ReplicationTargetAdmin
from node.app.admin.standby import StandbyAdmin
from node.app.admin.upgrade import UpgradeAdmin
from node.app.admin.vault_keys import VaultKeyAdmin
from node.app.status.cluster_status import ClusterStatusReporter
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.app.status.replication import ReplicationReporter


def build_cluster_admin(
    node: NodeStatusSource, exchange: StatusExchange, local: LocalAdmin
) -> ClusterAdmin:
    status = ClusterStatusReporter(node, exchange)
    return ClusterAdmin(
        view=status,
        replication=ReplicationReporter(node, exchange),
        replication_targets=ReplicationTargetAdmin(node, status),
        standby=StandbyAdmin(node),
        inviter=node.inviter,
        repair=RepairAdmin(node, exchange, status),
        jobs=JobAdmin(node, exchange),
        clock=ClockAdmin(node),
        vault_keys=VaultKeyAdmin(node),
        locks=LockAdmin(node),
        drives=DriveAdmin(node, exchange, status, local),
        pools=PoolAdmin(node, exchange, status),
        upgrade=UpgradeAdmin(node, status),
        nodes=NodeAdmin(node),
        monitoring=MonitoringAdmin(node),
    )
