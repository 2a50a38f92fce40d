"""Exports the state of the link between a primary and its standby. A store without a link has no series."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from prometheus_client import CollectorRegistry

from node.base.model.standby import StandbyStatus
from node.runtime.observe.metric_types import ComputedGauge

_Series = Iterator[tuple[tuple[str, ...], float]]


class StandbyMetrics:
    def __init__(self, r: CollectorRegistry) -> None:
        self.get_status: Callable[[], StandbyStatus | None] = lambda: None
        ComputedGauge(
            r, "holdfast_standby_role", "1 for this store's role: primary, standby, or paused during a switch.",
            ["role"], self._read_role,
        )  # fmt: skip
        ComputedGauge(
            r, "holdfast_standby_link_up", "1 if the other store responded to the latest call.",
            [], self._read_link,
        )  # fmt: skip
        ComputedGauge(
            r, "holdfast_standby_lag_seconds",
            "The standby has every write that is older than this. Absent until its first copy is complete.",
            [], self._read_lag,
        )  # fmt: skip
        ComputedGauge(
            r, "holdfast_standby_verified_timestamp_seconds", "When the last comparison of both stores ended.",
            [], self._read_verification,
        )  # fmt: skip

    def _read_role(self) -> _Series:
        if (status := self.get_status()) and status.role:
            yield (status.role.value,), 1.0

    def _read_link(self) -> _Series:
        if (status := self.get_status()) and (status.contact_s or status.contact_error):
            yield (), float(not status.contact_error)

    def _read_lag(self) -> _Series:
        if (status := self.get_status()) and status.lag_s is not None:
            yield (), status.lag_s

    def _read_verification(self) -> _Series:
        if (status := self.get_status()) and (found := status.progress.verification):
            yield (), found.finished_s
