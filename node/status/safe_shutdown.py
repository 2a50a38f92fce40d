"""Stops or restarts a node on request: one node at a time, and only if the cluster stays writable without it.

The node runs the check of /health/cluster?maintenance=true. That check relies on heartbeats, in which a node that
was just stopped still looks healthy, so the node also queries its peers. A cluster lock serializes concurrent
requests: the later node finds the earlier one shutting down or unresponsive.
"""

from __future__ import annotations

import msgspec

from locks.errors import LockError
from locks.messages import LockMode
from node.errors import CodedError
from node.limits import HANDSHAKE_REQUEST_TIMEOUT_S
from node.quorum.fan_out import FanOut
from node.rpc.methods import Method
from node.status.interfaces import Engine, Node

NEEDED = "NodeNeeded"
_LOCK = "cluster/departure"


class GetReadiness(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """Requests whether a node accepts writes. Returns `NodeReadiness`."""


class Shutdown(msgspec.Struct, array_like=True, frozen=True, tag=6):
    """Tells a node to stop or restart gracefully. `force` skips the safety check. Returns `NodeReadiness`."""

    restart: bool
    force: bool = False


class NodeReadiness(msgspec.Struct, array_like=True, frozen=True):
    """A node's readiness. `reasons` lists why it rejects writes. `incarnation` changes with each start."""

    incarnation: int
    reasons: tuple[str, ...] = ()
    leaving: bool = False


_ask = msgspec.msgpack.encode(GetReadiness())
_standing = msgspec.msgpack.Decoder(NodeReadiness)


async def handle(node: Node, request: GetReadiness | Shutdown, *, deadline: float) -> NodeReadiness:
    """Handles a request for this node, idempotently. Raises CodedError if the cluster needs the node."""
    if isinstance(request, Shutdown):
        engine = node.engine  # a node without one serves nothing, so it can stop safely
        if engine is not None and not (request.force or node.ending.asked):
            await _shut_down_if_safe(node, engine, request, deadline)
        else:
            _shut_down(node, request)
    _, details = node.health.ready_write()
    return NodeReadiness(node.incarnation, tuple(details["reasons"]), node.ending.asked)


def _shut_down(node: Node, request: Shutdown) -> None:
    node.ending.ask(restart=request.restart)
    node.log.warning(
        "node shutdown requested by operator", restart=node.ending.restart, force=request.force
    )


async def _shut_down_if_safe(
    node: Node, engine: Engine, request: Shutdown, deadline: float
) -> None:
    try:
        async with await engine.lock_service.acquire(
            (_LOCK,), LockMode.WRITE, deadline, lock_class="config"
        ) as held:
            reasons = await _unstable_peers(node, deadline)
            reasons += node.health.cluster(maintenance=True)[1]["reasons"]
            if reasons:
                me = node.settings.node
                raise CodedError(NEEDED, f"{me} cannot be stopped safely: {'; '.join(reasons)}")
            held.check()
            _shut_down(node, request)
    except LockError as error:
        raise CodedError(NEEDED, f"the cluster is not writable ({error})") from error


async def _unstable_peers(node: Node, deadline: float) -> list[str]:
    """Describes the peers that look online but are stopping, unresponsive or newly restarted."""
    membership = node.membership
    alive = membership.alive()
    until = min(deadline, node.clock.monotonic() + HANDSHAKE_REQUEST_TIMEOUT_S)
    fan_out: FanOut[str, bytes] = FanOut()
    for peer in alive:
        fan_out.add(peer, node.peers.call(peer, Method.ADMIN, _ask, deadline=until))
    await fan_out.until_only_quiet_pending(membership.is_quiet)
    found = []
    for peer in alive:
        if peer in fan_out.results:
            readiness = _standing.decode(fan_out.results[peer])
            if readiness.leaving or readiness.incarnation != membership.state(peer).incarnation:
                found.append(f"{peer} is being restarted or stopped")
        elif not getattr(fan_out.errors.get(peer), "answered", False):  # older nodes reject it
            found.append(f"{peer} is not responding")
    return found
