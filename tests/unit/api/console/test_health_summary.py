"""Tests the health summary at the top of the console's cluster page."""

from __future__ import annotations

import pytest

from node.api.admin import models
from node.api.console.health_summary import Severity, summarize_health
from node.base.model.quantities import format_duration, format_size
from node.runtime.observe.problems import make_problem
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
    assert summary.safety.level is Severity.GOOD
    (text,) = summary.safety.details
    assert "survive the failure of 8 drives or 2 nodes" in text and "7 drives or 1 node" in text


def test_offline_node_hung_drive_and_repair_degrade() -> None:
    summary = summarize(degraded_status())
    assert summary.level is Severity.DEGRADED
    assert summary.safety.level is Severity.DEGRADED and summary.safety.problems
    (text,) = summary.safety.details
    assert "survive the failure of 3 drives" in text and "failure of 2 drives" in text


def test_read_only_or_unready_cluster_is_bad() -> None:
    lost = (
        healthy_status()
        .sets[0]
        .model_copy(update={"online": 8, "read_tolerance": 0, "write_tolerance": -1})
    )
    facts = healthy_status().model_copy(update={"write_ready": False, "sets": (lost,)})
    summary = summarize(facts)
    assert (summary.level, summary.headline) == (Severity.BAD, "Read-only: writes are rejected")
    (text,) = summary.safety.details
    assert text.startswith("No redundancy") and "1 more drive" in text
    waiting = healthy_status().model_copy(update={"ready": False, "write_ready": False, "sets": ()})
    summary = summarize(waiting)
    assert summary.headline.startswith("Not ready")
    assert summary.safety.short == summary.space.short == "Not known"


def change_set(**change):
    return {"sets": (healthy_status().sets[0].model_copy(update=change),)}


@pytest.mark.parametrize(
    "change",
    [
        {"sets": ()},
        {"ready": False},
        {"unreadable": 1},
        {"durability": "relaxed"},
        {"repair": models.RepairStatus(queue=5)},
        {"nodes": (make_node(1), make_node(2, facts_age_s=None))},
        {"nodes": (make_node(1), make_node(2, facts_age_s=60.0))},
        {"nodes": (make_node(1), make_node(2, state="unknown"))},
        change_set(shares_disk=True),
        change_set(n=1, k=1, online=1, read_tolerance=0, write_tolerance=0),
        change_set(online=7, read_tolerance=-1, write_tolerance=-2),
    ],
)
def test_data_is_not_called_protected_on_missing_stale_or_bad_reports(change) -> None:
    assert summarize(healthy_status().model_copy(update=change)).safety.level is not Severity.GOOD


def test_space_warns_of_one_full_drive_in_an_empty_store() -> None:
    capacity = models.Capacity(free_bytes=3 << 30, protected_free_bytes=3 << 30)
    usage = models.ClusterUsage(objects=1, size_bytes=1 << 30)
    status = healthy_status().model_copy(update={"capacity": capacity, "holds": usage})
    space = summarize(status).space
    assert (space.level, space.short) == (Severity.GOOD, "25% full")
    nodes = (make_node(1, drives=(make_drive(0).model_copy(update={"free_bytes": 1}),)),)
    assert summarize(status.model_copy(update={"nodes": nodes})).space.level is Severity.DEGRADED


def test_a_store_without_a_write_quorum_is_not_called_full() -> None:
    change = {
        "capacity": models.Capacity(free_bytes=0, protected_free_bytes=0),
        "holds": models.ClusterUsage(objects=1, size_bytes=1 << 20),
        "write_ready": False,
    }
    assert summarize(healthy_status().model_copy(update=change)).space.short == "Not known"


def test_notification_is_good_only_with_targets_that_work() -> None:
    def answer(targets, *problems):
        status = healthy_status().model_copy(update={"alert_targets": targets})
        summary = summarize_health(with_problems(status, problems))
        assert summary.safety.level is Severity.GOOD
        return summary.notification

    assert (answer(()).short, answer(None).short) == ("No one is notified", "Not known")
    assert answer(("mailtos",)).level is Severity.GOOD
    failing = answer(("mailtos",), make_problem("AlertTargetFailing", "", "refused"))
    assert (failing.level, failing.problems[0].summary) == (Severity.BAD, "refused")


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
    due = models.Upgrade(finalized=True, layout="started", piece_checksums="off")
    (note,) = summarize(healthy_status().model_copy(update={"upgrade": due})).notes
    assert "upgrade finalize" in note and "0.3.0" in note
