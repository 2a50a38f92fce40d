"""What a node tells its operator to do, on the console and in `holdfast status`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from node.cluster.membership import Status
from node.cluster.pools import LISTED
from node.drives.boot import replacements

if TYPE_CHECKING:
    from node.status.parts import Node


def notices(
    node: Node, not_ready: Iterable[str], *, replication: str, inventory: str
) -> tuple[str, ...]:
    """One sentence each. `not_ready`: why this node is not; `replication`, `inventory`: why one waits, or ""."""
    found = [*not_ready, *_trust(node), *_links(node), *_lists(node), *node.forming.waiting_for]
    if node.forming.cluster is not None:
        found += [
            f"{new} is listed in the place of {old}: start it, give every node the same list, and run "
            f"`holdfast node replace {old} {new}`"
            for old, new in replacements(node.settings, node.forming.cluster)
        ]
    found += node.metrics.notices()
    found += _vault(node)
    if replication:
        found.append(f"replication waits: {replication}")
    if inventory:
        found.append(f"an inventory waits: {inventory}")
    return tuple(dict.fromkeys(found))


def _vault(node: Node) -> list[str]:
    token = None if node.engine is None else node.engine.vault_token
    return [token.notice] if token is not None and token.notice else []


def _trust(node: Node) -> list[str]:
    return [] if node.trust is None else list(node.trust.faults.values())


def _links(node: Node) -> list[str]:
    """Why links do not stand, where nothing else says it: a dark node is unreachable, of course."""
    faults = {} if node.trust is None else node.trust.faults
    explained = node.peers.peers if node.settings.node in faults else faults
    return [
        f"{peer}: {trouble.message}"
        for peer, trouble in node.peers.troubles().items()
        if trouble.reason != "unreachable"
        or (node.membership.state(peer).status is Status.UP and peer not in explained)
    ]


def _lists(node: Node) -> list[str]:
    mine = node.membership.published(LISTED)
    return [
        f"{state.name} has other drives or sites in its HOLDFAST_VOLUMES than this node: give every node the "
        "same list, and restart them one by one"
        for state in node.membership.states()
        if state.status is Status.UP and state.versions.get(LISTED, mine) != mine
    ]
