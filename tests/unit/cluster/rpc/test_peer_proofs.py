"""A callee sends proofs, against which the secret could be guessed, only to callers that know it."""

import asyncio
import types

import pytest

from node.base.errors import TargetFailed
from node.cluster.rpc import auth
from node.cluster.rpc.errors import PeerRefused
from node.cluster.rpc.link import NodeCredentials
from node.cluster.rpc.server import PeerServer
from node.cluster.rpc.wire.holdfast import peer_pb2 as pb
from node.cluster.state.membership import Membership
from tests.fakes.peer_wire import hello
from tests.sim.loop import run
from tests.unit.cluster.state.test_membership import Links, NoHeartbeats, RecordingObserver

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
            "clock": types.SimpleNamespace(
                monotonic=asyncio.get_running_loop().time, sleep=asyncio.sleep
            ),
        }
        rng = types.SimpleNamespace(bytes=bytes)
        self.server = PeerServer(handlers={}, upload=None, download=None, rng=rng, **shared)
        self.membership = Membership(
            heartbeats=NoHeartbeats(), links=Links(), observer=RecordingObserver(), **shared
        )

    async def gives_proofs(self, message):
        stream = ScriptedStream(message.SerializeToString())
        with pytest.raises(TargetFailed):
            await self.server.accept("frames", stream)
        assert not stream.is_authenticated
        return bool(pb.Challenge.FromString(stream.sent[0]).proofs)


def heartbeat(incarnation, keys=KEYS, **fields):
    beat = pb.Beat(node=PEER, target=ME, incarnation=incarnation, sequence=1, **fields)
    body = beat.SerializeToString()
    return pb.Sealed(body=body, macs=keys.sign_heartbeat(body)).SerializeToString()


@pytest.mark.parametrize(
    ("secrets", "expected"),
    [
        ([b"current"], True),
        ([b"previous"], True),
        ([b"next", b"current"], True),
        ([b"wrong"], False),
        ([], False),
    ],
)
def test_caller_must_prove_a_secret_first(secrets, expected):
    async def scenario():
        message = hello(PEER, ME, 5)
        if secrets:
            message.proofs.extend(auth.build_hello_proofs(auth.ClusterKeys(*secrets), message))
        assert await Callee().gives_proofs(message) is expected
        message.nonce = b"another"
        assert not await Callee().gives_proofs(message)

    run(scenario())


def test_legacy_peer_is_served_only_while_it_sends_heartbeats():
    async def scenario():
        callee = Callee()
        with pytest.raises(PeerRefused):
            callee.membership.handle_heartbeat(heartbeat(5, auth.ClusterKeys(b"wrong")))
        assert not await callee.gives_proofs(hello(PEER, ME, 5))
        asyncio.get_running_loop().call_later(1, callee.membership.handle_heartbeat, heartbeat(5))
        assert await callee.gives_proofs(hello(PEER, ME, 5)), "a Hello may overtake the heartbeat"
        assert not await callee.gives_proofs(hello(PEER, ME, 6))
        assert not await callee.gives_proofs(hello(OTHER, ME, 5))
        await asyncio.sleep(auth.LEGACY_PEER_S)
        callee.membership.handle_heartbeat(heartbeat(5))  # a replay
        assert not await callee.gives_proofs(hello(PEER, ME, 5))

    run(scenario())


def test_upgrade_ends_the_exception_and_downgrade_restores_it():
    async def scenario():
        callee = Callee()
        callee.membership.handle_heartbeat(heartbeat(5))
        callee.membership.handle_heartbeat(heartbeat(6, proves_first=True))
        for incarnation in (5, 6, 7):
            assert not await callee.gives_proofs(hello(PEER, ME, incarnation))
        callee.membership.handle_heartbeat(heartbeat(7))
        assert await callee.gives_proofs(hello(PEER, ME, 7))

    run(scenario())
