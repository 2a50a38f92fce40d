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
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.drives.startup_classification import DriveStartupState
from node.cluster.quorum.cluster import Cluster


async def put_drive_into_service(
    node: NodeStatusSource, path: str, *, rebuild: bool, force: bool = False
) -> None:
    paths = node.core.drive_paths
    if path not in paths:
        raise ClientError(f"this node has no drive {path}; its drives are {', '.join(paths)}")
    drive = node.core.dispatcher.local_drives()[paths.index(path)]
    if node.maintenance and await node.formation.bootstrap.exclude_if_diverged(drive.index):
        raise ClientError(f"{path} holds a diverged copy of this store: see `holdfast status`")
    if await _recover_damaged_slots(node, drive, rebuild=rebuild, force=force):
        return
    is_online = drive.state is DriveState.ONLINE
    if is_online and not rebuild and await node.formation.bootstrap.accept_outdated_drive(path):
        return
    if rebuild and is_online:
        raise ClientError(f"{path} cannot be rebuilt: not a damaged drive: it can be opened")
    if not rebuild and await _accept_rolled_back_drive(node, drive, force=force):
        return
    known = node.formation.bootstrap.cluster
    if not force or known is None or known.is_alone_in_set(node.core.settings.node, drive.number):
        cluster = node.require_engine(explain=True).cluster
        # The topology has the stored path, which differs until a majority has agreed on the new one.
        member = node.formation.bootstrap.local[drive.index].member
        if not rebuild and _is_needed_to_vote(node, drive):
            await node.formation.bootstrap.accept_empty_drive(drive.index, may_wait=True)
            raise ClientError(
                f"{path} now lets its node vote, but is not rebuilt yet, because too few other drives "
                "are online. Bring drives back as `holdfast status` says; the rebuild then starts"
            )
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


def _is_needed_to_vote(node: NodeStatusSource, drive: LocalDriveStatus) -> bool:
    """An empty folder must not replace a needed drive. But bringing back a former one may take this node's vote."""
    bootstrap = node.formation.bootstrap
    layout, probe = bootstrap.cluster, bootstrap.local[drive.index]
    if layout is None or probe.member is None or probe.kind is not DriveStartupState.EMPTY:
        return False
    return (
        not any(each.format for each in bootstrap.local)
        and not layout.is_alone_in_set(probe.node, probe.member.number)
        and bootstrap.enrollment.is_needed(probe.member.id)
    )


async def _recover_damaged_slots(
    node: NodeStatusSource, drive: LocalDriveStatus, *, rebuild: bool, force: bool
) -> bool:
    """Accepts or rebuilds each damaged slot of a working drive. Returns False if there was none."""
    if (maintenance := node.maintenance) is None:
        return False
    slots = [each for each in node.core.dispatcher.damaged_slots() if each.path == drive.path]
    refusals = []
    for slot in slots:
        view = maintenance.engine.cluster.set_for_slot(slot.slot_id)
        may_accept = not rebuild and slot.fault == DriveFault.ROLLED_BACK
        try:
            if (
                may_accept
                and view
                and view.geometry.m
                and await maintenance.rollback_recovery.is_needed_by(view, drive.drive_id)
            ):
                await _accept_lost_writes(node, slot, force=force)
            else:
                await maintenance.slot_recovery.renew(slot, force=force)
        except ClientError as error:
            refusals.append(str(error))
    if refusals:
        raise ClientError(f"{drive.path} still has a damaged slot: {refusals[0]}")
    is_online = drive.state is DriveState.ONLINE
    return bool(slots) or (is_online and maintenance.slot_recovery.has_just_renewed(drive.path))


async def _accept_rolled_back_drive(
    node: NodeStatusSource, drive: LocalDriveStatus, *, force: bool
) -> bool:
    """Accepts a rolled-back drive with its current contents. Returns False if the drive was not rolled back."""
    if node.maintenance is None:
        return False
    recovery = node.maintenance.rollback_recovery
    if drive.fault != DriveFault.ROLLED_BACK:
        is_empty = drive.index in node.formation.bootstrap.left_empty
        return recovery.has_just_renewed(drive.path) and not is_empty
    is_needed = await recovery.is_needed_as_it_is(drive.drive_id)
    if not is_needed or recovery.has_just_renewed(drive.path):
        return True  # its rebuild starts automatically
    await _accept_lost_writes(node, drive, force=force)
    return True


async def _accept_lost_writes(
    node: NodeStatusSource, drive: LocalDriveStatus, *, force: bool
) -> None:
    """Applies to one slot if `drive` names one."""
    assert node.maintenance is not None
    await node.maintenance.partial_restore.prepare_to_accept(drive, force=force)
    op = drive_ops.AcceptRollback(node.maintenance.rollback_check.drive_watermarks(drive.drive_id))
    dispatcher, deadline = node.core.dispatcher, node.core.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
    try:
        if drive.slot_id:
            await dispatcher.request_decoded_reply(drive.slot_id, op, deadline=deadline)
        else:
            await dispatcher.request_by_drive_index(drive.index, op, deadline=deadline)
    except DriveFailed as error:
        raise ClientError(
            f"{drive.path} cannot be accepted with its current contents: {error}"
        ) from error
    node.core.dispatcher.check_health_now(drive.drive_id)
    node.maintenance.redundancy_scanner.request_scan()  # nothing has queued the lost writes


def is_any_set_degraded(
    cluster: Cluster, get_reports: Callable[[], Mapping[str, NodeReport]]
) -> bool:
    """Returns whether a former drive may still hold data that the cluster needs."""
    lacks_drives = any(len(cluster.voting_slots(view)) < view.n for view in cluster.views)
    return lacks_drives or may_have_unreadable_keys(cluster, get_reports())
