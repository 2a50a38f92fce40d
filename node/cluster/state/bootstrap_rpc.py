"""Sends cluster bootstrap requests (format.json reads and writes, handshakes) to local and remote drives.

The handler accepts only harmless requests. A peer may read any format, but may write one only to the drive that it
is meant for, never for another cluster, and never to an empty drive of a formed cluster, which only the drive's own
node may enroll.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

import msgspec

from node.base.errors import ClientError, DriveFailed, TargetFailed
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.format_file import ClusterLayout, FormatError, decode_format, encode_format
from node.cluster.rpc.client import PeerClient
from node.cluster.rpc.methods import RpcMethod
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.rollback_check import INCOMPATIBLE, RollbackCheck, WatermarkMessage
from node.cluster.state.topology import (
    ClusterFingerprint,
    build_fingerprint,
    describe_fingerprint_mismatches,
)


class ReadFormatRequest(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Reads a drive's format. The response is an encoded drive reply: Blob or Failed."""

    drive: int


class WriteFormatRequest(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Writes a drive's format. The response is an encoded drive reply: Done or Failed."""

    drive: int
    data: bytes


class HandshakeMessage(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """The handshake request and response. `fingerprint` is None while the sender knows no cluster."""

    fingerprint: ClusterFingerprint | None
    format: bytes = b""


_DIVERGED = (
    "its layout differs from this node's since revision {revision}, as after a restore of old "
    "drives or a mistaken --lost. Compare `holdfast layout` on both, stop the nodes with the wrong "
    "one, and start them with empty drives. Keep their old drives until all objects are healthy"
)
_UNCONFIRMED = (
    "it has moved data while this node was away; waiting up to a minute for others to confirm that"
)

_encoder = msgspec.msgpack.Encoder()
_request_decoder = msgspec.msgpack.Decoder(
    ReadFormatRequest | WriteFormatRequest | HandshakeMessage | WatermarkMessage
)
_handshake_decoder = msgspec.msgpack.Decoder(HandshakeMessage)


class RpcFormatFileClient:
    """Reads and writes format.json on a local drive, or on a peer's drive by RPC."""

    def __init__(self, me: str, dispatcher: DriveDispatcher, peers: PeerClient) -> None:
        self._me = me
        self._dispatcher = dispatcher
        self._peers = peers

    async def read(self, node: str, drive: int, *, deadline: float) -> bytes:
        if node == self._me:
            reply = await self._dispatcher.request_by_drive_index(
                drive, drive_ops.FormatRead(), deadline=deadline
            )
        else:
            reply = await self._call_peer(node, ReadFormatRequest(drive), deadline)
        if not isinstance(reply, drive_ops.FileContents):
            raise TargetFailed(f"{node} responded to a format request with {type(reply).__name__}")
        return reply.data

    async def write(self, node: str, drive: int, data: bytes, *, deadline: float) -> None:
        if node == self._me:
            await self._dispatcher.request_by_drive_index(
                drive, drive_ops.FormatWrite(data), deadline=deadline
            )
        else:
            await self._call_peer(node, WriteFormatRequest(drive, data), deadline)

    async def reset(self, drive: int, old_id: bytes, data: bytes, *, deadline: float) -> None:
        op = drive_ops.ResetContents(old_id, data)
        await self._dispatcher.request_by_drive_index(drive, op, deadline=deadline)

    async def _call_peer(
        self, node: str, request: ReadFormatRequest | WriteFormatRequest, deadline: float
    ) -> drive_ops.Reply:
        payload = _encoder.encode(request)
        data = await self._peers.call(node, RpcMethod.FORMING, payload, deadline=deadline)
        try:
            reply = drive_ops.decode_reply(data)
        except msgspec.MsgspecError as error:
            raise TargetFailed(f"{node} sent an invalid response: {error}") from error
        if isinstance(reply, drive_ops.Failed):
            raise DriveFailed(reply.fault, reply.detail)
        return reply


class ClusterHandshake:
    """Checks that each peer belongs to the same cluster, and serves the peers' bootstrap requests."""

    def __init__(
        self,
        me: str,
        dispatcher: DriveDispatcher,
        bootstrap: ClusterBootstrap,
        rollback_check: Callable[[], RollbackCheck | None] = lambda: None,
    ) -> None:
        self._me = me
        self._dispatcher = dispatcher
        self._bootstrap = bootstrap
        self._rollback_check = rollback_check  # set once the cluster is known
        self.on_peer_format: Callable[[ClusterLayout], None] = bootstrap.merge_peer_format
        self._differences: dict[str, tuple[str, ...]] = {}
        self._own: tuple[ClusterLayout, HandshakeMessage] | None = None  # costly to encode
        # The last pair compared, by peer: (own, peer's).
        self._met: dict[str, tuple[ClusterLayout, HandshakeMessage]] = {}

    def incompatible_peers(self) -> dict[str, tuple[str, ...]]:
        """Returns the incompatible peers, with reasons. This node is not ready while there are any."""
        return {peer: found for peer, found in self._differences.items() if found}

    def forget_offline_peers(self, online: Collection[str]) -> None:
        """Makes this node ready again once an incompatible peer is stopped."""
        for peer in self._differences.keys() - online:
            del self._differences[peer]
            self._met.pop(peer, None)

    async def exchange_handshakes(
        self, peer: str, peers: PeerClient, *, deadline: float
    ) -> tuple[str, ...]:
        """Compares with a peer on each connect, learns of its drive replacements and returns the differences."""
        mine = _encoder.encode(self._build_handshake())
        data = await peers.call(peer, RpcMethod.FORMING, mine, deadline=deadline)
        try:
            self._process_peer_handshake(peer, _handshake_decoder.decode(data))
        except msgspec.MsgspecError as error:
            raise TargetFailed(f"{peer} sent an invalid response: {error}") from error
        return self._differences.get(peer, ())

    async def handle_request(self, peer: str, payload: bytes, *, deadline: float) -> bytes:
        try:
            request = _request_decoder.decode(payload)
        except msgspec.MsgspecError as error:
            raise ClientError(f"invalid bootstrap request: {error}") from error
        if isinstance(request, WatermarkMessage):
            if self._differences.get(peer):
                raise ClientError(INCOMPATIBLE)
            if rollback_check := self._rollback_check():
                return _encoder.encode(rollback_check.handle_peer_watermarks(peer, request))
            return _encoder.encode(WatermarkMessage((), ready=False))
        if isinstance(request, HandshakeMessage):
            self._process_peer_handshake(peer, request)
            return _encoder.encode(self._build_handshake())
        op: drive_ops.FormatRead | drive_ops.FormatWrite = drive_ops.FormatRead()
        if isinstance(request, WriteFormatRequest):
            refusal = self._reason_to_refuse_format_write(request)
            if refusal:
                return drive_ops.encode(drive_ops.Failed(DriveFault.BAD_REQUEST, refusal))
            op = drive_ops.FormatWrite(request.data)
        if not 0 <= request.drive < self._bootstrap.local_drive_count:
            return drive_ops.encode(
                drive_ops.Failed(DriveFault.BAD_REQUEST, "this node lists fewer drives")
            )
        try:
            return drive_ops.encode(
                await self._dispatcher.request_by_drive_index(request.drive, op, deadline=deadline)
            )
        except DriveFailed as error:
            return drive_ops.encode(drive_ops.Failed(error.fault, error.detail))

    def _build_handshake(self) -> HandshakeMessage:
        cluster = self._bootstrap.cluster
        if cluster is None:
            return HandshakeMessage(None)
        if self._own is None or self._own[0] is not cluster:
            hello = HandshakeMessage(build_fingerprint(cluster, self._me), encode_format(cluster))
            self._own = cluster, hello
        return self._own[1]

    def _process_peer_handshake(self, peer: str, hello: HandshakeMessage) -> None:
        cluster = self._bootstrap.cluster
        if hello.fingerprint is None:
            return
        if cluster is not None:
            mine_before, theirs_before = self._met.get(peer, (None, None))
            if mine_before is cluster and theirs_before == hello:
                return  # unchanged
            self._met[peer] = (cluster, hello)
        mine = hello.fingerprint if cluster is None else build_fingerprint(cluster, self._me)
        found = describe_fingerprint_mismatches(mine, hello.fingerprint)
        self._differences[peer] = tuple(found)
        if not found:
            try:
                theirs = decode_format(hello.format)
                if cluster and self._bootstrap.refuses_peer_format(theirs, peer):
                    del self._met[peer]  # the result also depends on the other peers
                    revision = cluster.find_divergence(theirs) or cluster.revision + 1
                    raise FormatError(_DIVERGED.format(revision=revision))
                if cluster and self._bootstrap.finder.copies.awaits_confirmation(
                    cluster, theirs, peer
                ):
                    del self._met[peer]
                    raise FormatError(_UNCONFIRMED)
                self.on_peer_format(theirs)
            except FormatError as error:
                self._differences[peer] = (f"{peer}: {error}",)

    def _reason_to_refuse_format_write(self, request: WriteFormatRequest) -> str:
        """Returns why a peer may not write this format, or "" if it may."""
        try:
            written = decode_format(request.data)
        except FormatError as error:
            return str(error)
        if (written.node, written.drive) != (self._me, request.drive):
            return f"the format is for drive {written.drive + 1} of {written.node}"
        known: ClusterLayout | None = self._bootstrap.cluster or self._bootstrap.half_formed
        if known is not None and known.cluster_id != written.cluster_id:
            return f"this node belongs to cluster {known.cluster_id}"
        place = (self._me, request.drive)
        if (
            known is not None
            and known.has_active_drive(*place)
            and known.drive_id_at(*place) != written.drive_id
        ):
            return "this node has a different id for that drive"
        if self._bootstrap.cluster is not None and self._bootstrap.is_drive_empty(request.drive):
            return "the cluster is already formed, and only this node may enroll its empty drives"
        return ""
