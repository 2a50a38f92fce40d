"""Tests the health summary at the top of the console's cluster page."""

from __future__ import annotations

import pytest

from node.api.admin import models
from node.api.console.health_summary import Severity, format_duration, summarize_health
from node.base.config.sizes import format_size
from tests.fakes.console_server import degraded_status, healthy_status, make_drive, make_node


def test_healthy_cluster_shows_its_fault_tolerance() -> None:
    summary = summarize_health(healthy_status())
    assert (summary.level, summary.problems) == (Severity.GOOD, ())
    assert summary.tolerance == (
        "reads tolerate 2 node failures (8 drives); writes tolerate 1 node failure (7 drives)"
    )


def test_offline_node_hung_drive_and_repair_are_listed() -> None:
    summary = summarize_health(degraded_status())
    assert summary.level is Severity.DEGRADED
    assert summary.problems == (
        "node4:9002 has been offline for 3 min",
        "node2:9002/data/disk2 is hung",
        "1,234 writes queued for repair, about 31 s left",
    )
    assert summary.tolerance == "reads tolerate 3 drive failures; writes tolerate 2 drive failures"


def test_read_only_or_unready_cluster_is_bad() -> None:
    lost = (
        healthy_status()
        .sets[0]
        .model_copy(update={"online": 8, "read_tolerance": 0, "write_tolerance": -1})
    )
    facts = healthy_status().model_copy(update={"write_ready": False, "sets": (lost,)})
    summary = summarize_health(facts)
    assert (summary.level, summary.headline) == (Severity.BAD, "Read-only: writes are rejected")
    assert summary.tolerance == "reads tolerate no further failure; writes need 1 more drive"
    waiting = healthy_status().model_copy(
        update={"ready": False, "write_ready": False, "sets": (), "notices": ("waits for node2",)}
    )
    summary = summarize_health(waiting)
    assert summary.headline.startswith("Not ready") and summary.problems == ("waits for node2",)
    assert "not available yet" in summary.tolerance


def test_relaxed_durability_is_never_healthy() -> None:
    summary = summarize_health(healthy_status().model_copy(update={"durability": "relaxed"}))
    assert summary.level is Severity.DEGRADED and "relaxed" in summary.problems[0]


@pytest.mark.parametrize(
    ("nodes", "problem"),
    [
        ((make_node(2, state="suspect", since_s=2.2),), "node2:9002 has been unresponsive for 2 s"),
        ((make_node(2, state="unknown", since_s=None),), "node2:9002 has not sent a heartbeat yet"),
        (
            (make_node(2, breakers={"fast": "open", "bulk": "half-open", "lock": "closed"}),),
            "circuit breakers to node2:9002 are not closed: bulk, fast",
        ),
        (
            (make_node(1, drives=(make_drive(0, state="corrupt"),)),),
            "node1:9002/data/disk1 is corrupt",
        ),
    ],
)
def test_each_node_problem_is_listed(nodes: tuple[models.Node, ...], problem: str) -> None:
    assert (
        problem in summarize_health(healthy_status().model_copy(update={"nodes": nodes})).problems
    )


@pytest.mark.parametrize(
    ("repair", "problem"),
    [
        (models.RepairStatus(queue=1), "1 write queued for repair"),
        (
            models.RepairStatus(queue=2, problem="full"),
            "repair is blocked with 2 writes queued: full",
        ),
        (models.RepairStatus(queue=2, paused=True), "repair is paused with 2 writes queued"),
        (models.RepairStatus(paused=True), "repair is paused"),
        (models.RepairStatus(undecided=3, undecided_oldest_s=60), "3 writes in doubt"),
    ],
)
def test_repair_state_is_listed(repair: models.RepairStatus, problem: str) -> None:
    assert summarize_health(healthy_status().model_copy(update={"repair": repair})).problems == (
        problem,
    )


def test_durations_and_sizes_are_human_readable() -> None:
    assert [format_duration(s) for s in (0, 8.4, 119, 120, 7200, 200_000)] == [
        "0 s", "8 s", "119 s", "2 min", "2 h", "2 d",
    ]  # fmt: skip
    assert [format_size(b) for b in (0, 1023, 1024, 3 << 30, 1023 << 20, 5 << 50)] == [
        "0 B", "1023 B", "1 KiB", "3 GiB", "1023 MiB", "5 PiB",
    ]  # fmt: skip


def test_recent_in_doubt_writes_are_not_a_problem() -> None:
    repair = models.RepairStatus(undecided=3, undecided_oldest_s=0.2)
    assert (
        summarize_health(healthy_status().model_copy(update={"repair": repair})).level
        is Severity.GOOD
    )


def test_hung_drive_is_listed_once() -> None:
    problem = "node2:9002/data/disk2: does not respond (drive /data/disk2 is hung)"
    other = "node3:9002/data/disk1: does not respond (deadline)"
    facts = degraded_status().model_copy(update={"notices": (problem, other)})
    problems = summarize_health(facts).problems
    assert problem not in problems and other in problems
    assert "node2:9002/data/disk2 is hung" in problems


def test_saturated_drives_and_an_open_upgrade_are_noted_but_do_not_degrade() -> None:
    busy = make_drive(0).model_copy(update={"saturated": True, "delay_s": 2.5})
    status = healthy_status().model_copy(
        update={
            "nodes": (make_node(1, drives=(busy, make_drive(1))),),
            "upgrade": models.Upgrade(finalized=False),
        }
    )
    summary = summarize_health(status)
    assert (summary.level, summary.problems) == (Severity.GOOD, ())
    load, upgrade = summary.notes
    assert "1 of 2 drives" in load and "2.5 s" in load and "upgrade finalize" in upgrade
    assert summarize_health(healthy_status()).notes == ()
