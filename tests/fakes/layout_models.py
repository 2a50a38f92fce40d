"""Responses of the admin API's layout routes."""

from __future__ import annotations

from typing import Any

from node.api.admin import models

_SUMMARY = models.LayoutSummary(
    codes=("1+1",),
    capacity_bytes=1 << 40,
    tolerance=models.Tolerance(
        read_nodes=1, read_drives=1, write_nodes=0, write_drives=0, description="one node"
    ),
)


def make_layout(other_console: str = "", **change: Any) -> models.Layout:
    drive = models.LayoutDrive(id="ab" * 16, path="/<b>disk", role="spare", state="online")
    nodes = tuple(
        models.LayoutNode(
            id=name,
            address=name,
            membership="active",
            online=True,
            console=console,
            drives=(drive,),
        )
        for name, console in (("node1:9002", ""), ("node2:9002", other_console))
    )
    layout = models.Layout(
        cluster_id="ab12", node="node1:9002", revision=1, summary=_SUMMARY, nodes=nodes
    )
    return layout.model_copy(update=change)


def make_plan(**change: Any) -> models.LayoutPlan:
    plan = models.LayoutPlan(
        id="first", revision=1, steps=("a step",), before=_SUMMARY, after=_SUMMARY
    )
    return plan.model_copy(update=change)
