"""The list and the total of incomplete uploads, across pages, buckets and erasure sets."""

from __future__ import annotations

import asyncio
import random
from unittest.mock import Mock

import pytest

from node.app.status import uploads
from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.in_process_cluster import InProcessCluster, simulate


@pytest.mark.parametrize("page", [1, 3, 1000])
def test_the_total_is_that_of_the_open_uploads(page: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(uploads, "PAGE_UPLOADS", 2)
    monkeypatch.setattr(uploads, "COUNT_PAGE_RECORDS", page)

    async def scenario(world: InProcessCluster) -> None:
        rng, engine, sizes = random.Random(1), world.node(1).engine, []
        store, deadline = engine.objects, world.clock.monotonic() + 60
        for bucket in ("one", "two"):
            await world.bucket(bucket)
            for _ in range(6):
                at = bucket, f"a/{rng.randrange(4)}"
                info = await store.create_upload(*at, NewObjectMetadata(), deadline=deadline)
                parts = [rng.randrange(1, 5000) for _ in range(rng.randrange(3))]
                for number, size in enumerate(parts, 1):
                    body = BytesBody(bytes(size))
                    await store.upload_part(*at, info.upload_id, number, body, deadline=deadline)
                if rng.random() < 0.3:
                    await store.abort_upload(*at, info.upload_id, deadline=deadline)
                else:
                    sizes.append(sum(parts))
        lister = Mock(wraps=engine.data_path.lister)
        counter = uploads.IncompleteUploads(engine.cluster, lister)
        await counter.refresh_total()
        await asyncio.sleep(30)
        assert counter.total == (len(sizes), sum(sizes))
        assert page < 1000 or lister.list_entries.call_count == 2
        listed, after = [], ""
        while after is not None:
            found = await counter.list_page(bytes.fromhex(after), deadline=deadline)
            listed, after = [*listed, *found.uploads], found.next_after
        assert sorted(each.size_bytes for each in listed) == sorted(sizes)
        world.power_off(2)
        world.power_off(3)
        await world.detect_failures()
        await counter.refresh_total()
        await asyncio.sleep(30)
        assert counter.total is None

    simulate(scenario, nodes=3, drives=6)
