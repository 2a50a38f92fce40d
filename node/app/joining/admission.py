"""The layout edit that adds an invited node. It also records the invitation, so that only one machine can use it."""

from __future__ import annotations

import hashlib
import itertools

from msgspec.structs import replace

from node.app.joining.protocol import Invitation, JoinRequest
from node.base.errors import ClientError
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.layout_edits import put_node
from node.cluster.drives.members import LayoutNode, MemberState
from node.runtime.network.name_resolver import split_host_port

NEW_TOKEN = "run `holdfast node invite` for a new one"


def admit_node(
    layout: ClusterLayout, invitation: Invitation, request: JoinRequest, now_s: float, pool: int = 0
) -> ClusterLayout:
    """Raises ClientError. A machine may repeat its request, even after the expiry, until it has drives."""
    node, prefix = find_joining_node(layout, request.claim), f"{invitation.id.hex()}:"
    users = [n for n in layout.members if any(each.startswith(prefix) for each in n.invitations)]
    if users and users != [node]:
        raise ClientError(
            f"{users[0].id} has already used this token. If this is that node, mount its drives; "
            f"otherwise {NEW_TOKEN}"
        )
    if not users and now_s >= invitation.expires_s:
        raise ClientError(f"the token has expired: {NEW_TOKEN}")
    for other in layout.members:
        if other != node and other.is_member and other.address == request.address:
            raise ClientError(
                f"{request.address} is the address of the node {other.id}: choose another with --node "
                f"HOST:PORT or, if that node is gone for good, run `holdfast node remove {other.id} --lost`"
            )
    node = node or LayoutNode(id=_choose_unused_id(layout, request.address), address="", pool=pool)
    used = node.invitations if users else (*node.invitations, prefix + _hash_claim(request.claim))
    return put_node(
        layout, replace(node, address=request.address, site=request.site, invitations=used)
    )


def find_joining_node(layout: ClusterLayout, claim: bytes) -> LayoutNode | None:
    suffix = _hash_claim(claim)
    for node in layout.members:
        is_claimed = any(each.endswith(suffix) for each in node.invitations)
        if is_claimed and node.state is MemberState.ACTIVE and not layout.drives_of(node.id):
            return node
    return None


def _hash_claim(claim: bytes) -> str:
    return hashlib.sha256(claim).hexdigest()[:32]


def _choose_unused_id(layout: ClusterLayout, address: str) -> str:
    """A former node may return, and must not be taken for the one that now has its address."""
    used = {*layout.nodes_by_id, *(node for pool in layout.pools for node in pool.nodes)}
    host, port = split_host_port(address)
    name = host.replace(":", "-").strip("-")
    numbered = (f"{name}-{number}:{port}" for number in itertools.count(2))
    return next(each for each in itertools.chain([address], numbered) if each not in used)
