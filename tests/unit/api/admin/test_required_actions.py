"""`status --check` names each problem that needs the owner once, and nothing that fixes itself."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from node.api.admin import models
from node.api.admin.required_actions import ALERT_REMEDIES, list_required_actions
from node.cli.status_output import print_status
from tests.fakes.console_server import healthy_status, make_drive, make_node

BLOCKED = models.RepairStatus(queue=5, oldest_s=100, problem="no quorum")
WAITING = models.Pools(move=models.RebalanceProgress(moved=0, left=9, bytes=0, problem="waiting"))
REBUILD = models.DriveRebuild(node="node1:9002", path="/data/disk1", keys=1, expected=9)


def with_drive(**change: Any) -> dict[str, Any]:
    return {"nodes": (make_node(1, drives=(make_drive(0).model_copy(update=change),)),)}


@pytest.mark.parametrize(
    ("change", "kinds"),
    [
        ({}, []),
        ({"repair": models.RepairStatus(queue=5, oldest_s=100, undecided=2, fills=(REBUILD,))}, []),
        (with_drive(saturated=True), []),
        (with_drive(full=True), ["space"]),
        (with_drive(state="hung") | {"repair": BLOCKED}, ["drive"]),
        ({"nodes": (make_node(2, state="dead"),), "write_ready": False}, ["node"]),
        ({"repair": BLOCKED}, ["repair"]),
        ({"repair": BLOCKED, "unreadable": 5}, ["unreadable"]),
        ({"lifecycle": models.LifecycleStatus(problem="target refuses")}, ["job"]),
        ({"placement": WAITING, "layout": models.LayoutNotes(stalled_s=5)}, []),
        ({"placement": WAITING, "layout": models.LayoutNotes(stalled_s=100)}, ["job"]),
        ({"write_ready": False}, ["writes"]),
    ],
)
def test_each_cause_has_one_action(change: dict[str, Any], kinds: list[str]) -> None:
    found = list_required_actions(healthy_status().model_copy(update=change), models.Alerts())
    assert [each.kind for each in found] == kinds and all(each.remedy for each in found)


def test_alerts_count_unless_they_describe_load() -> None:
    rules = (Path(__file__).parents[4] / "alerts.yml").read_text()
    assert all(f"alert: {name}\n" in rules for name in ALERT_REMEDIES)
    alerts = tuple(
        models.Alert(name=name, severity="warning", summary=name, since_s=0, nodes=())
        for name in ("DrivesSaturated", "CertificateExpiring")
    )
    found = list_required_actions(healthy_status(), models.Alerts(alerts=alerts))
    assert [each.problem for each in found] == ["CertificateExpiring"]


def test_status_warns_once_about_an_unmounted_disk() -> None:
    change = with_drive(state="unformatted", remedy="accept") | {
        "notices": ("node1:9002/data/disk1: empty",)
    }
    status = healthy_status().model_copy(update=change)
    status = status.model_copy(update={"actions": list_required_actions(status, models.Alerts())})
    console = Console(width=400)
    with console.capture() as shown:
        print_status(status, console)
    assert shown.get().count("  ! ") == 1
    assert "holdfast drive accept node1:9002/data/disk1" in shown.get()


@pytest.mark.parametrize(("state", "is_swapped"), [("wrong", True), ("condemned", False)])
def test_a_swapped_disk_is_not_treated_as_a_failing_one(state: str, is_swapped: bool) -> None:
    status = healthy_status().model_copy(update=with_drive(state=state))
    (action,) = list_required_actions(status, models.Alerts())
    assert ("original path" in action.remedy) == is_swapped


@pytest.mark.parametrize(("change", "freed"), [("moving", 9), ("moving", 0), ("", 9)])
def test_waiting_is_the_remedy_while_a_change_frees_space(change: str, freed: int) -> None:
    full = models.Capacity(free_bytes=0, protected_free_bytes=0, reclaimable_bytes=freed, full=True)
    update = {"capacity": full, "placement": models.Pools(change=change)}
    (action,) = list_required_actions(healthy_status().model_copy(update=update), models.Alerts())
    assert action.remedy.startswith("wait") == bool(change and freed)


def test_status_names_the_fully_protected_space_first(capsys: pytest.CaptureFixture[str]) -> None:
    capacity = models.Capacity(free_bytes=500, protected_free_bytes=200)
    print_status(healthy_status().model_copy(update={"capacity": capacity}), Console(width=400))
    assert "store 200 B, and 300 B more" in capsys.readouterr().out
