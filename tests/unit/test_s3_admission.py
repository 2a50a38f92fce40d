"""Places by class of work, in virtual time: who is refused is told at once, and no class takes another's places."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest
from node.observe.metrics.requests import S3_CLASSES

from node import limits
from node.errors import Shed
from node.guard.bulkhead import Bulkhead
from node.guard.memory import divide
from node.guard.policy import S3_LANES
from node.s3.admission import Admission, Permit, Traffic, classify
from node.s3.operations.table import OPERATIONS
from tests.fakes.virtual_time import LoopClock, run_virtual

MIB = limits.MIB
REQUEST_BYTES = divide(limits.GIB).request_bytes
ROW_BYTES = 12 * MIB  # of a download


class Seen:
    def __init__(self) -> None:
        self.now: Counter[tuple[str, str]] = Counter()
        self.refusals: Counter[str] = Counter()

    def admission(self, traffic: str, state: str, delta: int) -> None:
        self.now[traffic, state] += delta

    def refused(self, traffic: str) -> None:
        self.refusals[traffic] += 1


class Port:
    """An S3 port's admission, and requests that hold their places for a while."""

    def __init__(self, memory_bytes: int = REQUEST_BYTES) -> None:
        self.seen = Seen()
        self.admission = Admission(LoopClock(), self.seen, memory_bytes)
        self.tasks: list[asyncio.Task[float]] = []

    async def request(
        self,
        traffic: Traffic,
        *,
        cost: int = limits.REQUEST_BYTES,
        size: int = 0,
        bytes_per_s: float = 0.0,
        holds_s: float = 0.0,
    ) -> float:
        """One request from its header to its end; -> how long it waited. Shed when it was refused."""
        time = asyncio.get_running_loop().time
        asked = time()
        client = await self.admission.enter(traffic, cost, size)
        waited = time() - asked
        try:
            await self._transfer(client, size, bytes_per_s)
            await asyncio.sleep(holds_s)
        finally:
            self.admission.leave(client)
        return waited

    async def _transfer(self, client: Permit, size: int, bytes_per_s: float) -> None:
        moved = 0
        while moved < size:
            step = min(size - moved, max(int(bytes_per_s / 20), 1))
            await client.watch(asyncio.sleep(step / bytes_per_s, step), int)
            moved += step

    def begin(self, count: int, traffic: Traffic, **how: Any) -> list[asyncio.Task[float]]:
        tasks = [asyncio.ensure_future(self.request(traffic, **how)) for _ in range(count)]
        self.tasks += tasks
        return tasks

    async def end(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        assert not +self.seen.now, "a place was not given back"


def upload(size: int, bytes_per_s: float) -> dict[str, Any]:
    return {"cost": limits.UPLOAD_BYTES, "size": size, "bytes_per_s": bytes_per_s}


def test_256_long_uploads_at_once_are_taken_or_refused_at_once() -> None:
    """None has moved a byte yet, but so many GiB take longer than anybody would wait."""

    async def tell() -> None:
        port = Port()
        tasks = port.begin(256, Traffic.UPLOAD, **upload(1 << 30, 4 * MIB))
        await asyncio.sleep(0.001)
        refused = [task for task in tasks if task.done()]
        assert len(refused) == 256 - limits.UPLOAD_CONCURRENCY == port.seen.refusals["upload"]
        assert all(isinstance(task.exception(), Shed) for task in refused)
        assert port.seen.now["upload", "running"] == limits.UPLOAD_CONCURRENCY
        await port.end()

    run_virtual(tell())


def test_one_place_that_comes_free_soon_is_one_prospect() -> None:
    async def tell() -> None:
        port = Port()
        port.begin(1, Traffic.UPLOAD, **upload(8 * MIB, 2 * MIB))
        tasks = port.begin(255, Traffic.UPLOAD, **upload(1 << 30, 4 * MIB))
        await asyncio.sleep(0.1)
        assert sum(task.done() for task in tasks) == 255 - limits.UPLOAD_CONCURRENCY
        await asyncio.sleep(20.0)
        assert port.seen.refusals["upload"] == 255 - limits.UPLOAD_CONCURRENCY
        assert port.seen.now["upload", "running"] == limits.UPLOAD_CONCURRENCY
        await port.end()

    run_virtual(tell())


def test_uploads_that_end_soon_are_waited_for() -> None:
    """Parts of a multipart upload: more of them than places, and none is refused."""

    async def tell() -> None:
        port = Port()
        tasks = port.begin(
            2 * limits.UPLOAD_CONCURRENCY, Traffic.UPLOAD, **upload(8 * MIB, 2 * MIB)
        )
        waited = await asyncio.gather(*tasks)
        assert max(waited) == pytest.approx(4.0, abs=0.1) and not port.seen.refusals
        await port.end()

    run_virtual(tell())


@pytest.mark.parametrize("flood", list(Traffic))
def test_a_flood_of_one_class_takes_nothing_from_the_others(flood: Traffic) -> None:
    async def tell() -> None:
        port = Port()
        port.begin(2000, flood, holds_s=3600.0)
        await asyncio.sleep(1.0)
        assert port.seen.refusals[flood] > 1000
        for traffic in Traffic:
            if traffic is not flood:
                assert await port.request(traffic) == 0.0
        await port.end()

    run_virtual(tell())


def test_memory_decides_how_many_run() -> None:
    """Five times as much memory, and five times as many long downloads."""

    async def running(memory_bytes: int) -> int:
        port = Port(memory_bytes)
        port.begin(500, Traffic.DOWNLOAD, cost=ROW_BYTES, holds_s=3600.0)
        await asyncio.sleep(1.0)
        count = port.seen.now["download", "running"]
        assert count * ROW_BYTES <= memory_bytes * S3_LANES["download"].share
        await port.end()
        return count

    async def tell() -> None:
        few, many = await running(REQUEST_BYTES), await running(5 * REQUEST_BYTES)
        assert few >= 4 and many >= 5 * few

    run_virtual(tell())


def test_one_request_always_fits() -> None:
    async def tell() -> None:
        port = Port(divide(limits.MIN_MEMORY_BYTES).request_bytes)
        for traffic in Traffic:
            assert await port.request(traffic, cost=1 << 30) == 0.0
        await port.end()

    run_virtual(tell())


def test_a_request_that_turns_out_to_be_long_changes_its_class() -> None:
    async def tell() -> None:
        port = Port()
        client = await port.admission.enter(Traffic.READ, limits.REQUEST_BYTES, 0)
        await port.admission.move(client, Traffic.DOWNLOAD, MIB, MIB)
        assert port.seen.now == {("read", "running"): 0, ("download", "running"): 1}
        port.begin(2000, Traffic.DOWNLOAD, holds_s=3600.0)
        await asyncio.sleep(1.0)
        other = await port.admission.enter(Traffic.READ, limits.REQUEST_BYTES, 0)
        with pytest.raises(Shed):
            await port.admission.move(other, Traffic.DOWNLOAD, MIB, MIB)
        assert port.seen.now["read", "running"] == 1, "who was refused still has its first place"
        port.admission.leave(other)
        port.admission.leave(client)
        await port.end()

    run_virtual(tell())


def test_clients_that_are_slow_are_evicted_also_for_those_who_wait_already() -> None:
    async def tell() -> None:
        port = Port()
        slow = port.begin(limits.UPLOAD_CONCURRENCY, Traffic.UPLOAD, **upload(MIB, 1.0))
        await asyncio.sleep(limits.SLOW_CLIENT_S + 1)
        assert await port.request(Traffic.UPLOAD, **upload(MIB, MIB)) < 0.1
        assert sum(task.cancelled() for task in slow) == 1
        await port.end()

    run_virtual(tell())


@pytest.mark.parametrize(
    ("name", "size", "traffic"),
    [
        ("GetObject", 0, Traffic.READ),
        ("HeadObject", 0, Traffic.READ),
        ("PutObject", 4096, Traffic.WRITE),
        ("PutObject", 1 << 30, Traffic.UPLOAD),
        ("UploadPart", 8 * MIB, Traffic.UPLOAD),
        ("CopyObject", 0, Traffic.UPLOAD),
        ("DeleteObjects", 1000, Traffic.WRITE),
        ("ListObjectsV2", 0, Traffic.LIST),
        ("ListMultipartUploads", 0, Traffic.LIST),
    ],
)
def test_classes_of_operations(name: str, size: int, traffic: Traffic) -> None:
    operation = next(each for each in OPERATIONS if each.name == name)
    assert classify(operation, size)[0] is traffic


def test_every_class_has_its_lane_and_its_metrics() -> None:
    assert set(Traffic) == S3_LANES.keys() == set(S3_CLASSES)


def test_a_place_that_comes_free_as_the_wait_ends_is_no_error() -> None:
    """On a busy machine a timer and a place that comes free are dealt with in one turn of the loop."""

    async def tell() -> None:
        places = Bulkhead("places", 1, 4)
        assert places.try_enter()
        late = asyncio.ensure_future(places.enter())
        await asyncio.sleep(0)
        late.cancel()
        places.leave()
        with pytest.raises(asyncio.CancelledError):
            await late
        assert places.try_enter() and places.waiting == 0

    run_virtual(tell())


def test_who_waits_for_lent_memory_is_not_refused() -> None:
    """It comes back when its borrower has the row that it is reading: on a busy machine that takes a while."""

    async def tell() -> None:
        port = Port()
        room = int(REQUEST_BYTES * S3_LANES["download"].share)
        client = await port.admission.enter(Traffic.DOWNLOAD, MIB, 1 << 30)
        loop = asyncio.get_running_loop()
        assert client.borrow(room - 3 * MIB, lambda: loop.call_later(0.5, client.keep, 0))
        waited = await asyncio.gather(*port.begin(8, Traffic.DOWNLOAD, cost=ROW_BYTES))
        assert max(waited) == pytest.approx(0.5)
        assert not client.borrow(MIB, lambda: None), "nothing is lent right after it was needed"
        port.admission.leave(client)
        await port.end()

    run_virtual(tell())
