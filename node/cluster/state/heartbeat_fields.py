"""The heartbeat fields that describe a node's version, layout and size."""

from __future__ import annotations

from collections.abc import Collection

from node.base.config.feature_levels import OLDEST
from node.cluster.state.membership import Membership

LEVEL = "feature_level"
FORMAT = "format"  # the newest version of format.json that it reads, at any level; 0.3.0 sends none
REVISION = "revision"  # of the cluster format on the node's drives
LISTED = "listed"  # a digest of the node's volume list
CAPACITY = "capacity_gib"  # total of its drives
FREE = "free_gib"  # likewise


def nodes_below_feature_level(
    node: str, membership: Membership, required_level: int, members: Collection[str] = ()
) -> tuple[str, ...]:
    """Returns the nodes below a feature level, among `members` and all listed nodes that were ever seen."""
    me = (node, membership.local_heartbeat_value(LEVEL))
    peers = [
        (state.name, state.versions.get(LEVEL, OLDEST))
        for state in membership.peer_states()
        if state.versions or state.name in members
    ]
    return tuple(name for name, level in (me, *peers) if level < required_level)
