"""Checks that no node is declared offline on a fully loaded machine.

Runs for an hour in `make test-soak`, or for FULL_LOAD_S seconds.
"""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator

import pytest

from chaos.cluster_probe import parse_metric_samples

from .dev_cluster import CREDENTIALS, ROOT, DevCluster
from .poweroff_report import REPORT

SECONDS = float(os.environ.get("FULL_LOAD_S", "3600"))
LOADS = (
    ["--size", "4K", "--conns", "32", "--keys", "500"],
    ["--size", "16M", "--conns", "4", "--keys", "16"],
)

pytestmark = [pytest.mark.soak, pytest.mark.exclusive, pytest.mark.timeout(SECONDS + 600)]


@pytest.fixture
def world() -> Iterator[DevCluster]:
    with DevCluster() as world:
        yield world


def losses(world: DevCluster, *nodes: int) -> Counter[str]:
    """Returns how often these nodes declared each peer offline."""
    found: Counter[str] = Counter()
    for node in nodes:
        for labels, value in parse_metric_samples(world.metrics(node), "holdfast_peer_lost_total"):
            found[f"{node} lost {labels['peer']}"] += int(value)
    return found


def test_no_node_is_declared_offline_under_full_load(world: DevCluster) -> None:
    world.client().create_bucket(Bucket="s3load")
    before = losses(world, *world.numbers)
    assert len(before) == 12  # four nodes with three peers each
    loads = [
        subprocess.Popen(
            [sys.executable, "-m", "bench.s3load", "--op", "mixed", "--prepare", "--verify",
             "--prefix", f"load{number}/", "--duration", str(SECONDS), *load,
             "--access-key", CREDENTIALS.user, "--secret-key", CREDENTIALS.password,
             *(word for node in world.numbers for word in ("--endpoint", world.s3_url(node)))],
            cwd=ROOT,
            stdout=subprocess.PIPE,
        )
        for number, load in enumerate(LOADS)
    ]  # fmt: skip
    try:
        done = [json.loads(load.communicate(timeout=SECONDS + 300)[0]) for load in loads]
    finally:
        for load in loads:
            load.kill()
    false = losses(world, *world.numbers) - before
    REPORT.details["full load"] = {"seconds": SECONDS, "loads": done, "false verdicts": dict(false)}
    print(f"{SECONDS:.0f} s, requests {[load['ops'] for load in done]}, verdicts {dict(false)}")
    assert not false
    assert all(load["ops"] > 0 for load in done)

    world.signal(4, signal.SIGSTOP)  # a real failure must be counted
    world.until(lambda: (losses(world, 1) - before).total() == 1, "the loss of node 4", 30)
