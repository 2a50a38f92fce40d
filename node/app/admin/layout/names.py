"""Finds the nodes and drives that an operator names. An ambiguous name is refused."""

from __future__ import annotations

import posixpath

from node.base.errors import ClientError
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import LayoutDrive, MemberState

_MIN_ID_PREFIX = 8  # as much as `holdfast layout` shows


def find_node(layout: ClusterLayout, name: str) -> str:
    """Returns the id of the node with this id or, failing that, this address or host."""
    nodes = {n.id: n.address for n in layout.members if n.state is not MemberState.REMOVED}
    name = name.lower()
    if name in nodes:
        return name
    found = [
        node
        for node, address in nodes.items()
        if name == address or name.strip("[]") in (_get_host(node), _get_host(address))
    ]
    if not found:
        raise ClientError(f"there is no node {name}; the nodes are {', '.join(nodes)}")
    if len(found) > 1:
        raise ClientError(f"{name} matches several nodes: name one of {', '.join(found)}")
    return found[0]


def _get_host(address: str) -> str:
    return address.rpartition(":")[0].strip("[]")


def parse_drive_location(layout: ClusterLayout, text: str) -> tuple[str, str]:
    """Returns the node's id and the path of NODE:/PATH, NODE/PATH or, with only one node, /PATH."""
    name, slash, rest = text.partition("/")
    if not slash or name.startswith((".", "~")) or not text.isprintable():
        raise ClientError(f"{text!r}: expected [NODE:]PATH with an absolute path, as in /mnt/disk2")
    path = posixpath.normpath(f"/{rest.lstrip('/')}")
    if name:
        try:
            return find_node(layout, name.removesuffix(":")), path
        except ClientError as error:
            raise ClientError(f"{error}. A path without a node must be absolute") from error
    if len(layout.nodes) > 1:
        raise ClientError(f"name the node of {path}, as in {layout.nodes[0]}:{path}")
    return layout.nodes[0], path


def find_drive(layout: ClusterLayout, text: str) -> LayoutDrive:
    if text.startswith("/"):
        path = posixpath.normpath(f"/{text.lstrip('/')}")
        found = [drive for drive in layout.drives if drive.path == path]
        if len({drive.node for drive in found}) > 1:
            raise ClientError(f"name the node of {path}, as in {found[0].node}:{path}")
    elif "/" in text:
        location = parse_drive_location(layout, text)
        found = [drive for drive in layout.drives if (drive.node, drive.path) == location]
    else:
        is_id = len(text) >= _MIN_ID_PREFIX
        found = [drive for drive in layout.drives if is_id and drive.id.startswith(text.lower())]
    if not found:
        raise ClientError(f"there is no drive {text}; `holdfast layout` lists the drives")
    if len(found) > 1:
        ids = ", ".join(f"{drive.id} ({drive.state})" for drive in found)
        raise ClientError(f"{text} matches several drives: name one of {ids}")
    return found[0]
