"""Metrics of erasure sets, write redundancy and peer response times."""

from __future__ import annotations

from collections.abc import Mapping

from prometheus_client import CollectorRegistry

from node.runtime.observe.metric_types import CounterFamily, GaugeFamily, HistogramFamily

_MARGIN_BOUNDS = (0.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0, 7.0, 8.0, 12.0, 16.0)


class QuorumMetrics:
    """Records the failure tolerance of erasure sets, the spare shards of writes, and peer latency."""

    def __init__(self, r: CollectorRegistry) -> None:
        self._margin_wanted: dict[int, int] = {}
        self._online = GaugeFamily(r, "holdfast_set_drives_online", "Online drives.", ["set"])
        self._read_tolerance = GaugeFamily(
            r, "holdfast_set_read_tolerance",
            "Further drive failures that the least protected object tolerates. Reads fail below 0.", ["set"],
        )  # fmt: skip
        self._write_tolerance = GaugeFamily(
            r, "holdfast_set_write_tolerance", "Further drive failures that writes tolerate. Writes fail below 0.",
            ["set"],
        )  # fmt: skip
        self._full = GaugeFamily(
            r, "holdfast_set_full", "1 if too few drives have space for uploads.", ["set"]
        )
        self._free = GaugeFamily(
            r, "holdfast_free_bytes", "Object data that clients can still store."
        )
        self._margins = HistogramFamily(
            r, "holdfast_stripe_margin", "Spare shards of acknowledged writes, beyond the number needed to read.",
            _MARGIN_BOUNDS, ["set"],
        )  # fmt: skip
        self._thin_writes = CounterFamily(
            r, "holdfast_thin_writes",
            "Writes acknowledged with too few spare shards to lose a node (on a single node: a drive).", ["set"],
        )  # fmt: skip
        self._response_times = GaugeFamily(
            r, "holdfast_answer_seconds", "Recent median response time.", ["peer", "class"]
        )
        self._late_after = GaugeFamily(
            r, "holdfast_late_after_seconds", "Time after which a request is hedged or no longer waited for.",
            ["class"],
        )  # fmt: skip
        self._slow = GaugeFamily(
            r, "holdfast_peer_slow", "1 if the peer is avoided as slow.", ["peer"]
        )
        self._hedges = CounterFamily(
            r, "holdfast_hedges", "Hedged requests.", ["class"], known=["lookup"]
        )
        self._stragglers = CounterFamily(
            r, "holdfast_stragglers", "Requests that a quorum call did not wait for.", ["class"]
        )

    def record_set_health(
        self, set_index: int, online: int, read_tolerance: int, write_tolerance: int
    ) -> None:
        name = str(set_index)
        self._online.cell(name).value = float(online)
        self._read_tolerance.cell(name).value = float(read_tolerance)
        self._write_tolerance.cell(name).value = float(write_tolerance)

    def set_full(self, set_index: int, is_full: bool) -> None:
        self._full.cell(str(set_index)).value = float(is_full)

    def set_free_bytes(self, size_bytes: int) -> None:
        self._free.cell().value = float(size_bytes)

    def set_required_spare_shards(self, required_by_set: Mapping[int, int]) -> None:
        """Sets, per erasure set, the number of spare shards below which a write counts as at risk.

        The gauges of other sets are dropped, because their last values could raise alerts for ever.
        """
        for set_index in self._margin_wanted.keys() - required_by_set.keys():
            for family in (self._online, self._read_tolerance, self._write_tolerance, self._full):
                family.remove_series(str(set_index))
        self._margin_wanted = dict(required_by_set)
        for set_index in required_by_set:
            self._thin_writes.cell(str(set_index))

    def record_spare_shards(self, set_index: int, spare_shards: int) -> None:
        name = str(set_index)
        self._margins.cell(name).observe(float(spare_shards))
        thin = self._thin_writes.cell(name)
        if spare_shards < self._margin_wanted.get(set_index, 1):
            thin.value += 1.0

    def count_hedged_request(self, cls: str) -> None:
        self._hedges.cell(cls).value += 1.0

    def count_straggler_request(self, cls: str) -> None:
        self._stragglers.cell(cls).value += 1.0

    def set_response_time(self, peer: str, cls: str, seconds: float) -> None:
        self._response_times.cell(peer, cls).value = seconds

    def set_hedge_delay(self, cls: str, seconds: float) -> None:
        self._late_after.cell(cls).value = seconds

    def remove_peer(self, peer: str) -> None:
        self._response_times.remove_series(peer)
        self._slow.remove_series(peer)

    def set_peer_slow(self, peer: str, is_slow: bool) -> None:
        self._slow.cell(peer).value = float(is_slow)
