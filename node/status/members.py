"""The nodes, their drives and the sets of drives as the console and the command line show them."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Literal

import msgspec

from node.admin_api import models
from node.cluster.membership import Status
from node.config.volumes import site_names
from node.guard.breaker import BreakerState
from node.quorum.sets import DRIVES_ONLINE, Cluster
from node.status.facts import DriveFacts, NodeFacts

if TYPE_CHECKING:
    from node.status.parts import Node

_BREAKERS: dict[BreakerState, models.BreakerName] = {
    BreakerState.CLOSED: "closed",
    BreakerState.HALF_OPEN: "half-open",
    BreakerState.OPEN: "open",
}
_STATES: dict[Status, models.NodeState] = {
    Status.UP: "up",
    Status.SUSPECT: "suspect",
    Status.DEAD: "dead",
    Status.UNKNOWN: "unknown",
}


def nodes(node: Node, heard: Mapping[str, tuple[float, NodeFacts]]) -> tuple[models.Node, ...]:
    """The listed ones, and members that are not listed any more.

    `heard`: the age in seconds of what each node has said of itself, and that; of `node` itself too.
    """
    cluster = node.forming.cluster
    members = () if cluster is None else cluster.nodes
    sites = site_names(node.settings.volumes)
    names = dict.fromkeys((*node.settings.node_names, *members))
    return tuple(_node(node, name, sites.get(name, ""), heard.get(name)) for name in names)


def _node(node: Node, name: str, site: str, heard: tuple[float, NodeFacts] | None) -> models.Node:
    facts = heard[1] if heard else None
    slow = node.engine is not None and node.engine.cluster.speeds.is_slow(name)
    if name == node.settings.node:
        return models.Node(
            name=name,
            site=site,
            state="up",
            slow=slow,
            self=True,
            incarnation=node.incarnation,
            rtt_ms=0.0,
            lag_ms=node.membership.lag_s * 1000,
            facts_age_s=0.0,
            drives=_drives(node, name, facts, alive=True),
        )
    state = node.membership.state(name)
    return models.Node(
        name=name,
        site=site,
        state=_STATES[state.status],
        slow=slow,
        incarnation=state.incarnation,
        rtt_ms=state.rtt_s * 1000,
        lag_ms=state.lag_s * 1000,
        since_s=state.since_s,
        facts_age_s=heard[0] if heard else None,
        breakers={
            target.klass: _BREAKERS[target.breaker.state]
            for target in node.guard.targets("peer")
            if target.name == name
        },
        drives=_drives(node, name, facts, alive=state.status in (Status.UP, Status.SUSPECT)),
    )


def _drives(
    node: Node, name: str, facts: NodeFacts | None, *, alive: bool
) -> tuple[models.Drive, ...]:
    """In listed order; `alive`: what the node says of their state still holds."""
    sets = _set_of_drives(node, name)
    said = {drive.index: _current(node, name, drive) for drive in facts.drives} if facts else {}
    paths = [v.path for v in node.settings.volumes if v.node == name]
    now = node.clock.now()
    return tuple(
        _drive(name, index, path, sets.get(index), said.get(index), alive=alive, now=now)
        for index, path in enumerate(paths)
    )


def _current(node: Node, name: str, drive: DriveFacts) -> DriveFacts:
    """A peer's facts may be seconds old, while its heartbeats already say that a drive has started."""
    if name == node.settings.node or drive.state != "starting":
        return drive
    if node.membership.said(name, DRIVES_ONLINE) >> drive.index & 1:
        return msgspec.structs.replace(drive, state="online", problem="")
    return drive


def _remedy(said: DriveFacts) -> Literal["", "accept", "rebuild"]:
    """What is wrong with a drive is said with the command that helps, where there is one."""
    if said.state == "unformatted":
        return "accept"
    named = re.search(r"`holdfast drive (accept|rebuild)", said.problem)
    return "" if named is None else "accept" if named[1] == "accept" else "rebuild"


def _drive(
    node: str,
    index: int,
    path: str,
    set_index: int | None,
    said: DriveFacts | None,
    *,
    alive: bool,
    now: float,
) -> models.Drive:
    if said is None:
        return models.Drive(index=index, path=path, drive_id="", set=set_index, state="unknown")
    remedy = _remedy(said) if alive else ""
    return models.Drive(
        index=index,
        path=path,
        drive_id=said.drive_id,
        set=set_index,
        state=said.state if alive else "unknown",
        total_bytes=said.total_bytes,
        free_bytes=said.free_bytes,
        scrub_age_s=max(now - said.scrubbed_s, 0.0) if said.scrubbed_s else None,
        scrubbing=said.scrubbing,
        scrub_faults=said.scrub_faults,
        full=said.full,
        problem=said.problem if alive else "",
        remedy=remedy,
        command=f"holdfast drive {remedy} {node}:{path}" if remedy else "",
    )


def _set_of_drives(node: Node, name: str) -> dict[int, int]:
    if node.engine is None:
        return {}
    return {
        slot.drive: view.index
        for view in node.engine.cluster.views
        for slot in view.slots
        if slot.node == name
    }


def sets(cluster: Cluster) -> tuple[models.Set, ...]:
    found = []
    for view in cluster.views:
        online = cluster.online(view)
        rebuilt = len(online - cluster.filling(view))
        geometry = view.geometry
        found.append(
            models.Set(
                index=view.index,
                online=len(online),
                rebuilding=len(online) - rebuilt,
                n=view.n,
                k=geometry.k,
                write_quorum=geometry.write_quorum,
                read_tolerance=rebuilt - max(geometry.k, view.read_quorum),
                write_tolerance=rebuilt - geometry.write_quorum,
                margin=rebuilt - geometry.k,
                drives_per_node=view.drives_per_node,
            )
        )
    return tuple(found)
