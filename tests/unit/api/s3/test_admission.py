"""Tests admission control in virtual time: immediate rejection and isolation between traffic classes."""

from __future__ import annotations

import asyncio
import weakref
from collections import Counter
from typing import Any

import pytest

from node.api.s3.admission import (
    AdmissionController,
    AdmissionPermit,
    TrafficClass,
    classify_request,
)
from node.api.s3.operations.table import OPERATIONS
from node.base import limits
from node.base.errors import Shed
from node.runtime.guard.bulkhead import Bulkhead
from node.runtime.guard.memory_budget import split_memory_limit
from node.runtime.guard.policy import S3_LANES
from node.runtime.observe.metrics.requests import S3_CLASSES
from tests.fakes.virtual_time import LoopClock, run_virtual

MIB = limits.MIB
REQUEST_BYTES = split_memory_limit(limits.GIB).request_bytes
ROW_BYTES = 12 * MIB  # of a download


class AdmissionRecorder:
    def __init__(self) -> None:
        self.now: Counter[tuple[str, str]] = Counter()
        self.refusals: Counter[str] = Counter()

    def adjust_admission_gauge(self, traffic: str, state: str, delta: int) -> None:
        self.now[traffic, state] += delta

    def count_admission_rejection(self, traffic: str) -> None:
        self.refusals[traffic] += 1


class Port:
    """An `AdmissionController` with simulated requests that hold their permits for a while."""

    def __init__(self, memory_bytes: int = REQUEST_BYTES) -> None:
        self.seen = AdmissionRecorder()
        self.admission = AdmissionController(LoopClock(), self.seen, memory_bytes)
        self.tasks: list[asyncio.Task[float]] = []

    async def request(
        self,
        traffic: TrafficClass,
        *,
        cost: int = limits.REQUEST_BYTES,
        size: int = 0,
        bytes_per_s: float = 0.0,
        holds_s: float = 0.0,
    ) -> float:
        """Runs one request and returns how long it was queued. Raises Shed if it is rejected."""
        time = asyncio.get_running_loop().time
        asked = time()
        client = await self.admission.admit(traffic, cost, size)
        waited = time() - asked
        try:
            await self._transfer(client, size, bytes_per_s)
            await asyncio.sleep(holds_s)
        finally:
            self.admission.release(client)
        return waited

    async def _transfer(self, client: AdmissionPermit, size: int, bytes_per_s: float) -> None:
        moved = 0
        while moved < size:
            step = min(size - moved, max(int(bytes_per_s / 20), 1))
            await client.track_transfer(asyncio.sleep(step / bytes_per_s, step), int)
            moved += step

    def begin(self, count: int, traffic: TrafficClass, **how: Any) -> list[asyncio.Task[float]]:
        tasks = [asyncio.ensure_future(self.request(traffic, **how)) for _ in range(count)]
        self.tasks += tasks
        return tasks

    async def end(self) -> None:
        for task in self.tasks:
            task.cancel()
        await asyncio.gather(*self.tasks, return_exceptions=True)
        assert not +self.seen.now, "a permit leaked"


def upload(size: int, bytes_per_s: float) -> dict[str, Any]:
    return {"cost": limits.UPLOAD_BYTES, "size": size, "bytes_per_s": bytes_per_s}


def test_burst_of_large_uploads_is_admitted_or_rejected_immediately() -> None:
    """No upload has sent data yet, but the declared sizes imply a wait beyond the limit."""

    async def scenario() -> None:
        port = Port()
        tasks = port.begin(256, TrafficClass.UPLOAD, **upload(1 << 30, 4 * MIB))
        await asyncio.sleep(0.001)
        refused = [task for task in tasks if task.done()]
        assert len(refused) == 256 - limits.UPLOAD_CONCURRENCY == port.seen.refusals["upload"]
        assert all(isinstance(task.exception(), Shed) for task in refused)
        assert port.seen.now["upload", "running"] == limits.UPLOAD_CONCURRENCY
        await port.end()

    run_virtual(scenario())


def test_one_upload_near_completion_lets_one_more_queue() -> None:
    async def scenario() -> None:
        port = Port()
        port.begin(1, TrafficClass.UPLOAD, **upload(8 * MIB, 2 * MIB))
        tasks = port.begin(255, TrafficClass.UPLOAD, **upload(1 << 30, 4 * MIB))
        await asyncio.sleep(0.1)
        assert sum(task.done() for task in tasks) == 255 - limits.UPLOAD_CONCURRENCY
        await asyncio.sleep(20.0)
        assert port.seen.refusals["upload"] == 255 - limits.UPLOAD_CONCURRENCY
        assert port.seen.now["upload", "running"] == limits.UPLOAD_CONCURRENCY
        await port.end()

    run_virtual(scenario())


def test_uploads_that_end_soon_are_waited_for() -> None:
    """Twice as many multipart upload parts as permits are all admitted."""

    async def scenario() -> None:
        port = Port()
        tasks = port.begin(
            2 * limits.UPLOAD_CONCURRENCY, TrafficClass.UPLOAD, **upload(8 * MIB, 2 * MIB)
        )
        waited = await asyncio.gather(*tasks)
        assert max(waited) == pytest.approx(4.0, abs=0.1) and not port.seen.refusals
        await port.end()

    run_virtual(scenario())


@pytest.mark.parametrize("flood", list(TrafficClass))
def test_flood_of_one_class_does_not_delay_the_others(flood: TrafficClass) -> None:
    async def scenario() -> None:
        port = Port()
        port.begin(2000, flood, holds_s=3600.0)
        await asyncio.sleep(1.0)
        assert port.seen.refusals[flood] > 1000
        for traffic in TrafficClass:
            if traffic is not flood:
                assert await port.request(traffic) == 0.0
        await port.end()

    run_virtual(scenario())


def test_memory_limits_concurrency() -> None:
    """Five times the memory admits five times as many large downloads."""

    async def running(memory_bytes: int) -> int:
        port = Port(memory_bytes)
        port.begin(500, TrafficClass.DOWNLOAD, cost=ROW_BYTES, holds_s=3600.0)
        await asyncio.sleep(1.0)
        count = port.seen.now["download", "running"]
        assert count * ROW_BYTES <= memory_bytes * S3_LANES["download"].share
        await port.end()
        return count

    async def scenario() -> None:
        few, many = await running(REQUEST_BYTES), await running(5 * REQUEST_BYTES)
        assert few >= 4 and many >= 5 * few

    run_virtual(scenario())


def test_one_request_always_fits() -> None:
    async def scenario() -> None:
        port = Port(split_memory_limit(limits.MIN_MEMORY_BYTES).request_bytes)
        for traffic in TrafficClass:
            assert await port.request(traffic, cost=1 << 30) == 0.0
        await port.end()

    run_virtual(scenario())


def test_read_can_move_to_the_download_class() -> None:
    async def scenario() -> None:
        port = Port()
        client = await port.admission.admit(TrafficClass.READ, limits.REQUEST_BYTES, 0)
        await port.admission.change_traffic_class(client, TrafficClass.DOWNLOAD, MIB, MIB)
        assert port.seen.now == {("read", "running"): 0, ("download", "running"): 1}
        port.begin(2000, TrafficClass.DOWNLOAD, holds_s=3600.0)
        await asyncio.sleep(1.0)
        other = await port.admission.admit(TrafficClass.READ, limits.REQUEST_BYTES, 0)
        with pytest.raises(Shed):
            await port.admission.change_traffic_class(other, TrafficClass.DOWNLOAD, MIB, MIB)
        assert port.seen.now["read", "running"] == 1, "a rejected move keeps its permit"
        port.admission.release(other)
        port.admission.release(client)
        await port.end()

    run_virtual(scenario())


def test_slow_client_is_evicted_for_a_queued_request() -> None:
    async def scenario() -> None:
        port = Port()
        slow = port.begin(limits.UPLOAD_CONCURRENCY, TrafficClass.UPLOAD, **upload(MIB, 1.0))
        await asyncio.sleep(limits.SLOW_CLIENT_S + 1)
        assert await port.request(TrafficClass.UPLOAD, **upload(MIB, MIB)) < 0.1
        assert sum(task.cancelled() for task in slow) == 1
        await port.end()

    run_virtual(scenario())


@pytest.mark.parametrize(
    ("name", "size", "traffic"),
    [
        ("GetObject", 0, TrafficClass.READ),
        ("HeadObject", 0, TrafficClass.READ),
        ("PutObject", 4096, TrafficClass.WRITE),
        ("PutObject", 1 << 30, TrafficClass.UPLOAD),
        ("UploadPart", 8 * MIB, TrafficClass.UPLOAD),
        ("CopyObject", 0, TrafficClass.UPLOAD),
        ("DeleteObjects", 1000, TrafficClass.WRITE),
        ("ListObjectsV2", 0, TrafficClass.LIST),
        ("ListMultipartUploads", 0, TrafficClass.LIST),
    ],
)
def test_classes_of_operations(name: str, size: int, traffic: TrafficClass) -> None:
    operation = next(each for each in OPERATIONS if each.name == name)
    assert classify_request(operation, size)[0] is traffic


def test_every_class_has_its_lane_and_its_metrics() -> None:
    assert set(TrafficClass) == S3_LANES.keys() == set(S3_CLASSES)


def test_permit_released_during_cancellation_is_not_lost() -> None:
    """On a busy machine, the timeout and the release can occur in the same event loop iteration."""

    async def scenario() -> None:
        bulkhead = Bulkhead("bulkhead", 1, 4)
        assert bulkhead.try_acquire()
        late = asyncio.ensure_future(bulkhead.acquire())
        await asyncio.sleep(0)
        late.cancel()
        bulkhead.release()
        with pytest.raises(asyncio.CancelledError):
            await late
        assert bulkhead.try_acquire() and bulkhead.waiter_count == 0

    run_virtual(scenario())


def test_request_waiting_for_lent_memory_is_not_rejected() -> None:
    """The borrower returns the memory after reading its current stripe, which can be slow on a busy machine."""

    async def scenario() -> None:
        port = Port()
        room = int(REQUEST_BYTES * S3_LANES["download"].share)
        client = await port.admission.admit(TrafficClass.DOWNLOAD, MIB, 1 << 30)
        loop = asyncio.get_running_loop()
        assert client.borrow(room - 3 * MIB, lambda: loop.call_later(0.5, client.shrink_loan_to, 0))
        waited = await asyncio.gather(*port.begin(8, TrafficClass.DOWNLOAD, cost=ROW_BYTES))
        assert max(waited) == pytest.approx(0.5)
        assert not client.borrow(MIB, lambda: None), "nothing is lent right after it was needed"
        port.admission.release(client)
        await port.end()

    run_virtual(scenario())


def test_released_permit_does_not_keep_its_borrower_alive() -> None:
    async def scenario() -> None:
        port, borrower = Port(), asyncio.Event()
        client = await port.admission.admit(TrafficClass.DOWNLOAD, MIB, 1 << 30)
        assert client.borrow(MIB, borrower.set)
        alive = weakref.ref(borrower)
        del borrower
        port.admission.release(client)
        assert alive() is None

    run_virtual(scenario())
