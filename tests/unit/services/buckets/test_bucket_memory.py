"""Large bucket settings fill neither the cache nor a page of buckets without bound."""

from node.base import limits
from node.services.buckets import bucket_cache, registry
from tests.fakes.in_process_cluster import simulate

NAMES = [f"large-{number:02}" for number in range(20)]
SETTINGS = {"tagging": "x" * 10 * limits.KIB}


async def create_buckets(world):
    await world.on(1, lambda o, d: o.create_bucket("small", "root", deadline=d))
    for name in NAMES:
        await world.on(
            1, lambda o, d, name=name: o.create_bucket(name, "root", settings=SETTINGS, deadline=d)
        )


def test_large_buckets_displace_only_each_other(monkeypatch):
    monkeypatch.setattr(bucket_cache, "BUCKET_CACHE_BYTES", 55 * limits.KIB)

    async def check(objects, deadline):
        for name in ("small", *NAMES, NAMES[-1]):
            info = await objects.head_bucket(name, deadline=deadline)
            assert name == "small" or info.settings == SETTINGS
        is_cached = objects.buckets.cache.get_cached_even_if_stale
        assert [name for name in ("small", *NAMES) if is_cached(name)] == ["small", *NAMES[-5:]]

    async def scenario(world):
        await create_buckets(world)
        await world.on(2, check)

    simulate(scenario)


def test_short_pages_list_every_bucket_once(monkeypatch):
    monkeypatch.setattr(limits, "BUCKET_PAGE_BYTES", 55 * limits.KIB)
    monkeypatch.setattr(registry, "_READ_BUCKETS", 3)

    async def check(objects, deadline):
        for name in (NAMES[1], NAMES[15], "small"):  # a page also takes buckets from the cache
            await objects.head_bucket(name, deadline=deadline)
        pages, after = [], ""
        while after is not None:
            page = await objects.list_bucket_page(after, 100, deadline=deadline)
            pages.append([info.name for info in page.buckets])
            after = page.next_after
        assert [name for page in pages for name in page] == [*NAMES, "small"]
        assert [len(page) for page in pages] == [7, 6, 8]

    async def scenario(world):
        await create_buckets(world)
        await world.on(2, check)

    simulate(scenario)
