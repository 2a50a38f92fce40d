"""Tests the health summary at the top of the console's cluster page."""

from __future__ import annotations

from node.api.admin import models
from node.api.console.health_summary import Severity, summarize_health
from node.base.model.quantities import format_duration, format_size
from tests.fakes.console_server import (
    degraded_status,
    healthy_status,
    make_drive,
    make_node,
    with_problems,
)


def summarize(status):
    return summarize_health(with_problems(status))


def test_healthy_cluster_shows_its_fault_tolerance() -> None:
    summary = summarize(healthy_status())
    assert summary.level is Severity.GOOD
    assert summary.tolerance == (
        "reads tolerate 2 node failures (8 drives); writes tolerate 1 node failure (7 drives)"
    )


def test_offline_node_hung_drive_and_repair_degrade() -> None:
    summary = summarize(degraded_status())
    assert summary.level is Severity.DEGRADED
    assert summary.tolerance == "reads tolerate 3 drive failures; writes tolerate 2 drive failures"


def test_read_only_or_unready_cluster_is_bad() -> None:
    lost = (
        healthy_status()
        .sets[0]
        .model_copy(update={"online": 8, "read_tolerance": 0, "write_tolerance": -1})
    )
    facts = healthy_status().model_copy(update={"write_ready": False, "sets": (lost,)})
    summary = summarize(facts)
    assert (summary.level, summary.headline) == (Severity.BAD, "Read-only: writes are rejected")
    assert summary.tolerance == "reads tolerate no further failure; writes need 1 more drive"
    waiting = healthy_status().model_copy(update={"ready": False, "write_ready": False, "sets": ()})
    summary = summarize(waiting)
    assert summary.headline.startswith("Not ready")
    assert "not available yet" in summary.tolerance


def test_relaxed_durability_is_never_healthy() -> None:
    summary = summarize(healthy_status().model_copy(update={"durability": "relaxed"}))
    assert summary.level is Severity.DEGRADED


def test_durations_and_sizes_are_human_readable() -> None:
    assert [format_duration(s) for s in (0, 8.4, 119, 120, 7200, 200_000)] == [
        "0 s", "8 s", "119 s", "2 min", "2 h", "2 d",
    ]  # fmt: skip
    assert [format_size(b) for b in (0, 1023, 1024, 3 << 30, 1023 << 20, 5 << 50)] == [
        "0 B", "1023 B", "1 KiB", "3 GiB", "1023 MiB", "5 PiB",
    ]  # fmt: skip


def test_recent_in_doubt_writes_are_not_a_problem() -> None:
    repair = models.RepairStatus(undecided=3, undecided_oldest_s=0.2)
    assert summarize(healthy_status().model_copy(update={"repair": repair})).level is Severity.GOOD


def test_saturated_drives_and_an_open_upgrade_are_noted_but_do_not_degrade() -> None:
    busy = make_drive(0).model_copy(update={"saturated": True, "delay_s": 2.5})
    status = healthy_status().model_copy(
        update={
            "nodes": (make_node(1, drives=(busy, make_drive(1))),),
            "upgrade": models.Upgrade(finalized=False),
        }
    )
    summary = summarize(status)
    assert summary.level is Severity.GOOD
    load, upgrade = summary.notes
    assert "1 of 2 drives" in load and "2.5 s" in load and "upgrade finalize" in upgrade
    assert summarize(healthy_status()).notes == ()
