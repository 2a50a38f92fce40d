"""Samples the load and the contents of this node's drives into its metrics."""

from __future__ import annotations

from node.status.interfaces import NodeStatusSource


def update_drive_metrics(node: NodeStatusSource) -> None:
    metrics, drives = node.metrics, node.gate.local_drives()
    for drive in drives:
        metrics.drives.set_drive_load(drive.path, drive.delay_s, saturated=drive.saturated)
        if (usage := drive.usage) is not None:
            metrics.drives.set_drive_contents(
                drive.path,
                live=usage.live_bytes,
                reclaimable=usage.reclaimable_bytes,
                unconverted=usage.unconverted_bytes,
            )
    if 2 * sum(drive.saturated for drive in drives) > len(drives):
        metrics.condition.drives.record_shared_slowdown()
