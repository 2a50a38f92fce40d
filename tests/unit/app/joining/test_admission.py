"""Properties of tokens, their messages, and the layout edit that uses them up."""

from __future__ import annotations

import random

import pytest
from msgspec.structs import replace

from node.app.joining import protocol
from node.app.joining.admission import admit_node, find_joining_node
from node.app.joining.protocol import JoinRequest, JoinResponse, Probe
from node.base.errors import ClientError, ConfigError
from node.cluster.drives.layout_edits import put_drive, put_node
from node.cluster.drives.members import LayoutDrive, MemberState
from tests.unit.app.joining.inviting import make_layout


def invite(expires_s: int = 1) -> protocol.Invitation:
    return protocol.derive_invitation(protocol.generate_invitation_id(expires_s), "secret")


@pytest.mark.parametrize("seed", range(30))
def test_each_token_admits_one_machine_under_a_new_id(seed):
    rng, layout = random.Random(seed), make_layout()
    invitations = [invite(rng.randrange(150)) for _ in range(10)]
    joining, owners, addresses = {}, {}, {}  # node by claim, node by token, address by member
    for now in range(150):
        claim, invitation = bytes([rng.randrange(4)]), rng.choice(invitations)
        address, node = rng.choice(["a:1", "a-2:1", "b:1", "[::1]:1"]), joining.get(claim)
        if node and rng.random() < 0.2:
            del joining[claim]
            if rng.random() < 0.3:
                layout = put_drive(layout, LayoutDrive(id=node, node=node, number=0, path="/d"))
            else:
                del addresses[node]
                layout = put_node(
                    layout, replace(layout.nodes_by_id[node], state=MemberState.REMOVED)
                )
            continue
        request = JoinRequest(claim=claim, address=address, feature_level=7, settings={})
        is_valid = (
            owners[invitation] == node if invitation in owners else now < invitation.expires_s
        )
        if not is_valid or any(n != node and a == address for n, a in addresses.items()):
            with pytest.raises(ClientError):
                admit_node(layout, invitation, request, now)
            continue
        layout = admit_node(layout, invitation, request, now)
        assert admit_node(layout, invitation, request, now) == layout
        admitted = find_joining_node(layout, claim).id
        assert admitted == node if node else admitted not in owners.values()
        joining[claim] = owners[invitation] = admitted
        addresses[admitted] = address
        assert {n.id: n.address for n in layout.members[1:] if n.is_member} == addresses
    assert owners


def test_damaged_token_is_refused():
    token = protocol.JoinToken(invite(), "0123abcd", "node1:9002", False)
    text = protocol.encode_token(token)
    assert protocol.decode_token(f" {text}\r\n") == token
    for at in range(len(text) - 1):
        for damaged in (text[:at], text[:at] + "AB"[text[at] == "A"] + text[at + 1 :], "ä"):
            with pytest.raises(ConfigError):
                protocol.decode_token(damaged)


def test_message_opens_only_unchanged_and_in_its_exchange():
    invitation, response = invite(), JoinResponse(secrets={"root_password": "hidden"})
    sealed = invitation.seal(response, b"request")
    assert b"hidden" not in sealed
    assert invitation.unseal(JoinResponse, sealed, b"request") == response
    assert invitation.unseal(JoinResponse, sealed, b"another") is None
    assert invitation.unseal(Probe, sealed, b"request") is None
    stranger = protocol.derive_invitation(invitation.id, "guess")
    assert stranger.unseal(JoinResponse, sealed, b"request") is None
    for at in range(len(sealed)):
        for damaged in (sealed[:at], sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :]):
            assert invitation.unseal(JoinResponse, damaged, b"request") is None
