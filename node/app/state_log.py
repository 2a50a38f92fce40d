"""Logs the state changes of a node's peers and drives."""

from __future__ import annotations

from collections.abc import Callable

from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.state.membership import PeerStatus
from node.runtime.observe.log import Log

_NORMAL_STATES = frozenset({DriveState.ONLINE, DriveState.STARTING, DriveState.UNFORMATTED})


def log_peer_status_change(log: Log, peer: str, old: PeerStatus, new: PeerStatus) -> None:
    write = log.info if new is PeerStatus.UP else log.warning
    write("peer state changed", peer=peer, before=str(old), now=str(new))


def log_drive_state_change(
    log: Log, is_bootstrapped: Callable[[], bool], drive: LocalDriveStatus
) -> None:
    if drive.state is DriveState.UNFORMATTED and not is_bootstrapped():
        return  # healthy drives also look unformatted until bootstrap identifies them
    write = log.warning if drive.state not in _NORMAL_STATES else log.info
    state = drive.state.name.lower()
    write("drive state changed", drive=drive.path, now=state, reason=drive.detail)


def log_drive_fullness_change(log: Log, drive: LocalDriveStatus) -> None:
    assert drive.usage is not None
    if not drive.usage.full:
        log.info("drive has free space again", drive=drive.path)
        return
    log.warning(
        "drive full; refusing new data, serving reads and deletes",
        drive=drive.path,
        free_bytes=drive.usage.free_bytes,
        reserve_bytes=drive.usage.reserve_bytes,
        reclaimable_bytes=drive.usage.reclaimable_bytes,
        remedy="delete objects or foreign files, or lower HOLDFAST_DRIVE_RESERVE",
    )
