"""Carries out `holdfast drive accept` and `drive rebuild` on the drive's node."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from node.app.admin import data_guards
from node.app.status.interfaces import NodeStatusSource
from node.app.status.reports import NodeReport
from node.app.status.sets import may_have_unreadable_keys
from node.base.errors import ClientError, DriveFailed
from node.base.limits import BOOTSTRAP_TIMEOUT_S
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.monitored_drive import LocalDriveStatus
from node.cluster.quorum.cluster import Cluster


async def put_drive_into_service(
    node: NodeStatusSource, path: str, *, rebuild: bool, force: bool = False
) -> None:
    paths = node.core.drive_paths
    if path not in paths:
        raise ClientError(f"this node has no drive {path}; its drives are {', '.join(paths)}")
    drive = node.core.dispatcher.local_drives()[paths.index(path)]
    if not rebuild and await _accept_rolled_back_drive(node, drive):
        return
    known = node.formation.bootstrap.cluster
    if not force or known is None or known.is_alone_in_set(node.core.settings.node, drive.number):
        cluster = node.require_engine(explain=True).cluster
        # The topology has the stored path, which differs until a majority has agreed on the new one.
        member = node.formation.bootstrap.local[drive.index].member
        await data_guards.require_data_elsewhere(
            cluster, cluster.me, member.path if member else path
        )
    if rebuild:
        deadline = node.core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        try:
            await node.core.dispatcher.request_by_drive_index(
                drive.index, drive_ops.RetireContents(), deadline=deadline
            )
        except DriveFailed as error:
            raise ClientError(f"{path} cannot be rebuilt: {error}") from error
    await node.formation.bootstrap.accept_empty_drive(drive.index)


async def _accept_rolled_back_drive(node: NodeStatusSource, drive: LocalDriveStatus) -> bool:
    """Accepts a rolled-back drive with its current contents. Returns False if the drive was not rolled back."""
    if node.maintenance is None:
        return False
    recovery = node.maintenance.rollback_recovery
    if drive.fault != DriveFault.ROLLED_BACK:
        is_empty = drive.index in node.formation.bootstrap.left_empty
        return recovery.has_just_renewed(drive.path) and not is_empty
    known = node.maintenance.rollback_check.drive_watermarks(drive.drive_id)
    deadline = node.core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
    is_needed = await recovery.is_needed_as_it_is(drive.drive_id)
    if not is_needed or recovery.has_just_renewed(drive.path):
        return True  # its rebuild starts automatically
    try:
        await node.core.dispatcher.request_by_drive_index(
            drive.index, drive_ops.AcceptRollback(known), deadline=deadline
        )
    except DriveFailed as error:
        raise ClientError(
            f"{drive.path} cannot be accepted with its current contents: {error}"
        ) from error
    node.core.dispatcher.check_health_now(drive.drive_id)
    node.maintenance.redundancy_scanner.request_scan()  # nothing has queued the lost writes
    return True


def is_any_set_degraded(
    cluster: Cluster, get_reports: Callable[[], Mapping[str, NodeReport]]
) -> bool:
    """Returns whether a former drive may still hold data that the cluster needs."""
    lacks_drives = any(len(cluster.voting_slots(view)) < view.n for view in cluster.views)
    return lacks_drives or may_have_unreadable_keys(cluster, get_reports())
