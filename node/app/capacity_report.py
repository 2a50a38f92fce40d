"""Publishes this node's space in its heartbeats, for Veeam's capacity.xml (node.services.objects.capacity)."""

from __future__ import annotations

from node.app.node_components import NodeComponents
from node.runtime.system.scheduling import align_delay_to_tick
from node.services.objects.capacity import summarize_drives

INTERVAL_S = 1.0


async def run_capacity_report_loop(node: NodeComponents) -> None:
    while True:
        drives = (drive.usage for drive in node.dispatcher.local_drives() if drive.usage)
        for name, value in summarize_drives(drives).items():
            node.membership.set_heartbeat_value(name, value)
        await node.clock.sleep(align_delay_to_tick(node.clock.monotonic(), INTERVAL_S))
