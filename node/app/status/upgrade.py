"""Builds the admin API's status of an upgrade: whether it is finalized, and how far the drives are converted."""

from __future__ import annotations

from collections.abc import Mapping

from node.api.admin import models
from node.app.status.interfaces import NodeStatusSource
from node.app.status.reports import NodeReport
from node.cluster.drives.members import MemberState


def describe_upgrade(node: NodeStatusSource, reports: Mapping[str, NodeReport]) -> models.Upgrade:
    """`reports` has the last status report of each node. A drive without a report counts as not converted."""
    cluster = node.formation.bootstrap.cluster
    if cluster is None:
        return models.Upgrade()
    total = sum(len(p.nodes) * p.drives_per_node for p in cluster.pools if not p.removed)
    if cluster.has_layout:
        total = sum(d.state is not MemberState.LOST and not d.is_evicted for d in cluster.drives)
    upgrade = node.formation.upgrade
    gone = {d.id for d in cluster.drives if d.state is MemberState.LOST or d.is_evicted}
    reported = (
        drive for name in cluster.nodes if name in reports for drive in reports[name].drives
    )
    known = [drive for drive in reported if upgrade.is_finalized and drive.drive_id not in gone]
    return models.Upgrade(
        finalized=upgrade.is_finalized,
        blockers=() if upgrade.is_finalized else upgrade.list_blockers(),
        drives=total,
        converted_drives=sum(d.uses_segments and not d.unconverted_bytes for d in known),
        unconverted_bytes=sum(drive.unconverted_bytes for drive in known),
        layout="started" if cluster.has_layout else "starting" if cluster.voters else "off",
        layout_blockers=upgrade.list_layout_blockers(),
        piece_checksums=cluster.piece_checksums.value,
        piece_checksum_blockers=upgrade.list_piece_checksum_blockers(),
    )
