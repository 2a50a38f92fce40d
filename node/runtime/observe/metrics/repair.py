"""Metrics of the repair queue, in-doubt writes and tombstone collection."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.observe.metric_types import CounterFamily, GaugeFamily


class RepairMetrics:
    """Records the progress of repair, in-doubt write resolution and tombstone collection."""

    def __init__(self, r: CollectorRegistry) -> None:
        self._unreadable = GaugeFamily(
            r, "holdfast_unreadable_objects", "Versions known to be unreadable, up to 1,000."
        )
        self._depth = GaugeFamily(r, "holdfast_repair_queue_depth", "Entries in the repair queue.")
        self._oldest = GaugeFamily(
            r, "holdfast_repair_oldest_seconds", "Age of the oldest entry in the repair queue."
        )
        self.repaired_shards = CounterFamily(
            r, "holdfast_repaired_shards", "Shards restored by repair."
        )
        self._scan_failures = CounterFamily(
            r, "holdfast_census_failures", "Repairs after which shards were still missing."
        )
        self._recommitted = CounterFamily(
            r, "holdfast_recommitted_versions", "Versions below a drive's floor that repair committed again.",
        )  # fmt: skip
        self._in_doubt = GaugeFamily(r, "holdfast_undecided_writes", "Unresolved in-doubt writes.")
        self._in_doubt_oldest = GaugeFamily(
            r, "holdfast_undecided_oldest_seconds", "Age of the oldest in-doubt write."
        )
        self._resolved = CounterFamily(
            r, "holdfast_settled_writes",
            "Resolved in-doubt writes: forward (completed), back (aborted) or superseded.", ["direction"],
            known=("forward", "back", "superseded"),
        )  # fmt: skip
        self._resolve_failures = CounterFamily(
            r, "holdfast_settle_failures", "Failed attempts to resolve an in-doubt write."
        )
        self._tombstones = GaugeFamily(
            r, "holdfast_tombstones", "Tombstones on the local drive that has the most."
        )
        self._collected = CounterFamily(
            r, "holdfast_collected_tombstones", "Tombstones this node removed from all drives."
        )
        self._not_collected = CounterFamily(
            r, "holdfast_collect_lacking", "Tombstones kept because a drive was missing them."
        )

    def set_unreadable_objects(self, n: int) -> None:
        self._unreadable.cell().value = float(n)

    def set_repair_queue(self, depth: int, oldest_s: float) -> None:
        self._depth.cell().value = float(depth)
        self._oldest.cell().value = oldest_s

    def count_repaired_shards(self, n: int) -> None:
        self.repaired_shards.cell().value += n

    def count_incomplete_repairs(self, n: int) -> None:
        self._scan_failures.cell().value += n

    def count_recommitted_version(self) -> None:
        self._recommitted.cell().value += 1.0

    def set_in_doubt_writes(self, n: int, oldest_s: float) -> None:
        self._in_doubt.cell().value = float(n)
        self._in_doubt_oldest.cell().value = oldest_s

    def count_in_doubt_resolution(self, direction: str) -> None:
        self._resolved.cell(direction).value += 1.0

    def count_failed_in_doubt_resolution(self) -> None:
        self._resolve_failures.cell().value += 1.0

    def set_tombstone_count(self, n: int) -> None:
        self._tombstones.cell().value = float(n)

    def count_collected_tombstones(self, n: int) -> None:
        self._collected.cell().value += n

    def count_uncollectable_tombstones(self, n: int) -> None:
        self._not_collected.cell().value += n
