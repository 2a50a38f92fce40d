"""Tests that bucket replication loses no acknowledged version, does not loop and converges.

The remote target is the same cluster's S3 API, so one bucket replicates to another.
"""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import httpx
import pytest

from node.app.status.replication import fetch_replication_status
from node.app.status.reports import NodeReport
from node.base import limits
from node.base.errors import LatestIsDeleteMarker, Unavailable, Undecided
from node.base.model.buckets import MIGRATION
from node.base.model.listings import CompletedPart
from node.base.model.notifications import RequestOrigin
from node.base.model.objects import NewObjectMetadata
from node.base.model.replication import (
    REPLICATION,
    ReplicaOrigin,
    replica_origin_to_metadata,
    replication_status,
)
from node.base.model.versions import AT_SOURCE, LAST
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.shards.upload_bodies import BytesBody
from node.runtime.network.http_client import HttpResponse
from node.services.replication.resync import RESYNC_REPEAT_S
from tests.fakes.in_process_cluster import make_data
from tests.unit.services.replication.replicating_cluster import (
    TO_COPY,
    ReplicatingCluster,
    bucket,
    put,
    rules,
    run,
    run_resync,
    state,
    third_party_target,
    versions,
)


@pytest.mark.parametrize("size", [0, 3_000, 2 * limits.MIB + 77])
def test_replica_keeps_version_id_and_metadata(size: int) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        data = make_data(size, 1)
        about = {
            "headers": {"content-type": "text/plain", "cache-control": "no-store"},
            "metadata": {"colour": "gr\u00c3\u00bcn"},  # UTF-8 bytes as received
            "tags": {"a b": "c&d"},
        }
        record = await put(world, "a/../b ü", data, **about)
        assert replication_status(record) == "PENDING"
        await world.run_delivery()
        there = await world.on(2, lambda o, d: o.head("there", "a/../b ü", deadline=d))
        assert (
            replication_status(there) == "REPLICA" and await state(world, "a/../b ü") == "COMPLETED"
        )
        for name in ("version_id", "mtime_ns", "etag", "headers", "metadata", "tags"):
            assert getattr(there, name) == getattr(record, name), name
        assert await world.get("a/../b ü", bucket="there") == data
        asked = len(world.requests)
        await world.run_delivery()
        assert len(world.requests) == asked

    run(scenario)


@pytest.mark.parametrize("known", [True, False], ids=["", "unknown checksum"])
def test_multipart_replica_keeps_its_etag(known: bool) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        parts = [make_data(limits.MIN_PART_BYTES, 1), make_data(100, 2)]

        async def upload(objects: Any, deadline: float) -> Record:
            new = NewObjectMetadata(metadata={"a": "b"}, checksum_algorithm="CRC32C")
            begun = await objects.create_upload("here", "k", new, deadline=deadline)
            done = []
            for number, data in enumerate(parts, start=3):
                part = await objects.upload_part(
                    "here", "k", begun.upload_id, number, BytesBody(data), deadline=deadline
                )
                done.append(CompletedPart(number=number, etag=part.etag, checksums=part.checksums))
            record = await objects.complete_upload(
                "here", "k", begun.upload_id, tuple(done), checksums={}, deadline=deadline
            )
            event = "ObjectCreated:CompleteMultipartUpload"
            await objects.publish_event("here", "k", event, record, RequestOrigin("root"))
            return record

        record = await world.on(1, upload)
        breaks, refusals = iter((True, False, False, False)), iter((not known, False))
        refusal = HttpResponse(400, {}, b"<Error><Code>InvalidRequest</Code></Error>")

        def fault(method: str, url: str) -> HttpResponse | None:
            if "partNumber" in url:
                return HttpResponse(503, {}, b"") if next(breaks) else None
            return refusal if "uploads" in url and next(refusals) else None

        world.fault = fault
        await world.run_delivery()
        there = await world.on(2, lambda o, d: o.head("there", "k", deadline=d))
        assert (there.etag, there.version_id) == (record.etag, record.version_id)
        assert there.metadata == {"a": "b"}
        assert list(there.checksums) == ["CRC32C" if known else "CRC64NVME"]
        assert there.checksums == record.checksums or not known
        assert await world.get("k", bucket="there") == b"".join(parts)
        assert await state(world, "k") == "COMPLETED"

    run(scenario)


def test_older_versions_and_delete_markers_are_replicated() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        for n in range(3):
            await put(world, "k", b"%d" % n, at=1 + n)
        await world.remove("k", of="here", at=4)
        await put(world, "other")
        await world.run_delivery(5)
        assert await versions(world, "there") == await versions(world, "here")
        with pytest.raises(LatestIsDeleteMarker):
            await world.get("k", bucket="there")

    run(scenario)


def test_two_way_replication_converges_and_stops() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there", to="here")
        for n in range(3):  # both sides write before either replicates
            await asyncio.gather(
                put(world, "k", b"here %d" % n), put(world, "k", b"there %d" % n, to="there", at=3)
            )
        await world.run_delivery(8)
        both = await versions(world, "here")
        assert len(both) == 6 and both == await versions(world, "there")
        assert await world.get("k", bucket="here") == await world.get("k", bucket="there")
        asked = len(world.requests)
        assert [method for method, _ in world.requests].count("PUT") == 6
        await world.run_delivery()
        assert len(world.requests) == asked

    run(scenario)


@pytest.mark.system
def test_acknowledged_versions_are_replicated_after_power_off() -> None:
    acknowledged = 0
    for moment in range(10, 500, 70):

        async def scenario(world: ReplicatingCluster, moment: int = moment) -> None:
            nonlocal acknowledged
            await bucket(world, "here", to="there")
            await bucket(world, "there")
            sure: list[str] = []

            async def write() -> None:
                for n in range(6):
                    sure.append((await put(world, "k", b"%d" % n)).version_id)

            await world.lose_power_at(moment, write)
            there = [version for _, version, _, _ in await versions(world, "there")]
            assert set(sure) <= set(there) and len(set(there)) == len(there), moment
            acknowledged += len(sure)

        run(scenario)
    assert acknowledged > 10


def test_target_catches_up_after_outage() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")

        def down(method: str, url: str) -> HttpResponse:
            raise Unavailable("cannot be reached")

        world.fault = down
        for n in range(5):
            await put(world, f"k{n}")
        await world.run_delivery(20)
        assert len(world.requests) < 40
        reports = {"leader": NodeReport((), replication_causes={"default/there": "why"})}
        report = await world.on(
            2,
            lambda _, d: fetch_replication_status(
                world.node(2).maintenance, "here", reports, deadline=d
            ),
        )
        (there,) = report.destinations
        assert (there.name, there.waiting, report.problem) == ("default/there", 5, "why")
        assert there.oldest_s is not None and there.oldest_s > 5
        delivery = world.node(1).maintenance.replication.status
        assert delivery.waiting["default/there"] == 5 and "cannot be reached" in delivery.problem
        assert delivery.causes == {"default/there": delivery.problem}
        assert await state(world, "k0") == "PENDING"
        world.fault = lambda method, url: None
        await asyncio.sleep(limits.MAX_EVENTS_BACKOFF_S)
        await world.run_delivery()
        assert len(await versions(world, "there")) == 5
        assert await state(world, "k0") == "COMPLETED"

    run(scenario)


def test_resync_replicates_existing_versions() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here")
        await bucket(world, "there")
        for n in range(3):
            await put(world, "k", b"%d" % n)
        await world.remove("gone", of="here")
        await put(world, "expired")
        await world.on(
            2, lambda o, d: o.expire_version("here", "expired", "", lambda *_: True, deadline=d)
        )
        await rules(world, to="there")
        await put(world, "k", b"new")
        await world.run_delivery()
        walk = await run_resync(world)
        assert walk.finished_s and not walk.lined_up
        assert len(await versions(world, "there")) == 1
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        walk = await run_resync(world)
        assert (walk.seen, walk.lined_up, walk.is_running) == (7, 5, False)
        there, here = await versions(world, "there"), await versions(world, "here")
        # The lifecycle rule's delete marker.
        assert [one for one in here if one not in there] == here[:1]
        asked = len(world.requests)
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        assert (await run_resync(world)).lined_up == 0
        assert {method for method, _ in world.requests[asked:]} == {"GET", "HEAD"}

    run(scenario)


def test_a_resync_covers_what_a_migration_copies_later() -> None:
    async def copy(world: ReplicatingCluster, key: str, *marks: str) -> str:
        now_us = int(world.clock.now() * 1e6)
        version = f"{LAST - now_us:016x}{'a' * 32}"
        origin = replica_origin_to_metadata(ReplicaOrigin(version, now_us * 1000, exact=True))
        await put(world, key, system=origin | dict.fromkeys(marks, ""))
        await world.run_delivery()
        assert key not in await world.keys(bucket="there")
        return version

    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "there")
        await bucket(world, "here", to="there", **{MIGRATION: "old/here"})
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        assert (await run_resync(world)).is_running
        await copy(world, "early")
        empty = await copy(world, "without data", AT_SOURCE)
        await asyncio.sleep(RESYNC_REPEAT_S)
        scan = await run_resync(world)
        assert (scan.is_running, scan.lined_up) == (True, 1)
        assert await world.keys(bucket="there") == ["early"]
        await copy(world, "a last one")
        fill = partial(records.replace, system={})
        await world.on(
            1,
            lambda o, d: o.update_metadata("here", "without data", fill, version=empty, deadline=d),
        )
        await world.on(
            1,
            lambda o, d: o.configure_bucket(
                "here", lambda settings: settings.pop(MIGRATION), at_once=True, deadline=d
            ),
        )
        scan = await run_resync(world)
        assert (scan.is_running, scan.seen, scan.lined_up) == (False, 3, 3)
        assert await versions(world, "there") == await versions(world, "here")

    run(scenario)


def test_unreadable_key_does_not_stop_resync(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here")
        await bucket(world, "there")
        for key in "abc":
            await put(world, key)
        await rules(world, "there")
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        for node in world.up():
            read = node.objects.find_version

            async def refusing(
                name: str, key: str, version: str, read: Any = read, *, deadline: float
            ) -> Record | None:
                if key == "a":
                    raise Undecided("in doubt")
                found: Record | None = await read(name, key, version, deadline=deadline)
                return found

            monkeypatch.setattr(node.objects, "find_version", refusing)
        assert (await run_resync(world)).finished_s
        await world.run_delivery()
        assert [key for key, *_ in await versions(world, "there")] == ["b", "c"]

    run(scenario)


def test_null_version_is_replicated() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await world.bucket("here")
        await bucket(world, "there")
        await put(world, "k", b"before")

        def change(settings: dict[str, str]) -> None:
            settings.update({"versioning": "Enabled", REPLICATION: TO_COPY % "there"})

        await world.on(1, lambda o, d: o.configure_bucket("here", change, at_once=True, deadline=d))
        await put(world, "k", b"after")
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        await run_resync(world)
        here, there = await versions(world, "here"), await versions(world, "there")
        assert [(etag, time) for _, _, etag, time in there] == [(e, t) for _, _, e, t in here]
        assert await world.get("k", bucket="there") == b"after"
        assert await state(world, "k", "null") == "COMPLETED"

    run(scenario)


def test_third_party_target_that_cannot_be_listed_never_gets_versions_out_of_order() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here")
        await bucket(world, "there")
        old = await put(world, "k", b"old")
        both = [await put(world, "both", data) for data in (b"old", b"new")]
        await rules(world, to="there")
        denied = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
        world.fault = lambda method, url: (
            denied if "versions=" in url else third_party_target(method, url)
        )
        await put(world, "k", b"new")
        await world.run_delivery()
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        await run_resync(world)
        assert await state(world, "k", old.version_id) == "FAILED"
        assert await state(world, "k") == "COMPLETED"
        assert [await state(world, "both", one.version_id) for one in both] == ["COMPLETED"] * 2
        assert len(await versions(world, "there")) == 3

    run(scenario)


def test_a_holdfast_behind_a_proxy_gets_older_versions_as_well() -> None:
    """The proxy replaces the Server header."""

    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here")
        await bucket(world, "there")
        old = await put(world, "k", b"old")
        await rules(world, to="there")
        await put(world, "k", b"new")
        await world.run_delivery()
        busy = [HttpResponse(503, {"server": "nginx"}, b"<html>")] * 2

        def proxy(method: str, url: str) -> HttpResponse | None:
            if method == "HEAD":
                return HttpResponse(200, {"server": "nginx"}, b"")
            return busy.pop() if "holdfast" in url and busy else None

        world.fault = proxy
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        await run_resync(world)
        await world.run_delivery()
        assert await state(world, "k", old.version_id) == "COMPLETED"
        assert not busy, "a transient error is retried"
        assert await versions(world, "there") == await versions(world, "here")

    run(scenario)


@pytest.mark.system
def test_resync_finds_versions_that_a_full_outbox_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENT_BYTES", 400)
    monkeypatch.setattr("node.services.events.event_outbox.EVENTS_DOCUMENTS", 4)

    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        for n in range(60):  # all are acknowledged
            await put(world, f"k{n}")
        await world.run_delivery()
        assert len(await versions(world, "there")) < 60
        for _ in range(4):
            await run_resync(world)
        assert await versions(world, "there") == await versions(world, "here")

    run(scenario)


def test_long_rejected_version_is_marked_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.events.event_delivery.EVENTS_KEEP_S", 30.0)

    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        await bucket(world, "there")
        refusal = HttpResponse(400, {}, b"<Error><Code>InvalidRequest</Code></Error>")
        world.fault = lambda method, url: refusal if url.endswith("bad") else None
        await put(world, "bad")
        await put(world, "good")
        await world.run_delivery()
        assert (await state(world, "bad"), await state(world, "good")) == ("PENDING", "COMPLETED")
        await asyncio.sleep(31)
        await world.run_delivery()
        assert await state(world, "bad") == "FAILED"

    run(scenario)


def test_a_version_that_is_queued_twice_counts_once() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "here", to="there")
        world.fault = lambda method, url: HttpResponse(503, {}, b"")
        for data in (b"1", b"2"):
            await put(world, "k", data)
        assert (await run_resync(world)).lined_up == 2
        report = await world.on(
            2,
            lambda _, d: fetch_replication_status(
                world.node(2).maintenance, "here", {}, deadline=d
            ),
        )
        assert [one.waiting for one in report.destinations] == [2]
        assert world.node(1).maintenance.replication.status.waiting.total() == 2

    run(scenario)


def test_every_failing_target_is_reported_with_its_own_error() -> None:
    """Also after its circuit breaker has opened."""

    async def scenario(world: ReplicatingCluster) -> None:
        codes = {"one": "ExpiredToken", "two": "PermanentRedirect"}
        for name in codes:
            await bucket(world, f"to-{name}", to=name)
            await bucket(world, name)
            for number in range(12):
                await put(world, f"k{number}", to=f"to-{name}")

        def fault(method: str, url: str) -> HttpResponse | None:
            code = codes.get(httpx.URL(url).path.split("/")[1])
            return (
                HttpResponse(400, {}, f"<Error><Code>{code}</Code></Error>".encode())
                if code
                else None
            )

        world.fault = fault
        for _ in range(10):
            await world.run_delivery()
            problem = world.node(1).maintenance.replication.status.problem
            assert "one answered 400 ExpiredToken" in problem, problem
            assert "two answered 400 PermanentRedirect" in problem, problem
        del codes["one"]
        await asyncio.sleep(limits.MAX_EVENTS_BACKOFF_S)
        await world.run_delivery(10)
        problem = world.node(1).maintenance.replication.status.problem
        assert "ExpiredToken" not in problem and "PermanentRedirect" in problem

    run(scenario)


def test_a_resync_reaches_buckets_beyond_the_first_page(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.services.object_jobs.bucket_ranges.PAGE_KEYS", 1)

    async def scenario(world: ReplicatingCluster) -> None:
        await bucket(world, "there")
        await bucket(world, "first", to="there")
        await bucket(world, "here")
        await put(world, "k")
        await rules(world, to="there")
        await world.on(3, lambda o, d: o.start_replication_resync("here", deadline=d))
        assert (await run_resync(world)).finished_s
        assert await state(world, "k") == "COMPLETED"

    run(scenario)
