"""Authenticates probes, which ask an address which node runs there. They need neither a link nor membership.

A reply's MAC covers the request and its nonce, so a recorded reply is useless. A request changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable

from google.protobuf.message import DecodeError

from node.cluster.rpc.auth import ClusterKeys
from node.cluster.rpc.errors import BAD_MESSAGE, WRONG_SECRET, PeerRefused
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.runtime.interfaces import PeerTransport

# No heartbeat starts with a zero byte, so the two can share keys.
_REQUEST, _REPLY = b"\0probe", b"\0reply"


def is_probe(data: bytes) -> bool:
    try:
        return bool(pb.Sealed.FromString(data).is_probe)
    except DecodeError:
        return False


async def send_probe(
    wire: PeerTransport, keys: ClusterKeys, address: str, probe: pb.Probe
) -> pb.ProbeReply:
    """Raises TargetFailed. The caller sets the timeout."""
    body = probe.SerializeToString()
    response = await wire.probe(address, _seal(keys, _REQUEST, body))
    return pb.ProbeReply.FromString(_verify(keys, _REPLY + body, response))


def answer_probe(
    keys: ClusterKeys, data: bytes, build_reply: Callable[[pb.Probe], pb.ProbeReply]
) -> bytes:
    """Raises PeerRefused unless the caller knows the cluster secret."""
    body = _verify(keys, _REQUEST, data)
    return _seal(keys, _REPLY + body, build_reply(pb.Probe.FromString(body)).SerializeToString())


def _seal(keys: ClusterKeys, context: bytes, body: bytes) -> bytes:
    sealed = pb.Sealed(body=body, macs=keys.sign_heartbeat(context + body), is_probe=True)
    return bytes(sealed.SerializeToString())


def _verify(keys: ClusterKeys, context: bytes, data: bytes) -> bytes:
    try:
        sealed = pb.Sealed.FromString(data)
    except DecodeError:
        raise PeerRefused(BAD_MESSAGE, "malformed probe") from None
    if not keys.verify_heartbeat(context + sealed.body, sealed.macs):
        raise PeerRefused(WRONG_SECRET, "the probe was not signed with this cluster's secret")
    return bytes(sealed.body)
