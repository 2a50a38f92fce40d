"""Publishes this node's space in its heartbeats, for Veeam's capacity.xml (node.services.objects.capacity)."""

from __future__ import annotations

from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.runtime.system.scheduling import align_delay_to_tick
from node.services.objects.capacity import summarize_drives

INTERVAL_S = 1.0


async def run_capacity_report_loop(core: ProcessCore, engine: NodeEngine) -> None:
    while True:
        drives = {d.drive_id: d.usage for d in core.dispatcher.local_drives() if d.usage}
        for name, value in summarize_drives(engine.topology, drives).items():
            core.membership.set_heartbeat_value(name, value)
        await core.guard.pacer.sleep(align_delay_to_tick(core.clock.monotonic(), INTERVAL_S))
