"""Tests of access log batching, retry and its memory limit."""

from __future__ import annotations

import asyncio
import re

import pytest

from node.base import limits
from node.base.errors import NoSuchBucket, QuorumLost, Unavailable
from node.base.model.buckets import BucketInfo
from node.runtime.guard.shares import Share
from node.services.buckets.access_log import (
    TARGET,
    AccessLog,
    LogDestination,
    PartitionDateSource,
    encode_log_destination,
)
from tests.fakes.in_process_cluster import InProcessCluster, NullMetrics, simulate
from tests.fakes.virtual_time import LoopClock, SeededRng, run_virtual

SETTINGS = {TARGET: encode_log_destination(LogDestination("logs", "photos/"))}


class Receiver:
    """A target bucket whose writes can fail."""

    def __init__(self) -> None:
        self.objects: dict[str, bytes] = {}
        self.failure: Exception | None = None
        self.dropped = 0
        notes = NullMetrics()
        notes.count_dropped_log_lines = self._dropped  # type: ignore[attr-defined]
        self.log = AccessLog(self._put, LoopClock(), SeededRng(1), notes, notes)

    def _dropped(self, n: int) -> None:
        self.dropped += n

    async def _put(
        self, owner: str, target: LogDestination, key: str, data: bytes, deadline: float
    ) -> None:
        assert owner == "root"
        if self.failure is not None:
            raise self.failure
        self.objects[f"{target.bucket}/{key}"] = data

    def note(self, text: str, *, on: bool = True, dates: PartitionDateSource | None = None) -> None:
        target = LogDestination("logs", "photos/", dates)
        settings = {TARGET: encode_log_destination(target) if on else ""}
        info = BucketInfo(
            name="photos", created_s=0.0, generation=1, owner="root", settings=settings
        )
        self.log.record_request(info, lambda _: text)


def test_lines_are_batched_by_age_and_size() -> None:
    async def scenario() -> None:
        there = Receiver()
        there.note("logging is off", on=False)
        there.note("one")
        there.note("two")
        await there.log.flush()
        assert not there.objects
        await asyncio.sleep(limits.ACCESS_LOG_AGE_S)
        await there.log.flush()
        [(name, data)] = there.objects.items()
        assert name.startswith("logs/photos/20") and data == b"one\ntwo\n"
        await there.log.flush(everything=True)
        assert len(there.objects) == 1
        there.note("x" * limits.ACCESS_LOG_OBJECT_BYTES)
        await there.log.flush()
        assert len(there.objects) == 2

    run_virtual(scenario())


def test_partitioned_keys_use_event_or_delivery_date() -> None:
    day_s = 86400.0

    async def scenario() -> None:
        there = Receiver()
        for text in ("first", "second"):
            there.note(text, dates=PartitionDateSource.EVENT)
            there.note(text, dates=PartitionDateSource.DELIVERY)
            await asyncio.sleep(day_s)
        await there.log.flush()
        form = r"logs/photos/(\d{4}/\d\d/\d\d)/(\d{4}-\d\d-\d\d)-(\d\d-\d\d-\d\d)-[0-9A-F]{16}"
        found = []
        for name, data in there.objects.items():
            parts = re.fullmatch(form, name)
            assert parts is not None and parts[1].replace("/", "-") == parts[2], name
            found.append((data, parts[2], parts[3]))
        (first, second), (both,) = (
            sorted(one for one in found if (one[0].count(b"\n") == 2) is delivery)
            for delivery in (False, True)
        )
        assert (first[0], second[0], both[0]) == (b"first\n", b"second\n", b"first\nsecond\n")
        assert first[1] < second[1] < both[1]
        assert first[2] == second[2] == "00-00-00"

    run_virtual(scenario())


def test_lines_are_retried_and_dropped_beyond_the_buffer_limit() -> None:
    async def scenario() -> None:
        there = Receiver()
        there.failure = QuorumLost("too few drives")
        line = "x" * (limits.MIB - 1)
        for _ in range(limits.ACCESS_LOG_WAITING_BYTES // limits.MIB + 3):
            there.note(line)
        with pytest.raises(Unavailable, match="too few drives"):
            await there.log.run_once()
        assert there.dropped == 3 and not there.objects
        there.failure = None
        await there.log.run_once()
        assert sum(map(len, there.objects.values())) == limits.ACCESS_LOG_WAITING_BYTES
        there.note("again")  # fits again
        there.failure = NoSuchBucket()
        await there.log.flush(everything=True)
        assert there.dropped == 4  # the target bucket is gone
        with pytest.raises(Unavailable, match="logs does not exist"):
            await there.log.run_once()
        await asyncio.sleep(2 * limits.ACCESS_LOG_AGE_S + 1)
        await there.log.run_once()
        there.failure = None
        await there.log.flush(everything=True)
        assert len(there.objects) == 1

    run_virtual(scenario())


def test_node_delivers_lines_to_target_bucket() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket("photos")
        await world.bucket("logs")
        await world.on(
            1,
            lambda o, d: o.configure_bucket(
                "photos", lambda settings: settings.update(SETTINGS), deadline=d
            ),
        )
        objects = world.node(1).objects
        objects.log_access("photos", lambda info: f"{info.name} was asked")
        objects.log_access("logs", lambda _: "it has no log itself")
        await world.spawn(world.node(1).process, objects.access_log.flush(everything=True))
        [key] = await world.keys(at=2, bucket="logs")
        assert await world.get(key, at=3, bucket="logs") == b"photos was asked\n"
        await world.delete(key, bucket="logs")
        await world.on(1, lambda o, d: o.delete_bucket("logs", deadline=d))
        await world.on(1, lambda o, d: o.create_bucket("logs", "other owner", deadline=d))
        objects.log_access("photos", lambda info: f"{info.name} was asked")
        await world.spawn(world.node(1).process, objects.access_log.flush(everything=True))
        assert await world.keys(bucket="logs") == []

    simulate(scenario)


def test_one_account_cannot_fill_the_buffer() -> None:
    async def scenario() -> None:
        written = set()

        async def put(owner, *_):
            written.add(owner)

        log = AccessLog(put, LoopClock(), SeededRng(1), NullMetrics(), NullMetrics(), Share)
        settings = {TARGET: encode_log_destination(LogDestination("logs", ""))}
        for owner in (*["greedy"] * 20, "other"):
            info = BucketInfo(name=owner, created_s=0, generation=1, owner=owner, settings=settings)
            log.record_request(info, lambda _: "x" * (limits.MIB - 1))
        await log.flush(everything=True)
        assert written == {"greedy", "other"}

    run_virtual(scenario())
