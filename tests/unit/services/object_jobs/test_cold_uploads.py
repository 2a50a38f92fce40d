"""Tests of large objects in cold storage, with small thresholds. The target is a versioned bucket."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import Any

import pytest

from node.base import limits
from node.base.config.feature_levels import LARGE_COLD
from node.base.errors import DataCorrupt, Unavailable
from node.base.model import cold_storage as cold
from node.base.model.listings import CompletedPart
from node.base.model.objects import ByteRange, NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from node.runtime.network.http_client import HttpResponse
from node.services.object_jobs import cold_uploads
from tests.fakes.in_process_cluster import simulate_with
from tests.servers.proxy import flip_bit
from tests.unit.services.object_jobs.cold_cluster import (
    ARCHIVE,
    BLOCK,
    DAY_S,
    GRACE_S,
    IN_PARTS,
    LARGE,
    ColdCluster,
    small_and_quick,  # noqa: F401
    small_parts,  # noqa: F401
)

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("small_parts")]

REMOTE_OBJECTS = 4  # the data and three pages of checksums
DENIED = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
Forward = Callable[..., Awaitable[HttpResponse]]


class Intercepting(ColdCluster):
    """Passes each request to `intercept(kind, forward)`. `kind` is "begin", "part N", "complete", or the method."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.sent: Counter[str] = Counter()
        self.stop_intercepting()

    def stop_intercepting(self) -> None:
        self.intercept: Callable[[str, Forward], Awaitable[HttpResponse]] = lambda _, send: send()

    async def request(self, method: str, url: str, headers: Any, body: Any, **how: Any) -> Any:
        kind, send = method, super().request
        if part := re.search(r"partNumber=(\d+)", url):
            kind = f"part {part[1]}"
        elif "uploadId" in url:
            kind = "complete" if method == "POST" else "abort"
        elif method == "POST":
            kind = "begin"
        self.sent[kind] += 1
        return await self.intercept(kind, lambda: send(method, url, headers, body, **how))

    async def prepare(self, data: bytes = IN_PARTS) -> None:
        await self.begin(is_target_versioned=True)
        await self.write("k", data)
        await self.midnight()

    async def get_class(self) -> str:
        return cold.storage_class(await self.record())

    async def read_range(self, first: int, last: int) -> bytes:
        async def read(objects: Any, deadline: float) -> bytes:
            byte_range = ByteRange(first=first, last=last)
            reading = await objects.get("bucket", "k", byte_range=byte_range, deadline=deadline)
            return b"".join([bytes(chunk) async for chunk in reading.chunks()])

        return await self.on(2, read)

    async def write_in_parts(self, *parts: bytes) -> None:
        async def write(objects: Any, deadline: float) -> None:
            upload = await objects.create_upload(
                "bucket", "k", NewObjectMetadata(), deadline=deadline
            )
            name, done = ("bucket", "k", upload.upload_id), []
            for number, data in enumerate(parts, start=1):
                part = await objects.upload_part(*name, number, BytesBody(data), deadline=deadline)
                done.append(CompletedPart(number=number, etag=part.etag))
            await objects.complete_upload(*name, tuple(done), checksums={}, deadline=deadline)

        await self.on(1, write)

    async def restore(self, seconds: float) -> None:
        until_s = self.clock.now() + seconds
        await self.on(2, lambda o, d: o.request_restore("bucket", "k", "null", until_s, deadline=d))


def run(scenario: Callable[[Intercepting], Awaitable[None]], **options: Any) -> None:
    simulate_with(Intercepting, scenario, **{"nodes": 3, "drives": 1, **options})  # type: ignore[arg-type]


def test_parts_are_sent_in_parallel_and_a_failed_one_is_sent_again_alone() -> None:
    async def scenario(world: Intercepting) -> None:
        running = most = 0

        async def intercept(kind: str, forward: Forward) -> HttpResponse:
            nonlocal running, most
            running += 1
            most = max(most, running)
            await asyncio.sleep(1)
            running -= 1
            if kind == "part 2" and world.sent[kind] == 1:
                raise Unavailable("cannot be reached")
            return await forward()

        await world.prepare()
        world.intercept = intercept
        await world.work(1)
        assert await world.get_class() == "COLD" and most > 1
        assert [world.sent[f"part {number}"] for number in range(1, 7)] == [1, 2, 1, 1, 1, 0]
        assert await world.get("k") == IN_PARTS
        for at in (3 * BLOCK, 8 * BLOCK):  # between pages, and into the short last block
            assert await world.read_range(at - 5, at + 4) == IN_PARTS[at - 5 : at + 5]
        await world.sweep()
        assert len(await world.list_remote()) == REMOTE_OBJECTS
        assert world.node(1).engine.cold.status.size_bytes == len(IN_PARTS)
        await world.delete("k")
        await world.sweep()
        assert await world.list_remote() == [] and not world.get_problem()

    run(scenario)


def test_the_largest_object_fits_into_an_upload_and_a_record(monkeypatch) -> None:
    monkeypatch.undo()
    for size in (5 * limits.GIB + 1, 5 * 1024 * limits.GIB, limits.MAX_OBJECT_BYTES):
        part_bytes = cold_uploads.choose_part_bytes(size)
        assert size <= part_bytes * limits.MAX_PARTS and part_bytes <= limits.MAX_PART_BYTES
        assert part_bytes % limits.COLD_BLOCK_BYTES == 0
        pages = size / (limits.COLD_BLOCK_BYTES * limits.COLD_PAGE_BLOCKS)
        assert pages * cold.SUM_BYTES < 16 * limits.KIB


@pytest.mark.parametrize("data", [LARGE, IN_PARTS], ids=["one request", "parts"])
def test_an_upload_that_outlasts_the_grace_period_is_kept(data: bytes) -> None:
    async def scenario(world: Intercepting) -> None:
        is_slow = asyncio.Event()

        async def intercept(kind: str, forward: Forward) -> HttpResponse:
            if kind == "part 4":
                return HttpResponse(503, {}, b"")
            response = await forward()
            if kind == "PUT" and data is LARGE:
                await is_slow.wait()
            return response

        await world.prepare(data)
        world.intercept = intercept
        node = world.node(1)
        lifecycle = world.spawn(node.process, node.engine.lifecycle.run_once())
        for _ in range(4):
            await asyncio.sleep(GRACE_S * 0.7)
            await world.spawn(node.process, node.engine.cold.run_once())
        assert await world.get_class() == "STANDARD"
        assert ("503" in world.get_problem()) == (data is IN_PARTS)
        world.stop_intercepting()
        is_slow.set()
        await lifecycle
        await world.work(2)
        assert await world.get_class() == "COLD" and await world.get("k") == data
        assert world.sent["PUT" if data is LARGE else "part 1"] == 1
        assert not world.get_problem()

    run(scenario)


@pytest.mark.ci_cases("begin", "part 5", "complete")
@pytest.mark.parametrize("moment", ["begin", "part 1", "part 5", "PUT", "complete", "GET"])
def test_power_loss_before_a_response_loses_and_leaks_nothing(moment: str) -> None:
    async def scenario(world: Intercepting) -> None:
        async def intercept(kind: str, forward: Forward) -> HttpResponse:
            if kind == "part 5":
                await asyncio.sleep(20)  # the earlier parts are saved by then
            response = await forward()
            if kind == moment and (kind != "GET" or world.sent["complete"]):
                world.stop_intercepting()
                world.power_off(1)
            return response

        await world.prepare()
        world.intercept, node = intercept, world.node(1)
        for job in (node.engine.lifecycle, node.engine.cold):
            await asyncio.wait({world.spawn(node.process, job.run_once())})
        assert not node.process.alive
        await world.detect_failures()
        assert await world.get_class() == "STANDARD" and await world.get("k", at=2) == IN_PARTS
        await world.work(2)  # another leader node
        assert await world.get_class() == "COLD"
        if moment in ("part 5", "complete", "GET"):
            assert world.sent["part 1"] == 1, "it resumed"
        await world.power_on(1)
        await world.sweep()
        assert await world.get("k") == IN_PARTS
        names = await world.list_remote()
        assert len(set(names)) == REMOTE_OBJECTS and not world.get_problem()
        await world.delete("k")
        await world.sweep()
        assert await world.list_remote() == []

    run(scenario)


@pytest.mark.ci_cases("overwritten", "no rule")
@pytest.mark.parametrize("change", ["overwritten", "deleted", "no rule"])
def test_an_upload_that_is_no_longer_wanted_is_aborted_once_the_key_may(change: str) -> None:
    async def scenario(world: Intercepting) -> None:
        async def intercept(kind: str, forward: Forward) -> HttpResponse:
            return DENIED if kind in ("part 5", "abort") else await forward()

        await world.prepare()
        world.intercept = intercept
        await world.work(1)
        if change == "overwritten":
            await world.write("k", b"new")
        elif change == "deleted":
            await world.delete("k")
        else:
            await world.on(
                1, lambda o, d: o.configure_bucket("bucket", dict.clear, at_once=True, deadline=d)
            )
        await world.work(1)
        await world.sweep()
        assert "s3:AbortMultipartUpload" in world.get_problem()
        assert len(await world.list_remote()) == 1
        world.stop_intercepting()
        await world.work(2)
        assert await world.list_remote() == [] and not world.get_problem()
        if change != "deleted":
            assert await world.get("k") == (b"new" if change == "overwritten" else IN_PARTS)

    run(scenario)


def test_data_is_read_back_if_etags_prove_nothing_and_stays_local_if_it_differs() -> None:
    async def scenario(world: Intercepting) -> None:
        is_damaged = True

        async def intercept(kind: str, forward: Forward) -> HttpResponse:
            response = await forward()
            if kind != "GET":
                return response
            is_last_block = response.headers.get("content-range", "").startswith(
                f"bytes {8 * BLOCK}-"
            )
            body = flip_bit(response.body) if is_damaged and is_last_block else response.body
            return replace(response, headers={**response.headers, "etag": '"opaque"'}, body=body)

        await world.prepare()
        world.intercept = intercept
        await world.work(1)
        assert await world.get_class() == "STANDARD" and "differs" in world.get_problem()
        is_damaged = False
        await world.sweep()
        assert await world.get_class() == "COLD" and await world.get("k") == IN_PARTS
        assert len(await world.list_remote()) == REMOTE_OBJECTS and not world.get_problem()

    run(scenario)


def test_an_altered_page_of_checksums_is_noticed_and_a_restored_copy_replaces_it() -> None:
    async def scenario(world: Intercepting) -> None:
        await world.prepare()
        await world.work(1)
        page = max(await world.list_remote())
        original = await world.get(page, bucket=ARCHIVE)
        await world.write(page, flip_bit(original), to=ARCHIVE)
        assert await world.read_range(0, 9) == IN_PARTS[:10]
        with pytest.raises(DataCorrupt):
            await world.get("k")
        await world.write(page, original, to=ARCHIVE)
        await world.restore(DAY_S / 2)
        await asyncio.sleep(10)
        await world.delete(page, bucket=ARCHIVE)
        await world.midnight()
        await world.work(1)
        assert await world.get_class() == "STANDARD" and await world.get("k") == IN_PARTS
        await world.sweep()
        assert await world.get_class() == "COLD" and await world.get("k") == IN_PARTS
        assert (await world.list_remote()).count(page) == 2, "only what the test wrote is left"

    run(scenario)


def test_a_slow_restore_runs_once_and_keeps_its_first_parts(monkeypatch) -> None:
    monkeypatch.setattr("tests.fakes.memory_drive.DRIVE_STAGED_KEEP_S", 100.0)
    monkeypatch.setattr("node.services.objects.use_cases.cold_storage._PIN_INTERVAL_S", 10.0)

    async def scenario(world: Intercepting) -> None:
        async def intercept(kind: str, forward: Forward) -> HttpResponse:
            await asyncio.sleep(14)
            for node in world.up():
                for drive in node.drives:
                    drive.housekeep(world.clock.now())
            return await forward()

        await world.begin()
        size = 2 * BLOCK
        await world.write_in_parts(*(IN_PARTS[at : at + size] for at in range(0, 5 * size, size)))
        await world.midnight()
        await world.work(1)
        await world.midnight()
        world.intercept, world.requests = intercept, []
        for _ in range(2):
            await world.restore(2 * DAY_S)
        await world.work(1)
        await asyncio.sleep(DAY_S / 2)
        assert 'ongoing-request="false"' in (await world.record()).headers[cold.RESTORE_HEADER]
        assert sum(bool(re.search(r"/[0-9a-f]{32}$", url)) for _, url in world.requests) == 9
        await world.work(1)
        assert not world.get_problem()
        world.fault = lambda method, url: DENIED
        assert await world.get("k") == IN_PARTS

    run(scenario)


def test_large_objects_stay_local_beside_a_node_that_could_not_read_them() -> None:
    async def scenario(world: Intercepting) -> None:
        await world.prepare()
        await world.write("smaller", LARGE)
        await world.midnight()
        await world.work(1)
        assert await world.get_class() == "STANDARD" and not world.get_problem()
        assert cold.storage_class(await world.record("smaller")) == "COLD"

    run(scenario, feature_level=LARGE_COLD - 1)
