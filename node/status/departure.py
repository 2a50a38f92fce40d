"""How a node is taken away on purpose: one at a time, and only where the cluster can do without it.

The node itself judges, as /health/cluster?maintenance=true does. That is what it knows by heartbeats, and a node that
an operator has just ended looks well by them for a while. So the others are asked as well, and a lock of the cluster
keeps two nodes from asking each other at once: the later one hears that the other is leaving, or nothing.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from locks.errors import LockError
from locks.messages import LockMode
from node.errors import CodedError
from node.limits import HANDSHAKE_ASK_S
from node.quorum.fan_out import FanOut
from node.rpc.methods import Method

if TYPE_CHECKING:
    from node.status.parts import Engine, Node

NEEDED = "NodeNeeded"
_LOCK = "cluster/departure"


class AskStanding(msgspec.Struct, array_like=True, frozen=True, tag=5):
    """ADMIN: whether the node takes writes, and stays; answered by Standing."""


class Leave(msgspec.Struct, array_like=True, frozen=True, tag=6):
    """ADMIN: end as at SIGTERM, and start `anew`; answered by Standing. `force`: whatever that costs the cluster."""

    anew: bool
    force: bool = False


class Standing(msgspec.Struct, array_like=True, frozen=True):
    """`hindrances`: why the node takes no writes; none: it does. Each start has an `incarnation` of its own."""

    incarnation: int
    hindrances: tuple[str, ...] = ()
    leaving: bool = False


_ask = msgspec.msgpack.encode(AskStanding())
_standing = msgspec.msgpack.Decoder(Standing)


async def answer(node: Node, order: AskStanding | Leave, *, deadline: float) -> Standing:
    """Of this node; CodedError where the cluster needs it. A repeated order changes nothing."""
    if isinstance(order, Leave):
        engine = node.engine
        serves = engine is not None and engine.started  # else nobody misses it
        if engine is not None and serves and not (order.force or node.ending.asked):
            await _leave_alone(node, engine, order, deadline)
        else:
            _leave(node, order)
    _, details = node.health.ready_write()
    return Standing(node.incarnation, tuple(details["reasons"]), node.ending.asked)


def _leave(node: Node, order: Leave) -> None:
    node.ending.ask(anew=order.anew)
    node.log.warning("an operator ends this node", anew=node.ending.anew, force=order.force)


async def _leave_alone(node: Node, engine: Engine, order: Leave, deadline: float) -> None:
    try:
        async with await engine.lock_service.acquire(
            (_LOCK,), LockMode.WRITE, deadline, lock_class="config"
        ) as held:
            reasons = await _on_their_way(node, deadline)
            reasons += node.health.cluster(maintenance=True)[1]["reasons"]
            if reasons:
                me = node.settings.node
                raise CodedError(NEEDED, f"the cluster cannot spare {me}: {'; '.join(reasons)}")
            held.check()
            _leave(node, order)
    except LockError as error:
        raise CodedError(NEEDED, f"the cluster cannot be written to as it is ({error})") from error


async def _on_their_way(node: Node, deadline: float) -> list[str]:
    """Nodes that seem to be there and are leaving, silent, or so newly back that what is known of them is old."""
    membership = node.membership
    alive = membership.alive()
    until = min(deadline, node.clock.monotonic() + HANDSHAKE_ASK_S)
    fan_out: FanOut[str, bytes] = FanOut()
    for peer in alive:
        fan_out.add(peer, node.peers.call(peer, Method.ADMIN, _ask, deadline=until))
    await fan_out.all_but(membership.is_quiet)
    found = []
    for peer in alive:
        if peer in fan_out.results:
            said = _standing.decode(fan_out.results[peer])
            if said.leaving or said.incarnation != membership.state(peer).incarnation:
                found.append(f"{peer} is being restarted or stopped")
        elif not getattr(fan_out.errors.get(peer), "answered", False):  # an older program may
            found.append(f"{peer} does not answer")
    return found
