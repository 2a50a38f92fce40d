"""Runs real nodes with 24 and 60 drives under the default memory limit."""

from __future__ import annotations

import random
import re
import resource
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.environments import list_process_tree
from node.base.limits import MIB

from .dev_cluster import DevCluster

pytestmark = pytest.mark.timeout(300)
SIZES = (0, 3000, 200_000, 3_000_000)


@pytest.fixture
def low_soft_file_limit() -> Iterator[int]:
    """Gives child processes the soft limit that most shells have. Yields the hard limit."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(1024, hard), hard))
    yield hard
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def wait_until_drives_online(cluster: DevCluster, drives: int) -> None:
    def count_online(node: int) -> int:
        return len(re.findall(r"^holdfast_drive_state\{.*\} 0\.0$", cluster.metrics(node), re.M))

    cluster.until(lambda: all(count_online(n) == drives for n in cluster.numbers), "every drive")


@pytest.mark.parametrize(
    ("nodes", "drives", "workers", "cache_mib"),
    [
        (1, 24, 2, 5),
        pytest.param(1, 60, 1, 4, marks=pytest.mark.full),
        pytest.param(1, 60, 3, 4, marks=pytest.mark.full),
        pytest.param(4, 24, 1, 4, marks=pytest.mark.full),
    ],
)
def test_a_large_node_starts_serves_and_restarts(
    low_soft_file_limit: int, nodes: int, drives: int, workers: int, cache_mib: int
) -> None:
    objects = {f"key{n:02}": random.Random(n).randbytes(SIZES[n % 4]) for n in range(24)}
    # The small reserve keeps the drives' ballast files small.
    settings = {"HOLDFAST_WORKERS": str(workers), "HOLDFAST_DRIVE_RESERVE": "8MiB"}
    with DevCluster(nodes=nodes, drives=drives, **settings) as cluster:
        wait_until_drives_online(cluster, drives)
        s3 = cluster.client()
        s3.create_bucket(Bucket="large")
        for key, body in objects.items():
            s3.put_object(Bucket="large", Key=key, Body=body)

        assert cluster.stop(1) == 0
        cluster.start(1)
        cluster.wait_ready(1)
        wait_until_drives_online(cluster, drives)

        s3 = cluster.client()
        listed = s3.list_objects_v2(Bucket="large")["Contents"]
        assert [each["Key"] for each in listed] == sorted(objects)
        for key, body in objects.items():
            assert s3.get_object(Bucket="large", Key=key)["Body"].read() == body
            s3.delete_object(Bucket="large", Key=key)
        s3.delete_bucket(Bucket="large")

        assert cluster.command("status").count("/disk") == nodes * drives
        log = (cluster.drive(1, drives) / "catalog" / "LOG").read_text()
        assert set(re.findall(r"capacity : (\d+)", log)) == {str(cache_mib * MIB)}

        serving = [
            pid
            for pid in list_process_tree(cluster.processes[1].pid)
            if Path(f"/proc/{pid}/comm").read_text().strip() != "holdfast-crew"
        ]
        assert len(serving) == 1 + drives + (workers if workers > 1 else 0)
        soft_limits = {resource.prlimit(pid, resource.RLIMIT_NOFILE)[0] for pid in serving}
        assert soft_limits == {low_soft_file_limit}
