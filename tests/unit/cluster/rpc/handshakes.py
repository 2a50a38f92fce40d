"""A peer server that receives scripted handshakes and heartbeats."""

from __future__ import annotations

import asyncio
import types

import pytest

from node.base.errors import TargetFailed
from node.cluster.rpc import auth
from node.cluster.rpc.link import NodeCredentials
from node.cluster.rpc.server import PeerServer
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.cluster.state.membership import Membership
from tests.unit.cluster.state.idle_peers import Links
from tests.unit.runtime.guard.guard_harness import RecordingObserver

ME, PEER, OTHER = "n1:9002", "n2:9002", "n3:9002"
KEYS = auth.ClusterKeys(b"current", b"previous")


class ScriptedStream:
    def __init__(self, *messages):
        self.unread, self.sent, self.is_authenticated = list(messages), [], False

    async def receive(self):
        return self.unread.pop(0) if self.unread else None

    async def send(self, message):
        self.sent.append(message)

    def mark_authenticated(self):
        self.is_authenticated = True


class Callee:
    def __init__(self):
        shared = {
            "me": NodeCredentials(node=ME, incarnation=1, keys=KEYS),
            "peers": (PEER, OTHER),
            "incarnations": auth.IncarnationTable(),
            "clock": types.SimpleNamespace(monotonic=asyncio.get_running_loop().time),
        }
        rng = types.SimpleNamespace(bytes=bytes)
        self.server = PeerServer(handlers={}, upload=None, download=None, rng=rng, **shared)
        self.membership = Membership(links=Links(), observer=RecordingObserver(), **shared)

    async def gives_proofs(self, message):
        stream = ScriptedStream(message.SerializeToString())
        with pytest.raises(TargetFailed):
            await self.server.accept("frames", stream)
        assert not stream.is_authenticated
        return bool(pb.Challenge.FromString(stream.sent[0]).proofs)


def heartbeat(incarnation, keys=KEYS, **fields):
    fields.setdefault("proves_first", True)
    beat = pb.Beat(node=PEER, target=ME, incarnation=incarnation, sequence=1, **fields)
    body = beat.SerializeToString()
    return pb.Sealed(body=body, macs=keys.sign_heartbeat(body)).SerializeToString()
