"""Samples the load and the contents of this node's drives into its metrics and its failure prediction."""

from __future__ import annotations

from node.app.core import ProcessCore


def update_drive_metrics(core: ProcessCore) -> None:
    metrics = core.metrics
    for drive in core.dispatcher.local_drives():
        metrics.drives.set_drive_load(drive.path, drive.delay_s, saturated=drive.saturated)
        if (usage := drive.usage) is not None:
            metrics.drives.set_drive_contents(
                drive.path,
                live=usage.live_bytes,
                reclaimable=usage.reclaimable_bytes,
                unconverted=usage.unconverted_bytes,
            )
    delays = core.guard.backpressure.latest  # of a whole quorum, so never of one drive or peer
    if delays.drives_s:
        metrics.condition.drives.record_shared_slowdown()
    if delays.calls_s > delays.drives_s:
        metrics.condition.peers.record_shared_slowdown()
