"""Publishes the space on this node's drives in its heartbeats, for Veeam's capacity.xml (node.objects.capacity)."""

from __future__ import annotations

from node.app.node_components import NodeComponents
from node.objects.capacity import summarize_drives
from node.runtime.scheduling import align_delay_to_tick

INTERVAL_S = 1.0


async def run_capacity_report_loop(node: NodeComponents) -> None:
    while True:
        drives = (drive.usage for drive in node.gate.local_drives() if drive.usage)
        for name, value in summarize_drives(drives).items():
            node.membership.set_heartbeat_value(name, value)
        await node.clock.sleep(align_delay_to_tick(node.clock.monotonic(), INTERVAL_S))
