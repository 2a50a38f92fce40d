"""In-memory drives for tests of cluster bootstrap."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any

import msgspec

from node.base.config.feature_levels import LAYOUT, NEWEST
from node.base.config.options import Secret
from node.base.config.settings import Settings
from node.base.config.volumes import node_names, parse_volumes
from node.base.errors import DriveFailed, HoldfastError
from node.cluster.drives.format_file import ClusterLayout, LayoutEdit, decode_format
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.state.bootstrap import ClusterBootstrap
from tests.fakes.virtual_time import SeededRng

VOLUMES = "node{1...4}:9002/data/disk{1...4}"
WITHOUT_LAYOUT = LAYOUT - 1


class SteppedClock:
    """A clock whose `sleep` advances the time and returns immediately."""

    def __init__(self) -> None:
        self.time = 100.0
        self.sleeps = 0
        self._slept = asyncio.Event()

    async def wait_for_sleeps(self, times: int) -> None:
        """Waits until `sleep` has been called `times` times."""
        while self.sleeps < times:
            self._slept.clear()
            await self._slept.wait()

    def monotonic(self) -> float:
        return self.time

    def now(self) -> float:
        return 1_700_000_000.0

    async def sleep(self, seconds: float) -> None:
        self.time += seconds
        self.sleeps += 1
        self._slept.set()
        await asyncio.sleep(0)


class PowerOff(BaseException):
    """Simulates a power failure of the bootstrapping node."""


class RecordingLog:
    def __init__(self) -> None:
        self.lines: list[tuple[str, dict[str, Any]]] = []

    def info(self, event: str, **fields: Any) -> None:
        self.lines.append((event, fields))

    warning = info

    def awaited(self) -> list[list[str]]:
        """Returns the `awaited` field of each log line about waiting."""
        return [
            fields["awaited"]
            for event, fields in self.lines
            if event == "waiting for cluster bootstrap"
        ]


class BootstrapCluster:
    """The drives of a cluster. Nodes in `offline` are unreachable, and drives in `broken` raise their error."""

    def __init__(self, volumes: str = VOLUMES, level: int = NEWEST) -> None:
        self.volumes = parse_volumes(volumes)
        self.nodes = node_names(self.volumes)
        self.content: dict[tuple[str, int], bytes] = {}
        for node in self.nodes:
            for drive in range(sum(v.node == node for v in self.volumes)):
                self.content[node, drive] = b""
        self.levels = dict.fromkeys(self.nodes, level)  # as heartbeats report them
        self.offline: set[str] = set()
        self.broken: dict[tuple[str, int], HoldfastError] = {}
        self.mounts: set[str] = set()
        self.writes = 0
        self.writes_left: int | None = None  # writes until the power fails
        self.seed = 0
        self.has_majority = True
        self.on_write: Callable[[], None] = lambda: None

    async def read(self, node: str, drive: int, *, deadline: float) -> bytes:
        self._answer(node, drive)
        return self.content[node, drive]

    async def write(self, node: str, drive: int, data: bytes, *, deadline: float) -> None:
        self._answer(node, drive)
        held = self.content[node, drive]
        if held:
            old = msgspec.json.decode(held)
            new = msgspec.json.decode(data)
            if (old["cluster_id"], old["drive_id"]) != (new["cluster_id"], new["drive_id"]):
                raise DriveFailed("foreign", "formatted with other ids")
        if self.writes_left is not None:
            if self.writes_left == 0:
                raise PowerOff
            self.writes_left -= 1
        self.on_write()
        self.writes += 1
        self.content[node, drive] = data

    def _answer(self, node: str, drive: int) -> None:
        if node in self.offline:
            raise HoldfastError("connection refused")
        if (node, drive) in self.broken:
            raise self.broken[node, drive]

    def format(self, node: str, drive: int) -> ClusterLayout:
        return decode_format(self.content[node, drive])

    def settings(self, node: str, **changes: Any) -> Settings:
        return Settings(
            **{
                "volumes": self.volumes,
                "node": node,
                "root_user": "admin",
                "root_password": Secret("long-enough"),
                **changes,
            }
        )

    def node(
        self, node: str, access: Any = None, *, has_seed: bool = False, **changes: Any
    ) -> tuple[ClusterBootstrap, SteppedClock, RecordingLog]:
        self.seed += 1
        clock, log = SteppedClock(), RecordingLog()

        async def may_be_taken(path: str) -> bool:
            return path in self.mounts

        async def change_layout(edit: LayoutEdit, _deadline: float) -> None:
            if not self.has_majority:
                raise HoldfastError("no majority")
            old = bootstrap.cluster
            bootstrap.merge_peer_format(
                msgspec.structs.replace(edit(old), revision=old.revision + 1)
            )

        bootstrap = ClusterBootstrap(
            settings=self.settings(node, **changes),
            access=access or self,
            clock=clock,
            rng=SeededRng(self.seed),
            may_be_taken=may_be_taken,
            peer_feature_level=lambda peer: self.levels[peer],
            log=log,
            change_layout=change_layout,
            has_seed=has_seed,
        )
        return bootstrap, clock, log

    async def form(self) -> ClusterLayout:
        """Bootstraps all nodes and returns the first node's view of the cluster."""
        bootstraps = [self.node(name)[0] for name in self.nodes]
        clusters = await asyncio.gather(*(bootstrap.run() for bootstrap in bootstraps))
        assert all(cluster.pools == clusters[0].pools for cluster in clusters)
        return clusters[0]


def count_replacements(cluster: ClusterLayout) -> int:
    layout = cluster if cluster.has_layout else derive_layout(cluster, ())
    return sum(each.view for each in layout.sets)
