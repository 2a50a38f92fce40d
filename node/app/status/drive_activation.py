"""Carries out `holdfast drive accept` and `drive rebuild` on the drive's node."""

from __future__ import annotations

from node.app.status import data_guards
from node.app.status.interfaces import NodeStatusSource
from node.base.errors import ClientError, DriveFailed
from node.base.limits import BOOTSTRAP_TIMEOUT_S
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault


async def put_drive_into_service(
    node: NodeStatusSource, path: str, *, rebuild: bool, force: bool = False
) -> None:
    paths = node.core.settings.local_drive_paths
    if path not in paths:
        raise ClientError(f"this node has no drive {path}; its drives are {', '.join(paths)}")
    index = paths.index(path)
    if not rebuild and await _accept_rolled_back_drive(node, index):
        return
    if not force or len(node.core.settings.volumes) == 1:
        cluster = node.require_engine(explain=True).cluster
        await data_guards.require_data_elsewhere(cluster, cluster.me, path)
    if rebuild:
        deadline = node.core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        try:
            await node.core.dispatcher.request_by_drive_index(
                index, drive_ops.RetireContents(), deadline=deadline
            )
        except DriveFailed as error:
            raise ClientError(f"{path} cannot be rebuilt: {error}") from error
    await node.formation.bootstrap.accept_empty_drive(index)


async def _accept_rolled_back_drive(node: NodeStatusSource, index: int) -> bool:
    """Accepts a rolled-back drive with its current contents. Returns False if the drive is not rolled back."""
    drive = node.core.dispatcher.local_drives()[index]
    if drive.fault != DriveFault.ROLLED_BACK or node.maintenance is None:
        return False
    known = node.maintenance.rollback_check.drive_watermarks(drive.drive_id)
    deadline = node.core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
    if not await node.maintenance.rollback_recovery.is_needed_as_it_is(drive.drive_id):
        return True  # its rebuild starts automatically
    try:
        await node.core.dispatcher.request_by_drive_index(
            index, drive_ops.AcceptRollback(known), deadline=deadline
        )
    except DriveFailed as error:
        raise ClientError(
            f"{drive.path} cannot be accepted with its current contents: {error}"
        ) from error
    node.core.dispatcher.check_health_now(drive.drive_id)
    node.maintenance.redundancy_scanner.request_scan()  # nothing has queued the lost writes
    return True
