"""Fills a bucket and empties it with DeleteObjects."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from node.base.model.objects import DeleteRequest, DeleteResult
from node.base.protocol.record import Record
from tests.fakes.in_process_cluster import InProcessCluster, make_data


def names(count: int) -> list[str]:
    return [f"k{number:04}" for number in range(count)]


async def fill(world: InProcessCluster, keys: Sequence[str], size: int = 100) -> None:
    for number, key in enumerate(keys):
        await world.put(key, make_data(size, number), at=1 + number % 4)


async def delete_all(
    world: InProcessCluster, deletions: Sequence[DeleteRequest], at: int = 2
) -> list[DeleteResult]:
    return await world.on(at, lambda o, d: o.delete_batch("bucket", deletions, deadline=d))


def by_name(keys: Sequence[str]) -> list[DeleteRequest]:
    return [DeleteRequest(key=key) for key in keys]


def kinds(outcomes: Sequence[DeleteResult]) -> Counter[object]:
    """Counts the outcomes by record kind, error type or None."""
    return Counter(o.kind if isinstance(o, Record) else o and type(o) for o in outcomes)


async def assert_listings_empty(world: InProcessCluster) -> None:
    for node in world.up():
        assert await world.keys(at=world.names.index(node.name) + 1) == []
