"""A callee sends proofs, against which the secret could be guessed, only to callers that know it."""

import pytest

from node.cluster.rpc import auth
from node.cluster.rpc.errors import TOO_OLD, PeerRefused
from tests.fakes.peer_wire import hello
from tests.sim.loop import run
from tests.unit.cluster.rpc.handshakes import ME, PEER, Callee, heartbeat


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


@pytest.mark.parametrize(
    "published",
    [{}, {"feature_level": 3, "listed": 1}, {"feature_level": 6, "newest_level": 6, "listed": 1}],
    ids=["starting", "0.1.0", "0.2.0"],
)
def test_old_peer_gets_no_proofs_and_no_heartbeats_until_it_is_upgraded(published):
    async def scenario():
        callee = Callee()
        membership = callee.membership
        with pytest.raises(PeerRefused):
            membership.handle_heartbeat(heartbeat(5, versions=published, proves_first=False))
        assert not await callee.gives_proofs(hello(PEER, ME, 5))
        assert callee.server.refused == membership.refused == {TOO_OLD: 1}
        assert not membership.online_peers() and not membership.make_heartbeat_if_due(PEER)

        membership.receive_heartbeat(heartbeat(6))
        assert membership.online_peers() == (PEER,) and membership.make_heartbeat_if_due(PEER)

    run(scenario())


def test_caller_without_the_secret_cannot_mark_a_peer_as_too_old():
    async def scenario():
        callee = Callee()
        membership = callee.membership
        membership.receive_heartbeat(heartbeat(5))
        with pytest.raises(PeerRefused):
            membership.handle_heartbeat(
                heartbeat(5, auth.ClusterKeys(b"wrong"), proves_first=False)
            )
        assert not await callee.gives_proofs(hello(PEER, ME, 5))
        assert membership.online_peers() == (PEER,) and membership.make_heartbeat_if_due(PEER)

    run(scenario())
