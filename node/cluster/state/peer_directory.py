"""Decides which nodes are this node's peers, and at which addresses (docs/decisions/0052). It does no I/O.

Without a stored layout, the peers are the listed nodes. With one, they are its members, and the listed nodes that wait
for `pool add` or `node replace`. A member's own announcement precedes the layout, because storing a new address takes
a majority, which may be reachable only at new addresses.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from node.base.config.settings import Settings, group_into_pools
from node.cluster.drives.divergence import discards_writes
from node.cluster.drives.format_file import BootstrapState, ClusterLayout
from node.cluster.drives.members import LayoutNode, MemberState


class PeerTable(msgspec.Struct, array_like=True, frozen=True):
    """The ids of all nodes in order, including this one; the peers' addresses by id; and this node's address."""

    nodes: tuple[str, ...]
    peers: dict[str, str]
    address: str
    cluster_id: str  # "" unless this node is a member of a stored layout


class PeerDirectory:
    """Maintains `table`, and passes each new one to the `listeners`."""

    def __init__(
        self,
        settings: Settings,
        launch_layout: ClusterLayout | None = None,
        seed: ClusterLayout | None = None,
    ) -> None:
        """`launch_layout` gave the node its id. `seed` is the layout that a joining node received."""
        self._settings = settings
        self._has_launch_layout = launch_layout is not None
        self._listed_pools = [pool.nodes for pool in group_into_pools(settings.volume_list)]
        self.listed = tuple(name for pool in self._listed_pools for name in pool)
        self._announced: dict[str, str] = {}
        self._applicants: set[str] = set()
        self.layout: ClusterLayout | None = None  # the newest that this node has seen
        self.cluster_id = ""  # once known, even without a layout
        self.on_layout: Callable[[ClusterLayout], None] = lambda _layout: None
        self.listeners: list[Callable[[PeerTable], None]] = []
        self.table = self._build_table()
        for layout in filter(None, (launch_layout, seed)):
            self.apply_format(layout)

    @property
    def own_entry(self) -> LayoutNode | None:
        return self.layout.nodes_by_id.get(self._settings.node) if self.layout else None

    def apply_format(self, cluster: ClusterLayout) -> None:
        """Adopts a format if it is a newer layout."""
        self.cluster_id = cluster.cluster_id
        if not cluster.has_layout or cluster.state is not BootstrapState.FORMED:
            return
        if self.layout is not None and cluster.cluster_id == self.layout.cluster_id:
            if cluster.revision <= self.layout.revision:
                return
            if cluster.find_divergence(self.layout):
                return
            for node in set(cluster.members) - set(self.layout.members):
                self._announced.pop(node.id, None)
                self._applicants.discard(node.id)
        self.layout = cluster
        self._update_table()
        self.on_layout(cluster)

    def may_lose_writes(self, other: ClusterLayout) -> bool:
        """Checks a peer's layout before the drives are open. Afterwards, a check with more evidence decides again."""
        if self.layout is None or not self._has_launch_layout:
            return False
        own = {drive.id for drive in self.layout.drives_of(self._settings.node)}
        others = other.drives_by_id if self._settings.node in other.nodes else ()
        return discards_writes(self.layout, other, own.union(others))

    def record_address(self, member: str, address: str) -> None:
        self._announced[member] = address
        self._update_table()

    def record_applicant(self, name: str) -> None:
        """Records that a node runs under this name and does not consider itself a member."""
        if self.layout and name in self.listed and name not in self.table.nodes:
            self._applicants.add(name)
            self._update_table()

    def _update_table(self) -> None:
        table = self._build_table()
        if table != self.table:
            self.table = table
            for listener in self.listeners:
                listener(table)

    def _build_table(self) -> PeerTable:
        me, layout, own = self._settings.node, self.layout, self.own_entry
        address = self._settings.configured_address or (own.address if own else me)
        if layout is None:
            nodes = {name: name for name in self._settings.node_names}
        else:
            members = (node for node in layout.members if node.is_member)
            nodes = {node.id: self._announced.get(node.id, node.address) for node in members}
            nodes[me] = address
            nodes |= {name: name for name in self._list_waiting_nodes(layout, nodes)}
        # Only its drives entitle a node to take an id to another address.
        is_proven = self._has_launch_layout or (own and own.address == address)
        return PeerTable(
            nodes=tuple(nodes),
            peers={node: at for node, at in nodes.items() if node != me},
            address=address,
            cluster_id=layout.cluster_id if layout and is_proven and me in layout.nodes else "",
        )

    def _list_waiting_nodes(self, layout: ClusterLayout, members: dict[str, str]) -> list[str]:
        """Beside a known node, an unknown name may be an outdated or future address, so it must call first."""
        if len(self.listed) == 1:
            return []
        lost = (node.id for node in layout.members if node.state is MemberState.LOST)
        taken = {*members, *members.values(), *lost}
        known = {name for node in layout.members for name in (node.id, node.address)}
        known.update(members[node] for node in layout.nodes)
        is_waiting_too = self._settings.node not in layout.nodes
        return [
            name
            for pool in self._listed_pools
            for name in pool
            if name not in taken
            and (is_waiting_too or name in self._applicants or known.isdisjoint(pool))
        ]
