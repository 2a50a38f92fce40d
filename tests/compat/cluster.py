"""The clusters that clients are brought to."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from tests.cluster.dev_cluster import DevCluster

ONE_NODE, HEALTHY, ONE_DARK = "one node", "healthy", "one node dark"


@contextmanager
def cluster(state: str) -> Iterator[DevCluster]:
    """HEALTHY and ONE_DARK are of four nodes. Clients ask the first one."""
    world = DevCluster(nodes=1, drives=4) if state == ONE_NODE else DevCluster(nodes=4, drives=2)
    try:
        world.up()
        if state == ONE_DARK:
            world.kill(4)
        yield world
    finally:
        world.down()
