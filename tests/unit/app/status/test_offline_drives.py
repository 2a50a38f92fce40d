"""The status names the real cause of a drive's absence."""

from __future__ import annotations

import pytest

from node.api.admin import models
from node.app.status.job_progress import describe_redundancy_scan
from node.app.status.reports import (
    DriveReport,
    ErasureSetScanReport,
    NodeReport,
    RedundancyScanReport,
)
from node.cli.heal import print_redundancy_scan
from node.cli.status_output import format_upgrade_status
from tests.fakes.console_server import healthy_status, with_problems

FULL = "catalog open: No space left on device"


def test_a_scan_names_each_unread_drive_once_with_its_problem(
    capsys: pytest.CaptureFixture[str],
) -> None:
    sets = (ErasureSetScanReport(0, 4, 2, 0, 0, 0, 0, {}, False, False, ("b/d", "c/d")),) * 2
    reports = {
        "a": NodeReport((), census=RedundancyScanReport(1.0, sets)),
        "b": NodeReport((DriveReport(0, "/d", "", "offline", problem=FULL),)),
    }
    print_redundancy_scan(describe_redundancy_scan("a", reports), str)
    drives = f"read.\n  out of service: b/d ({FULL})\n  unreachable: c/d\nRepair"
    assert drives in capsys.readouterr().out


def test_a_full_file_system_is_not_blamed_on_the_hardware() -> None:
    status = healthy_status()
    drive = status.nodes[0].drives[0].model_copy(update={"state": "offline", "fault": "no_space"})
    nodes = (status.nodes[0].model_copy(update={"drives": (drive,)}),)
    (action,) = with_problems(status.model_copy(update={"nodes": nodes})).actions
    assert "enlarge" in action.remedy


def test_a_drive_without_a_report_is_not_called_unconverted() -> None:
    upgrade = models.Upgrade(finalized=True, drives=2, converted_drives=1, layout="started")
    assert format_upgrade_status(upgrade) == ["The upgrade is finalized. There is nothing to do."]


@pytest.mark.parametrize("layout", ["off", "starting"])
def test_each_step_of_an_upgrade_has_its_own_line(layout: str) -> None:
    upgrade = models.Upgrade(finalized=False, drives=2, converted_drives=0, layout=layout)
    first, second = format_upgrade_status(upgrade)
    assert first.startswith("The upgrade") and second.startswith("The stored layout")
