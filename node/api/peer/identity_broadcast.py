"""Notifies peers and local workers of an IAM change and waits until they have applied it."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from node.base.errors import HoldfastError
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.membership import Membership
from node.cluster.state.topology import Topology
from node.services.identity.announcements import confirms_version, encode_version_announcement
from node.services.identity.interfaces import VersionBroadcaster


class PeerIdentityBroadcaster:
    """Announces a new version of the IAM data to the peers and counts the voters that applied it.

    The caller adds one for this node, so the count is one lower if this node has no vote.
    """

    def __init__(
        self, peers: PeerClient, membership: Membership, get_topology: Callable[[], Topology]
    ) -> None:
        self._get_topology = get_topology
        self._peers = peers
        self._membership = membership

    async def broadcast(self, version: int, *, needed: int, deadline: float) -> int:
        payload, topology = encode_version_announcement(version), self._get_topology()
        fan_out: FanOut[str, bytes] = FanOut()
        for peer in self._membership.online_peers():
            fan_out.add(
                peer, self._peers.call(peer, RpcMethod.IDENTITY, payload, deadline=deadline)
            )

        def count() -> int:
            results = fan_out.results
            applied = [peer for peer in results if _peer_applied_version(results[peer], version)]
            return len({topology.me, *applied}.intersection(topology.lock_servers)) - 1

        await fan_out.wait_for_responsive_nodes(
            lambda peer: count() >= needed and self._membership.has_no_recent_traffic(peer)
        )
        return count()


class PeerAndWorkerBroadcaster:
    """Broadcasts to the peers and, concurrently, to this node's other processes through `notify`."""

    def __init__(
        self, peers: VersionBroadcaster, notify: Callable[[bytes, float], Awaitable[object]]
    ) -> None:
        self._peers = peers
        self._notify = notify

    async def broadcast(self, version: int, *, needed: int, deadline: float) -> int:
        count, _ = await asyncio.gather(
            self._peers.broadcast(version, needed=needed, deadline=deadline),
            self._notify(encode_version_announcement(version), deadline),
        )
        return count


def _peer_applied_version(response: bytes, version: int) -> bool:
    try:
        return confirms_version(response, version)
    except HoldfastError:
        return False
