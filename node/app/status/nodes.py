"""Builds the admin API's status of nodes, drives and erasure sets."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Literal

import msgspec

from node.api.admin import models
from node.app.status.interfaces import NodeStatusSource
from node.app.status.reports import DriveReport, NodeReport
from node.app.status.sets import SetState, measure_room
from node.base.config.volumes import sites_by_node
from node.cluster.drives.members import LayoutDrive, LayoutNode, MemberState
from node.cluster.quorum.cluster import DRIVES_ONLINE, SetView
from node.cluster.state.membership import PeerStatus
from node.cluster.state.node_identity import find_sites
from node.runtime.guard.breaker import BreakerState

_BREAKERS: dict[BreakerState, models.BreakerName] = {
    BreakerState.CLOSED: "closed",
    BreakerState.HALF_OPEN: "half-open",
    BreakerState.OPEN: "open",
}


def list_node_names(node: NodeStatusSource) -> tuple[str, ...]:
    """Returns this node and its peers, except former members that the volume list still names."""
    cluster, me = node.formation.bootstrap.cluster, node.core.settings.node
    former = {each.id for each in cluster.members if not each.is_member} if cluster else set()
    return tuple(name for name in node.core.node_names if name == me or name not in former)


def describe_nodes(
    node: NodeStatusSource, reports: Mapping[str, tuple[float, NodeReport]]
) -> tuple[models.Node, ...]:
    """Returns the status of every node that is configured or is still a cluster member.

    `reports` maps each node, including this one, to the age of its status report in seconds and the report.
    """
    cluster = node.formation.bootstrap.cluster
    members = () if cluster is None else cluster.nodes
    settings = node.core.settings
    sites = find_sites(settings, cluster) if cluster else sites_by_node(settings.volumes)
    states = {each.id: each.state for each in cluster.members} if cluster else {}
    addresses = {settings.node: node.core.peer_table.address, **node.core.peer_table.peers}
    return tuple(
        _describe_node(
            node,
            LayoutNode(
                id=name,
                address=addresses.get(name, name),
                site=sites.get(name, ""),
                state=states.get(name, MemberState.ACTIVE),
            ),
            reports.get(name),
        )
        for name in dict.fromkeys((*list_node_names(node), *members))
    )


def _describe_node(
    node: NodeStatusSource, member: LayoutNode, reports: tuple[float, NodeReport] | None
) -> models.Node:
    name, node_report = member.id, reports[1] if reports else None
    membership: Any = member.state.value
    slow = node.engine is not None and node.engine.cluster.latencies.is_slow(name)
    if name == node.core.settings.node:
        return models.Node(
            name=name,
            address=member.address,
            membership=membership,
            site=member.site,
            state="up",
            slow=slow,
            self=True,
            incarnation=node.core.incarnation,
            rtt_ms=0.0,
            lag_ms=node.core.membership.event_loop_lag_s * 1000,
            facts_age_s=0.0,
            drives=describe_drives(node, name, node_report, alive=True),
        )
    state = node.core.membership.peer_state(name)
    alive = state.status in (PeerStatus.UP, PeerStatus.SUSPECT)
    return models.Node(
        name=name,
        address=member.address,
        membership=membership,
        site=member.site,
        state=state.status.value,
        slow=slow,
        incarnation=state.incarnation,
        rtt_ms=state.rtt_s * 1000,
        lag_ms=state.lag_s * 1000,
        since_s=state.since_s,
        facts_age_s=reports[0] if reports else None,
        breakers={
            target.klass: _BREAKERS[target.breaker.state]
            for target in node.core.guard.list_targets("peer")
            if target.name == name
        },
        drives=describe_drives(node, name, node_report, alive=alive),
    )


def describe_drives(
    node: NodeStatusSource, name: str, node_report: NodeReport | None, *, alive: bool
) -> tuple[models.Drive, ...]:
    """Returns a node's drives by number. Their reported state is used only if the node is online."""
    drives = node_report.drives if node_report else ()
    report = {each.index: _update_drive_state_from_heartbeat(node, name, each) for each in drives}
    views = node.engine.cluster.views if node.engine is not None else []
    sets = _list_sets_by_drive(views, name)
    without_parity = {view.index for view in views if not view.geometry.m}
    has_others = bool(views) or len(node.core.settings.volumes) > 1
    return tuple(
        _describe_drive(
            drive,
            role,
            sets.get(drive.number, ()),
            report.get(drive.number),
            alive=alive,
            has_parity=has_others and without_parity.isdisjoint(sets.get(drive.number, ())),
            now=node.core.clock.now(),
        )
        for drive, role in _list_drives_with_roles(node, name)
    )


def _list_drives_with_roles(node: NodeStatusSource, name: str) -> list[tuple[LayoutDrive, Any]]:
    cluster = node.formation.bootstrap.cluster
    if cluster is None or name not in cluster.nodes_by_id:
        paths = (v.path for v in node.core.settings.volumes if v.node == name)
        return [
            (LayoutDrive(id="", node=name, number=number, path=path), "active")
            for number, path in enumerate(paths)
        ]
    unused = (drive for drive in cluster.spares if drive.id not in cluster.planned_drives)
    roles = {drive: "evicted" if drive.is_evicted else "spare" for drive in unused}
    drives = sorted(cluster.drives_of(name), key=lambda drive: drive.number)
    return [(drive, roles.get(drive, drive.state.value)) for drive in drives]


def _update_drive_state_from_heartbeat(
    node: NodeStatusSource, name: str, drive: DriveReport
) -> DriveReport:
    """Updates a peer's drive report, which may be seconds old, if heartbeats show that the drive has started."""
    if name == node.core.settings.node or drive.state != "starting":
        return drive
    if node.core.membership.peer_heartbeat_value(name, DRIVES_ONLINE) >> drive.index & 1:
        return msgspec.structs.replace(drive, state="online", problem="")
    return drive


def _suggest_drive_fix_command(report: DriveReport) -> Literal["", "accept", "rebuild"]:
    """Returns the `holdfast drive` subcommand that fixes the drive's problem, or "" if there is none."""
    if report.state == "unformatted":
        return "accept"
    named = re.search(r"`holdfast drive (accept|rebuild)", report.problem)
    return "" if named is None else "accept" if named[1] == "accept" else "rebuild"


def _describe_drive(
    drive: LayoutDrive,
    role: models.DriveRole,
    sets: tuple[int, ...],
    report: DriveReport | None,
    *,
    alive: bool,
    has_parity: bool,
    now: float,
) -> models.Drive:
    if report is None or role == "lost":
        state = "lost" if role == "lost" else "unknown"
        return models.Drive(
            index=drive.number,
            path=drive.path,
            drive_id=drive.id,
            set=min(sets, default=None),
            sets=sets,
            role=role,
            state=state,
        )
    remedy = _suggest_drive_fix_command(report) if alive and has_parity else ""
    return models.Drive(
        index=drive.number,
        path=drive.path,
        drive_id=drive.id or report.drive_id,
        set=min(sets, default=None),
        sets=sets,
        role=role,
        state=report.state if alive else "unknown",
        total_bytes=None if report.is_unmounted else report.total_bytes,
        free_bytes=None if report.is_unmounted else report.free_bytes,
        live_bytes=report.live_bytes,
        reclaimable_bytes=report.reclaimable_bytes,
        delay_s=report.delay_s if alive else None,
        saturated=report.saturated and alive,
        scrub_age_s=max(now - report.scrubbed_s, 0.0) if report.scrubbed_s else None,
        scrubbing=report.scrubbing,
        scrub_faults=report.scrub_faults,
        full=report.total_bytes > 0 and not report.is_unmounted and not measure_room(report),
        problem=report.problem if alive else "",
        fault=report.fault if alive else "",
        remedy=remedy,
        command=f"holdfast drive {remedy} {drive.node}:{drive.path}" if remedy else "",
    )


def _list_sets_by_drive(views: Sequence[SetView], name: str) -> dict[int, tuple[int, ...]]:
    found: dict[int, tuple[int, ...]] = {}
    for view in views:
        for slot in (each for each in view.slots if each.node == name):
            found[slot.drive] = (*found.get(slot.drive, ()), view.index)
    return found


def describe_erasure_set(state: SetState) -> models.ErasureSet:
    view = state.view
    return models.ErasureSet(
        index=view.index,
        online=state.online,
        rebuilding=state.rebuilding,
        n=view.n,
        k=view.geometry.k,
        write_quorum=view.geometry.write_quorum,
        read_tolerance=state.read_tolerance,
        write_tolerance=state.write_tolerance,
        margin=state.margin,
        drives_per_node=view.drives_per_node,
        shares_disk=state.shares_disk,
    )
