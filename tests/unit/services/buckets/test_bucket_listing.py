"""Tests of the bucket index: listings agree with the documents, and a page costs the same at any size."""

from __future__ import annotations

import asyncio
import json
import random
from contextlib import suppress
from typing import Any

import pytest

from node.base import limits
from node.base.errors import BucketAlreadyExists, CodedError, HoldfastError, NoSuchBucket
from node.base.protocol import drive_ops
from node.base.protocol.bucket_labels import DEFAULT_ACCOUNT, make_owner_label, make_setting_label
from node.storage_engine.catalog import bucket_index, row_format
from node.storage_engine.catalog.bucket_index import BucketIndex
from tests.fakes.in_process_cluster import InProcessCluster, NodePoweredOff, simulate
from tests.unit.services.buckets.listings import count_rows_read
from tests.unit.services.rebalance.rebalancing import TWO_POOLS, move

SETTLED_S = 2.0  # until every drive has the commit notification
SMALL = {"nodes": 4, "drives": 1}
NAMES = [f"bucket-{number}" for number in range(8)]
OWNERS = ("root", "acme", "globex")


async def create(
    world: InProcessCluster, name: str, owner: str, at: int = 1, **settings: str
) -> None:
    await world.on(at, lambda o, d: o.create_bucket(name, owner, settings=settings, deadline=d))


async def delete(world: InProcessCluster, name: str, at: int = 1) -> None:
    await world.on(at, lambda o, d: o.delete_bucket(name, deadline=d))


async def write_as_older_release(
    world: InProcessCluster, name: str, owner: str, at: int = 1, **settings: str
) -> None:
    data = json.dumps({"name": name, "created_s": 1.0, "owner": owner, "settings": settings})
    documents = world.node(at).engine.data_path.documents
    await world.on(
        at,
        lambda _, d: documents.write(f"buckets/{name}", data.encode(), expected=None, deadline=d),
    )


async def list_names(
    world: InProcessCluster, at: int = 1, limit: int = 3, **options: Any
) -> list[str]:
    names: list[str] = []
    after: str | None = ""
    while after is not None:
        page = await world.on(
            at,
            lambda o, d, after=after: o.buckets.lister.list_summaries(
                after, limit, deadline=d, **options
            ),
        )
        assert len(page.buckets) == limit or page.next_after is None
        names += [each.name for each in page.buckets]
        after = page.next_after
    return names


def declare_accounts(world: InProcessCluster) -> None:
    for node in world.up():
        node.engine.buckets.lister.is_account = lambda owner: owner != "root"


async def check_listings(world: InProcessCluster, at: int) -> None:
    """Compares each kind of listing with HeadBucket of every possible name."""
    found = []
    for name in NAMES:
        with suppress(NoSuchBucket):
            found.append(await world.on(at, lambda o, d, n=name: o.head_bucket(n, deadline=d)))
    page = await world.on(at, lambda o, d: o.buckets.lister.list_summaries("", 99, deadline=d))
    assert list(page.buckets) == [(b.name, b.created_s, b.generation, b.owner) for b in found]
    assert await list_names(world, at, prefix="bucket-3") == [
        b.name for b in found if "3" in b.name
    ]
    for label, owner in ((make_owner_label("acme"), "acme"), (DEFAULT_ACCOUNT, "root")):
        assert await list_names(world, at, label=label) == [
            b.name for b in found if b.owner == owner
        ]
    ruled = await world.on(at, lambda o, d: o.list_bucket_page("", 99, setting="rules", deadline=d))
    assert list(ruled.buckets) == [b for b in found if "rules" in b.settings]


async def change_at_random(world: InProcessCluster, rng: random.Random, at: int) -> None:
    name, owner, action = rng.choice(NAMES), rng.choice(OWNERS), rng.random()

    def toggle(settings: dict[str, str]) -> None:
        if settings.pop("rules", None) is None:
            settings["rules"] = "x"

    with suppress(HoldfastError, NodePoweredOff):
        if action < 0.4:
            await create(world, name, owner, at)
        elif action < 0.7:
            await world.on(at, lambda o, d: o.configure_bucket(name, toggle, deadline=d))
        elif action < 0.9:
            await delete(world, name, at)
        else:
            await write_as_older_release(world, name, owner, at, rules="old")


@pytest.mark.parametrize(("seed", "has_index"), [(0, True), (1, True), (2, True), (3, False)])
def test_listings_agree_with_documents_through_races_and_power_cuts(
    seed: int, has_index: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not has_index:
        incomplete = drive_ops.BucketIndexIncomplete(), False
        monkeypatch.setattr(BucketIndex, "scan_buckets", lambda *_: incomplete)

    async def scenario(world: InProcessCluster) -> None:
        rng, seen = random.Random(seed), set()
        world.disk(0).seen = lambda op: seen.add(type(op))

        async def race(*nodes: int) -> None:
            await asyncio.gather(*(change_at_random(world, rng, at) for at in nodes * 3))

        for _ in range(3):
            declare_accounts(world)
            await race(1, 2, 3, 4)
            await check_listings(world, 2)
            await world.crash_during(4, rng.randrange(1, 30), race(4))
            if world.node(4).process.alive:
                world.power_off(4)
                await world.detect_failures()
            await race(1, 2, 3)
            await world.power_on(4)  # its index is stale
            declare_accounts(world)
            await check_listings(world, 4)
        assert (drive_ops.ScanBuckets if has_index else drive_ops.Scan) in seen

    simulate(scenario, seed=seed, **SMALL)


def test_listings_agree_with_documents_during_a_rebalance() -> None:
    async def scenario(world: InProcessCluster) -> None:
        rng = random.Random(5)
        declare_accounts(world)
        for name in NAMES:
            await create(world, name, rng.choice(OWNERS), rules="x")
        world.set_weights(0, 1)
        await check_listings(world, 1)
        await delete(world, NAMES[0])
        for _ in range(6):
            await change_at_random(world, rng, 3)
        await check_listings(world, 1)
        await move(world)
        await check_listings(world, 4)

    simulate(scenario, **TWO_POOLS)


@pytest.mark.parametrize("damage", ["missing", "corrupt"])
def test_a_drive_rebuilds_its_index_in_steps(damage: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bucket_index, "BUILD_STEP_ROWS", 3)

    async def scenario(world: InProcessCluster) -> None:
        declare_accounts(world)
        for name in NAMES[:6]:
            await create(world, name, "acme")
        await asyncio.sleep(SETTLED_S)
        engine = world.disk(0).engine
        world.power_off(1)
        if damage == "missing":  # an older release ran, and deleted a bucket
            row = row_format.BUCKET_INDEX + b"\0deleted"
            engine.write({row_format.ROW_BUCKET_COUNT: None, row: b"stale"}, {})
        else:
            engine.write({row_format.BUCKET_INDEX + b"\0" + NAMES[1].encode(): b"corrupt"}, {})
        engine.sync_wal()
        await world.power_on(1)
        declare_accounts(world)
        rng, lister = random.Random(1), world.node(1).engine.buckets.lister
        await list_names(world, limit=99)
        assert await world.on(1, lambda _, d: lister.count_indexed_buckets(deadline=d)) is None
        for _ in range(6):
            await change_at_random(world, rng, 1)
            await check_listings(world, 1)
        count = await world.on(1, lambda _, d: lister.count_indexed_buckets(deadline=d))
        assert count == len(await list_names(world))

    simulate(scenario, nodes=1, drives=1)


def test_buckets_above_the_limit_are_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_BUCKETS", 3)

    async def scenario(world: InProcessCluster) -> None:
        for at, name in enumerate(NAMES[:3], start=1):
            await create(world, name, "root", at)
        await asyncio.sleep(SETTLED_S)
        for at in (1, 4):
            with pytest.raises(CodedError) as refusal:
                await create(world, "another", "root", at)
            assert refusal.value.code == "TooManyBuckets"
        with pytest.raises(BucketAlreadyExists):
            await create(world, NAMES[0], "root")
        await delete(world, NAMES[0], 2)
        await asyncio.sleep(0.1)
        await create(world, "another", "root")
        assert await list_names(world) == ["another", *NAMES[1:3]]

    simulate(scenario, **SMALL)


def test_pages_and_creation_cost_the_same_at_ten_times_the_buckets(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    work = count_rows_read(monkeypatch)
    costs: list[dict[str, tuple[int, int]]] = []

    async def scenario(world: InProcessCluster) -> None:
        declare_accounts(world)
        world.on_send = lambda *_: work.update(["messages"])
        for name in ("m-1", "m-2", "m-3"):
            await create(world, name, "acme", rules="x")
        await create(world, "z-root", "root")
        for numbers in (range(20), range(20, 200)):
            for number in numbers:
                await create(world, f"b-{number:03}", f"account-{number}", other="x")
                if number % 2:
                    await create(world, f"a-{number:03}", "acme", rules="x")
                    await delete(world, f"a-{number:03}")
            costs.append({})
            for name, options, expected in (
                ("behind deleted buckets", {}, 10),
                ("prefix", {"prefix": "m-"}, 3),
                ("account", {"label": make_owner_label("acme")}, 3),
                ("default account", {"label": DEFAULT_ACCOUNT}, 1),
                ("setting", {"label": make_setting_label("rules")}, 3),
            ):
                await asyncio.sleep(SETTLED_S)
                work.clear()
                page = await world.on(
                    2, lambda o, d, x=options: o.buckets.list_page("", 10, deadline=d, **x)
                )
                assert len(page.buckets) == expected
                costs[-1][name] = work["rows"], work["messages"]
            work.clear()
            await create(world, f"new-{len(numbers)}", "globex")
            costs[-1]["create"] = work["rows"], work["messages"]

    simulate(scenario, nodes=2, drives=1)
    for name, (rows, messages) in costs[0].items():
        assert 0 < costs[1][name][0] <= rows * 1.2, name
        assert 0 < costs[1][name][1] <= messages * 1.5, name
