"""Tests the authentication of probes."""

import asyncio
from types import SimpleNamespace

import pytest

from node.cluster.rpc.auth import ClusterKeys
from node.cluster.rpc.errors import PeerRefused
from node.cluster.rpc.probes import answer_probe, send_probe
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb

KEYS = ClusterKeys(b"secret")


def probe(respond, keys=KEYS, nonce=b"first"):
    async def exchange(_address, message):
        return respond(message)

    wire = SimpleNamespace(probe=exchange)
    return asyncio.run(send_probe(wire, keys, "n1:1", pb.Probe(nonce=nonce)))


def test_only_a_fresh_reply_to_a_caller_with_the_secret_counts():
    replies = []

    def respond(message):
        replies.append(answer_probe(KEYS, message, lambda _: pb.ProbeReply(node="n1:1")))
        return replies[-1]

    with pytest.raises(PeerRefused):
        probe(respond, ClusterKeys(b"another"))
    assert replies == []
    assert probe(respond).node == "n1:1"
    for wrong in (lambda _: replies[0], lambda request: request, lambda _: b"\xff"):
        with pytest.raises(PeerRefused):
            probe(wrong, nonce=b"second")
