"""The list has each problem once, asks for action only where that is needed, and all displays agree with it."""

from __future__ import annotations

import contextlib
import io
import random
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from node.api.admin import models
from node.api.admin.runbooks import find_runbook
from node.api.console.health_summary import Severity, summarize_health
from node.app.status.problems.merge import list_problems
from node.app.status.reports import DriveReport, NodeReport
from node.cli.status_output import print_status
from node.cli.terminal_output import Console
from node.runtime.observe.alert_monitor import AlertMonitor
from node.runtime.observe.alerts import Alert, load_alert_rules
from node.runtime.observe.metrics import Metrics
from node.runtime.observe.problems import CODES, make_problem
from node.services.jobs.catalog import SCHEDULES
from node.services.jobs.progress import ProgressReport
from tests.fakes.console_server import (
    degraded_status,
    healthy_status,
    make_drive,
    make_node,
    with_problems,
)
from tests.unit.runtime.observe.manual_clock import ManualClock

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
    found = with_problems(healthy_status().model_copy(update=change)).actions
    assert [each.kind for each in found] == kinds and all(each.remedy for each in found)


def find(change, local=(), **report):
    status = healthy_status().model_copy(update=change)
    return with_problems(status, local, {"node2:9002": NodeReport((), **report)}).problems


def test_every_firing_rule_is_listed_with_its_own_remedy():
    for rule in load_alert_rules():
        (found,) = find({}, alerts=(Alert(rule.name, rule.severity, "text", 0),))
        assert (found.code, found.severity, found.remedy) == (rule.name, rule.severity, rule.remedy)


def test_alerts_need_action_unless_they_describe_load():
    names = "DrivesSaturated", "CertificateExpiring", "RuleOfANewerNode"
    found = find({}, alerts=tuple(Alert(name, "warning", name, 0) for name in names))
    assert tuple(each.code for each in found if each.needs_action) == names[1:]


def test_alerts_that_the_status_contradicts_are_not_listed():
    status = healthy_status()
    node = status.nodes[0]
    alerts = (
        Alert("DriveOffline", "warning", "text", 0, subject=node.name + node.drives[0].path),
        Alert("WriteQuorumLost", "critical", "text", 0),
    )
    report = NodeReport((), alerts=alerts)
    assert with_problems(status, (), {status.node: report}).problems == ()
    assert [each.code for each in find({}, alerts=alerts)] == ["WriteQuorumLost"]


def test_a_check_replaces_the_alert_about_the_same_drive_only():
    drives = ["node1:9002/data/disk1", "node2:9002/other"]
    alerts = tuple(Alert("DriveOffline", "warning", name, 0, subject=name) for name in drives)
    found = find(with_drive(state="hung"), alerts=alerts)
    assert [each.subject for each in found] == drives and "is hung" in found[0].summary


@pytest.mark.parametrize("code", ["JobBlocked", "JobFailing"])
def test_any_job_of_any_node_needs_action(code):
    for job in (*SCHEDULES, "job-of-a-newer-node"):
        (found,) = find({}, problems=(make_problem(code, job, "text", kind="job"),))
        assert (found.subject, found.needs_action) == (job, True)


@pytest.mark.parametrize(
    "fault", [with_drive(state="hung"), {"repair": models.RepairStatus(fills=(REBUILD,))}]
)
def test_a_missing_drive_explains_a_waiting_scan_but_not_a_dead_webhook(fault):
    found = find(fault, [make_problem("JobBlocked", job, job) for job in ("scan", "events")])
    assert {p.subject: p.needs_action for p in found if p.code == "JobBlocked"} == {
        "scan": False,
        "events": True,
    }


def test_a_blocked_job_on_a_node_of_0_3_0_is_listed():
    jobs = tuple(ProgressReport(job, blocked="why") for job in ("events", "tombstones"))
    assert [(each.code, each.subject) for each in find({}, jobs=jobs)] == [("JobBlocked", "events")]
    assert find({}, jobs=jobs, problems=()) == ()


def test_a_drive_in_memory_is_listed():
    report = NodeReport((DriveReport(0, "/dev/shm/a", "", "online", is_in_memory=True),))
    (found,) = with_problems(healthy_status(), reports={"a": report}).problems
    assert (found.code, found.needs_action) == ("DriveInMemory", False)


def test_a_refused_peer_is_not_to_be_replaced():
    refused = make_problem("PeerConnectionFailing", "node2:9002", "it is too old")
    offline, _ = find({"nodes": (make_node(2, state="unknown"),)}, [refused])
    assert "replace" not in offline.remedy and refused.code in offline.remedy


def test_problems_that_need_action_come_first():
    notices = "node2:9002/data/disk2: does not respond", "node3:9002/data/disk1: does not respond"
    status = with_problems(
        degraded_status(), [make_problem("DriveNotInUse", "", text) for text in notices]
    )
    assert [each.summary for each in status.problems] == [
        "node2:9002/data/disk2 is hung",
        "node4:9002 is offline (for 3 min)",
        notices[1],
        "1,234 writes queued for repair, about 31 s left",
    ]


STATES = [
    ({"nodes": (make_node(2, state="suspect"),)}, {"NodeUnresponsive": False}),
    ({"nodes": (make_node(2, breakers={"fast": "open"}),)}, {"NodeUnresponsive": False}),
    ({"nodes": (make_node(2, state="unknown", since_s=None),)}, {"NodeUnreachableExtended": True}),
    (with_drive(state="corrupt"), {"DriveOffline": True}),
    (with_drive(state="starting"), {"DriveOffline": False}),
    (with_drive(full=True), {"DriveFull": True}),
    ({"layout": models.LayoutNotes(lost=("node5",))}, {"HardwareLost": True}),
    ({"repair": models.RepairStatus(queue=1)}, {"RedundancyReduced": False}),
    ({"repair": BLOCKED}, {"RedundancyReduced": False, "JobBlocked": True}),
    ({"repair": models.RepairStatus(paused=True)}, {"JobPaused": True}),
    (
        {"repair": models.RepairStatus(undecided=3, undecided_oldest_s=10)},
        {"UndecidedWritesOld": False},
    ),
    (
        {"repair": models.RepairStatus(undecided=3, undecided_oldest_s=60)},
        {"UndecidedWritesOld": True},
    ),
    ({"durability": "relaxed"}, {"DurabilityRelaxed": False}),
    ({"unreadable": 2}, {"ObjectsUnreadable": True}),
    ({"write_ready": False}, {"WritesRejected": True}),
]


@pytest.mark.parametrize(("change", "needs_action"), STATES)
def test_each_state_has_its_code(change, needs_action):
    assert {each.code: each.needs_action for each in find(change)} == needs_action


def test_all_displays_agree_on_generated_combinations():
    rng, clock, metrics = random.Random(1), ManualClock(), Metrics()
    for _ in range(150):
        change = {
            k: v for state, _ in rng.sample(STATES, rng.randrange(4)) for k, v in state.items()
        }
        local = [
            make_problem(code, rng.choice([*SCHEDULES]), code)
            for code in rng.sample([*CODES], rng.randrange(3))
        ]
        status = with_problems(healthy_status().model_copy(update=change), local)
        monitor = AlertMonitor("node1:9002", metrics, clock)
        for _ in range(2):
            monitor.publish_problems(list_problems(status, local, {}))
            clock.at += 3600
        due = [each for each in status.problems if each.needs_action]
        assert all(each.remedy and find_runbook(each.code) for each in status.problems)
        assert [(a.problem, a.remedy) for a in status.actions] == [
            (p.summary, p.remedy) for p in due
        ]
        assert (summarize_health(status).level is Severity.GOOD) == (
            not change and all(p.code in ("DriveInMemory", "JobWaiting") for p in local)
        )
        assert due or (status.write_ready and not any(each.needs_action for each in local))
        alerts = {(a.name, a.subject) for a in monitor.active}
        assert alerts == {(p.code, p.subject) for p in due if p.code in CODES}
        lines = [
            line
            for line in metrics.render().decode().splitlines()
            if line.startswith("holdfast_problem")
        ]
        series = [
            s.labels
            for family in text_string_to_metric_families("\n".join(lines))
            for s in family.samples
        ]
        assert {(s["code"], s["subject"]) for s in series} == {
            (p.code, p.subject) for p in status.problems
        }
        assert {(s["code"], s["subject"]) for s in series if s["notify"] == "true"} == alerts


def test_status_warns_once_about_an_unmounted_disk() -> None:
    change = with_drive(state="unformatted", remedy="accept")
    status = healthy_status().model_copy(update=change)
    status = with_problems(
        status, [make_problem("DriveNotInUse", "", "node1:9002/data/disk1: empty")]
    )
    with contextlib.redirect_stdout(io.StringIO()) as shown:
        print_status(status, Console())
    assert shown.getvalue().count("  ! ") == 1
    assert "holdfast drive accept node1:9002/data/disk1" in shown.getvalue()


@pytest.mark.parametrize(("state", "is_swapped"), [("wrong", True), ("condemned", False)])
def test_a_swapped_disk_is_not_treated_as_a_failing_one(state: str, is_swapped: bool) -> None:
    status = healthy_status().model_copy(update=with_drive(state=state))
    (action,) = with_problems(status).actions
    assert ("original path" in action.remedy) == is_swapped


@pytest.mark.parametrize(("change", "freed"), [("moving", 9), ("moving", 0), ("", 9)])
def test_waiting_is_the_remedy_while_a_change_frees_space(change: str, freed: int) -> None:
    full = models.Capacity(free_bytes=0, protected_free_bytes=0, reclaimable_bytes=freed, full=True)
    update = {"capacity": full, "placement": models.Pools(change=change)}
    (action,) = with_problems(healthy_status().model_copy(update=update)).actions
    assert action.remedy.startswith("wait") == bool(change and freed)


def test_status_names_the_fully_protected_space_first(capsys: pytest.CaptureFixture[str]) -> None:
    capacity = models.Capacity(free_bytes=500, protected_free_bytes=200)
    print_status(healthy_status().model_copy(update={"capacity": capacity}), Console())
    assert "room for 200 B more, and 300 B more with less" in capsys.readouterr().out


def test_status_does_not_claim_that_failing_alerts_are_reported(
    capsys: pytest.CaptureFixture[str],
) -> None:
    status = healthy_status().model_copy(update={"alert_targets": ("json",)})
    print_status(with_problems(status, [make_problem("AlertTargetFailing", "", "no")]), Console())
    assert "Alerts:     Not all alerts can be delivered" in capsys.readouterr().out
