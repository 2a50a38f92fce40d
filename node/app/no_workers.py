"""Replaces the WorkerSupervisor in a node whose main process serves the clients and peers itself."""

from __future__ import annotations

import asyncio

from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.app.machine import App, PeerListener
from node.app.siblings import Siblings
from node.cluster.state.peer_directory import PeerTable


class NoWorkers:
    """Opens the S3 port in this process. There are no workers to notify."""

    are_workers_starting = False

    def __init__(self, core: ProcessCore, s3: App, peer_server: PeerListener) -> None:
        self._core, self._s3, self._peer_server = core, s3, peer_server
        self.siblings = Siblings()
        core.metrics.process.set_worker_count(1)

    async def listen(self, host: str, port: int) -> None:
        self._core.membership.data_ports = (self._peer_server.data_port,)
        await self._core.serve_http(self._s3, (host, port))

    def start(self) -> None: ...
    async def stop(self, grace_s: float) -> None: ...
    def attach(self, engine: NodeEngine) -> None: ...
    def forward_peers(self, table: PeerTable) -> None: ...
    def forward_heartbeat(self, peer: str, beat: bytes, rtt_s: float) -> None: ...

    def announce_event_filters(self, filters: bytes) -> asyncio.Future[bool]:
        applied: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        applied.set_result(True)
        return applied

    def memory_used_bytes(self) -> int:
        return 0
