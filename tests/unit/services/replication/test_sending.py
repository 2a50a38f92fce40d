"""Tests which nodes send, how much is in flight, and the bandwidth limit, in virtual time."""

from __future__ import annotations

import asyncio
import re
from collections import Counter
from contextlib import asynccontextmanager
from contextvars import ContextVar
from dataclasses import replace
from itertools import pairwise
from urllib.parse import urlsplit

import pytest

from node.base.errors import Unavailable
from node.base.limits import EVENTS_INTERVAL_S, KIB, MIB, MIN_CLIENT_BYTES_PER_S, MIN_PART_BYTES
from node.base.model.listings import CompletedPart
from node.base.model.notifications import RequestOrigin
from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from node.runtime.network.http_client import HttpResponse
from node.services.events.event_backlog import SizeClass
from node.services.replication.cluster_sender import REPORT_NODE_FAILURE_S, SENDS_TO
from node.services.replication.send_limits import UPLOADS_PER_NODE, compute_limits
from tests.fakes.in_process_cluster import simulate_with
from tests.unit.services.replication.replicating_cluster import (
    ReplicatingCluster,
    bucket,
    put,
    state,
)

SENDER: ContextVar[int] = ContextVar("sender", default=0)


def error(status, code, message="no"):
    body = f"<Error><Code>{code}</Code><Message>{message}</Message></Error>"
    return HttpResponse(status, {}, body.encode())


class DistantCluster(ReplicatingCluster):
    """Its target is a script that acknowledges each upload after `round_trip_s`, unless `refuse` objects."""

    round_trip_s = large_s = 0.1

    def __init__(self, limits, **options):
        self.replication_targets = {
            "default": replace(self.replication_targets["default"], **limits)
        }
        super().__init__(**options)
        self.refuse = lambda node, key, headers: None
        self.stored = []  # (node, key, data)
        self.pieces = []  # (time, key, bytes)
        self.posts, self.aborts = [], 0
        self.uploading, self.most, self.overlaps = Counter(), Counter(), 0

    async def request(self, method, url, headers, body, **_):
        address = urlsplit(url)
        key = address.path.removeprefix("/there/")
        reply = HttpResponse(200, {"server": "Holdfast", "x-amz-version-id": "v"}, b"")
        if method == "POST":
            self.posts.append(body)
            return replace(reply, body=b"<UploadId>1</UploadId>")
        if method != "PUT":
            self.aborts += method == "DELETE" and not self.uploading.total()
            return reply
        self.overlaps += not address.query and self.uploading[key]
        self.uploading[key] += 1
        self.most["all"] = max(self.most["all"], self.uploading.total())
        large = sum(count for name, count in self.uploading.items() if name.startswith("large"))
        self.most["large"] = max(self.most["large"], large)
        try:
            if refusal := self.refuse(SENDER.get(), key + address.query, headers):
                return refusal
            data = bytearray()
            async for piece in body:
                data += piece
                self.pieces.append((self.clock.monotonic(), key, len(piece)))
            await asyncio.sleep(self.large_s if key.startswith("large") else self.round_trip_s)
            self.stored.append((SENDER.get(), key, bytes(data)))
            return replace(reply, headers={**reply.headers, "etag": address.query})
        finally:
            self.uploading[key] -= 1

    def name_senders(self):
        for number in range(1, len(self.names) + 1):
            replicator = self.node(number).maintenance.replicator

            async def deliver(event, number=number, deliver=replicator.deliver):
                SENDER.set(number)
                return await deliver(event)

            replicator.deliver = deliver

    @asynccontextmanager
    async def delivering(self):
        """Runs the job on each node, as the job runner does."""

        async def run(node):
            while True:
                await self.run_once(node)
                await asyncio.sleep(EVENTS_INTERVAL_S)

        tasks = [self.spawn(node.process, run(node)) for node in self.up()]
        try:
            yield
        finally:
            for task in tasks:
                task.cancel()

    async def wait_for(self, condition):
        async with asyncio.timeout(300):
            while not condition():  # noqa: ASYNC110
                await asyncio.sleep(0.05)

    async def deliver_all(self, count):
        async with self.delivering():
            await self.wait_for(lambda: len(self.stored) >= count)
            await self.wait_for(lambda: not self.status().waiting)

    def status(self, number=1):
        return self.node(number).maintenance.replication.status

    def count_by_node(self):
        return Counter(node for node, _, _ in self.stored)

    async def put_many(self, count, prefix="k", data=b"1"):
        await asyncio.gather(*(put(self, f"{prefix}{n}", data) for n in range(count)))

    async def put_parts(self, key, parts, **new):
        async def upload(objects, deadline):
            at = ("here", key)
            begun = await objects.create_upload(*at, NewObjectMetadata(**new), deadline=deadline)
            at, done = (*at, begun.upload_id), []
            for number, data in enumerate(parts, start=1):
                part = await objects.upload_part(*at, number, BytesBody(data), deadline=deadline)
                done.append(CompletedPart(number=number, etag=part.etag, checksums=part.checksums))
            record = await objects.complete_upload(
                *at, tuple(done), checksums={}, deadline=deadline
            )
            event = "ObjectCreated:CompleteMultipartUpload"
            await objects.publish_event("here", key, event, record, RequestOrigin("root"))

        await self.on(1, upload)


def run(scenario, **limits):
    async def prepare(world):
        world.name_senders()
        await bucket(world, "here", to="there")
        await scenario(world)

    simulate_with(lambda **options: DistantCluster(limits, **options), prepare, drives=1)


def test_all_nodes_send_and_each_key_keeps_its_order():
    async def scenario(world):
        for data in (b"1", b"2", b"3"):
            await world.put_many(24, data=data)
        async with world.delivering():
            await world.wait_for(lambda: world.uploading.total())
            assert [world.status(n).waiting.total() for n in (1, 2, 3, 4)] == [72, 0, 0, 0]
        await world.deliver_all(72)
        assert len(world.stored) == 72 and world.most["all"] == 24 and not world.overlaps
        assert len(world.count_by_node()) == 4 and min(world.count_by_node().values()) >= 12
        for number in range(24):
            sent = [data for _, key, data in world.stored if key == f"k{number}"]
            assert sent == [b"1", b"2", b"3"]

    run(scenario)


def test_an_old_node_and_one_with_another_address_send_nothing():
    async def scenario(world):
        await world.put_many(12)
        del world.node(2).membership.propagated[SENDS_TO + "default"]
        world.node(3).membership.propagated[SENDS_TO + "default"] += 1
        await world.deliver_all(12)
        assert world.count_by_node() == {1: 6, 4: 6} and not world.status().problem

    run(scenario)


@pytest.mark.parametrize(
    ("cut_off", "has_route"), [({1}, False), ({3}, False), ({2, 3, 4}, False), ({3}, True)]
)
def test_others_send_for_a_failing_node_and_the_status_names_it(cut_off, has_route):
    def refuse(node, _key, _headers):
        if node in cut_off and not has_route:
            raise Unavailable("cannot be reached (TimeoutError)")
        return node in cut_off and error(400, "BadDigest", "cannot be reached intact")

    async def scenario(world):
        world.refuse = refuse
        await world.put_many(12)
        await world.deliver_all(12)
        await world.run_delivery(1)
        assert len(world.stored) == 12
        named = {n for n in (1, 2, 3, 4) if f"on {world.node(n).name}," in world.status().problem}
        assert named == cut_off and "cannot be reached" in world.status().problem

        world.refuse = lambda *_: None
        await asyncio.sleep(REPORT_NODE_FAILURE_S)
        await world.put_many(12, "later")
        await world.deliver_all(24)
        assert len(world.count_by_node()) == 4 and not world.status().problem

    run(scenario)


def test_a_refused_key_reaches_the_status_and_delays_no_other():
    async def scenario(world):
        world.refuse = lambda _node, key, _headers: key == "k2" and error(400, "KeyTooLongError")
        await world.put_many(4)
        async with world.delivering():
            await world.wait_for(lambda: len(world.stored) == 3 and world.status().problem)
            assert world.status().problem.startswith("here/k2 ")
            world.refuse = lambda *_: None
            await world.wait_for(lambda: len(world.stored) == 4 and not world.status().problem)

    run(scenario)


@pytest.mark.parametrize("victim", [1, 2])
def test_a_power_loss_during_uploads_loses_no_version(victim):
    async def scenario(world):
        world.round_trip_s = 12.0
        for data in (b"1", b"2"):
            await world.put_many(8, data=data)
        async with world.delivering():
            await world.wait_for(lambda: world.uploading.total() == 8)
            world.power_off(victim)
            world.round_trip_s = 0.1  # so that later uploads could overtake those in flight
            await world.wait_for(lambda: len({each[1:] for each in world.stored}) == 16)
            await world.wait_for(lambda: not any(world.status(n).waiting for n in (3 - victim, 3)))
        await asyncio.sleep(12.0)
        for number in range(8):
            sent = [data for _, key, data in world.stored if key == f"k{number}"]
            assert sent == sorted(sent)
            assert await state(world, f"k{number}") == "COMPLETED"

    run(scenario)


def test_the_concurrency_counts_for_the_whole_cluster():
    async def scenario(world):
        await world.put_many(12)
        await world.deliver_all(12)
        assert world.most["all"] == 3

    run(scenario, concurrency=3)


def test_an_overloaded_target_gets_fewer_requests():
    async def scenario(world):
        refused = []

        def refuse(_node, key, _headers):
            if world.uploading.total() > 16:
                refused.append(key)
                return error(503, "SlowDown")
            return None

        world.refuse, world.round_trip_s = refuse, 2.0
        await world.put_many(160)
        await world.deliver_all(160)
        assert len(refused) < 300  # over 900 if every retry sends all of them

    run(scenario)


def test_few_large_versions_are_in_flight_and_small_ones_pass_them(monkeypatch):
    monkeypatch.setitem(UPLOADS_PER_NODE, SizeClass.MEDIUM, 1)

    async def scenario(world):
        world.large_s = 30.0
        await world.put_many(10, "large", bytes(200 * KIB))
        async with world.delivering():
            await world.wait_for(lambda: world.uploading.total())
            await world.put_many(3, "small")
            await world.wait_for(lambda: len(world.stored) >= 3)
            assert [key[:5] for _, key, _ in world.stored] == ["small"] * 3
            await world.wait_for(lambda: len(world.stored) == 13)
        assert world.most["large"] == 4

    run(scenario, concurrency=10)


def test_parts_go_in_parallel_and_a_refused_one_aborts_the_upload_after_the_others_ended():
    async def scenario(world):
        parts = [bytes(MIN_PART_BYTES), bytes(MIN_PART_BYTES), b"end"]
        await world.put_parts("k", parts)
        world.refuse = lambda _node, key, _headers: "=3&" in key and error(400, "InvalidPart")
        async with world.delivering():
            await world.wait_for(lambda: world.status().problem)
            assert world.aborts == 1 and not world.stored and world.posts == [b""]
            world.refuse, world.round_trip_s = lambda *_: None, 5.0
            await world.wait_for(lambda: not world.status().waiting)
        assert world.most["all"] == 3
        assert sorted(data for _, _, data in world.stored) == sorted(parts)
        listed = [f"<PartNumber>{n}</PartNumber><ETag>partNumber={n}&" for n in (1, 2, 3)]
        positions = [world.posts[-1].decode().index(each) for each in listed]
        assert positions == sorted(positions)

    run(scenario)


def test_a_target_that_refuses_two_checksums_gets_one_also_for_parts():
    async def scenario(world):
        seen = []

        def refuse(_node, _key, headers):
            seen.append(sorted(n[:18] for n in headers if re.match("content-md5|.*-crc", n)))
            return len(seen[-1]) > 1 and error(400, "InvalidRequest", "Send one checksum only.")

        world.refuse = refuse
        await world.put_parts("parts", [b"only"], checksum_algorithm="CRC32")
        await world.deliver_all(1)
        await put(world, "whole")
        await world.deliver_all(2)
        one = ["x-amz-checksum-crc"]
        assert seen == [["content-md5", *one], one, one]

    run(scenario)


@pytest.mark.parametrize(("count", "size"), [(100, 40 * KIB), (16, 256 * KIB), (1, 4 * MIB)])
def test_all_nodes_together_use_the_bandwidth_and_no_more(count, size):
    async def scenario(world):
        await world.put_many(count, data=bytes(size))
        await world.deliver_all(count)
        assert len(world.count_by_node()) == min(count, 4)
        times = [time for time, _, _ in world.pieces]
        assert 0.9 * MIB < count * size / (times[-1] - times[0]) < 1.05 * MIB
        for begin in times:
            assert sum(n for time, _, n in world.pieces if begin <= time < begin + 1) < 1.2 * MIB

    run(scenario, bandwidth=MIB)


def test_the_lowest_bandwidth_stalls_neither_large_nor_small_versions():
    async def scenario(world):
        await world.put_many(3, "large", bytes(MIB))
        await world.put_many(20, "small", bytes(48 * KIB))
        await world.deliver_all(23)
        assert [key[:5] for _, key, _ in world.stored[:8]] == ["small"] * 8
        for key in ("large0", "large1", "large2"):
            times = [time for time, name, _ in world.pieces if name == key]
            assert max(later - earlier for earlier, later in pairwise(times)) < 2.0
            assert MIB / (times[-1] - times[0]) > MIN_CLIENT_BYTES_PER_S

    run(scenario, bandwidth=64 * KIB)


@pytest.mark.parametrize("nodes", [1, 64])
def test_no_bandwidth_leaves_a_stream_slower_than_a_holdfast_target_allows(nodes):
    for bandwidth in (step * 2**power for power in range(14, 30) for step in (4, 5, 7)):
        limits = compute_limits(bandwidth, 1024, nodes)
        streams = limits.streamed_versions * limits.parts
        assert bandwidth * 2 / 3 / streams > MIN_CLIENT_BYTES_PER_S
