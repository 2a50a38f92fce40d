"""Sends admin requests to other nodes, where node.app.admin.local_admin handles them."""

from __future__ import annotations

import msgspec

from node.app.admin.messages import AdminRequest
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.base.errors import ClientError, Unavailable
from node.cluster.rpc.methods import RpcMethod


async def send_admin_request(
    node: NodeStatusSource, name: str, request: AdminRequest, deadline: float
) -> bytes:
    """Returns the encoded response of the node `name`. Raises Unavailable, naming that node, if there is none."""
    require_configured_node(node, name)
    try:
        return await call_peer(node, name, request, deadline=deadline)
    except Unavailable as error:
        raise Unavailable(f"{name} is not responding: {error}") from error


async def call_peer(
    node: NodeStatusSource, peer: str, request: AdminRequest, *, deadline: float
) -> bytes:
    """Returns the peer's encoded response, or raises its error unchanged."""
    payload = msgspec.msgpack.encode(request)
    return await node.core.peers.call(peer, RpcMethod.ADMIN, payload, deadline=deadline)


async def broadcast_admin_request(
    exchange: StatusExchange, request: AdminRequest, *, deadline: float
) -> None:
    """Sends a request to every online peer and caches their reports, without waiting for unresponsive peers."""
    await exchange.collect_responsive_reports(
        RpcMethod.ADMIN, msgspec.msgpack.encode(request), deadline
    )


def require_configured_node(node: NodeStatusSource, name: str) -> None:
    names = node.core.node_names
    if name not in names:
        raise ClientError(f"there is no node {name}; the nodes are {', '.join(names)}")
