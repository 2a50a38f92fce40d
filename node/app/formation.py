"""Groups the components with which the main process joins its cluster and keeps the drives' format current."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from node.app.core import ProcessCore
from node.cluster.layout.agreement import LayoutAgreement
from node.cluster.rpc.server import CallContext
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.bootstrap_rpc import ClusterHandshake, RpcFormatFileClient
from node.cluster.state.pools import LEVEL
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
        )
        self.agreement = LayoutAgreement(self.bootstrap)
        self.handshake = ClusterHandshake(settings.node, core.dispatcher, self.bootstrap, get_check)
        self.upgrade = UpgradeFinalizer(
            settings=settings,
            bootstrap=self.bootstrap,
            members=core.membership,
            drives=core.dispatcher,
            exchange_handshakes=self.shake_hands,
            clock=core.clock,
            log=get_logger("holdfast.upgrade"),
        )

    async def shake_hands(self, peer: str, deadline: float) -> tuple[str, ...]:
        return await self.handshake.exchange_handshakes(peer, self._peers, deadline=deadline)

    async def handle_request(self, context: CallContext, payload: bytes) -> bytes:
        return await self.handshake.handle_request(context.peer, payload, deadline=context.deadline)
