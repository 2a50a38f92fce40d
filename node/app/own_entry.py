"""Keeps a node consistent with its own entry in the stored layout (docs/decisions/0052).

The node stores its address and site there. It starts again if it turns out to have another id, or to be no member any
more. A former member runs no engine, so it neither serves nor deletes anything.
"""

from __future__ import annotations

import asyncio
import contextlib

from msgspec.structs import replace

from node.app.core import ProcessCore
from node.app.formation import ClusterFormation
from node.app.launch.prepare import Launch
from node.base.config.settings import Settings
from node.base.errors import HoldfastError
from node.base.limits import BOOTSTRAP_TIMEOUT_S
from node.cluster.drives.format_file import ClusterLayout, decode_format, encode_format
from node.cluster.drives.layout_edits import put_node
from node.cluster.drives.members import MemberState
from node.cluster.drives.startup_classification import DriveStartupState
from node.cluster.state import node_identity
from node.cluster.state.peer_directory import PeerDirectory

CHECK_INTERVAL_S = 2.0
_STORE_TIMEOUT_S = 10.0


class IdentityChanged(HoldfastError):
    """The node must start again with `settings`, whose id comes from `layout`."""

    def __init__(self, reason: str, settings: Settings, layout: ClusterLayout) -> None:
        super().__init__(reason)
        self.settings, self.layout = settings, layout


class OwnEntry:
    """Also passes layouts between the cluster bootstrap and the peer directory."""

    def __init__(
        self,
        core: ProcessCore,
        directory: PeerDirectory,
        formation: ClusterFormation,
        launch: Launch,
    ) -> None:
        self._core, self._directory, self._formation = core, directory, formation
        self._launch = launch
        # Otherwise the id is only the listed name, which a removed node may have had before.
        self._is_identified = bool(launch.layout or launch.seed)
        self._store_error = ""

    @property
    def has_left(self) -> bool:
        own = self._directory.own_entry
        return self._is_identified and own is not None and not own.is_member

    def start(self) -> None:
        directory, bootstrap = self._directory, self._formation.bootstrap
        directory.on_layout = self._on_layout
        bootstrap.add_format_listener(lambda cluster, _drives: directory.apply_format(cluster))
        self._formation.handshake.on_peer_format = self._on_peer_format
        launch, layout = self._launch, directory.layout
        if layout and (launch.seed or layout != launch.layout):
            self._on_layout(layout)
        self._core.spawn(self._run())

    def _on_peer_format(self, cluster: ClusterLayout) -> None:
        if self._formation.bootstrap.cluster is None and self._directory.may_lose_writes(cluster):
            return
        if cluster.has_layout and self._directory.cluster_id in ("", cluster.cluster_id):
            self._directory.apply_format(cluster)
        if not self._core.failure.done():
            self._formation.bootstrap.merge_peer_format(cluster)

    def _on_layout(self, layout: ClusterLayout) -> None:
        settings = self._core.settings
        resident = node_identity.find_member_at(layout, settings.configured_address)
        if self.has_left:
            self._restart_as(settings.node, layout, "this node is no longer a member")
        elif not self._is_identified and resident and resident != settings.node:
            self._restart_as(resident, layout, f"this is the address of node {resident}")
        else:
            self._is_identified |= settings.node in layout.nodes
            self._formation.bootstrap.merge_peer_format(layout)

    def _restart_as(self, node: str, layout: ClusterLayout, reason: str) -> None:
        settings = node_identity.assume_identity(self._core.settings, node, layout)
        self._core.fail(IdentityChanged(reason, settings, layout))

    async def _run(self) -> None:
        bootstrap = self._formation.bootstrap
        while True:
            await self._core.guard.pacer.sleep(CHECK_INTERVAL_S)
            if not any(drive.kind is DriveStartupState.OURS for drive in bootstrap.local):
                await self._identify_by_late_drives()
            if bootstrap.cluster and self._update_entry(bootstrap.cluster) is not bootstrap.cluster:
                await self._store_entry()

    async def _identify_by_late_drives(self) -> None:
        formats = await self._read_formats()
        settings, layout = node_identity.identify_node(self._core.settings, formats)
        if layout and settings.node != self._core.settings.node:
            raise IdentityChanged(f"the drives belong to node {settings.node}", settings, layout)

    def _update_entry(self, layout: ClusterLayout) -> ClusterLayout:
        settings = self._core.settings
        own = layout.nodes_by_id.get(settings.node)
        if own is None or not own.is_member:
            return layout
        site = node_identity.find_own_site(settings, own.site)
        wanted = replace(own, address=settings.configured_address or own.address, site=site)
        return layout if wanted == own else put_node(layout, wanted)

    async def _store_entry(self) -> None:
        core = self._core
        deadline = core.clock.monotonic() + _STORE_TIMEOUT_S
        try:
            await self._formation.agreement.change(self._update_entry, deadline=deadline)
        except HoldfastError as error:
            if str(error) != self._store_error:
                self._store_error = str(error)
                core.log.warning("node address and site not stored yet", reason=str(error))
        else:
            core.log.info("node address and site stored", address=core.peer_table.address)

    async def run_as_former_member(self) -> None:
        """Reports the remedy, and stores the layout, so that the node also knows this when no peer responds."""
        layout, own = self._directory.layout, self._directory.own_entry
        assert layout is not None and own is not None
        how = "declared lost and removed" if own.state is MemberState.LOST else "removed"
        remedy = (
            f"this node was {how} from the cluster: stop it. To use the machine again, check that "
            "`holdfast heal unreadable` lists nothing, empty its drives and add it with `holdfast node invite`. "
            "If the cluster needs their data, mount them at new paths on a member and run "
            "`holdfast drive accept NODE:PATH`"
        )
        if own.state is MemberState.LOST:
            remedy += (
                ". If the other nodes were restored from snapshots, only these drives have the later "
                "writes: first save them with `holdfast recover DRIVE... --to DIR`"
            )
        self._formation.bootstrap.waiting_for = (remedy,)
        self._core.log.warning("node is no longer a member", remedy=remedy)
        while True:
            for index, old in enumerate(await self._read_formats()):
                is_own = old and (old.cluster_id, old.node) == (layout.cluster_id, own.id)
                if old and is_own and old.revision < layout.revision:
                    new = replace(layout, drive_id=old.drive_id, node=old.node, drive=old.drive)
                    await self._write_format(index, new)
            await self._core.clock.sleep(CHECK_INTERVAL_S)

    async def _write_format(self, index: int, value: ClusterLayout) -> None:
        deadline = self._core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        with contextlib.suppress(HoldfastError):  # the next round tries again
            await self._formation.format_files.write(
                value.node, index, encode_format(value), deadline=deadline
            )

    async def _read_formats(self) -> list[ClusterLayout | None]:
        settings, files = self._core.settings, self._formation.format_files
        deadline = self._core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S

        async def read(index: int) -> ClusterLayout | None:
            try:
                return decode_format(await files.read(settings.node, index, deadline=deadline))
            except HoldfastError:
                return None

        return await asyncio.gather(*map(read, range(len(settings.local_drive_paths))))
