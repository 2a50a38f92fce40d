"""A callee sends proofs, against which the secret could be guessed, only to callers that know it."""

import asyncio

import pytest

from node.cluster.rpc import auth
from node.cluster.rpc.errors import TOO_OLD, PeerRefused
from tests.fakes.peer_wire import hello
from tests.sim.loop import run
from tests.unit.cluster.rpc.handshakes import ME, OTHER, PEER, Callee, heartbeat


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


def test_peer_of_0_1_gets_no_link_and_no_heartbeats_until_it_is_upgraded():
    async def scenario():
        callee = Callee()
        membership = callee.membership
        with pytest.raises(PeerRefused):
            membership.handle_heartbeat(heartbeat(5, versions={"feature_level": 3, "listed": 1}))
        assert not await callee.gives_proofs(hello(PEER, ME, 5))
        assert callee.server.refused == membership.refused == {TOO_OLD: 1}
        assert not membership.online_peers() and not membership.make_heartbeat_if_due(PEER)

        membership.receive_heartbeat(heartbeat(6))
        assert await callee.gives_proofs(hello(PEER, ME, 6))
        assert membership.online_peers() == (PEER,) and membership.make_heartbeat_if_due(PEER)

    run(scenario())


@pytest.mark.parametrize("published", [{}, {"feature_level": 3}])
def test_starting_peer_is_neither_admitted_nor_called_too_old(published):
    async def scenario():
        callee = Callee()
        callee.membership.handle_heartbeat(heartbeat(5, versions=published))
        assert not await callee.gives_proofs(hello(PEER, ME, 5))
        assert not callee.membership.online_peers() and not callee.server.refused
        callee.membership.handle_heartbeat(heartbeat(5))
        assert await callee.gives_proofs(hello(PEER, ME, 5))

    run(scenario())
