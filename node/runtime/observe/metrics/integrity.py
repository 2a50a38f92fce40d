"""Metrics of the corruption that reads and scrubs find."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from node.runtime.observe.failure_prediction import FailurePredictor
from node.runtime.observe.metric_types import CounterFamily, GaugeFamily


class IntegrityMetrics:
    """Counts the corrupt data that reads and scrubs find, and records scrub progress."""

    def __init__(self, r: CollectorRegistry, condition: FailurePredictor) -> None:
        self._condition = condition
        self._replaced = CounterFamily(
            r, "holdfast_replaced_shards", "Shards that a read replaced with others.", ["reason"]
        )
        self.corrupt_blocks = CounterFamily(
            r, "holdfast_rotten_blocks", "Corrupt blocks, by drive or peer.", ["drive"]
        )
        self._corrupt_reads = CounterFamily(
            r, "holdfast_corrupt_reads",
            "Reads that failed because the object's data or key is corrupt and cannot be reconstructed.",
        )  # fmt: skip
        self._scrubbed = CounterFamily(r, "holdfast_scrubbed_bytes", "Bytes scrubbed.", ["drive"])
        self._faults = CounterFamily(
            r, "holdfast_scrub_faults",
            "Scrub errors queued for repair: row, inline, rotten (corrupt file), missing (file).", ["reason"],
            known=("row", "inline", "rotten", "missing"),
        )  # fmt: skip
        self._last_scrub = GaugeFamily(
            r, "holdfast_scrub_last_pass_timestamp_seconds",
            "When the drive's last full scrub ended, or when the drive was added.", ["drive"],
        )  # fmt: skip

    def count_shard_read_fallback(self, reason: str) -> None:
        self._replaced.cell(reason).value += 1.0

    def count_corrupt_read(self) -> None:
        self._corrupt_reads.cell().value += 1.0

    def count_corrupt_block(self, drive: str) -> None:
        """Counts a corrupt block. `drive` is a local drive's path, or the peer that has the drive."""
        self.corrupt_blocks.cell(drive).value += 1.0
        if drive in self._condition.members:
            self._condition.record_error(drive)

    def set_last_scrub_time(self, drive: str, timestamp_s: float) -> None:
        self._last_scrub.cell(drive).value = timestamp_s

    def count_scrubbed_bytes(self, drive: str, size_bytes: int) -> None:
        self._scrubbed.cell(drive).value += size_bytes

    def count_scrub_fault(self, reason: str) -> None:
        self._faults.cell(reason).value += 1.0
