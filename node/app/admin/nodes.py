"""Asks any node whether it is ready, or tells it to stop or restart."""

from __future__ import annotations

import msgspec

from node.api.admin import models
from node.app.admin import safe_shutdown
from node.app.admin.peers import send_admin_request
from node.app.admin.safe_shutdown import NodeReadiness, ReadinessRequest, StopNodeRequest
from node.app.status.interfaces import NodeStatusSource

_readiness_decoder = msgspec.msgpack.Decoder(NodeReadiness)


class NodeAdmin:
    def __init__(self, node: NodeStatusSource) -> None:
        self._node = node

    async def fetch_readiness(self, node: str, *, deadline: float) -> models.NodeReadiness:
        return await self._send_readiness_or_stop_request(node, ReadinessRequest(), deadline)

    async def stop_node(
        self, node: str, *, restart: bool, force: bool, deadline: float
    ) -> models.NodeReadiness:
        return await self._send_readiness_or_stop_request(
            node, StopNodeRequest(restart, force), deadline
        )

    async def _send_readiness_or_stop_request(
        self, name: str, request: ReadinessRequest | StopNodeRequest, deadline: float
    ) -> models.NodeReadiness:
        node = self._node
        settings = node.core.settings
        # A pod's stop hook knows only its address, which differs from its id if it has joined twice.
        is_own_address = name == settings.configured_address and name not in node.core.node_names
        if name == settings.node or (name and is_own_address):
            report = await safe_shutdown.handle_readiness_or_stop_request(
                node, request, deadline=deadline
            )
        else:
            response = await send_admin_request(node, name, request, deadline)
            report = _readiness_decoder.decode(response)
        return models.NodeReadiness(
            node=name,
            incarnation=report.incarnation,
            takes_writes=not report.reasons,
            hindrances=report.reasons,
        )
