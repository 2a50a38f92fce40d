"""Groups the components with which the main process joins its cluster and keeps the drives' format current."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from node.app.core import ProcessCore
from node.app.local_drives import LocalDrives
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.layout.vote_files import VoteFiles
from node.cluster.rpc.methods import RpcMethod
from node.cluster.rpc.server import CallContext
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.bootstrap_rpc import ClusterHandshake, RpcFormatFileClient
from node.cluster.state.copy_check import Origin
from node.cluster.state.heartbeat_fields import LEVEL, REVISION
from node.cluster.state.rollback_check import RollbackCheck
from node.cluster.state.upgrade import UpgradeFinalizer
from node.runtime.observe.log import get_logger


class ClusterFormation:
    """Holds the cluster bootstrap, the handshake with peers and the finalization of upgrades."""

    def __init__(
        self,
        core: ProcessCore,
        get_check: Callable[[], RollbackCheck | None],
        prepare_drive: Callable[[str], Awaitable[str]],
        *,
        has_seed: bool,
        origin: Origin,
    ) -> None:
        self._peers = core.peers
        settings, machine = core.settings, core.machine
        self.format_files = RpcFormatFileClient(settings.node, core.dispatcher, core.peers)
        self.bootstrap = ClusterBootstrap(
            settings=settings,
            access=self.format_files,
            clock=core.clock,
            rng=core.rng,
            may_be_taken=lambda path: machine.files.run(machine.may_be_taken, path),
            peer_feature_level=lambda peer: core.membership.peer_heartbeat_value(peer, LEVEL),
            log=get_logger("holdfast.forming"),
            prepare_drive=prepare_drive,
            change_layout=lambda edit, deadline: self.agreement.change(edit, deadline=deadline),
            set_path_open=core.set_drive_path_open,
            has_seed=has_seed,
            origin=origin,
        )
        self.bootstrap.finder.copies.list_peers_at_revision = lambda revision: {
            peer
            for peer in core.membership.online_peers()
            if core.membership.peer_state(peer).versions.get(REVISION) == revision
        }
        self.agreement = LayoutAgreement(
            me=settings.node,
            formats=self.bootstrap,
            files=VoteFiles(self._list_vote_drives, core.dispatcher.request_by_drive_index),
            online_peers=core.membership.online_peers,
            call_peer=lambda peer, payload, deadline: core.peers.call(
                peer, RpcMethod.LAYOUT, payload, deadline=deadline
            ),
            derive_layout=lambda cluster: derive_layout(cluster, settings.volumes),
            clock=core.clock,
            rng=core.rng,
            log=get_logger("holdfast.layout"),
        )
        self.bootstrap.add_format_listener(lambda *_: self.agreement.wake())
        self.handshake = ClusterHandshake(settings.node, core.dispatcher, self.bootstrap, get_check)
        self.drives = LocalDrives(core, self.bootstrap)
        self.upgrade = UpgradeFinalizer(
            settings=settings,
            bootstrap=self.bootstrap,
            members=core.membership,
            drives=core.dispatcher,
            exchange_handshakes=self.shake_hands,
            choose_first_layout=self.agreement.choose_first_layout,
            change_layout=lambda edit, deadline: self.agreement.change(edit, deadline=deadline),
            clock=core.clock,
            log=get_logger("holdfast.upgrade"),
        )
        self.bootstrap.add_format_listener(lambda found, _: core.refuse_callers_too_old_for(found))
        core.membership.find_peer_refusal = self.upgrade.find_peer_refusal

    def _list_vote_drives(self) -> dict[str, int]:
        return {f.format.drive_id: f.drive for f in self.bootstrap.local if f.format}

    async def handle_layout_request(self, context: CallContext, payload: bytes) -> bytes:
        return await self.agreement.handle_request(payload, deadline=context.deadline)

    async def shake_hands(self, peer: str, deadline: float) -> tuple[str, ...]:
        return await self.handshake.exchange_handshakes(peer, self._peers, deadline=deadline)

    async def handle_request(self, context: CallContext, payload: bytes) -> bytes:
        return await self.handshake.handle_request(context.peer, payload, deadline=context.deadline)
