"""Forming's questions on their way: to my drives by the gate, to other nodes' drives by FORMING calls.

The answering side admits only what cannot do harm: a peer may read a format, and may write one only to
the drive it is meant for, never another cluster's, and never to an empty drive of a formed cluster
(only its own node takes such a drive in).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Protocol

import msgspec

from node.cluster.bootstrap import Bootstrap
from node.cluster.rollback_check import RollbackCheck, WatermarkExchange
from node.cluster.topology import Fingerprint, compare, fingerprint
from node.drives.format import Format, FormatError, decode_format, encode_format
from node.errors import ClientError, DriveFailed, TargetFailed
from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault
from node.rpc.methods import Method


class FormatGate(Protocol):
    """Of node.drives.gate."""

    async def ask_at(
        self, index: int, op: drive_ops.FormatRead | drive_ops.FormatWrite, *, deadline: float
    ) -> drive_ops.Reply: ...


class PeerCaller(Protocol):
    """Of node.rpc.client.Peers."""

    def call(
        self, peer: str, method: Method, payload: bytes, *, deadline: float
    ) -> asyncio.Future[bytes]: ...


class ReadFormatRequest(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """-> an encoded verbs reply: Blob or Failed."""

    drive: int


class WriteFormatRequest(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """-> an encoded verbs reply: Done or Failed."""

    drive: int
    data: bytes


class Hello(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """-> Hello of the other side, without a fingerprint while it knows no cluster."""

    fingerprint: Fingerprint | None
    format: bytes = b""


_encoder = msgspec.msgpack.Encoder()
_question = msgspec.msgpack.Decoder(
    ReadFormatRequest | WriteFormatRequest | Hello | WatermarkExchange
)
_hello = msgspec.msgpack.Decoder(Hello)


class ClusterDriveAccess:
    """node.cluster.format_files.DriveAccess over the gate and the peers."""

    def __init__(self, me: str, gate: FormatGate, peers: PeerCaller) -> None:
        self._me = me
        self._gate = gate
        self._peers = peers

    async def read(self, node: str, drive: int, *, deadline: float) -> bytes:
        if node == self._me:
            reply = await self._gate.ask_at(drive, drive_ops.FormatRead(), deadline=deadline)
        else:
            reply = await self._ask(node, ReadFormatRequest(drive), deadline)
        if not isinstance(reply, drive_ops.Blob):
            raise TargetFailed(f"{node} answered {type(reply).__name__} to a question for a format")
        return reply.data

    async def write(self, node: str, drive: int, data: bytes, *, deadline: float) -> None:
        if node == self._me:
            await self._gate.ask_at(drive, drive_ops.FormatWrite(data), deadline=deadline)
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
            raise TargetFailed(f"{node} answered nonsense: {error}") from error
        if isinstance(reply, drive_ops.Failed):
            raise DriveFailed(reply.fault, reply.detail)
        return reply


class Handshake:
    """What this node and each peer found when they compared themselves; and the FORMING handler."""

    def __init__(
        self,
        me: str,
        gate: FormatGate,
        forming: Bootstrap,
        rollback_check: Callable[[], RollbackCheck | None] = lambda: None,
    ) -> None:
        self._me = me
        self._gate = gate
        self._forming = forming
        self._rollback_check = rollback_check  # returns None before cluster bootstrap
        self._differences: dict[str, tuple[str, ...]] = {}
        self._met: dict[str, tuple[Format, Hello]] = {}  # what was compared last: mine, a peer's

    def differences(self) -> dict[str, tuple[str, ...]]:
        """Peers that must not work with this node, and why. While there are any, it is not ready."""
        return {peer: found for peer, found in self._differences.items() if found}

    async def shake_hands(
        self, peer: str, peers: PeerCaller, *, deadline: float
    ) -> tuple[str, ...]:
        """At each connect: compares with a peer, learns its replaced drives; -> the differences."""
        mine = _encoder.encode(self._hello())
        data = await peers.call(peer, Method.FORMING, mine, deadline=deadline)
        try:
            self._meet(peer, _hello.decode(data))
        except msgspec.MsgspecError as error:
            raise TargetFailed(f"{peer} answered nonsense: {error}") from error
        return self._differences.get(peer, ())

    async def handle(self, peer: str, payload: bytes, *, deadline: float) -> bytes:
        """Answers one FORMING call."""
        try:
            question = _question.decode(payload)
        except msgspec.MsgspecError as error:
            raise ClientError(f"no question of forming: {error}") from error
        if isinstance(question, WatermarkExchange):
            nothing_yet = WatermarkExchange((), ready=False)
            rollback_check = self._rollback_check()
            return _encoder.encode(
                rollback_check.answer(peer, question) if rollback_check else nothing_yet
            )
        if isinstance(question, Hello):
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
            return drive_ops.encode(await self._gate.ask_at(question.drive, op, deadline=deadline))
        except DriveFailed as error:
            return drive_ops.encode(drive_ops.Failed(error.fault, error.detail))

    def _hello(self) -> Hello:
        cluster = self._forming.cluster
        if cluster is None:
            return Hello(None)
        return Hello(fingerprint(cluster, self._me), encode_format(cluster))

    def _meet(self, peer: str, hello: Hello) -> None:
        cluster = self._forming.cluster
        if hello.fingerprint is None:
            return
        if cluster is not None:
            mine_before, theirs_before = self._met.get(peer, (None, None))
            if mine_before is cluster and theirs_before == hello:
                return  # as ever
            self._met[peer] = (cluster, hello)
        mine = hello.fingerprint if cluster is None else fingerprint(cluster, self._me)
        found = compare(mine, hello.fingerprint)
        self._differences[peer] = tuple(found)
        if not found:
            try:
                self._forming.learn(decode_format(hello.format))
            except FormatError as error:
                self._differences[peer] = (f"{peer}: {error}",)

    def _refuse(self, question: WriteFormatRequest) -> str:
        """Why a peer may not write this format here; empty when it may."""
        try:
            written = decode_format(question.data)
        except FormatError as error:
            return str(error)
        if (written.node, written.drive) != (self._me, question.drive):
            return f"it is for drive {written.drive + 1} of {written.node}"
        known: Format | None = self._forming.cluster or self._forming.half_formed
        if known is not None and known.cluster_id != written.cluster_id:
            return f"this node belongs to cluster {known.cluster_id}"
        place = (self._me, question.drive)
        if known is not None and known.has(*place) and known.drive_at(*place) != written.drive_id:
            return "that drive has another id here"
        if self._forming.cluster is not None and self._forming.is_empty(question.drive):
            return "the cluster is formed; this node takes in its empty drives itself"
        return ""
