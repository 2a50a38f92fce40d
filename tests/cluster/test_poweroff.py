"""The specification's power-off tests. Its limits are asserted, and the project's stricter targets are printed.

The tests share one cluster with other modules. The `cluster` fixture restores it to full health, so each test can
also run alone.
"""

from __future__ import annotations

import time
from functools import partial

import pytest

from chaos.cluster import REPAIR_S, START_S, ClusterHarness, wait_for_client_result
from chaos.cluster_probe import CLOSED, OPEN, wait_for
from chaos.environments import NODES
from chaos.ledger import expected_body, longest_gap_between_successes

from .poweroff_checks import FULL_MB, check_idle_poweroff
from .poweroff_report import REPORT

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]


# -- 1. an idle cluster


def test_1_idle_cluster_console_responds_and_breakers_open(cluster: ClusterHarness) -> None:
    check_idle_poweroff(cluster)


# -- 2. an upload through a surviving node


UPLOADS = [
    pytest.param(256, [], id="multipart-256MiB"),
    pytest.param(FULL_MB, [], id="multipart-3.1GB", marks=pytest.mark.full),
    pytest.param(FULL_MB, ["--streamed"], id="streamed-3.1GB", marks=pytest.mark.full),
]


@pytest.mark.full  # in CI: containers/test_poweroff
@pytest.mark.parametrize(("size_mb", "how"), UPLOADS)
def test_2_upload_through_a_survivor_completes(
    cluster: ClusterHarness, size_mb: int, how: list[str]
) -> None:
    name = f"2 {'streamed' if how else 'multipart'}"
    address = "{}:{}".format(*cluster.world.s3_address(1))
    common = ["--endpoint", address, "--size-mb", str(size_mb), "--key", f"big-{size_mb}"]
    process = cluster.start_client_program("upload", "put", *common, *how)
    assert process.stdout is not None
    mark = process.stdout.readline()
    assert mark.startswith("mark 45"), mark
    cut = cluster.world.poweroff(4)
    figures = wait_for_client_result(process, 1200)
    REPORT.details[f"upload {size_mb} {how}"] = figures | {"cut": cut}
    assert figures["failure"] is None, figures
    assert cut < figures["end"], "the upload was over before the power went"
    gap_s = REPORT.figure(
        name, f"{size_mb} MiB: longest gap in progress", figures["longest_gap_s"], limit=15, aim=2
    )
    REPORT.figure(name, "finished after the cut in", figures["end"] - cut)
    assert gap_s <= 15
    for node in (1, 3):
        reader = "{}:{}".format(*cluster.world.s3_address(node))
        back = wait_for_client_result(
            cluster.start_client_program("upload", "verify", *common, "--endpoint", reader), 1200
        )
        assert back == {"failure": None, "mib": size_mb, "wrong_mib": 0}


# -- 3. the node returns


def test_3_returned_node_is_repaired_and_another_may_fail(cluster: ClusterHarness) -> None:
    world, observer = cluster.world, cluster.observer
    before = ["--seconds", "3", "--rate", "60", "--conns", "4"]
    assert cluster.run_verifying_client("write", [1, 2, 3, 4], "before", *before)["failed"] == 0
    world.poweroff(4)
    wait_for("breakers of node 4 are open", partial(cluster.all_breakers_in_state, 4, OPEN), 20)
    missed = ["--seconds", "5", "--rate", "60", "--conns", "4"]
    figures = cluster.run_verifying_client("write", [1, 2, 3], "missed", *missed)
    assert figures["failed"] == 0, figures["failures"]

    returned = time.monotonic()
    world.poweron(4)
    closed = partial(cluster.all_breakers_in_state, 4, CLOSED)
    closed_s = wait_for("breakers of node 4 are closed", closed, 60, since=returned)
    REPORT.figure("3 return", "breakers closed after power-on", closed_s, limit=30, aim=None)
    ready_s = wait_for(
        "node 4 accepts writes", partial(observer.passes_health_check, 4), 60, since=returned
    )
    REPORT.figure("3 return", "node 4 accepts writes after power-on", ready_s, limit=30, aim=None)
    assert closed_s <= 30 and ready_s <= 30

    assert cluster.put_object(4, "through4", 1) == 200
    assert cluster.get_object(4, "through4") == (200, expected_body("through4", 1, 4096))
    cluster.verify_acknowledged_writes([4], "missed")

    redundant = cluster.is_fully_redundant
    repaired_s = wait_for(
        "every object has its 16 shards", redundant, REPAIR_S, 0.5, since=returned
    )
    REPORT.figure("3 return", "every shard in place after power-on", repaired_s)
    wait_for("the repair queues are empty", cluster.is_repair_queue_empty, 30, step_s=0.5)

    world.poweroff(3)
    cluster.verify_acknowledged_writes([1, 2, 4], "before")
    cluster.verify_acknowledged_writes([1, 2, 4], "missed")
    assert cluster.get_object(1, "through4") == (200, expected_body("through4", 1, 4096))


# -- 4. small requests during a power cut, then two nodes off


def test_4_small_requests_continue_and_two_nodes_off_refuse_writes(cluster: ClusterHarness) -> None:
    world = cluster.world
    survivors = [1, 2, 3]
    load = ["--seconds", "60", "--rate", "120", "--conns", "16"]
    writer = cluster.start_verifying_client("write", survivors, "through", *load)
    cluster.wait_for_writes(survivors, 150)
    cut = world.poweroff(4)
    time.sleep(10)  # the outage
    figures = wait_for_client_result(writer, stop_line="stop")
    operations = figures.pop("operations")
    REPORT.details["small requests"] = figures | {"cut": cut}
    ends = [end for _, end, _, ok in operations if ok]
    assert ends and min(ends) < cut < max(ends)
    stall_s = max(end - start for start, end, _, _ in operations)
    late = [end - start for start, end, _, _ in operations if start > cut + 3]
    gap_s, _ = longest_gap_between_successes([t for t in ends if t > cut - 1], cut - 1, max(ends))
    REPORT.figure(
        "4 small", f"failed requests of {len(operations)}", figures["failed"], unit="", limit=0
    )
    REPORT.figure("4 small", "longest stall of one request", stall_s, limit=15, aim=2)
    REPORT.figure("4 small", "longest gap between successes", gap_s, limit=15, aim=2)
    REPORT.figure("4 small", "longest request begun later than 3 s after the cut", max(late))
    assert figures["failed"] == 0, figures["failures"]
    assert figures["wrong"] == []
    assert stall_s <= 15
    cluster.verify_acknowledged_writes(survivors, "through")

    two_nodes_off(cluster)


def two_nodes_off(cluster: ClusterHarness) -> None:
    """With node 4 already off, cuts and restores the power of node 3."""
    world = cluster.world
    time.sleep(2)  # commit notifications are synced within 1 s, so no write stays in doubt
    second_cut = world.poweroff(3)
    begun = time.monotonic()
    assert cluster.put_object(1, "at-the-cut", 1) != 200  # may block until the timeout
    REPORT.figure(
        "4 two off", "a write at the very cut is refused after", time.monotonic() - begun, limit=15
    )
    assert time.monotonic() - begun <= 15
    opened = partial(cluster.all_breakers_in_state, 3, OPEN)
    wait_for("breakers of node 3 are open", opened, 8, since=second_cut)
    slowest_s = 0.0
    for n in range(6):
        begun = time.monotonic()
        assert cluster.put_object(1 + n % 2, f"refused{n}", 1) == 503
        slowest_s = max(slowest_s, time.monotonic() - begun)
    REPORT.figure("4 two off", "slowest refusal of a write (503)", slowest_s, limit=2, aim=0.1)
    assert slowest_s <= 2
    cluster.verify_acknowledged_writes([1, 2], "through")  # reads continue

    returned = time.monotonic()
    world.poweron(3)
    attempt = iter(range(1, 10_000))
    resumed_s = wait_for(
        "writes are taken again",
        lambda: cluster.put_object(1, f"resumed{next(attempt)}", 1) == 200,
        60,
        since=returned,
    )
    REPORT.figure("4 two off", "writes resume after power-on", resumed_s, limit=30)
    assert resumed_s <= 30
    cluster.verify_acknowledged_writes([1, 2, 3], "through")


# -- 5. all nodes simultaneously, under load


def test_5_all_nodes_off_lose_nothing_acknowledged(cluster: ClusterHarness) -> None:
    world = cluster.world
    load = ["--seconds", "60", "--rate", "120", "--conns", "16", "--timeout", "8"]
    writer = cluster.start_verifying_client("write", list(NODES), "blackout", *load)
    cluster.wait_for_writes(list(NODES), 250)
    world.poweroff(*NODES)
    time.sleep(2)  # the outage
    figures = wait_for_client_result(writer, stop_line="stop")
    acknowledged = sum(1 for *_, ok in figures["operations"] if ok)
    assert acknowledged > 0 and figures["wrong"] == []
    returned = time.monotonic()
    for node in NODES:
        world.poweron(node)
    ready_s = wait_for(
        "all nodes accept writes", cluster.all_nodes_accept_writes, START_S, since=returned
    )
    REPORT.figure("5 blackout", "all nodes accept writes after the first power-on", ready_s)
    cluster.verify_acknowledged_writes(list(NODES), "blackout")
    REPORT.figure(
        "5 blackout",
        f"acknowledged writes lost (of {acknowledged} operations)",
        0,
        unit="",
        limit=0,
    )
    wait_for("the repair queues are empty", cluster.is_repair_queue_empty, REPAIR_S, step_s=0.5)
