"""Tests that the upload sweep removes what interrupted multipart uploads left, and keeps active uploads."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest

from node.base.errors import NoSuchUpload, QuorumLost, Unavailable
from node.base.model.listings import CompletedPart
from node.base.model.objects import NewObjectMetadata
from node.cluster.quorum.lookup import QuorumLookup
from node.cluster.shards.upload_bodies import BytesBody
from node.services.objects import upload_cleanup
from node.services.objects.upload_records import UploadRecords
from tests.fakes.in_process_cluster import (
    REQUEST_TIMEOUT_S,
    InProcessCluster,
    NodePoweredOff,
    make_data,
    simulate,
)
from tests.unit.services.buckets.listings import count_rows_read
from tests.unit.services.objects.versioning import versioned, versions

DATA = make_data(40_000, 7)


async def begin(world: InProcessCluster, key: str, bucket: str = "bucket") -> tuple[str, str]:
    """Starts an upload with one part. Returns the upload id and the part's ETag."""
    info = await world.on(
        1, lambda o, d: o.create_upload(bucket, key, NewObjectMetadata(), deadline=d)
    )
    part = await world.on(
        3,
        lambda o, d: o.upload_part(bucket, key, info.upload_id, 1, BytesBody(DATA), deadline=d),
    )
    return info.upload_id, part.etag


async def complete(world: InProcessCluster, key: str, upload: str, etag: str, at: int) -> None:
    chosen = (CompletedPart(number=1, etag=etag),)
    await world.on(
        at,
        lambda o, d: o.complete_upload("bucket", key, upload, chosen, checksums={}, deadline=d),
    )


async def sweep(world: InProcessCluster) -> list[int]:
    """Runs the sweep on every node. Returns how many uploads each removed."""
    deadline = world.clock.monotonic() + REQUEST_TIMEOUT_S
    return [
        await world.spawn(node.process, node.maintenance.upload_sweep.run_once(deadline=deadline))
        for node in world.up()
    ]


async def uploads(world: InProcessCluster) -> list[str]:
    page = await world.on(4, lambda o, d: o.list_uploads("bucket", deadline=d))
    return [upload.key for upload in page.uploads]


def files(world: InProcessCluster) -> int:
    return sum(len(disk.files) for disk in world.all_disks())


def test_completed_upload_is_swept_after_power_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        upload, etag = await begin(world, "k")
        with monkeypatch.context() as patched:
            patched.setattr(UploadRecords, "delete_upload_deferring_parts", _die)
            await complete(world, "k", upload, etag, at=2)
        world.power_off(2)
        assert await uploads(world) == ["k"], "what the power-off left"
        await world.power_on(2)
        assert await sweep(world) == [1, 0, 0, 0]
        assert await uploads(world) == []
        assert await world.get("k", at=3) == DATA
        assert await sweep(world) == [0, 0, 0, 0]
        await world.delete("k")
        await world.repair()
        assert files(world) == 0, "no part keeps the data of a deleted object"

    simulate(scenario)


async def _die(*_: object) -> None:
    """Skips the cleanup, as if the node had lost power."""


@pytest.mark.parametrize("message", range(15, 60, 5))
def test_interrupted_abort_leaves_no_files(message: int) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        upload, _ = await begin(world, "k")
        await asyncio.sleep(5)
        sent = 0

        def count(sender: str, target: str, what: str) -> None:
            nonlocal sent
            sent += sender == world.names[1]
            if sent == message and world.node(2).process.alive:
                world.power_off(2)

        world.on_send = count
        with contextlib.suppress(NodePoweredOff):
            await world.on(2, lambda o, d: o.abort_upload("bucket", "k", upload, deadline=d))
        await asyncio.sleep(1)
        world.on_send = lambda sender, target, what: None
        if not world.node(2).process.alive:
            await world.power_on(2)
        await world.repair()
        if await uploads(world):
            await world.on(1, lambda o, d: o.abort_upload("bucket", "k", upload, deadline=d))
        await sweep(world)
        await world.repair()
        assert files(world) == 0

    simulate(scenario)


def test_active_upload_is_kept() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await world.put("k", b"there before")
        upload, etag = await begin(world, "k")
        await begin(world, "other")
        assert await sweep(world) == [0, 0, 0, 0]
        world.power_off(1)
        await world.detect_failures()
        assert await sweep(world) == [0, 0, 0], "the next node does it now"
        await complete(world, "k", upload, etag, at=2)
        assert await world.get("k", at=2) == DATA
        assert await uploads(world) == ["other"]

    simulate(scenario)


def test_uploads_of_deleted_bucket_are_swept() -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket("gone")
        upload, _ = await begin(world, "k", "gone")
        await world.on(2, lambda o, d: o.delete_bucket("gone", deadline=d))
        world.power_off(2)  # before it has removed the bucket's uploads
        await world.detect_failures()
        await asyncio.sleep(10)  # until the bucket caches expire
        assert sum(await sweep(world)) == 1
        await world.bucket("gone", at=3)
        with pytest.raises(NoSuchUpload):
            await world.on(4, lambda o, d: o.list_parts("gone", "k", upload, deadline=d))

    simulate(scenario)


async def leftovers(world: InProcessCluster, monkeypatch: pytest.MonkeyPatch, *keys: str) -> None:
    """Completes uploads without their cleanup."""
    begun = [(key, *await begin(world, key)) for key in keys]
    with monkeypatch.context() as patched:
        patched.setattr(UploadRecords, "delete_upload_deferring_parts", _die)
        for key, upload, etag in begun:
            await complete(world, key, upload, etag, at=1)


async def _find_none(*_: object, **__: object) -> dict[bytes, Any]:
    """Leaves every key of a batch to a lookup of its own."""
    return {}


def test_unreadable_key_blocks_no_other_upload(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await leftovers(world, monkeypatch, "a", "b", "c")
        locate = QuorumLookup.find_in_current_or_previous_set

        async def asked(self: QuorumLookup, view: Any, key: bytes, *rest: Any, **how: Any) -> Any:
            if key == b"bucket\0a":
                raise QuorumLost("its outcome is unknown")
            return await locate(self, view, key, *rest, **how)

        monkeypatch.setattr(QuorumLookup, "find_many_on_quorum", _find_none)
        monkeypatch.setattr(QuorumLookup, "find_in_current_or_previous_set", asked)
        with pytest.raises(QuorumLost):
            await sweep(world)
        assert await uploads(world) == ["a"]
        job = world.node(1).engine.scheduler.job("upload-cleanup")
        assert [each.blocked for each in job.build_reports()] == ["its outcome is unknown"]
        assert world.node(1).maintenance.upload_sweep.is_due()
        monkeypatch.undo()
        assert sum(await sweep(world)) == 1
        assert not job.build_reports() and not world.node(1).maintenance.upload_sweep.is_due()

    simulate(scenario)


def test_sweep_resumes_across_rounds(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await leftovers(world, monkeypatch, *"abcdefgh")
        locate = QuorumLookup.find_in_current_or_previous_set

        async def slowly(self: QuorumLookup, view: Any, key: bytes, *rest: Any, **how: Any) -> Any:
            if key.startswith(b"bucket\0"):
                await asyncio.sleep(1)
            return await locate(self, view, key, *rest, **how)

        monkeypatch.setattr(QuorumLookup, "find_many_on_quorum", _find_none)
        monkeypatch.setattr(QuorumLookup, "find_in_current_or_previous_set", slowly)
        node = world.node(1)
        for _ in range(4):
            with contextlib.suppress(Unavailable):
                until = world.clock.monotonic() + 3.5
                await world.spawn(
                    node.process, node.maintenance.upload_sweep.run_once(deadline=until)
                )
        assert await uploads(world) == []

    simulate(scenario)


def test_a_routine_run_costs_the_same_at_ten_times_the_uploads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(upload_cleanup, "PAGE_UPLOADS", 2)
    monkeypatch.setattr(upload_cleanup, "ROUTINE_PAGES", 3)
    work, rows = count_rows_read(monkeypatch), []

    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        for numbers in (range(10), range(10, 100)):
            for number in numbers:
                await world.on(
                    1,
                    lambda o, d, n=number: o.create_upload(
                        "bucket", f"k{n:02}", NewObjectMetadata(), deadline=d
                    ),
                )
            await asyncio.sleep(2)
            await sweep(world)  # the first pass after a start is a whole one
            work.clear()
            await sweep(world)
            rows.append(work["rows"])
        assert rows[1] <= 2 * rows[0]
        # After a power failure, the next node continues at the stored cursor and finds every leftover in one run.
        await leftovers(world, monkeypatch, "a", "z")
        world.power_off(1)
        await world.detect_failures()
        assert sum(await sweep(world)) == 2
        assert len(await uploads(world)) == 100

    simulate(scenario, drives=1)


@pytest.mark.parametrize("offline", [False, True])
@pytest.mark.parametrize("completed", [False, True])
def test_finished_upload_is_unlisted_before_the_response(completed: bool, offline: bool) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        upload, etag = await begin(world, "k")
        if offline:
            world.power_off(1)
        if completed:
            await complete(world, "k", upload, etag, at=2)
        else:
            await world.on(2, lambda o, d: o.abort_upload("bucket", "k", upload, deadline=d))
        for at in (2, 3, 4):
            page = await world.on(at, lambda o, d: o.list_uploads("bucket", deadline=d))
            assert page.uploads == ()
            with pytest.raises(NoSuchUpload):
                await world.on(at, lambda o, d: o.list_parts("bucket", "k", upload, deadline=d))

    simulate(scenario)


def test_retried_completion_creates_one_version(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(world: InProcessCluster) -> None:
        await world.bucket()
        await versioned(world)
        upload, etag = await begin(world, "k")
        with monkeypatch.context() as patched:
            patched.setattr(UploadRecords, "_delete_record", _refuse)
            with pytest.raises(QuorumLost):
                await complete(world, "k", upload, etag, at=2)
        await complete(world, "k", upload, etag, at=3)
        assert len(await versions(world)) == 1
        assert await uploads(world) == []
        assert await world.get("k", at=4) == DATA

    simulate(scenario)


async def _refuse(*_: object) -> None:
    raise QuorumLost("for the test")
