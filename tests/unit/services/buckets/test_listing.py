"""Compares listings with a model, under deletes, in-doubt writes, missed writes, paging and delimiters."""

from __future__ import annotations

import asyncio
import random

import pytest

from node.base.errors import OutcomeUnknown
from node.base.model.listings import ListRequest
from node.base.model.objects import Conditions, NewObjectMetadata
from node.base.protocol import drive_ops
from node.base.protocol.drive_ops import DriveFault
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import InProcessCluster, simulate
from tests.unit.services.buckets.listings import oracle

NAMES = [
    "a",
    "a/",
    "a/1",
    "a/2",
    "a/b/1",
    "a/b/2",
    "a//",
    "b",
    "b-1",
    "b/",
    "b/c",
    "é",
    "é/x",
    "z/q/1",
]
DELIMITERS = ["", "/", "b", "/b"]


async def listed(
    world: InProcessCluster, at: int, prefix: str, delimiter: str, limit: int
) -> list[str]:
    """Returns the whole listing, requesting each page from the next node."""
    after, found = "", []
    for page_number in range(200):
        nodes = [n for n in range(1, 5) if world.node(n).process.alive]
        page = await world.on(
            nodes[(at + page_number) % len(nodes)],
            lambda o, d, a=after: o.list_objects(
                "bucket",
                ListRequest(prefix=prefix, delimiter=delimiter, after=a, limit=limit),
                deadline=d,
            ),
        )
        assert len(page.objects) + len(page.common_prefixes) <= limit
        merged = [o.key for o in page.objects] + ["group " + p for p in page.common_prefixes]
        found += sorted(merged, key=lambda name: name.removeprefix("group ").encode())
        if page.next_after is None:
            return found
        assert merged, "a truncated page is not empty"
        after = page.next_after
    raise AssertionError("a listing without end")


async def check(world: InProcessCluster, keys: set[str], rng: random.Random) -> None:
    for _ in range(12):
        prefix = rng.choice(["", "", "a", "a/", "b", "é", "nothing"])
        delimiter = rng.choice(DELIMITERS)
        limit = rng.choice([1, 2, 3, 5, 1000])
        want = oracle(keys, prefix, delimiter)
        got = await listed(world, rng.randrange(4), prefix, delimiter, limit)
        assert got == want, (prefix, delimiter, limit)


async def put_conditionally(world: InProcessCluster, key: str, there: bool) -> None:
    """Writes conditionally. Such a write reads first, so no drive refuses it for a wrong base."""
    conditions = Conditions(if_match=("*",)) if there else Conditions(if_none_match=("*",))
    body = BytesBody(b"unknown")
    await world.on(
        1,
        lambda o, d: o.put(
            "bucket", key, body, NewObjectMetadata(), conditions=conditions, deadline=d
        ),
    )


@pytest.mark.ci_cases(0, 1)
@pytest.mark.parametrize(
    "seed", [*range(6), *(pytest.param(n, marks=pytest.mark.full) for n in range(6, 12))]
)
def test_listings_match_the_model(seed: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        rng = random.Random(seed)
        await world.bucket()
        keys: set[str] = set()

        async def change(count: int) -> None:
            for _ in range(count):
                key = rng.choice(NAMES)
                at = rng.choice([n for n in range(1, 5) if world.node(n).process.alive])
                if rng.random() < 0.6:
                    await world.put(key, b"v", at=at)
                    keys.add(key)
                else:
                    await world.delete(key, at=at)
                    keys.discard(key)

        await change(15)
        await check(world, keys, rng)
        offline = rng.randrange(1, 5)
        world.power_off(offline)
        await world.detect_failures()
        await change(10)
        await check(world, keys, rng)
        await world.power_on(offline)  # its drives are stale
        await check(world, keys, rng)
        await change(5)
        # Writes that reach some drives and whose responses are all lost.
        disks = world.all_disks()
        for _ in range(3):
            key, reached = rng.choice(NAMES), rng.choice([1, 4, 7, 8, 9, 12])
            chosen = rng.sample(disks, reached)
            for disk in disks:
                disk.refuse = lambda op, refuses=disk not in chosen: (
                    DriveFault.IO if isinstance(op, drive_ops.Commit) and refuses else None
                )
            world.lose = lambda sender, target, what: what == "COMMIT answer"
            with pytest.raises(OutcomeUnknown):
                await put_conditionally(world, key, key in keys)
            world.lose = lambda sender, target, what: False
            for disk in disks:
                disk.refuse = lambda op: None
            # A write with fewer than eight shards is rolled back; one with more is rolled forward.
            if reached >= 8:
                keys.add(key)
            await check(world, keys, rng)
        await world.repair()
        await check(world, keys, rng)
        await asyncio.sleep(1)

    simulate(scenario, seed=seed)


def test_common_prefix_is_found_behind_many_tombstones() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for start in range(0, 60, 20):
            await asyncio.gather(
                *(world.put(f"g/{n:04}", b"", at=1 + n % 4) for n in range(start, start + 20))
            )
        await world.put("g/last", b"")
        await world.put("h", b"")
        for start in range(0, 60, 20):
            await asyncio.gather(
                *(world.delete(f"g/{n:04}", at=1 + n % 4) for n in range(start, start + 20))
            )
        for limit in (1, 2, 1000):
            assert await listed(world, 0, "", "/", limit) == ["group g/", "h"]
        await world.delete("g/last")
        for limit in (1, 2, 1000):
            assert await listed(world, 0, "", "/", limit) == ["h"]

    simulate(scenario)
