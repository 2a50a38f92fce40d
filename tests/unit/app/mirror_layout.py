"""A small layout with spare drives, and plans that change it."""

from __future__ import annotations

from erasure.key_ranges import POINTS
from erasure.planning.model import PlannedSet
from node.api.admin import models
from node.app.admin.layout import plans
from node.app.status.drive_facts import derive_facts
from node.app.status.reports import DriveReport, SlotReport
from node.base.config.volumes import Volume
from node.cluster.drives.format_file import ClusterLayout, new_format, new_pool
from node.cluster.drives.layout_edits import derive_layout, put_drive, put_node
from node.cluster.drives.members import LayoutDrive, LayoutNode
from node.cluster.drives.set_edits import set_plan


def make_layout() -> ClusterLayout:
    """Returns a mirror on a:1 and b:1, and two more nodes with two spares each."""
    ids = (b"\xaa" * 16, b"\xbb" * 16)
    pool = new_pool(nodes=("a:1", "b:1"), drives_per_node=1, parity=1, drive_ids=ids)
    cluster = new_format(cluster_id=bytes(16), pool=pool, durability="strict", created="")
    layout = derive_layout(cluster, [Volume(host=host, port=1, path="/d") for host in "ab"])
    for node, address in (("b:2", "b:2"), ("c:1", "[fd00::7]:9")):
        layout = put_node(layout, LayoutNode(id=node, address=address))
        for n in range(2):
            drive = LayoutDrive(id=f"{len(layout.drives):032x}", node=node, number=n, path=f"/s{n}")
            layout = put_drive(layout, drive)
    return layout


TB = 10**12
LAYOUT = make_layout()
A, B, B0, B1, C0, C1 = LAYOUT.drives_by_id


def report(drive: str, size: int = TB, **fields) -> DriveReport:
    return DriveReport(
        0, "", drive, "online", size, size, reserve_bytes=0, slots=(SlotReport(drive),), **fields
    )


DRIVES = [report(drive) for drive in LAYOUT.drives_by_id]
FACTS = derive_facts(DRIVES)


def make_plan(edit, layout=LAYOUT, drives=DRIVES) -> models.LayoutPlan:
    return plans.build_plan(layout, edit(layout, derive_facts(drives)), drives)


def plan_mirror(layout: ClusterLayout, *drives: str) -> ClusterLayout:
    return set_plan(layout, (PlannedSet(drives=drives, parity=1, share=POINTS),))
