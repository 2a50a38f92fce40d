"""Runs the `pool` commands and `node replace` on a stored layout. Each checks its new nodes and makes one revision."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial

from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.base.config.feature_levels import LAYOUT
from node.base.config.volumes import Volume
from node.base.errors import ClientError, HoldfastError, Unavailable
from node.base.limits import BOOTSTRAP_TIMEOUT_S, POOLS_STEP_S
from node.cluster.drives.format_file import ClusterLayout, LayoutEdit
from node.cluster.drives.startup_classification import configured_drives
from node.cluster.layout import pools
from node.cluster.layout.assessment import DriveFacts, assess
from node.cluster.state import pool_checks
from node.cluster.state.format_files import MultiDriveFormatClient
from node.cluster.state.heartbeat_fields import LEVEL
from node.cluster.state.node_identity import find_member_at


class PoolCommands:
    """Has the commands of node.cluster.state.unfinalized_pools. Pools are numbered from 0."""

    def __init__(self, node: NodeStatusSource, exchange: StatusExchange) -> None:
        self._core, self._formation, self._exchange = node.core, node.formation, exchange

    @property
    def _layout(self) -> ClusterLayout:
        assert self._formation.bootstrap.cluster is not None
        return self._formation.bootstrap.cluster

    async def add(self, parity: int | None, *, deadline: float) -> None:
        settings = self._core.settings
        pool = pool_checks.build_next_pool(self._layout, settings.pools, parity, self._core.rng)
        volumes = [volume for volume in settings.volumes if volume.node in pool.nodes]
        await self._require_empty_nodes(pool.nodes)
        new_bytes = await self._measure_smallest_drive(volumes, deadline)
        new_bytes *= pool.geometry.k * len(pool.sets)
        # Drives that do not serve yet report only their size, so sizes are compared.
        reports = self._exchange.reports_of_online_nodes().values()
        drives = (d for r in reports for d in r.drives if d.total_bytes and not d.is_unmounted)
        sizes = {drive.drive_id: DriveFacts(capacity_bytes=drive.total_bytes) for drive in drives}
        if not (old_bytes := assess(self._layout, sizes).usable_bytes):
            raise _unknown_capacity_error("the cluster")
        fraction = new_bytes / (old_bytes + new_bytes)
        await self._commit(lambda old: pools.add_pool(old, pool, volumes, fraction), deadline)

    async def drain(self, number: int, *, force: bool, deadline: float) -> None:
        await self._exchange.refresh_stale_reports(deadline)
        facts = self._exchange.collect_drive_facts()
        await self._commit(lambda old: pools.drain_pool(old, facts, number, force=force), deadline)

    async def remove(self, number: int, *, deadline: float) -> None:
        facts = self._exchange.collect_drive_facts()
        await self._commit(lambda old: pools.remove_pool(old, facts, number), deadline)

    async def replace_node(self, old: str, new: str, *, deadline: float) -> None:
        settings, members, layout = self._core.settings, self._core.membership, self._layout
        if resident := find_member_at(layout, new):
            raise ClientError(
                f"{new} is the address of the member {resident}; "
                "a node that moved with its drives needs no replacement"
            )
        volumes = [volume for volume in settings.volumes if volume.node == new]
        is_online = old in (settings.node, *members.online_peers())
        pool_checks.require_replaceable(
            layout, old, new, is_listed=bool(volumes), is_old_online=is_online
        )
        await self._require_empty_nodes([new])
        await self._measure_smallest_drive(volumes, deadline)
        await self._commit(partial(pools.replace_node, old=old, volumes=volumes), deadline, [old])

    async def _commit(self, edit: LayoutEdit, deadline: float, lost: Collection[str] = ()) -> None:
        """Plans off the event loop, and again if another revision comes first."""

        def apply(newest: ClusterLayout) -> ClusterLayout:
            if newest.revision != planned.revision:
                raise _Outdated
            return planned

        while True:
            planned = await self._core.cpu.run(edit, self._layout)
            try:
                await self._formation.agreement.change(apply, deadline=deadline, lost=lost)
            except _Outdated:
                continue
            return

    async def _require_empty_nodes(self, nodes: Collection[str]) -> None:
        core = self._core
        if offline := [node for node in nodes if node not in core.membership.online_peers()]:
            raise Unavailable(f"{', '.join(offline)} must take part in this change: start it first")
        older = [n for n in nodes if core.membership.peer_heartbeat_value(n, LEVEL) < LAYOUT]
        pool_checks.refuse_older_nodes(LAYOUT, older)
        drives = [drive for drive in configured_drives(core.settings) if drive.node in nodes]
        found = await MultiDriveFormatClient(self._formation.format_files, core.clock).read(drives)
        for drive, contents in zip(drives, found, strict=True):
            where = f"drive {drive.drive + 1} of {drive.node}"
            if isinstance(contents, HoldfastError):
                raise ClientError(f"{where} does not respond ({contents})")
            if contents:
                raise ClientError(f"{where} already belongs to a cluster: use an empty drive")

    async def _measure_smallest_drive(self, volumes: Sequence[Volume], deadline: float) -> int:
        """Waits for the first check of these drives, and requires that their nodes list the same paths."""
        clock = self._core.clock
        until = min(deadline, clock.monotonic() + BOOTSTRAP_TIMEOUT_S)
        while True:
            await self._exchange.refresh_stale_reports(until, max_age_s=0.0)
            reports = self._exchange.reports_of_online_nodes()
            sizes = {(n, d.path): d.total_bytes for n in reports for d in reports[n].drives}
            pool_checks.refuse_other_volume_lists(
                sorted(reports.keys() & {v.node for v in volumes if (v.node, v.path) not in sizes})
            )
            size, node = min((sizes.get((v.node, v.path), 0), v.node) for v in volumes)
            if size:
                return size
            if clock.monotonic() >= until:
                raise _unknown_capacity_error(node)
            await clock.sleep(POOLS_STEP_S)


class _Outdated(Exception):
    """The layout has changed since the edit was planned."""


def _unknown_capacity_error(what: str) -> Unavailable:
    return Unavailable(f"the capacity of {what} is not known yet: try again in a few seconds")
