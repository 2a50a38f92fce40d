"""Builds the admin API's description of the layout."""

from __future__ import annotations

from typing import Any

from node.api.admin import models
from node.app.maintenance import Maintenance
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.app.status.job_progress import describe_rebuild
from node.app.status.layout import plans
from node.app.status.layout.progress import describe_progress
from node.app.status.nodes import describe_drives
from node.app.status.pools import describe_rebalance_progress
from node.app.status.reports import NodeReport
from node.cluster.drives.format_file import DriveFormat
from node.cluster.drives.members import LayoutNode, MemberState
from node.cluster.layout.assessment import Facts

_ADVICE_AGE_S = 60.0


class AdviceCache:
    """Advice tries every code, which takes 0.1 s for 400 drives, and the console polls the layout."""

    def __init__(self) -> None:
        self._key: object = None
        self._advice: tuple[str, ...] = ()

    def get(self, layout: DriveFormat, facts: Facts, now: float) -> tuple[str, ...]:
        key = (layout.revision, frozenset(facts), now // _ADVICE_AGE_S)
        if key != self._key:
            self._key, self._advice = key, plans.list_advice(layout, facts)
        return self._advice


def describe_layout(
    node: NodeStatusSource,
    layout: DriveFormat,
    maintenance: Maintenance,
    exchange: StatusExchange,
    advice: AdviceCache,
) -> models.Layout:
    reports = exchange.reports_of_online_nodes()
    facts = plans.round_capacities(exchange.collect_drive_facts())
    notes = describe_progress(layout, maintenance, reports)
    is_paused = maintenance.engine.scheduler.is_paused("rebuild")
    rebuild = "waits for `holdfast jobs resume rebuild`" if is_paused else "is being rebuilt"
    members = (each for each in layout.members if each.state is not MemberState.REMOVED)
    return models.Layout(
        cluster_id=layout.cluster_id,
        node=node.core.settings.node,
        revision=layout.revision,
        summary=plans.summarize(layout, facts),
        nodes=tuple(_describe_node(node, each, reports.get(each.id)) for each in members),
        pending=(*notes.pending, *(f"{drive} {rebuild}" for drive in notes.rebuilding)),
        cancellable=layout.coming_weights is not None,
        move=describe_rebalance_progress(reports) if layout.former_weights else None,
        rebuilds=tuple(
            describe_rebuild(name, run)
            for name, r in reports.items()
            for run in r.list_runs("rebuild")
        ),
        problems=notes.problems,
        advice=advice.get(layout, facts, node.core.clock.monotonic()),
    )


def _describe_node(
    node: NodeStatusSource, member: LayoutNode, report: NodeReport | None
) -> models.LayoutNode:
    host = member.address.rpartition(":")[0]
    membership: Any = member.state.value
    return models.LayoutNode(
        id=member.id,
        address=member.address,
        membership=membership,
        online=report is not None,
        console=f"{host}:{report.console_port}" if report and report.console_port else "",
        drives=tuple(
            models.LayoutDrive(
                id=drive.drive_id,
                path=drive.path,
                role=drive.role,
                state=drive.state,
                sets=() if drive.set is None else (drive.set,),
                total_bytes=drive.total_bytes,
                free_bytes=drive.free_bytes,
            )
            for drive in describe_drives(node, member.id, report, alive=report is not None)
        ),
    )
