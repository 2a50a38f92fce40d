"""`ClusterBootstrap` and `UnfinalizedPools` of each node on in-memory drives, with direct calls instead of RPCs."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

from node.app.status.pools import current_rebalance_phase as change_of
from node.base.config.feature_levels import NEWEST, SCALE
from node.base.config.volumes import volume_list_hash
from node.base.errors import Unavailable
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.heartbeat_fields import CAPACITY, FREE, LEVEL, LISTED, REVISION
from node.cluster.state.lock_server import LOCKS_RECOVERING
from node.cluster.state.membership import PeerState, PeerStatus
from node.cluster.state.topology import Topology, build_topology
from node.cluster.state.unfinalized_pools import UnfinalizedPools
from tests.fakes.virtual_time import SeededRng
from tests.unit.cluster.state.bootstrap_cluster import BootstrapCluster, RecordingLog, SteppedClock

FIRST = "node{1...4}:9002/data/disk{1...2}"
GROWN = f"{FIRST} + node{{5...8}}:9002/data/disk{{1...2}}"


class PoolNode:
    """One run of a node. It also serves as its own membership view."""

    def __init__(self, world: PoolCluster, name: str, volumes: str) -> None:
        self.world, self.name = world, name
        self.level = NEWEST
        drives = BootstrapCluster(volumes)
        drives.content = world.drives.content
        self.settings = drives.settings(name)
        world.drives.seed += 1
        self.clock = SteppedClock()

        async def may_be_taken(path: str) -> bool:
            return path in world.drives.mounts

        self.forming = ClusterBootstrap(
            settings=self.settings,
            access=world.drives,
            clock=self.clock,
            rng=SeededRng(world.drives.seed),
            may_be_taken=may_be_taken,
            peer_feature_level=lambda _peer: SCALE,  # too old for a stored layout
            log=RecordingLog(),
        )
        self.pools = UnfinalizedPools(
            settings=self.settings,
            bootstrap=self.forming,
            access=world.drives,
            members=self,
            shake_hands=self.exchange_handshakes,
            topology_lock=self.alone,
            clock=self.clock,
            rng=SeededRng(world.drives.seed + 1000),
            log=RecordingLog(),
        )
        self.running = asyncio.ensure_future(self.forming.run())

    @property
    def cluster(self) -> ClusterLayout:
        assert self.forming.cluster is not None
        return self.forming.cluster

    @property
    def topology(self) -> Topology:
        return build_topology(self.settings, self.cluster)

    def local_heartbeat_value(self, name: str) -> int:
        return {
            LEVEL: self.level,
            LISTED: volume_list_hash(self.settings.volumes),
            REVISION: self.forming.stored_format_revision,
            CAPACITY: 1000,
            FREE: self.world.free_gib,
            LOCKS_RECOVERING: int(self.forming.cluster is None),
        }[name]

    def peer_state(self, peer: str) -> PeerState:
        known = self.world.nodes.get(peer)
        lives = known is not None and peer not in self.world.drives.offline
        names = (LEVEL, LISTED, REVISION, CAPACITY, FREE, LOCKS_RECOVERING)
        return PeerState(
            name=peer,
            status=PeerStatus.UP if lives else PeerStatus.DEAD,
            incarnation=1,
            rtt_s=0.0,
            lag_s=0.0,
            since_s=0.0,
            suspicion=0.0,
            versions={name: known.local_heartbeat_value(name) for name in names} if known else {},
        )

    def peer_states(self) -> tuple[PeerState, ...]:
        return tuple(self.peer_state(n) for n in self.settings.node_names if n != self.name)

    def online_peers(self) -> list[str]:
        return [peer.name for peer in self.peer_states() if peer.status is PeerStatus.UP]

    def is_unconfigured_node_online(self, node: str) -> bool:
        return node in self.world.nodes and node not in self.world.drives.offline

    async def exchange_handshakes(self, peer: str, deadline: float) -> tuple[str, ...]:
        other = self.world.nodes.get(peer)
        if other is None or peer in self.world.drives.offline:
            raise Unavailable("it is offline")
        if other.forming.cluster is not None:
            self.forming.merge_peer_format(other.cluster)
        if self.forming.cluster is not None:
            other.forming.merge_peer_format(self.cluster)
        return ()

    @contextlib.asynccontextmanager
    async def alone(self, _deadline: float) -> AsyncIterator[Callable[[], None]]:
        async with self.world.lock:
            yield lambda: None


class PoolCluster:
    def __init__(self) -> None:
        self.drives = BootstrapCluster(GROWN)
        self.nodes: dict[str, PoolNode] = {}
        self.lock = asyncio.Lock()
        self.free_gib = 900  # on the drives of each node

    def start(self, *numbers: int, volumes: str = GROWN) -> None:
        for number in numbers:
            name = f"node{number}:9002"
            if name in self.nodes:
                self.nodes[name].running.cancel()
            self.drives.offline.discard(name)
            self.nodes[name] = PoolNode(self, name, volumes)

    def stop(self, *numbers: int) -> None:
        for number in numbers:
            self.drives.offline.add(f"node{number}:9002")
            self.nodes[f"node{number}:9002"].running.cancel()

    def node(self, number: int) -> PoolNode:
        return self.nodes[f"node{number}:9002"]

    def online(self) -> list[PoolNode]:
        return [node for name, node in self.nodes.items() if name not in self.drives.offline]

    async def step(self) -> None:
        """Lets all nodes exchange handshakes, store their formats and advance any pool change."""
        for node in self.online():
            for other in self.online():
                if other is not node:
                    await node.exchange_handshakes(other.name, 1e9)
            await node.forming.write_format_to_local_drives()
        for _ in range(200):  # lets the waiting nodes poll
            await asyncio.sleep(0)
        for node in self.online():
            if node.forming.cluster is not None:
                await node.pools.run_once()

    async def until(self, change: str) -> None:
        """Steps until every node reports `change`, as named in `models.Pools`."""
        for _ in range(12):
            known = [node.forming.cluster for node in self.online()]
            if all(c is not None and change_of(c) == change for c in known):
                return
            await self.step()
        raise AssertionError([(node.name, node.forming.waiting_for) for node in self.online()])

    async def bootstrap(self) -> None:
        """Bootstraps the first pool and restarts its nodes with the second pool listed."""
        self.start(1, 2, 3, 4, volumes=FIRST)
        await asyncio.gather(*(node.running for node in self.online()))
        self.start(1, 2, 3, 4, 5, 6, 7, 8)
        await asyncio.gather(*(self.node(number).running for number in (1, 2, 3, 4)))

    async def close(self) -> None:
        for node in self.nodes.values():
            node.running.cancel()
