"""Probes of a destination at another vendor's server, whose access key may not read the bucket's settings."""

from __future__ import annotations

import asyncio

import pytest

from node.base import limits
from node.runtime.network.http_client import HttpResponse
from node.services.remote_s3.bucket_probes import PROBE_KEY
from tests.fakes.in_process_cluster import simulate_with
from tests.unit.services.replication.replicating_cluster import ReplicatingCluster
from tests.unit.services.replication.two_way import Bucket, has_problem

DENIED = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")


async def pair(world, monkeypatch, *denied):
    """The target ignores the header of a replica, and denies the requests whose URL has one of `denied`."""
    monkeypatch.setattr("node.api.s3.handlers.objects.authorize_replica", _ignore_header)

    def fault(method, url):
        if method == "HEAD" or "holdfast=" in url:
            return HttpResponse(200, {"server": "AmazonS3"}, b"")
        return DENIED if any(text in url for text in ("?versioning", *denied)) else None

    world.fault = fault
    await world.make("there")
    return await Bucket(world, "here").create("there"), Bucket(world, "there")


async def _ignore_header(request, action):
    return {}


async def retry(world):
    await asyncio.sleep(limits.MAX_EVENTS_BACKOFF_S)
    await world.run_delivery()


def run(scenario):
    simulate_with(ReplicatingCluster, scenario, nodes=1, drives=1)


@pytest.mark.parametrize("denied", [(), (f"there/{PROBE_KEY}",)], ids=["bucket", "prefix"])
@pytest.mark.parametrize("body", [b"new", None])
def test_only_copy_survives_until_versioning_is_enabled(monkeypatch, denied, body) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there = await pair(world, monkeypatch, *denied)
        only = await there.write("folder/k", b"only copy")
        new = await here.write("folder/k", body)
        await world.run_delivery()
        assert await there.list_versions() == [only] and has_problem(world)
        await there.configure(versioning="Suspended")
        await retry(world)
        assert only in await there.list_versions() and has_problem(world)
        await there.configure(versioning="Enabled")
        await retry(world)
        found = [one for one in await there.list_versions() if not one.key.endswith(PROBE_KEY)]
        assert found == [new, only] and not has_problem(world)

    run(scenario)


def test_without_any_probe_the_response_to_an_upload_decides(monkeypatch) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there = await pair(world, monkeypatch, PROBE_KEY)
        version, marker = await here.write(), await here.write(body=None)
        await world.run_delivery()
        assert await there.list_versions() == [version] and has_problem(world)
        await there.configure(versioning="Enabled")
        await retry(world)
        assert (await there.list_versions())[:2] == [marker, version] and not has_problem(world)

    run(scenario)


def test_probe_that_cannot_remove_its_marker_is_not_repeated(monkeypatch) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there = await pair(world, monkeypatch, "versionId")
        await there.configure(versioning="Enabled")
        for _ in range(3):
            await here.write()
            await retry(world)
        assert [one.key for one in await there.list_versions()] == [PROBE_KEY, "k", "k", "k"]

    run(scenario)


def test_a_backlog_shares_its_probes(monkeypatch) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there = await pair(world, monkeypatch)
        await there.configure(versioning="Enabled")
        versions = [await here.write(f"{number:02}") for number in range(40)]
        await world.run_delivery()
        assert await there.list_versions() == versions
        assert len(world.requests) < len(versions) + 10

    run(scenario)
