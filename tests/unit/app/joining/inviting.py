"""An Inviter behind a real peer port, whose layout is in memory."""

from __future__ import annotations

import time
from types import SimpleNamespace as Fake
from unittest import mock

from node.app.joining.inviter import Inviter
from node.app.joining.joiner import join_cluster
from node.base.config.sources import resolve_settings
from node.base.config.volumes import parse_volumes
from node.cluster.drives.format_file import ClusterLayout, new_format, new_pool
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.rpc.transport.grpc_transport import GrpcServer, GrpcTransport
from node.runtime.system.system_resources import SystemClock
from tests.servers.process import free_port


def make_layout(cluster_id: bytes = b"c" * 16) -> ClusterLayout:
    pool = new_pool(nodes=("local:9002",), drives_per_node=1, parity=0, drive_ids=(b"d" * 16,))
    cluster = new_format(cluster_id=cluster_id, pool=pool, durability="strict", created="")
    return derive_layout(cluster, parse_volumes("/data"))


class InvitingNode:
    def __init__(self, launch) -> None:
        self.cluster, self.settings = make_layout(), launch.settings
        self.error_after_change: Exception | None = None
        self.server = GrpcServer(lambda _, stream: self.inviter.serve(stream), bytes)
        machine = Fake(wire=GrpcTransport(), certificates=None)
        core = Fake(settings=self.settings, machine=machine, clock=SystemClock(), log=mock.Mock())
        formation = Fake(bootstrap=self, agreement=self)
        self.inviter = Inviter(core, formation, launch.values, self.server)
        self.address = f"127.0.0.1:{free_port()}"

    async def __aenter__(self) -> InvitingNode:
        await self.server.start("127.0.0.1", 0)
        return self

    async def __aexit__(self, *_error) -> None:
        await self.server.stop()

    async def change(self, edit, *, deadline):
        self.cluster = edit(edit(self.cluster))
        if self.error_after_change:
            raise self.error_after_change
        return self.cluster

    async def invite(self, seconds: int = 3600) -> str:
        return (await self.inviter.invite(self.address, int(time.time()) + seconds, deadline=0))[0]


async def join(token: str, *folders: str, **env: str) -> bool:
    env = {"HOLDFAST_PEER_LISTEN": f"127.0.0.1:{free_port()}", **env}
    return await join_cluster(resolve_settings({"join": token}, env, folders=folders), print)
