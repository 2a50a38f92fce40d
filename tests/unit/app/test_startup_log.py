"""Tests that a healthy startup logs nothing that looks like a fault."""

from __future__ import annotations

import pytest
from structlog.testing import capture_logs

from node.app.state_log import log_drive_state_change, log_peer_status_change
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.state.membership import PeerStatus
from node.runtime.observe.log import get_logger


def drive(state: DriveState) -> LocalDriveStatus:
    return LocalDriveStatus(
        index=0, path="/d", label="0-0", drive_id=b"", state=state, detail="", usage=None, checked_at=0.0
    )  # fmt: skip


def test_unformatted_drives_are_not_logged_before_bootstrap() -> None:
    with capture_logs() as logs:
        log_drive_state_change(get_logger("test"), lambda: False, drive(DriveState.UNFORMATTED))
        assert not logs
        log_drive_state_change(get_logger("test"), lambda: True, drive(DriveState.UNFORMATTED))
        log_drive_state_change(get_logger("test"), lambda: False, drive(DriveState.CORRUPT))
    assert [line["now"] for line in logs] == ["unformatted", "corrupt"]


@pytest.mark.parametrize(("new", "level"), [(PeerStatus.UP, "info"), (PeerStatus.DEAD, "warning")])
def test_peer_coming_online_is_not_a_warning(new: PeerStatus, level: str) -> None:
    with capture_logs() as logs:
        log_peer_status_change(get_logger("test"), "n2:9002", PeerStatus.UNKNOWN, new)
    assert [line["log_level"] for line in logs] == [level]
