"""What the operator reads first."""

from __future__ import annotations

import pytest

from node.admin_api import models
from node.console.health_summary import Level, duration, size, summarize
from tests.fakes.console_server import drive, healthy, node, one_node_offline


def test_a_healthy_cluster_says_so_and_how_much_may_go() -> None:
    verdict = summarize(healthy())
    assert (verdict.level, verdict.problems) == (Level.GOOD, ())
    assert verdict.tolerance == (
        "reads tolerate 2 node failures (8 drives); writes tolerate 1 node failure (7 drives)"
    )


def test_a_dark_node_a_hung_drive_and_the_repair_are_named() -> None:
    verdict = summarize(one_node_offline())
    assert verdict.level is Level.DEGRADED
    assert verdict.problems == (
        "node4:9002 has been offline for 3 min",
        "node2:9002/data/disk2 is hung",
        "1,234 objects being repaired, about 31 s left",
    )
    assert verdict.tolerance == "reads tolerate 3 drive failures; writes tolerate 2 drive failures"


def test_refused_writes_and_missing_reads_are_bad() -> None:
    lost = (
        healthy()
        .sets[0]
        .model_copy(update={"online": 8, "read_tolerance": 0, "write_tolerance": -1})
    )
    facts = healthy().model_copy(update={"write_ready": False, "sets": (lost,)})
    verdict = summarize(facts)
    assert (verdict.level, verdict.headline) == (Level.BAD, "Read-only: writes are rejected")
    assert verdict.tolerance == "reads tolerate no further failure; writes need 1 more drive"
    waiting = healthy().model_copy(
        update={"ready": False, "write_ready": False, "sets": (), "notices": ("waits for node2",)}
    )
    verdict = summarize(waiting)
    assert verdict.headline.startswith("Not ready") and verdict.problems == ("waits for node2",)
    assert "not available yet" in verdict.tolerance


def test_relaxed_durability_is_never_healthy() -> None:
    verdict = summarize(healthy().model_copy(update={"durability": "relaxed"}))
    assert verdict.level is Level.DEGRADED and "relaxed" in verdict.problems[0]


@pytest.mark.parametrize(
    ("nodes", "said"),
    [
        ((node(2, state="suspect", since_s=2.2),), "node2:9002 has been unresponsive for 2 s"),
        ((node(2, state="unknown", since_s=None),), "node2:9002 has not sent a heartbeat yet"),
        (
            (node(2, breakers={"fast": "open", "bulk": "half-open", "lock": "closed"}),),
            "circuit breakers to node2:9002 are not closed: bulk, fast",
        ),
        ((node(1, drives=(drive(0, state="corrupt"),)),), "node1:9002/data/disk1 is corrupt"),
    ],
)
def test_each_trouble_has_its_line(nodes: tuple[models.Node, ...], said: str) -> None:
    assert said in summarize(healthy().model_copy(update={"nodes": nodes})).problems


@pytest.mark.parametrize(
    ("repair", "said"),
    [
        (models.Repair(queue=1), "1 object being repaired"),
        (models.Repair(queue=2, paused=True), "repair is paused with 2 objects queued"),
        (models.Repair(paused=True), "repair is paused"),
        (models.Repair(undecided=3, undecided_oldest_s=60), "3 writes in doubt"),
    ],
)
def test_repair_has_its_line(repair: models.Repair, said: str) -> None:
    assert summarize(healthy().model_copy(update={"repair": repair})).problems == (said,)


def test_figures_as_people_say_them() -> None:
    assert [duration(s) for s in (0, 8.4, 119, 120, 7200, 200_000)] == [
        "0 s", "8 s", "119 s", "2 min", "2 h", "2 d",
    ]  # fmt: skip
    assert [size(b) for b in (0, 1023, 1024, 3 << 30, 1023 << 20, 5 << 50)] == [
        "0 B", "1023 B", "1 KiB", "3 GiB", "1023 MiB", "5 PiB",
    ]  # fmt: skip


def test_writes_of_this_moment_are_no_news() -> None:
    repair = models.Repair(undecided=3, undecided_oldest_s=0.2)
    assert summarize(healthy().model_copy(update={"repair": repair})).level is Level.GOOD


def test_a_hung_drive_is_said_once() -> None:
    said = "node2:9002/data/disk2: does not respond (drive /data/disk2 is hung)"
    other = "node3:9002/data/disk1: does not respond (deadline)"
    facts = one_node_offline().model_copy(update={"notices": (said, other)})
    problems = summarize(facts).problems
    assert said not in problems and other in problems
    assert "node2:9002/data/disk2 is hung" in problems
