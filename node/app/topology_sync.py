"""Periodically compares the cluster topology with peers, and publishes this node's topology revision and capacity."""

from __future__ import annotations

import asyncio

from node.app.core import ProcessCore
from node.app.formation import ClusterFormation
from node.app.siblings import Siblings
from node.base.errors import HoldfastError
from node.base.limits import GIB, HANDSHAKE_REQUEST_TIMEOUT_S
from node.cluster.quorum.cluster import VIEW
from node.cluster.state.heartbeat_fields import CAPACITY, FREE, REVISION
from node.runtime.system.scheduling import align_delay_to_tick

REVISION_INTERVAL_S = 0.2  # between checks for a peer with a newer topology
HANDSHAKE_INTERVAL_S = 5.0  # between handshakes with each peer
IDLE_HANDSHAKE_INTERVAL_S = 30.0  # a new revision in a heartbeat ends the idle time


async def run_topology_sync_loop(
    core: ProcessCore, formation: ClusterFormation, siblings: Siblings
) -> None:
    """Runs handshakes periodically, and immediately with a peer whose heartbeats show a newer topology."""
    bootstrap, read_value = formation.bootstrap, core.membership.peer_heartbeat_value
    synced_at: dict[str, float] = {}
    replacements = 0  # the most drive replacements that a peer's heartbeat has shown
    while True:
        now, alive = core.clock.monotonic(), core.membership.online_peers()
        interval_s = IDLE_HANDSHAKE_INTERVAL_S if core.guard.pacer.is_idle else HANDSHAKE_INTERVAL_S
        due = [peer for peer in alive if now - synced_at.get(peer, -interval_s) >= interval_s]
        known = bootstrap.known_format_revision
        ahead = [peer for peer in alive if peer not in due and read_value(peer, REVISION) > known]
        due += ahead[:1]
        # A rebuild starts only when every node knows of the replacement.
        for peer in alive:
            if (count := read_value(peer, VIEW)) > replacements:
                replacements = count
                if peer not in due:
                    due.append(peer)
        synced_at = {peer: now if peer in due else synced_at[peer] for peer in alive}
        if due:
            timeout_s = HANDSHAKE_REQUEST_TIMEOUT_S + core.membership.timeout_extension_s
            await _handshake_with_peers(formation, due, now + timeout_s)
        cluster = bootstrap.cluster
        if cluster is not None:
            if cluster.has_layout:
                formation.handshake.forget_offline_peers(core.membership.online_peers())
            if bootstrap.stored_format_revision < cluster.revision:
                await bootstrap.write_format_to_local_drives()
            revision = bootstrap.stored_format_revision
            revision = min(revision, siblings.oldest_topology_revisions()[0])
            core.membership.set_heartbeat_value(REVISION, revision)
        if due or not core.membership.local_heartbeat_value(CAPACITY):
            usages = [drive.usage for drive in core.dispatcher.local_drives() if drive.usage]
            total_bytes = sum(usage.total_bytes for usage in usages)
            free_bytes = sum(usage.free_bytes for usage in usages)
            # 0 means unknown.
            core.membership.set_heartbeat_value(
                CAPACITY, total_bytes and max(total_bytes // GIB, 1)
            )
            core.membership.set_heartbeat_value(FREE, free_bytes // GIB)
        await core.guard.pacer.sleep(
            align_delay_to_tick(core.clock.monotonic(), REVISION_INTERVAL_S)
        )


async def _handshake_with_peers(
    formation: ClusterFormation, peers: list[str], deadline: float
) -> None:
    """Runs the handshakes concurrently, so that an unresponsive peer does not delay the others."""
    handshakes = [formation.shake_hands(peer, deadline) for peer in peers]
    for result in await asyncio.gather(*handshakes, return_exceptions=True):
        if isinstance(result, BaseException) and not isinstance(result, HoldfastError):
            raise result
