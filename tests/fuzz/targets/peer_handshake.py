"""Handshakes, stream headers and heartbeats of a caller without the secret. The first byte selects the kind."""

import contextlib

from node.base.errors import TargetFailed
from node.cluster.rpc.auth import ClusterKeys
from node.cluster.rpc.errors import PeerRefused, decode_error
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from tests.fakes.peer_wire import hello
from tests.sim.loop import run
from tests.unit.cluster.rpc.handshakes import ME, PEER, Callee, ScriptedStream, heartbeat

KINDS = ["frames", "upload", "download", "unknown", "heartbeat", "refusal"]
NEXT = b"|||"  # separates messages
PROOF = NEXT + pb.Proof(proof=bytes(32)).SerializeToString()
OPENING = pb.Opening(session=bytes(16), counter=1, mac=bytes(16)).SerializeToString()
SEEDS = [
    b"\0" + hello(PEER, ME, 5).SerializeToString() + PROOF,
    b"\0" + hello(PEER, ME, 5, [bytes(32)]).SerializeToString() + PROOF,
    b"\1" + OPENING,
    b"\2" + OPENING,
    b"\4" + heartbeat(5, ClusterKeys(b"wrong")),
    b"\5PeerRefused|||stale_incarnation\x1fmessage\x1f17",
]
TOKENS = [NEXT, ME.encode(), PEER.encode(), b"DriveFailed", b"CodedError", b"NoSuchKey"]
FINDINGS = {"malformed stream header is not an internal error": b"\1\xff"}


async def call(kind, body):
    callee, stream = Callee(), ScriptedStream(*body.split(NEXT))
    if kind == "heartbeat":
        with contextlib.suppress(PeerRefused):
            callee.membership.handle_heartbeat(body)
        assert callee.membership.refused
    elif kind == "refusal":  # what a callee can send before it has authenticated
        name, _, detail = body.decode(errors="replace").partition(NEXT.decode())
        assert decode_error(PEER, name, detail).answered
    else:
        with contextlib.suppress(TargetFailed):
            await callee.server.accept(kind, stream)
        assert not stream.is_authenticated
        if kind == "frames" and stream.sent:
            assert not pb.Challenge.FromString(stream.sent[0]).proofs
        elif stream.sent:
            assert pb.Ending.FromString(stream.sent[0]).error == "PeerRefused"
    assert not callee.server.incarnations.highest_seen(PEER)


def check(data):
    if data:
        run(call(KINDS[data[0] % len(KINDS)], data[1:]))
