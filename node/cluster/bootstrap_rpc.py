"""Sends cluster bootstrap requests (format.json reads and writes, handshakes) to local and remote drives.

The handler accepts only harmless requests. A peer may read any format, but may write one only to the drive that it
is meant for, never for another cluster, and never to an empty drive of a formed cluster, which only the drive's own
node may enroll.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from node.cluster.bootstrap import Bootstrap
from node.cluster.rollback_check import RollbackCheck, WatermarkExchange
from node.cluster.topology import Fingerprint, fingerprint, fingerprint_mismatches
from node.drives.format import Format, FormatError, decode_format, encode_format
from node.drives.gate import DriveGate
from node.errors import ClientError, DriveFailed, TargetFailed
from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault
from node.rpc.client import PeerClient
from node.rpc.methods import Method


class ReadFormatRequest(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Reads a drive's format. The response is an encoded drive reply: Blob or Failed."""

    drive: int


class WriteFormatRequest(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Writes a drive's format. The response is an encoded drive reply: Done or Failed."""

    drive: int
    data: bytes


class HandshakeMessage(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """The handshake request and response. `fingerprint` is None while the sender knows no cluster."""

    fingerprint: Fingerprint | None
    format: bytes = b""


_encoder = msgspec.msgpack.Encoder()
_question = msgspec.msgpack.Decoder(
    ReadFormatRequest | WriteFormatRequest | HandshakeMessage | WatermarkExchange
)
_hello = msgspec.msgpack.Decoder(HandshakeMessage)


class ClusterDriveAccess:
    """Reads and writes format.json on a local drive, or on a peer's drive by RPC."""

    def __init__(self, me: str, gate: DriveGate, peers: PeerClient) -> None:
        self._me = me
        self._gate = gate
        self._peers = peers

    async def read(self, node: str, drive: int, *, deadline: float) -> bytes:
        if node == self._me:
            reply = await self._gate.call_by_index(drive, drive_ops.FormatRead(), deadline=deadline)
        else:
            reply = await self._ask(node, ReadFormatRequest(drive), deadline)
        if not isinstance(reply, drive_ops.Blob):
            raise TargetFailed(f"{node} responded to a format request with {type(reply).__name__}")
        return reply.data

    async def write(self, node: str, drive: int, data: bytes, *, deadline: float) -> None:
        if node == self._me:
            await self._gate.call_by_index(drive, drive_ops.FormatWrite(data), deadline=deadline)
        else:
            await self._ask(node, WriteFormatRequest(drive, data), deadline)

    async def _ask(
        self, node: str, question: ReadFormatRequest | WriteFormatRequest, deadline: float
    ) -> drive_ops.Reply:
        payload = _encoder.encode(question)
        data = await self._peers.call(node, Method.FORMING, payload, deadline=deadline)
        try:
            reply = drive_ops.decode_reply(data)
        except msgspec.MsgspecError as error:
            raise TargetFailed(f"{node} sent an invalid response: {error}") from error
        if isinstance(reply, drive_ops.Failed):
            raise DriveFailed(reply.fault, reply.detail)
        return reply


class Handshake:
    """Checks that each peer belongs to the same cluster, and serves the peers' bootstrap requests."""

    def __init__(
        self,
        me: str,
        gate: DriveGate,
        forming: Bootstrap,
        rollback_check: Callable[[], RollbackCheck | None] = lambda: None,
    ) -> None:
        self._me = me
        self._gate = gate
        self._forming = forming
        self._rollback_check = rollback_check  # set once the cluster is known
        self._differences: dict[str, tuple[str, ...]] = {}
        self._met: dict[str, tuple[Format, HandshakeMessage]] = {}  # last compared: (own, peer's)

    def differences(self) -> dict[str, tuple[str, ...]]:
        """Returns the incompatible peers, with reasons. This node is not ready while there are any."""
        return {peer: found for peer, found in self._differences.items() if found}

    async def exchange_handshakes(
        self, peer: str, peers: PeerClient, *, deadline: float
    ) -> tuple[str, ...]:
        """Compares with a peer on each connect, learns of its drive replacements and returns the differences."""
        mine = _encoder.encode(self._hello())
        data = await peers.call(peer, Method.FORMING, mine, deadline=deadline)
        try:
            self._meet(peer, _hello.decode(data))
        except msgspec.MsgspecError as error:
            raise TargetFailed(f"{peer} sent an invalid response: {error}") from error
        return self._differences.get(peer, ())

    async def handle(self, peer: str, payload: bytes, *, deadline: float) -> bytes:
        """Handles one FORMING call."""
        try:
            question = _question.decode(payload)
        except msgspec.MsgspecError as error:
            raise ClientError(f"invalid bootstrap request: {error}") from error
        if isinstance(question, WatermarkExchange):
            nothing_yet = WatermarkExchange((), ready=False)
            rollback_check = self._rollback_check()
            return _encoder.encode(
                rollback_check.handle(peer, question) if rollback_check else nothing_yet
            )
        if isinstance(question, HandshakeMessage):
            self._meet(peer, question)
            return _encoder.encode(self._hello())
        op: drive_ops.FormatRead | drive_ops.FormatWrite = drive_ops.FormatRead()
        if isinstance(question, WriteFormatRequest):
            refusal = self._refuse(question)
            if refusal:
                return drive_ops.encode(drive_ops.Failed(DriveFault.BAD_REQUEST, refusal))
            op = drive_ops.FormatWrite(question.data)
        if not 0 <= question.drive < self._forming.drive_count:
            return drive_ops.encode(
                drive_ops.Failed(DriveFault.BAD_REQUEST, "this node lists fewer drives")
            )
        try:
            return drive_ops.encode(
                await self._gate.call_by_index(question.drive, op, deadline=deadline)
            )
        except DriveFailed as error:
            return drive_ops.encode(drive_ops.Failed(error.fault, error.detail))

    def _hello(self) -> HandshakeMessage:
        cluster = self._forming.cluster
        if cluster is None:
            return HandshakeMessage(None)
        return HandshakeMessage(fingerprint(cluster, self._me), encode_format(cluster))

    def _meet(self, peer: str, hello: HandshakeMessage) -> None:
        cluster = self._forming.cluster
        if hello.fingerprint is None:
            return
        if cluster is not None:
            mine_before, theirs_before = self._met.get(peer, (None, None))
            if mine_before is cluster and theirs_before == hello:
                return  # unchanged
            self._met[peer] = (cluster, hello)
        mine = hello.fingerprint if cluster is None else fingerprint(cluster, self._me)
        found = fingerprint_mismatches(mine, hello.fingerprint)
        self._differences[peer] = tuple(found)
        if not found:
            try:
                self._forming.learn(decode_format(hello.format))
            except FormatError as error:
                self._differences[peer] = (f"{peer}: {error}",)

    def _refuse(self, question: WriteFormatRequest) -> str:
        """Returns why a peer may not write this format, or "" if it may."""
        try:
            written = decode_format(question.data)
        except FormatError as error:
            return str(error)
        if (written.node, written.drive) != (self._me, question.drive):
            return f"the format is for drive {written.drive + 1} of {written.node}"
        known: Format | None = self._forming.cluster or self._forming.half_formed
        if known is not None and known.cluster_id != written.cluster_id:
            return f"this node belongs to cluster {known.cluster_id}"
        place = (self._me, question.drive)
        if known is not None and known.has(*place) and known.drive_at(*place) != written.drive_id:
            return "this node has a different id for that drive"
        if self._forming.cluster is not None and self._forming.is_empty(question.drive):
            return "the cluster is already formed, and only this node may enroll its empty drives"
        return ""
