"""The Prometheus metrics of a node, with one module per subsystem.

Each subsystem's class declares its metric families and implements the observer protocols that report to them, so a
new metric changes one file. All methods run on the event loop's thread.

The product specification fixes the six names that begin with `rustfs_`; all others begin with `holdfast_`. Label
values come from closed sets, never from names that clients choose. Known label values are exported as 0 from the
start, because Prometheus sees no increase in a counter that first appears with its first event.
"""

from __future__ import annotations

from typing import Any

from node.runtime.interfaces import Clock
from node.runtime.observe.exposition import MetricsRegistry
from node.runtime.observe.metric_types import MetricFamily
from node.runtime.observe.metrics.buckets import BucketMetrics, DeliveryMetrics
from node.runtime.observe.metrics.calls_and_peers import CallMetrics
from node.runtime.observe.metrics.drives import DriveMetrics
from node.runtime.observe.metrics.failures import CascadeMetrics, HealthScoreMetrics
from node.runtime.observe.metrics.identity import IdentityMetrics, VaultMetrics
from node.runtime.observe.metrics.integrity import IntegrityMetrics
from node.runtime.observe.metrics.jobs import JobMetrics
from node.runtime.observe.metrics.locks import LockMetrics
from node.runtime.observe.metrics.problems import ProblemMetrics
from node.runtime.observe.metrics.process import AuditMetrics, ProcessMetrics
from node.runtime.observe.metrics.quorum import QuorumMetrics
from node.runtime.observe.metrics.repair import RepairMetrics
from node.runtime.observe.metrics.requests import RequestMetrics
from node.runtime.observe.metrics.standby import StandbyMetrics


class Metrics:
    """All metrics of one process, on their own registry. Without a `clock`, the time-based ones are not exported."""

    def __init__(
        self, registry: MetricsRegistry | None = None, *, clock: Clock | None = None
    ) -> None:
        self.registry = r = registry if registry is not None else MetricsRegistry()
        self.cascades = CascadeMetrics(r, clock)
        self.condition = HealthScoreMetrics(r)
        self.requests = RequestMetrics(r, self.cascades)
        self.guard = CallMetrics(r, clock, self.cascades, self.condition.peers)
        self.integrity = IntegrityMetrics(r, self.condition.drives)
        self.drives = DriveMetrics(r, clock, self.cascades, self.condition.drives, self.integrity)
        self.locks = LockMetrics(r, self.cascades)
        self.identity = IdentityMetrics(r, self.cascades)
        self.vault = VaultMetrics(r)
        self.quorum = QuorumMetrics(r)
        self.repair = RepairMetrics(r)
        self.jobs = JobMetrics(r)
        self.buckets = BucketMetrics(r)
        self.webhooks = DeliveryMetrics(r, "events", "Bucket notifications")
        self.replication = DeliveryMetrics(r, "replication", "Replicated versions")
        self.standby = StandbyMetrics(r)
        self.audit = AuditMetrics(r)
        self.problems = ProblemMetrics(r)
        self.process = ProcessMetrics(r, clock)

    def render(self) -> bytes:
        return self.registry.render()

    def list_families(self) -> list[MetricFamily[Any]]:
        members = (each for subsystem in vars(self).values() for each in vars(subsystem).values())
        return [each for each in members if isinstance(each, MetricFamily)]
