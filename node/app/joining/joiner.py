"""Redeems a join token on the new machine, before its node starts.

The steps are durable in this order: the claim on the new drives, the node in the cluster's layout, the secrets on the
new drives, and then the layout on them. Until the last one, a second run repeats the request under the same claim.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Sequence

from node.app.joining import protocol
from node.app.joining.addresses import choose_peer_address
from node.app.joining.admission import NEW_TOKEN
from node.app.joining.protocol import JoinRequest, JoinResponse, JoinToken
from node.app.joining.shared_settings import hash_settings, list_secret_variables
from node.app.launch.drive_files import DriveFiles
from node.app.launch.folders import (
    Folder,
    check_folders,
    create_missing_folders,
    inspect_folders,
    select_own_drives,
)
from node.app.launch.join_record import JoinRecord, read_join_record, store_join_record
from node.app.launch.prepare import build_provisional_settings, list_awaited_drives
from node.app.launch.secrets_file import FILE_NAMES
from node.base.config.options import Address
from node.base.config.settings import parse_setting_values
from node.base.config.sources import ResolvedSettings
from node.base.config.volumes import LOCAL_HOST
from node.base.errors import ConfigError, TargetFailed, Unavailable
from node.cluster.rpc.transport.grpc_transport import GrpcServer, GrpcTransport
from node.cluster.state.node_identity import choose_peer_listen
from node.runtime.interfaces import InboundPeerStream
from node.runtime.network.tls import CertificateStore


async def join_cluster(resolved: ResolvedSettings, report: Callable[[str], None]) -> bool:
    """Returns False if there was nothing to do. Raises ConfigError, or Unavailable if a second run may succeed."""
    token = protocol.decode_token(resolved.values["join"].text or "")
    if not (volumes := parse_setting_values(resolved, [])["volumes"]):
        return False  # the launch reports this
    if volumes[0].host != LOCAL_HOST:
        raise ConfigError("to join, name only this machine's folders, as in `holdfast serve /data`")
    folders = inspect_folders([volume.path for volume in volumes])
    if drives := select_own_drives(folders):
        _check_membership(drives, token)
        return False
    record = read_join_record(folders)
    is_admitted = record is not None and record.invitation == token.invitation.id
    if is_admitted or list_awaited_drives(resolved, folders):
        return False
    check_folders(folders)
    await _redeem(token, resolved, folders, record, report)
    return True


def _check_membership(drives: Sequence[Folder], token: JoinToken) -> None:
    for drive in drives:
        if drive.format and not drive.format.cluster_id.startswith(token.cluster):
            raise ConfigError(
                f"{drive.path} holds another Holdfast store and was left untouched: to join, name new or empty "
                "folders. To start that store, omit --join and HOLDFAST_JOIN"
            )


async def _redeem(
    token: JoinToken,
    resolved: ResolvedSettings,
    folders: Sequence[Folder],
    earlier: JoinRecord | None,
    report: Callable[[str], None],
) -> None:
    settings = build_provisional_settings(resolved, folders)
    certificates = CertificateStore(settings.tls) if settings.tls else None
    peer_tls = certificates if certificates and certificates.has_peer_tls else None
    if token.has_peer_tls != bool(peer_tls):
        raise ConfigError(
            "the cluster's nodes use mutual TLS: set HOLDFAST_TLS_CERTIFICATE, HOLDFAST_TLS_KEY and HOLDFAST_TLS_CA"
            if token.has_peer_tls
            else "the cluster's nodes do not use mutual TLS: unset HOLDFAST_TLS_CA"
        )
    try:
        address = choose_peer_address(settings.configured_address, settings, peer_tls)
    except ValueError as error:
        raise ConfigError(f"{error}: use --node HOST:PORT") from error
    request = JoinRequest(
        claim=earlier.claim if earlier else secrets.token_bytes(protocol.CLAIM_BYTES),
        address=address,
        feature_level=settings.feature_level,
        settings=hash_settings(resolved.values),
    )
    create_missing_folders(folders)
    store_join_record(folders, JoinRecord(request.claim))
    try:
        listen = choose_peer_listen(settings, address)
        response = await _request_admission(token, request, listen, peer_tls)
    except ConfigError:
        store_join_record(folders, earlier)
        raise
    files = DriveFiles(secrets=response.secrets, has_spare=len(folders) == 1)
    report(_describe_stored_secrets(files, folders))
    if errors := files.restore_all([folder.path for folder in folders])[1]:
        raise ConfigError("\n".join([*errors, "Correct this, and run the command again"]))
    store_join_record(folders, JoinRecord(request.claim, token.invitation.id, response.format))


def _describe_stored_secrets(files: DriveFiles, folders: Sequence[Folder]) -> str:
    if not (variables := list_secret_variables(files.secrets)):
        return "the join stores no secret on this node's drives"
    names = FILE_NAMES if files.has_spare else FILE_NAMES[:1]
    paths = [f"{folder.path}/{name}" for folder in folders for name in names]
    return (
        f"the join stores {', '.join(variables)} in plain text in {', '.join(paths)}. "
        "A stolen drive reveals them (docs/operate/secrets.md)"
    )


async def _request_admission(
    token: JoinToken, request: JoinRequest, listen: Address, peer_tls: CertificateStore | None
) -> JoinResponse:
    """Raises ConfigError only if this request has not added the node, and otherwise Unavailable."""
    invitation = token.invitation

    async def respond_to_probe(kind: str, stream: InboundPeerStream) -> None:
        if kind == protocol.JOIN_STREAM:
            await protocol.respond_to_probe(stream, invitation, request.claim)

    def refuse_heartbeat(_beat: bytes) -> bytes:
        raise Unavailable("the node is joining")

    server, sent = (
        GrpcServer(respond_to_probe, refuse_heartbeat, peer_tls),
        invitation.seal(request),
    )
    try:
        await server.start(*listen, None)
        wire = GrpcTransport(peer_tls)
        received = await protocol.exchange(wire, token.address, sent, protocol.JOIN_TIMEOUT_S)
    except OSError as error:
        raise ConfigError(
            f"the peer port {listen[1]} cannot be opened ({error}): choose another with --node HOST:PORT"
        ) from error
    except TargetFailed as error:
        raise Unavailable(
            f"no response from {token.address} ({error}). Check that its node is running and its firewall allows "
            "that port. If a single node's address is wrong, run `holdfast node invite --address HOST:PORT` there"
        ) from error
    finally:
        await server.stop()
    if (response := invitation.unseal(JoinResponse, received, sent)) is None:
        raise Unavailable(
            f"{token.address} does not know this token. If the cluster's secrets have changed, {NEW_TOKEN}"
        )
    if response.refusal:
        raise (Unavailable if response.is_temporary else ConfigError)(response.refusal)
    return response
