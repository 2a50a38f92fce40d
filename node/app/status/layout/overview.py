"""Builds the admin API's description of the layout, and its part of the cluster's status."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from erasure.planning.capacity import measure_loads
from node.api.admin import models
from node.app.maintenance import Maintenance
from node.app.status.drive_facts import list_online_drives
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_layout
from node.app.status.job_progress import describe_rebuild
from node.app.status.layout.advisor import LayoutAdvisor, Outlook
from node.app.status.layout.progress import describe_progress, list_space_problems, measure_progress
from node.app.status.layout.summary import shorten_names, summarize
from node.app.status.nodes import describe_drives
from node.app.status.pools import describe_rebalance_progress
from node.app.status.reports import NodeReport
from node.cluster.drives.format_file import ClusterLayout
from node.cluster.drives.members import LayoutNode, MemberState
from node.cluster.layout.recovery import list_lost_drives

# Advice that takes longer appears in a later response.
_STATUS_WAIT_S = 0.5


class LayoutOverview:
    def __init__(self, node: NodeStatusSource, exchange: StatusExchange) -> None:
        self._node, self._core, self._exchange = node, node.core, exchange
        self._advisor = LayoutAdvisor(node.core.cpu, node.core.clock)

    def describe_notes(self, *, with_advice: bool = True) -> models.LayoutNotes | None:
        """Returns the notes. Without advice, nothing is planned while all drives work."""
        layout, maintenance = self._node.formation.bootstrap.cluster, self._node.maintenance
        if layout is None or not layout.has_layout or maintenance is None:
            return None
        reports = self._exchange.reports_of_online_nodes()
        outlook, watch = Outlook(), maintenance.layout.watch
        if with_advice or watch.failed or list_lost_drives(layout):
            outlook = self._advisor.get_outlook(layout, list_online_drives(reports), watch)
        return describe_progress(layout, maintenance, reports, outlook)

    async def refresh_notes(self, timeout_s: float = _STATUS_WAIT_S) -> None:
        if self.describe_notes():
            await self._advisor.wait(timeout_s)

    def _get_advice(self) -> tuple[str, ...]:
        drives = list_online_drives(self._exchange.reports_of_online_nodes())
        return self._advisor.get_advice(require_layout(self._node), drives)

    async def describe_layout(self, maintenance: Maintenance, deadline: float) -> models.Layout:
        for _ in range(2):  # the first result may be for a layout that has just changed
            self._get_advice()
            # A busy node responds without advice rather than not at all.
            await self.refresh_notes(max(deadline - self._core.clock.monotonic(), 0) / 4)
        layout, reports = require_layout(self._node), self._exchange.reports_of_online_nodes()
        notes, advice = self.describe_notes() or models.LayoutNotes(), self._get_advice()
        is_paused = maintenance.engine.scheduler.is_paused("rebuild")
        rebuild = "waits for `holdfast jobs resume rebuild`" if is_paused else "is being rebuilt"
        members = (each for each in layout.members if each.state is not MemberState.REMOVED)
        move = describe_rebalance_progress(reports) if layout.former_ranges else None
        loads = measure_loads(layout.final_plan)
        return models.Layout(
            cluster_id=layout.cluster_id,
            node=self._core.settings.node,
            revision=layout.revision,
            summary=summarize(
                layout, list_online_drives(reports), self._exchange.list_known_drives()
            ),
            nodes=tuple(self._describe_node(each, reports.get(each.id), loads) for each in members),
            pending=shorten_names(
                layout, (*notes.pending, *(f"{drive} {rebuild}" for drive in notes.rebuilding))
            ),
            cancellable=bool(layout.undo_plan) or any(drive.is_new for drive in layout.spares),
            progress=await self._measure_progress(layout, move),
            move=move,
            rebuilds=tuple(
                describe_rebuild(name, run)
                for name, report in reports.items()
                for run in report.list_runs("rebuild")
            ),
            lost=notes.lost,
            problems=shorten_names(
                layout, (*notes.problems, *list_space_problems(layout, reports))
            ),
            advice=shorten_names(layout, (*notes.notes, *advice)),
        )

    async def _measure_progress(
        self, layout: ClusterLayout, move: models.RebalanceProgress | None
    ) -> models.ChangeProgress | None:
        if not layout.is_placement_changing:
            return None
        usages = self._node.require_engine().usages
        await usages.refresh_for_status()
        share = 0.0
        if move and (total := usages.total) and total.objects + total.older_versions:
            share = move.moved / (total.objects + total.older_versions)
            if size_bytes := total.size_bytes + total.older_bytes:  # small objects move first
                share = min(share, move.bytes / size_bytes)
        facts = self._exchange.collect_drive_facts()
        return await self._core.cpu.run(measure_progress, layout, facts, share)

    def _describe_node(
        self, member: LayoutNode, report: NodeReport | None, loads: Mapping[str, float]
    ) -> models.LayoutNode:
        host, total_load = member.address.rpartition(":")[0], sum(loads.values())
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
                    sets=drive.sets,
                    total_bytes=drive.total_bytes,
                    free_bytes=drive.free_bytes,
                    live_bytes=drive.live_bytes,
                    share=loads.get(drive.drive_id, 0) / total_load,
                )
                for drive in describe_drives(self._node, member.id, report, alive=bool(report))
            ),
        )
