"""Injects link, node and drive faults into a cluster under load, and checks that no request fails and no data is
lost.

These tests need the laboratory.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from chaos.cluster import BUCKET, REPAIR_S, ClusterHarness, wait_for_client_result
from chaos.cluster_probe import OPEN, parse_metric_samples, wait_for
from chaos.environments import (
    DRIVES,
    NODES,
    LabEnvironment,
    create_root_s3_client,
    find_drive_process,
)
from chaos.http_client import TransportError
from chaos.lab import Lab
from chaos.ledger import expected_body

from .poweroff_report import REPORT

pytestmark = [pytest.mark.lab, pytest.mark.timeout(420)]

MIB = 1 << 20
LOAD = ["--seconds", "120", "--rate", "90", "--conns", "12", "--timeout", "20"]


@pytest.fixture
def lab(cluster: ClusterHarness) -> Iterator[Lab]:
    """The laboratory of the shared cluster. Clears all faults after the test."""
    if not isinstance(cluster.world, LabEnvironment):
        pytest.skip("only the laboratory can do this")
    lab = cluster.world.lab
    yield lab
    lab.fabric.clear_partitions()
    for node in NODES:
        if lab.context.is_powered(node):
            lab.fabric.restore_link(node)
            lab.resume(node)
        for drive in DRIVES:
            lab.drives.remove_filler_file(node, drive)
            if lab.context.state.faults.get(f"{node}.{drive}"):
                lab.drives.clear_faults(node, drive)


def run_with_fault(
    cluster: ClusterHarness,
    name: str,
    through: list[int],
    fault: Callable[[], Any],
    heal: Callable[[], Any],
    hold_s: float = 6.0,
) -> dict[str, Any]:
    """Applies a fault while clients use the nodes `through`. No request may fail and no acknowledged write be lost."""
    writer = cluster.start_verifying_client("write", through, name, *LOAD)
    cluster.wait_for_writes(through)
    fault()
    began = time.monotonic()
    time.sleep(hold_s)
    ended = time.monotonic()
    heal()
    cluster.wait_for_writes(through)
    figures: dict[str, Any] = wait_for_client_result(writer, stop_line="stop")
    operations = figures.pop("operations")
    REPORT.details[f"fault {name}"] = figures | {"began": began, "ended": ended}

    def p99(low: float, high: float) -> float:
        took = sorted(e - s for s, e, _, _ in operations if low <= s < high)
        return float(took[int(0.99 * (len(took) - 1))]) if took else 0.0

    stall_s = max(end - start for start, end, _, _ in operations)
    failed = figures["failed"]
    what = f"7 {name}"
    REPORT.figure(what, f"failed requests of {len(operations)}", failed, unit="", limit=0)
    REPORT.figure(what, "longest stall of one request", stall_s, limit=15, aim=2)
    REPORT.figure(what, "p99 before", p99(figures["begin"], began))
    REPORT.figure(what, "p99 during, after the first 3 s", p99(began + 3, ended))
    assert failed == 0 and figures["wrong"] == [], (figures["failures"][:3], figures["wrong"][:3])
    assert stall_s <= 15
    cluster.verify_acknowledged_writes(list(NODES), name)
    return figures


# -- nodes and links


def test_client_fails_over_when_its_node_loses_power(cluster: ClusterHarness, lab: Lab) -> None:
    """Each write goes to node 4. If that fails, it is repeated immediately at node 1 with the same key and value."""
    acknowledged: dict[str, int] = {}
    slowest_s = 0.0
    cut = time.monotonic() + 2.0
    off = False
    number = 0
    while time.monotonic() < cut + 5.0:
        number += 1
        key = f"mover/{number % 10}"
        body = expected_body(key, number, 4096)
        if not off and time.monotonic() >= cut:
            # This write is in flight at the power cut, and leaves its lock and partial data behind.
            with (
                create_root_s3_client(cluster.world, 4, timeout_s=0.05) as s3,
                contextlib.suppress(TransportError),
            ):
                s3.request("PUT", f"/{BUCKET}/{key}", body=body)
            cut, off = cluster.world.poweroff(4), True
        if not off and cluster.put_object(4, key, number) == 200:
            acknowledged[key] = number
            continue
        began = time.monotonic()
        assert cluster.put_object(1, key, number) == 200
        slowest_s = max(slowest_s, time.monotonic() - began)
        acknowledged[key] = number
    REPORT.figure("7 failover", "slowest retry at another node", slowest_s, limit=15, aim=2)
    for key, version in acknowledged.items():
        assert cluster.get_object(2, key) == (200, expected_body(key, version, 4096))


def test_one_way_partition_fails_no_request_at_other_nodes(
    cluster: ClusterHarness, lab: Lab
) -> None:
    def cut() -> None:
        lab.fabric.partition("4>1,2,3")  # node 4 receives packets, but its own are dropped
        began = time.monotonic()

        def opened() -> bool:
            return cluster.all_breakers_in_state(4, OPEN)

        took_s = wait_for("breakers of node 4 are open", opened, 8, since=began)
        REPORT.figure("7 one-way", "breakers of the survivors open after", took_s, limit=8, aim=3)
        wait_for(
            "node 4 knows that it is alone",
            lambda: not cluster.observer.passes_health_check(4),
            8,
            since=began,
        )
        asked = time.monotonic()
        assert cluster.put_object(4, "one-way", 1) == 503
        assert time.monotonic() - asked < 2

    run_with_fault(cluster, "one-way", [1, 2, 3], cut, lab.fabric.clear_partitions, hold_s=2.0)
    wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, 30)


def test_packet_loss_fails_no_request_at_other_nodes(cluster: ClusterHarness, lab: Lab) -> None:
    """Drops 30 % of the frames to and from node 4."""
    inject = lambda: lab.fabric.degrade_link(4, loss=30)  # noqa: E731
    run_with_fault(
        cluster, "loss", [1, 2, 3], inject, lambda: lab.fabric.restore_link(4), hold_s=8.0
    )


@pytest.mark.full  # in CI: packet loss, and test_sim_slow
def test_slow_link_fails_no_request_at_other_nodes(cluster: ClusterHarness, lab: Lab) -> None:
    """Adds 500 ms in each direction."""
    inject = lambda: lab.fabric.degrade_link(4, delay=500)  # noqa: E731
    run_with_fault(
        cluster, "delay", [1, 2, 3], inject, lambda: lab.fabric.restore_link(4), hold_s=8.0
    )


# -- drives


def test_stopped_drive_process_and_drive_hung_in_the_kernel_fail_no_request(
    cluster: ClusterHarness, lab: Lab
) -> None:
    pid = find_drive_process(lab.pids(2), lab.drives.mount_point(2, 1))

    def hang() -> None:
        os.kill(pid, signal.SIGSTOP)
        lab.drives.hang(3, 2)

    def release() -> None:
        os.kill(pid, signal.SIGCONT)
        lab.drives.clear_faults(3, 2)

    try:
        run_with_fault(cluster, "drives-hung", list(NODES), hang, release)
    finally:
        os.kill(pid, signal.SIGCONT)
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)


def state_of(cluster: ClusterHarness, lab: Lab, node: int, drive: int) -> float | None:
    """Returns the drive's `holdfast_drive_state` metric, which is 0 if it is online."""
    path = str(lab.drives.mount_point(node, drive))
    found = parse_metric_samples(cluster.observer.fetch_metrics(node), "holdfast_drive_state")
    return next((value for labels, value in found if labels.get("drive") == path), None)


@pytest.mark.parametrize(
    "how", ["once", *(pytest.param(how, marks=pytest.mark.full) for how in ("always", "read-only"))]
)
def test_failed_sync_fails_no_request_and_the_drive_recovers(
    cluster: ClusterHarness, lab: Lab, how: str
) -> None:
    """Faults in the block device: one write fails, all writes fail, or the file system becomes read-only."""
    node, drive = 3, 2
    mark = cluster.world.log_path(node).stat().st_size
    event = b"verified after a failed sync"

    def out() -> bool:
        if state_of(cluster, lab, node, drive) not in (0, None):
            return True
        if how == "once":  # repeat until the failed write belongs to the drive process
            lab.drives.fail_writes(node, drive)
        return False

    def inject() -> None:
        if how == "always":
            lab.drives.fail_io(node, drive, "write")
        elif how == "read-only":
            lab.drives.make_read_only(node, drive)
        wait_for("the drive is out", out, 30, 0.3)

    def clear() -> None:
        if how != "once":
            assert state_of(cluster, lab, node, drive) != 0
        lab.drives.clear_faults(node, drive)  # a failure may still be pending

    run_with_fault(cluster, f"sync-{how}", list(NODES), inject, clear)
    took_s = wait_for(
        "the drive is online again", lambda: state_of(cluster, lab, node, drive) == 0, 60
    )
    REPORT.figure(f"7 sync-{how}", "the drive is online again, after the load, in", took_s)
    assert event in cluster.world.log_path(node).read_bytes()[mark:]
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)


def test_corrupt_shards_and_headers_are_bypassed_and_repaired(
    cluster: ClusterHarness, lab: Lab
) -> None:
    key, size = "rot", 3 * MIB
    before = {path for node in NODES for drive in DRIVES for path in shard_files(lab, node, drive)}
    assert cluster.put_object(1, key, 1, size) == 200
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)
    mine = [
        (node, drive, path)
        for node in NODES
        for drive in DRIVES
        for path in shard_files(lab, node, drive)
        if path not in before
    ]
    assert len(mine) == 16
    right = {path: path.read_bytes() for _, _, path in mine}
    bodies = []
    for number, (node, drive, path) in enumerate(mine[::2]):  # as many as there are parity shards
        name = str(path.relative_to(lab.drives.mount_point(node, drive)))
        if number % 4:
            bodies.append(path)
            lab.drives.flip_bit(node, drive, name, bit=number)
        else:
            lab.drives.flip_bit(node, drive, name, offset=3)
    assert sum(path.read_bytes() != content for path, content in right.items()) == 8
    for node in NODES:
        for drive in DRIVES:
            lab.drives.drop_caches(node, drive)

    def repaired() -> bool:
        for node in NODES:  # reads detect corruption, and prefer local shards
            assert cluster.get_object(node, key) == (200, expected_body(key, 1, size))
        return all(path.read_bytes() == right[path] for path in bodies)

    took_s = wait_for("the corrupt shards are repaired", repaired, REPAIR_S, 0.5)
    REPORT.figure("7 rot", f"{len(bodies)} corrupt shards of 16 repaired after", took_s)


def shard_files(lab: Lab, node: int, drive: int) -> list[Path]:
    return [
        path
        for path in (lab.drives.mount_point(node, drive) / "shards").rglob("*")
        if path.is_file()
    ]


@pytest.mark.full
def test_corrupt_catalog_loses_no_data(cluster: ClusterHarness, lab: Lab) -> None:
    """Flips one bit in each data file of a drive's catalog while its node is stopped."""
    load = ["--seconds", "3", "--rate", "60", "--conns", "4"]
    assert cluster.run_verifying_client("write", list(NODES), "records", *load)["failed"] == 0
    lab.term(4)
    catalog = lab.drives.mount_point(4, 1) / "catalog"
    files = [
        p
        for p in catalog.iterdir()
        if p.suffix in (".sst", ".log", ".blob") and p.stat().st_size > 64
    ]
    assert files
    kept = {path: path.read_bytes() for path in files}
    for path in files:
        lab.drives.flip_bit(4, 1, str(path.relative_to(lab.drives.mount_point(4, 1))))
    lab.drives.drop_caches(4, 1)
    lab.start(4)
    wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, 60)
    cluster.verify_acknowledged_writes([4], "records")
    cluster.verify_acknowledged_writes([1, 2], "records")
    lab.term(4)
    for path, content in kept.items():
        if path.exists():
            path.write_bytes(content)
    lab.start(4)
    wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, 60)
    cluster.verify_acknowledged_writes([4], "records")
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)


@pytest.mark.full  # in CI: test_replaced_drive
def test_replaced_drive_is_rebuilt_under_load(cluster: ClusterHarness, lab: Lab) -> None:
    load = ["--seconds", "3", "--rate", "60", "--conns", "4"]
    assert cluster.run_verifying_client("write", list(NODES), "old", *load)["failed"] == 0
    run_with_fault(
        cluster, "replaced", list(NODES), lambda: lab.drives.replace(4, 3), lambda: None, hold_s=8.0
    )
    took_s = wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)
    REPORT.figure("7 replaced", "fully redundant, after the load, in", took_s)
    cluster.world.poweroff(1, 2)
    cluster.verify_acknowledged_writes([3, 4], "old")  # needs the shards of the new drive


@pytest.mark.full
def test_wiped_drive_is_rebuilt_after_a_restart(cluster: ClusterHarness, lab: Lab) -> None:
    load = ["--seconds", "3", "--rate", "60", "--conns", "4", "--large-every", "2"]
    assert cluster.run_verifying_client("write", list(NODES), "wiped", *load)["failed"] == 0
    lab.drives.wipe(3, 1)
    cluster.verify_acknowledged_writes(list(NODES), "wiped")
    lab.kill(3)
    lab.start(3)
    wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, 60)
    cluster.verify_acknowledged_writes(list(NODES), "wiped")
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)


@pytest.mark.full
def test_drives_swapped_between_nodes_are_never_written_to(
    cluster: ClusterHarness, lab: Lab
) -> None:
    load = ["--seconds", "3", "--rate", "60", "--conns", "4"]
    assert cluster.run_verifying_client("write", list(NODES), "swap", *load)["failed"] == 0
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)
    one, two = lab.drives.mount_point(3, 2), lab.drives.mount_point(4, 2)
    for node in (3, 4):
        lab.term(node)
    swap_contents(one, two)
    formats = [(path / "format.json").read_bytes() for path in (one, two)]
    marks = {node: cluster.world.log_path(node).stat().st_size for node in (3, 4)}
    for node in (3, 4):
        lab.start(node)

    def named(node: int) -> bool:
        lines = cluster.world.log_path(node).read_bytes()[marks[node] :].splitlines()
        return any(b"disk2" in line and b"original path" in line for line in lines)

    for node in (3, 4):
        wait_for(f"node {node} names the drive", lambda node=node: named(node), 30)
    cluster.verify_acknowledged_writes([1, 2], "swap")
    assert formats == [(path / "format.json").read_bytes() for path in (one, two)]
    for node in (3, 4):
        if lab.pids(node):
            lab.term(node)
    swap_contents(one, two)
    for node in (3, 4):
        lab.start(node)
    wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, 60)
    cluster.verify_acknowledged_writes(list(NODES), "swap")
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)


def swap_contents(one: Path, two: Path) -> None:
    """Exchanges the files of two unused drives."""
    aside = one.parent.parent.parent / "swap-aside"
    aside.mkdir()
    for source, target in ((one, aside), (two, one), (aside, two)):
        subprocess.run(["cp", "-a", f"{source}/.", str(target)], check=True)
        for entry in source.iterdir():
            if entry.name != "lost+found":
                shutil.rmtree(entry) if entry.is_dir() else entry.unlink()
    shutil.rmtree(aside)
    subprocess.run(["sync", "--file-system", one, two], check=True)  # later tests cut the power


def test_full_drives_refuse_writes_allow_deletes_and_corrupt_nothing(
    cluster: ClusterHarness, lab: Lab
) -> None:
    """Eight of sixteen drives fill up under load, which leaves a quorum for reads and deletes but not for writes."""
    load = [*LOAD, "--large-every", "2", "--large", str(2 * MIB)]
    writer = cluster.start_verifying_client("write", list(NODES), "full", *load)
    cluster.wait_for_writes(list(NODES), 20)
    for node in (3, 4):
        for drive in DRIVES:
            lab.drives.fill_with_filler_file(node, drive, leave=4 * MIB)
    time.sleep(5.0)  # duration of the fault
    figures = wait_for_client_result(writer, stop_line="stop")
    assert figures["wrong"] == []
    odd = [f for f in figures["failures"] if not f["why"].startswith(("503", "507"))]
    assert figures["failed"] > 0 and not odd, odd[:3]
    assert cluster.put_object(1, "too-much", 1, 4 * MIB) in (503, 507)
    cluster.verify_acknowledged_writes(list(NODES), "full")
    with create_root_s3_client(cluster.world, 2) as s3:
        assert s3.request("DELETE", f"/{BUCKET}/at-the-cut").status == 204
        assert s3.request("DELETE", f"/{BUCKET}/too-much").status == 204
    for node in (3, 4):
        for drive in DRIVES:
            lab.drives.remove_filler_file(node, drive)
    wait_for("free space", lambda: cluster.put_object(3, "again", 1, 4 * MIB) == 200, 30)
    cluster.verify_acknowledged_writes(list(NODES), "full")
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)
