"""Starts the clusters that the client tests use."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from tests.cluster.dev_cluster import DevCluster

ONE_NODE, HEALTHY, ONE_OFFLINE = "one node", "healthy", "one node offline"


@contextmanager
def run_cluster(state: str) -> Iterator[DevCluster]:
    """Runs a cluster in the given state. HEALTHY and ONE_OFFLINE have four nodes."""
    world = DevCluster(nodes=1, drives=4) if state == ONE_NODE else DevCluster(nodes=4, drives=2)
    with world:
        if state == ONE_OFFLINE:
            world.kill(4)
        yield world
