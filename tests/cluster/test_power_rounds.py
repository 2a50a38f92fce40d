"""Cuts power at random times, and checks after each round that all acknowledged writes and all shards are intact.

Only the soak test draws a new seed, which it prints. POWER_SEED repeats the choices of a run, but not its timing.
"""

from __future__ import annotations

import os
import random
import time
from typing import Any

import pytest

from chaos.cluster import REPAIR_S, START_S, ClusterHarness, wait_for_client_result
from chaos.cluster_probe import OPEN, wait_for
from chaos.environments import NODES

from .poweroff_report import REPORT

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

LOAD = ["--seconds", "300", "--rate", "120", "--conns", "16", "--timeout", "10"]


def one_round(
    cluster: ClusterHarness, rng: random.Random, journal: str, count: int
) -> dict[str, Any]:
    """Cuts the power of `count` nodes simultaneously under load, and restores it in random order."""
    world = cluster.world
    victims = rng.sample(list(NODES), count)
    load = [*LOAD, "--seed", journal]
    writer = cluster.start_verifying_client("write", list(NODES), journal, *load)
    cluster.wait_for_writes(list(NODES), int(40 * rng.uniform(1.5, 4.0)))
    cut = world.poweroff(*victims)
    time.sleep(rng.uniform(0.2, 4.0))  # the outage
    returned = time.monotonic()
    for node in rng.sample(victims, count):
        world.poweron(node)
    ready_s = wait_for(
        "all nodes accept writes", cluster.all_nodes_accept_writes, START_S, since=returned
    )
    cluster.wait_for_writes(list(NODES))
    figures = wait_for_client_result(writer, stop_line="stop")
    acknowledged = sum(figures["ok"].get(kind, 0) for kind in ("put", "delete"))
    assert acknowledged > 0 and figures["wrong"] == [], figures["wrong"]
    ends = [end for _, end, _, ok in figures["operations"] if ok]
    assert min(ends) < cut and max(ends) > returned, "it took writes before and again after"
    cluster.verify_acknowledged_writes(list(NODES), journal)
    repaired_s = wait_for(
        "every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5
    )
    return {
        "victims": victims,
        "acknowledged": acknowledged,
        "failed": figures["failed"],
        "off_s": round(returned - cut, 2),
        "ready_s": round(ready_s, 2),
        "repaired_s": round(repaired_s, 2),
    }


@pytest.mark.parametrize(
    ("rounds", "seed"),
    [
        pytest.param(1, "1", marks=pytest.mark.full),
        pytest.param(3, "2", marks=pytest.mark.full),
        pytest.param(20, None, marks=[pytest.mark.soak, pytest.mark.timeout(3600)]),
    ],
)
def test_rounds_of_power_failures_lose_nothing_acknowledged(
    cluster: ClusterHarness, rounds: int, seed: str | None
) -> None:
    chosen = os.environ.get("POWER_SEED") or seed or str(random.SystemRandom().randrange(1 << 32))
    print(f"\nPOWER_SEED={chosen}")
    rng = random.Random(chosen)
    done: list[dict[str, Any]] = []
    REPORT.details[f"rounds {rounds}"] = {"seed": chosen, "rounds": done}
    for number in range(rounds):
        done.append(one_round(cluster, rng, f"r{rounds}-{number}", (1, 2, 4)[number % 3]))
        print(number, done[-1])
    for number in range(rounds - 1):  # later rounds must not lose earlier writes
        cluster.verify_acknowledged_writes(list(NODES), f"r{rounds}-{number}")
    name = f"6 rounds {rounds}"
    total = sum(each["acknowledged"] for each in done)
    REPORT.figure(name, f"acknowledged writes lost (of {total})", 0, unit="", limit=0)
    REPORT.figure(name, "slowest return to writes", max(each["ready_s"] for each in done))
    REPORT.figure(name, "slowest repair to 16 shards", max(each["repaired_s"] for each in done))


@pytest.mark.full  # in CI, test_poweroff cuts the power of one, two and all nodes
def test_two_nodes_lose_power_simultaneously_under_load(cluster: ClusterHarness) -> None:
    """Committed objects stay readable. Writes are refused without hanging, and resume automatically."""
    world, survivors = cluster.world, [1, 2]
    before = ["--seconds", "3", "--rate", "60", "--conns", "4"]
    assert cluster.run_verifying_client("write", [1, 2, 3, 4], "committed", *before)["failed"] == 0
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)
    writer = cluster.start_verifying_client("write", survivors, "pair", *LOAD)
    cluster.wait_for_writes(survivors)
    cut = world.poweroff(3, 4)
    cluster.verify_acknowledged_writes(survivors, "committed")  # starts immediately after the cut
    REPORT.figure("6 pair", "all committed keys read, begun at the cut", time.monotonic() - cut)
    for peer in (3, 4):
        opened = lambda peer=peer: cluster.all_breakers_in_state(peer, OPEN)  # noqa: E731
        wait_for(f"breakers of node {peer} are open", opened, 8, since=cut)
    begun = time.monotonic()
    assert cluster.put_object(1, "refused-by-two", 1) == 503
    assert time.monotonic() - begun < 2
    cluster.verify_acknowledged_writes(survivors, "committed")
    returned = time.monotonic()
    world.poweron(3)
    world.poweron(4)
    wait_for("all nodes accept writes", cluster.all_nodes_accept_writes, START_S, since=returned)
    cluster.wait_for_writes(survivors)
    figures = wait_for_client_result(writer, stop_line="stop")
    stall_s = max(end - start for start, end, _, _ in figures["operations"])
    REPORT.figure("6 pair", "longest request at the survivors", stall_s, limit=15)
    refused = [op for op in figures["failures"] if not op["why"].startswith("503")]
    assert figures["wrong"] == [] and not refused, refused
    assert stall_s <= 15
    cluster.verify_acknowledged_writes(list(NODES), "pair")
    wait_for("every object has its 16 shards", cluster.is_fully_redundant, REPAIR_S, 0.5)
