"""Periodically compares the cluster topology with peers, and publishes this node's topology revision and capacity."""

from __future__ import annotations

import asyncio

from node.app.node_components import NodeComponents
from node.app.workers.supervisor import WorkerSupervisor
from node.base.errors import HoldfastError
from node.base.limits import GIB, HANDSHAKE_REQUEST_TIMEOUT_S
from node.cluster.quorum.cluster import VIEW
from node.cluster.state.pools import CAPACITY, FREE, REVISION
from node.runtime.system.scheduling import align_delay_to_tick

REVISION_INTERVAL_S = 0.2  # between checks for a peer with a newer topology
HANDSHAKE_INTERVAL_S = 5.0  # between handshakes with each peer


async def run_topology_sync_loop(node: NodeComponents, supervisor: WorkerSupervisor | None) -> None:
    """Runs handshakes periodically, and immediately with a peer whose heartbeats show a newer topology."""
    synced_at: dict[str, float] = {}
    replacements = 0  # the most drive replacements that a peer's heartbeat has shown
    while True:
        now, alive = node.clock.monotonic(), node.membership.online_peers()
        never = -HANDSHAKE_INTERVAL_S
        due = [peer for peer in alive if now - synced_at.get(peer, never) >= HANDSHAKE_INTERVAL_S]
        ahead = [peer for peer in alive if peer not in due and _peer_has_newer_topology(node, peer)]
        due += ahead[:1]
        # A rebuild starts only when every node knows of the replacement.
        for peer in alive:
            if (count := node.membership.peer_heartbeat_value(peer, VIEW)) > replacements:
                replacements = count
                if peer not in due:
                    due.append(peer)
        synced_at.update(dict.fromkeys(due, now))
        if due:
            timeout_s = HANDSHAKE_REQUEST_TIMEOUT_S + node.membership.timeout_extension_s
            await _handshake_with_peers(node, due, now + timeout_s)
        cluster = node.bootstrap.cluster
        if cluster is not None:
            if node.bootstrap.stored_format_revision < cluster.revision:
                await node.bootstrap.write_format_to_local_drives()
            revision = node.bootstrap.stored_format_revision
            if supervisor is not None:
                revision = min(revision, supervisor.oldest_topology_revisions()[0])
            node.membership.set_heartbeat_value(REVISION, revision)
        if due or not node.membership.local_heartbeat_value(CAPACITY):
            usages = [drive.usage for drive in node.dispatcher.local_drives() if drive.usage]
            total_bytes = sum(usage.total_bytes for usage in usages)
            free_bytes = sum(usage.free_bytes for usage in usages)
            node.membership.set_heartbeat_value(CAPACITY, total_bytes // GIB)
            node.membership.set_heartbeat_value(FREE, free_bytes // GIB)
        await node.clock.sleep(align_delay_to_tick(node.clock.monotonic(), REVISION_INTERVAL_S))


async def _handshake_with_peers(node: NodeComponents, peers: list[str], deadline: float) -> None:
    """Runs the handshakes concurrently, so that an unresponsive peer does not delay the others."""
    handshakes = [
        node.handshake.exchange_handshakes(p, node.peers, deadline=deadline) for p in peers
    ]
    for result in await asyncio.gather(*handshakes, return_exceptions=True):
        if isinstance(result, BaseException) and not isinstance(result, HoldfastError):
            raise result


def _peer_has_newer_topology(node: NodeComponents, peer: str) -> bool:
    known = node.bootstrap.known_format_revision
    return node.membership.peer_heartbeat_value(peer, REVISION) > known
