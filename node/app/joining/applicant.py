"""Joins a cluster without a token, for a node that has its volume list and secrets (HOLDFAST_JOIN_POOL).

Those secrets are all that an invitation is derived from, so the node invites itself. It stores nothing until it is a
member. From then on it is like any listed node: on empty drives, it is recognized by its address and rebuilt.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools

from node.app.core import ProcessCore
from node.app.joining import protocol, shared_settings
from node.app.joining.protocol import Invitation, JoinRequest, JoinResponse
from node.base.errors import HoldfastError, Unavailable
from node.cluster.drives.format_file import ClusterLayout, decode_format
from node.cluster.drives.startup_classification import DriveStartupState
from node.cluster.rpc.auth import NONCE_BYTES
from node.cluster.rpc.probes import send_probe
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.node_identity import find_member_at, find_own_site
from node.cluster.state.peer_directory import PeerDirectory
from node.runtime.interfaces import InboundPeerStream

RETRY_S = 2.0
_VALID_S = 900  # allows for clocks that differ


class Applicant:
    def __init__(
        self,
        core: ProcessCore,
        bootstrap: ClusterBootstrap,
        directory: PeerDirectory,
        values: shared_settings.Values,
    ) -> None:
        self._core, self._bootstrap, self._directory = core, bootstrap, directory
        self._values = values
        self._pending: tuple[Invitation, bytes] | None = None  # with the claim

    @property
    def is_applying(self) -> bool:
        return self._pending is not None

    async def run(self) -> None:
        """Asks the pool's nodes in turn, once all drives are there, so that they are planned with together."""
        core, bootstrap, logged = self._core, self._bootstrap, dict[str, str]()
        for address in itertools.cycle(core.settings.admitting_nodes):
            await core.clock.sleep(RETRY_S)
            if bootstrap.cluster is not None:
                return
            if {drive.kind for drive in bootstrap.local} != {DriveStartupState.EMPTY}:
                continue
            try:
                self._directory.apply_format(await self._apply(address))
            except (HoldfastError, TimeoutError) as error:
                if logged.get(address) != (reason := str(error) or "no response"):
                    logged[address] = reason
                    core.log.warning("join failed; retrying", peer=address, reason=reason)

    async def serve(self, stream: InboundPeerStream) -> None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(protocol.PROBE_TIMEOUT_S):
                if self._pending is not None:
                    await protocol.respond_to_probe(stream, *self._pending)

    async def _apply(self, address: str) -> ClusterLayout:
        """Returns a layout that has a member at this node's address."""
        core, settings, layout = self._core, self._core.settings, await self._fetch_layout(address)
        if find_member_at(layout, settings.configured_address):
            return layout
        assert settings.cluster_secret is not None
        invitation = protocol.derive_invitation(
            protocol.generate_invitation_id(int(core.clock.now()) + _VALID_S),
            layout.cluster_id,
            settings.cluster_secret.value,
            settings.root_password.value,
        )
        request = JoinRequest(
            claim=core.rng.bytes(protocol.CLAIM_BYTES),
            address=settings.configured_address,
            feature_level=settings.feature_level,
            settings=shared_settings.hash_settings(self._values),
            site=find_own_site(settings, ""),
        )
        self._pending, sent = (invitation, request.claim), invitation.seal(request)
        try:
            wire = core.machine.wire
            received = await protocol.exchange(wire, address, sent, protocol.JOIN_TIMEOUT_S)
        finally:
            self._pending = None
        if (response := invitation.unseal(JoinResponse, received, sent)) is None:
            raise Unavailable("it has another root password or cluster secret")
        if response.refusal:
            raise Unavailable(response.refusal)
        return decode_format(response.format)

    async def _fetch_layout(self, address: str) -> ClusterLayout:
        core = self._core
        probe = pb.Probe(nonce=core.rng.bytes(NONCE_BYTES))
        async with asyncio.timeout(protocol.PROBE_TIMEOUT_S):
            reply = await send_probe(core.machine.wire, core.inbound.me.keys, address, probe)
        if not reply.layout:
            raise Unavailable("its cluster is still forming, or needs `holdfast upgrade finalize`")
        return decode_format(reply.layout)
