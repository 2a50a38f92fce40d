"""Relates the names in the volume list, which are addresses, to the node ids of a stored layout."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from ipaddress import ip_address

from node.base.config.options import Address
from node.base.config.settings import SINGLE_NODE_PEER_LISTEN, Settings
from node.base.config.volumes import LOCAL_HOST, Volume, sites_by_node
from node.cluster.drives.format_file import BootstrapState, ClusterLayout
from node.runtime.network.name_resolver import is_ip_address, split_host_port

UNNAMED_SITE = "unnamed"  # of the nodes without a site, if others have one


def identify_node(
    settings: Settings, formats: Iterable[ClusterLayout | None]
) -> tuple[Settings, ClusterLayout | None]:
    """Returns the settings under the id that most of the node's drives have, and their layout, if they store one."""
    formed = [each for each in formats if each and each.state is BootstrapState.FORMED]
    clusters = Counter(each.cluster_id for each in formed)
    own = [each for each in formed if clusters[each.cluster_id] == max(clusters.values())]
    if len({each.cluster_id for each in own}) != 1 or not any(each.has_layout for each in own):
        return settings, None
    layout = max(own, key=lambda each: (each.has_layout, each.revision))
    counts = Counter(each.node for each in own)
    resident = find_member_at(layout, settings.configured_address)
    node = max(counts, key=lambda each: (counts[each], each == resident))
    # A stray drive among empty ones does not turn one member into another.
    if resident and 2 * counts[node] < len(settings.local_drive_paths):
        node = resident
    return assume_identity(settings, node, layout), layout


def assume_identity(settings: Settings, node: str, layout: ClusterLayout) -> Settings:
    """Returns the settings with which this machine starts as `node` of the layout."""
    entry = layout.nodes_by_id.get(node)
    return replace(
        rename_node(settings, node),
        peer_listen=choose_peer_listen(settings, entry.address if entry else node),
    )


def rename_node(settings: Settings, node: str) -> Settings:
    """Lists this node's drives under `node`. If the list gives that name to another machine, the two trade names."""
    if node == settings.node:
        return settings
    return replace(
        settings,
        node=node,
        address=settings.configured_address,
        volumes=rename_volumes(settings.volumes, {settings.node: node, node: settings.node}),
        listed_volumes=settings.volume_list,
    )


def choose_peer_listen(settings: Settings, address: str) -> Address:
    """A node with plain paths listens on loopback, until it has an address at which peers expect it."""
    host, port = split_host_port(address)
    if settings.peer_listen != SINGLE_NODE_PEER_LISTEN or host == LOCAL_HOST:
        return settings.peer_listen
    if host == "localhost" or (is_ip_address(host) and ip_address(host).is_loopback):
        return "127.0.0.1" if host == "localhost" else host, int(port)
    return "::" if ":" in host else "0.0.0.0", int(port)


def find_member_at(layout: ClusterLayout, address: str) -> str | None:
    return next((n.id for n in layout.members if n.is_member and n.address == address), None)


def list_volumes_by_id(settings: Settings, cluster: ClusterLayout) -> tuple[Volume, ...]:
    """Returns the volume list with each member's address replaced by its id."""
    if not cluster.has_layout or len(settings.node_names) == 1:
        return settings.volumes
    ids = {n.address: n.id for n in cluster.members if n.is_member and n.id != settings.node}
    own = settings.configured_address
    # Until a swap of addresses is stored, the machine at this node's former address is the one that it displaced.
    if own in ids and settings.node in cluster.nodes:
        ids.setdefault(cluster.nodes_by_id[settings.node].address, ids[own])
    return rename_volumes(settings.volume_list, ids | {own: settings.node})


def find_own_site(settings: Settings, stored: str) -> str:
    """A list of several nodes also decides that they have no site. A list of one keeps the stored site."""
    default = stored if len(settings.node_names) == 1 else ""
    return sites_by_node(settings.volumes).get(settings.node, default)


def find_sites(settings: Settings, cluster: ClusterLayout) -> dict[str, str]:
    """Returns each node's site, from the volume list or else the layout, or {} if no node has one."""
    if not cluster.has_layout:
        return sites_by_node(settings.volumes)
    sites = {node.id: node.site for node in cluster.members}
    sites |= sites_by_node(list_volumes_by_id(settings, cluster))
    if not any(sites[node] for node in cluster.nodes):
        return {}
    return {node: site or UNNAMED_SITE for node, site in sites.items()}


def rename_volumes(volumes: Iterable[Volume], names: dict[str, str]) -> tuple[Volume, ...]:
    def rename(volume: Volume) -> Volume:
        host, port = split_host_port(names[volume.node])
        return replace(volume, host=host, port=int(port))

    return tuple(v if names.get(v.node, v.node) == v.node else rename(v) for v in volumes)
