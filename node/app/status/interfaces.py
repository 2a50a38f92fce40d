"""Declares the main process to the components that it builds and that report on it."""

from __future__ import annotations

from typing import Protocol

from node.app.alerting.notifier import AlertNotifier
from node.app.certificate_monitor import CertificateMonitor
from node.app.clock.keeper import ClockKeeper
from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.app.formation import ClusterFormation
from node.app.joining.inviter import Inviter
from node.app.maintenance import Maintenance
from node.app.takeover_start import TakeoverStart
from node.base.errors import Unavailable
from node.base.model.operation_pairs import Operation, State, require_allowed
from node.cluster.drives.format_file import ClusterLayout
from node.runtime.observe.alert_monitor import AlertMonitor
from node.runtime.observe.audit_log import AuditLog
from node.runtime.observe.health import HealthChecks
from node.runtime.observe.metrics_history import MetricsHistory
from node.runtime.system.shutdown import ShutdownSignal


class NodeStatusSource(Protocol):
    """Implemented by node.app.storage_node.Node. `engine` and `maintenance` are None until cluster bootstrap."""

    core: ProcessCore
    formation: ClusterFormation
    inviter: Inviter
    engine: NodeEngine | None
    maintenance: Maintenance | None
    clock_keeper: ClockKeeper | None
    takeover: TakeoverStart
    shutdown: ShutdownSignal
    health: HealthChecks
    history: MetricsHistory
    alerts: AlertMonitor
    audit: AuditLog | None
    notifier: AlertNotifier
    certificate_monitor: CertificateMonitor | None

    @property
    def preparing_reason(self) -> str: ...

    def require_engine(self, *, explain: bool = False) -> NodeEngine: ...


def require_maintenance(node: NodeStatusSource) -> Maintenance:
    if node.maintenance is None:
        raise Unavailable("the node is waiting for its cluster")
    return node.maintenance


def require_layout(node: NodeStatusSource) -> ClusterLayout:
    layout = node.formation.bootstrap.cluster
    if layout is None:
        raise Unavailable("the node is waiting for its cluster")
    if not layout.has_layout:
        require_allowed(Operation.LAYOUT_CHANGE, State.UNFINALIZED_UPGRADE)
    return layout
