"""Issues join tokens, and admits the machines that present them on the peer port."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
from functools import partial

from msgspec.structs import replace

from node.app.core import NodeNotReady, ProcessCore
from node.app.formation import ClusterFormation
from node.app.joining import protocol, shared_settings
from node.app.joining.addresses import choose_peer_address
from node.app.joining.admission import admit_node, find_joining_node
from node.app.joining.protocol import Invitation, JoinRequest, JoinResponse, Probe, ProbeResponse
from node.app.launch.secrets_file import PASSWORD_KEK
from node.app.machine import PeerListener
from node.app.takeover_drives import is_takeover_running
from node.base.config.declarations import BY_NAME
from node.base.config.feature_levels import OLDEST, PIECE_CHECKSUMS
from node.base.config.minio_names import MINIO_DEFAULT
from node.base.config.options import Address
from node.base.config.settings import SINGLE_NODE_PEER_LISTEN, Settings
from node.base.config.volumes import LOCAL_HOST
from node.base.errors import ClientError, TargetFailed, Unavailable
from node.base.model.operation_pairs import Operation, State, require_allowed
from node.cluster.drives.format_file import ClusterLayout, StepState, encode_format
from node.cluster.drives.layout_edits import put_node
from node.cluster.state.node_identity import choose_peer_listen
from node.runtime.interfaces import InboundPeerStream

_MIN_SECRET_CHARACTERS, _MIN_DISTINCT_PAIRS = 24, 18


class Inviter:
    def __init__(
        self,
        core: ProcessCore,
        formation: ClusterFormation,
        values: shared_settings.Values,
        peer_server: PeerListener,
    ) -> None:
        self._core, self._formation, self._values = core, formation, values
        self._peer_server = peer_server
        self._listening: Address | None = core.settings.peer_listen
        self._moving = asyncio.Lock()

    def list_required_settings(self) -> list[str]:
        names = shared_settings.list_required_settings(self._values)
        return [BY_NAME[name].env_variable for name in names]

    async def invite(self, address: str, expires_s: int, *, deadline: float) -> tuple[str, str]:
        """Returns a token and the address in it. Raises ClientError or Unavailable."""
        settings, layout = self._core.settings, self._require_layout()
        current = settings.configured_address or layout.nodes_by_id[settings.node].address
        is_alone = len(layout.nodes) == 1
        if problem := describe_unsafe_secrets(settings, is_alone=is_alone):
            raise ClientError(problem)
        await self._refuse_during_takeover(layout)
        has_peer_tls = bool(settings.tls and settings.tls.ca)
        if is_alone and not settings.configured_address:
            known = "" if current.startswith(f"{LOCAL_HOST}:") else current
            async with self._moving:
                current = await self._open_peer_port(address or known, has_peer_tls, deadline)
        elif address not in ("", current):
            raise ClientError(f"this node already has the address {current}: omit --address")
        invitation = self._derive_invitation(protocol.generate_invitation_id(expires_s), layout)
        cluster = layout.cluster_id[: protocol.CLUSTER_PREFIX]
        token = protocol.JoinToken(invitation, cluster, current, has_peer_tls)
        return protocol.encode_token(token), current

    async def _refuse_during_takeover(self, layout: ClusterLayout) -> None:
        if await is_takeover_running(self._core, layout):
            require_allowed(Operation.JOIN, State.TAKEOVER)

    async def _open_peer_port(self, given: str, has_tls: bool, deadline: float) -> str:
        """Listens first, so that the layout never names a port that would keep the node from starting."""
        core, settings = self._core, self._core.settings
        if self._values["peer_listen"].origin.startswith("default"):  # it follows the address
            settings = dataclasses.replace(settings, peer_listen=SINGLE_NODE_PEER_LISTEN)
        try:
            certificates = core.machine.certificates if has_tls else None
            address = choose_peer_address(given, settings, certificates)
            if (listen := choose_peer_listen(settings, address)) != self._listening:
                self._listening = None
                await self._peer_server.move(*listen)
                self._listening = listen
        except (ValueError, OSError) as error:
            raise ClientError(
                f"the peer port cannot be opened ({error}): use --address HOST:PORT"
            ) from error

        def store_address(layout: ClusterLayout) -> ClusterLayout:
            return put_node(layout, replace(layout.nodes_by_id[settings.node], address=address))

        await self._formation.agreement.change(store_address, deadline=deadline)
        core.log.info("peer port opened", address=address)
        return address

    def _require_layout(self) -> ClusterLayout:
        if (layout := self._formation.bootstrap.cluster) is None:
            raise NodeNotReady("the node is waiting for its cluster")
        if not layout.has_layout:
            require_allowed(Operation.JOIN, State.UNFINALIZED_UPGRADE)
        return layout

    def _derive_invitation(self, invitation_id: bytes, layout: ClusterLayout) -> Invitation:
        """A new root password or cluster secret revokes all tokens."""
        settings = self._core.settings
        assert settings.cluster_secret is not None
        secrets = settings.cluster_secret.value, settings.root_password.value
        return protocol.derive_invitation(invitation_id, layout.cluster_id, *secrets)

    async def serve(self, stream: InboundPeerStream) -> None:
        """Handles one request. A caller without a token gets nothing with which to test guesses of a secret."""
        sealed = b""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(protocol.PROBE_TIMEOUT_S):
                sealed = await stream.receive() or b""
        if self._core.settings.cluster_secret is None:
            return
        invitation = self._derive_invitation(sealed[: protocol.ID_BYTES], self._require_layout())
        if (request := invitation.unseal(JoinRequest, sealed)) is None:
            return
        try:
            response = await self._admit(invitation, request, stream)
        except (ClientError, Unavailable) as error:
            reason = str(error) or type(error).__name__
            self._core.log.warning("join refused", address=request.address, reason=reason)
            response = JoinResponse(refusal=reason, is_temporary=isinstance(error, Unavailable))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(protocol.PROBE_TIMEOUT_S):
                await stream.send(invitation.seal(response, sealed))

    async def _admit(
        self, invitation: Invitation, request: JoinRequest, stream: InboundPeerStream
    ) -> JoinResponse:
        core, settings, layout = self._core, self._core.settings, self._require_layout()
        deadline = core.clock.monotonic() + protocol.ADMISSION_TIMEOUT_S
        pool = layout.nodes_by_id[settings.node].pool
        edit = partial(
            admit_node, invitation=invitation, request=request, now_s=core.clock.now(), pool=pool
        )
        edit(layout)  # a used or expired token must not get to compare secrets, or to send a probe
        problems = shared_settings.list_conflicts(self._values, layout.durability, request.settings)
        is_final = layout.piece_checksums is not StepState.OFF  # also if this node is held below it
        level = max(settings.feature_level, PIECE_CHECKSUMS if is_final else OLDEST)
        if request.feature_level < level:
            problems.append(
                f"this machine has feature level {request.feature_level}, but the cluster needs "
                f"{level}: install the cluster's version, and unset HOLDFAST_FEATURE_LEVEL"
            )
        if problems:
            raise ClientError("\n".join(problems))
        await self._refuse_during_takeover(layout)  # 0.3.0 issued tokens during one
        await self._probe(invitation, request)
        stream.mark_authenticated()  # only the probe shows that the request is no replay
        layout = await self._formation.agreement.change(edit, deadline=deadline)
        if (node := find_joining_node(layout, request.claim)) is None:
            raise ClientError("the node was removed while it was joining")
        core.log.info("node joined", peer=node.id, address=node.address)
        secrets = shared_settings.select_inheritance(self._values, request.settings)
        if settings.retired_keks and "cluster_secret" in secrets:
            secrets[PASSWORD_KEK] = settings.retired_keks[0].hex()
        return JoinResponse(format=encode_format(replace(layout, node=node.id)), secrets=secrets)

    async def _probe(self, invitation: Invitation, request: JoinRequest) -> None:
        wire, probe = self._core.machine.wire, invitation.seal(Probe())
        try:
            sealed = await protocol.exchange(wire, request.address, probe, protocol.PROBE_TIMEOUT_S)
            if invitation.unseal(ProbeResponse, sealed, probe) != ProbeResponse(request.claim):
                raise TargetFailed("another node responded")
        except TargetFailed as error:
            raise ClientError(
                f"the cluster cannot reach this machine at {request.address} ({error}): open that port in the "
                "firewall, or give a reachable address with --node HOST:PORT. With TLS, the certificate must list it"
            ) from error


def describe_unsafe_secrets(settings: Settings, *, is_alone: bool) -> str:
    """Returns why the node must not invite others, with the remedy, or ""."""
    password, previous = settings.root_password, settings.previous_cluster_secret
    if settings.cluster_secret is None:
        return (
            "there is no cluster secret, so nodes would authenticate with the root password: run `holdfast "
            f"secrets separate {'FOLDER...' if is_alone else '--env-file FILE'}`, and follow its steps"
        )
    if password.value == MINIO_DEFAULT:
        return (
            f"everybody knows the root password {MINIO_DEFAULT}: set HOLDFAST_ROOT_USER and "
            "HOLDFAST_ROOT_PASSWORD (or MinIO's variables) to new values, and restart"
        )
    if not is_alone:  # its peer port is already open
        return ""
    if settings.cluster_secret == password or _is_guessable(settings.cluster_secret.value):
        return (
            "the cluster secret is too easy to guess for an open peer port: move its value to "
            "HOLDFAST_CLUSTER_SECRET_PREVIOUS, set HOLDFAST_CLUSTER_SECRET to the output of "
            "`openssl rand -hex 32`, and restart"
        )
    if previous and (previous == password or _is_guessable(previous.value)):
        return (
            "the peer port would also accept the previous cluster secret: once `holdfast status --check` passes, "
            "unset HOLDFAST_CLUSTER_SECRET_PREVIOUS, and restart"
        )
    return ""


def _is_guessable(secret: str) -> bool:
    """Detects only short and repetitive secrets."""
    pairs = {secret[at : at + 2] for at in range(len(secret))}
    return len(secret) < _MIN_SECRET_CHARACTERS or len(pairs) < _MIN_DISTINCT_PAIRS
