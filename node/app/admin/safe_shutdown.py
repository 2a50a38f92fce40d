"""Stops or restarts a node on request: one node at a time, and only if the cluster stays writable without it.

The node runs the check of /health/cluster?maintenance=true. That check relies on heartbeats, in which a node that
was just stopped still looks healthy, so the node also queries its peers. A cluster lock serializes concurrent
requests: the later node finds the earlier one shutting down or unresponsive.
"""

from __future__ import annotations

import msgspec

from locks.errors import LockError
from locks.messages import LockMode
from node.app.engine import NodeEngine
from node.app.status.interfaces import NodeStatusSource
from node.base.errors import ALWAYS_NEEDED, CodedError
from node.base.limits import HANDSHAKE_REQUEST_TIMEOUT_S
from node.base.model.single_node import ONLY_NODE
from node.cluster.quorum.cluster import Cluster
from node.cluster.quorum.fan_out import FanOut
from node.cluster.rpc.methods import RpcMethod

NEEDED = "NodeNeeded"
_LOCK = "cluster/departure"
_RECHECK_S = 0.1
_FORCE = "use --force and accept that requests fail until this node is back"


class ReadinessRequest(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """Requests whether a node accepts writes. Returns `NodeReadiness`."""


class StopNodeRequest(msgspec.Struct, array_like=True, frozen=True, tag=6):
    """Tells a node to stop or restart gracefully. `force` skips the safety check. Returns `NodeReadiness`."""

    restart: bool
    force: bool = False


class NodeReadiness(msgspec.Struct, array_like=True, frozen=True):
    """A node's readiness. `reasons` lists why it is not in service. `incarnation` changes with each start."""

    incarnation: int
    reasons: tuple[str, ...] = ()
    leaving: bool = False


_READINESS_REQUEST = msgspec.msgpack.encode(ReadinessRequest())
_readiness_decoder = msgspec.msgpack.Decoder(NodeReadiness)


async def handle_readiness_or_stop_request(
    node: NodeStatusSource, request: ReadinessRequest | StopNodeRequest, *, deadline: float
) -> NodeReadiness:
    """Handles a request for this node, idempotently. Raises CodedError if the cluster needs the node."""
    engine = node.engine  # a node without one serves nothing, so it can stop safely
    if isinstance(request, StopNodeRequest):
        if engine is not None and not (request.force or node.shutdown.is_requested):
            await _shut_down_if_safe(node, engine, request, deadline)
        else:
            _shut_down(node, request)
    reasons = tuple(node.health.check_write_ready()[1]["reasons"])
    if engine is not None and engine.locks.table.recovering:
        # A restart is complete only when the cluster can spare another node.
        reasons += ("its lock server is recovering",)
    return NodeReadiness(node.core.incarnation, reasons, node.shutdown.is_requested)


def _shut_down(node: NodeStatusSource, request: StopNodeRequest) -> None:
    node.shutdown.request(restart=request.restart)
    node.core.log.warning(
        "node shutdown requested by operator", restart=node.shutdown.restart, force=request.force
    )


async def _shut_down_if_safe(
    node: NodeStatusSource, engine: NodeEngine, request: StopNodeRequest, deadline: float
) -> None:
    if set(engine.cluster.nodes) == {engine.cluster.me}:
        raise CodedError(NEEDED, f"{ONLY_NODE}, so {ALWAYS_NEEDED}; {_FORCE}")
    refusal = f"{engine.cluster.me} cannot be stopped safely"
    if reason := _describe_lasting_need(engine.cluster):
        raise CodedError(NEEDED, f"{refusal}: {reason}")
    try:
        async with await engine.lock_service.acquire(
            (_LOCK,), LockMode.WRITE, deadline, lock_class="config"
        ) as held:
            until = min(deadline, node.core.clock.monotonic() + HANDSHAKE_REQUEST_TIMEOUT_S)
            reasons = await _describe_unavailable_peers(node, until)
            reasons += await _describe_missing_quorum(node, 0.0 if reasons else until)
            if reasons:
                reasons += _list_remedies(engine.cluster)
                raise CodedError(NEEDED, f"{refusal}: {'; '.join(reasons)}")
            held.check()
            _shut_down(node, request)
    except LockError as error:
        reasons = [f"the cluster is not writable ({error})", *_list_remedies(engine.cluster)]
        raise CodedError(NEEDED, "; ".join(reasons)) from error


def _describe_lasting_need(cluster: Cluster) -> str:
    """Describes a set that has no write quorum without this node however long one waits, or returns ""."""
    for view in cluster.views:
        others = sum(view.node_of[slot] != cluster.me for slot in view.occupied)
        needed = view.geometry.write_quorum
        if others < min(needed, len(view.occupied)):
            is_due_to_loss = view.n - view.node_of.count(cluster.me) >= needed
            return (
                f"{ALWAYS_NEEDED} (set {view.index} needs {needed} drives, and other nodes have {others}); "
                + "replace the lost drives that `holdfast layout` lists, or " * is_due_to_loss
                + _FORCE
            )
    return ""


def _list_remedies(cluster: Cluster) -> list[str]:
    online = (cluster.me, *cluster.membership.online_peers())
    offline = [node for node in cluster.nodes if node not in online]
    for view in cluster.views:
        reachable = {slot for member in cluster.online_members(view) for slot in member.slots}
        failed = (view.slots[slot] for slot in sorted(reachable - cluster.online_slots(view)))
        offline += [f"{drive.node}{drive.path}" for drive in failed if drive.node != cluster.me]
    if offline:
        return [f"bring back or replace {', '.join(dict.fromkeys(offline))}, or {_FORCE}"]
    return ["wait for the rebuild"] if any(map(cluster.rebuilding_slots, cluster.views)) else []


async def _describe_missing_quorum(node: NodeStatusSource, until: float) -> list[str]:
    """Describes what writes would lack without this node. Waits for the heartbeat of a peer that just came back."""
    while True:
        is_safe, details = node.health.check_cluster_write_quorum(maintenance=True)
        if is_safe or node.core.clock.monotonic() + _RECHECK_S >= until:
            return list(details["reasons"])
        await node.core.clock.sleep(_RECHECK_S)


async def _describe_unavailable_peers(node: NodeStatusSource, until: float) -> list[str]:
    """Describes the peers that look online but are stopping, unresponsive or newly restarted."""
    membership = node.core.membership
    alive = membership.online_peers()
    fan_out: FanOut[str, bytes] = FanOut()
    for peer in alive:
        fan_out.add(
            peer, node.core.peers.call(peer, RpcMethod.ADMIN, _READINESS_REQUEST, deadline=until)
        )
    await fan_out.wait_for_responsive_nodes(membership.has_no_recent_traffic)
    found = []
    for peer in alive:
        if peer in fan_out.results:
            readiness = _readiness_decoder.decode(fan_out.results[peer])
            if (
                readiness.leaving
                or readiness.incarnation != membership.peer_state(peer).incarnation
            ):
                found.append(f"{peer} is being restarted or stopped")
        else:
            found.append(f"{peer} is not responding")
    return found
