"""Crash scenarios for multipart uploads."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable

from node.base.errors import NoSuchUpload
from node.base.model.listings import CompletedPart
from node.base.model.objects import NewObjectMetadata
from node.cluster.shards.upload_bodies import BytesBody
from tests.crash.cluster import COORDINATOR, CrashCluster, retry_unavailable
from tests.crash.scenario import (
    KEY,
    PART_BYTES,
    SMALL_OLD,
    Scenario,
    etag_of,
    observe_object,
    prepare_bucket,
)
from tests.fakes.in_process_cluster import make_data

PIECES = (make_data(PART_BYTES, 5), make_data(3_000, 6))


async def _begin_upload(world: CrashCluster) -> None:
    await prepare_bucket(SMALL_OLD)(world)
    info = await world.on(
        4, lambda o, d: o.create_upload("bucket", KEY, NewObjectMetadata(), deadline=d)
    )
    world.notes["upload"] = info.upload_id


async def _upload_parts(world: CrashCluster) -> None:
    await _begin_upload(world)
    await _upload_part(world, 1, at=4)
    await _upload_part(world, 2, at=3)


async def _upload_part(world: CrashCluster, number: int, at: int) -> None:
    upload, piece = world.notes["upload"], PIECES[number - 1]
    part = await world.on(
        at,
        lambda o, d: o.upload_part("bucket", KEY, upload, number, BytesBody(piece), deadline=d),
    )
    world.notes[f"etag{number}"] = part.etag


async def _upload_second_part(world: CrashCluster) -> None:
    await _upload_part(world, 2, at=COORDINATOR)


async def _complete(world: CrashCluster, at: int = COORDINATOR) -> None:
    chosen = tuple(
        CompletedPart(number=number, etag=world.notes[f"etag{number}"]) for number in (1, 2)
    )
    await world.on(
        at,
        lambda o, d: o.complete_upload(
            "bucket", KEY, world.notes["upload"], chosen, checksums={}, deadline=d
        ),
    )


async def _complete_again(world: CrashCluster) -> None:
    await retry_unavailable(lambda: _complete(world, at=3))


async def _abort(world: CrashCluster, at: int = COORDINATOR) -> None:
    await world.on(
        at, lambda o, d: o.abort_upload("bucket", KEY, world.notes["upload"], deadline=d)
    )


async def _parts_seen(world: CrashCluster, at: int) -> Hashable:
    """Returns the numbers and sizes of the parts, or None if the upload does not exist."""

    async def parts() -> Hashable:
        try:
            page = await world.on(
                at,
                lambda o, d: o.list_parts("bucket", KEY, world.notes["upload"], deadline=d),
            )
        except NoSuchUpload:
            return None
        return tuple((part.number, part.size) for part in page.parts)

    seen: Hashable = await retry_unavailable(parts)
    uploads = await retry_unavailable(
        lambda: world.on(at, lambda o, d: o.list_uploads("bucket", deadline=d))
    )
    assert bool(uploads.uploads) == (seen is not None), f"node {at}: lists of uploads and parts"
    return seen


async def _upload_works(world: CrashCluster) -> None:
    """Sends the second part again if it is missing, and completes the upload."""
    if len(await _parts_seen(world, 1) or ()) < 2:  # type: ignore[arg-type]
        await retry_unavailable(lambda: _upload_part(world, 2, at=3))
    world.notes.setdefault("etag2", etag_of(PIECES[1]))
    await _complete_again(world)
    assert await observe_object(world, 1) == b"".join(PIECES)
    await asyncio.sleep(1.0)  # the parts are cleaned up after the response


async def _give_up(world: CrashCluster) -> None:
    """Aborts the upload if the old object is still visible."""
    if await observe_object(world, 1) == SMALL_OLD:
        await _abort_again(world)


async def _abort_again(world: CrashCluster) -> None:
    if await _parts_seen(world, 1) is not None:
        await retry_unavailable(lambda: _abort(world, at=3))
        await asyncio.sleep(1.0)
    assert await _parts_seen(world, 4) is None


_ALL_PARTS = tuple((number + 1, len(piece)) for number, piece in enumerate(PIECES))


async def _prepared_part(world: CrashCluster) -> None:
    await _begin_upload(world)
    await _upload_part(world, 1, at=4)


UPLOAD_SCENARIOS = [
    Scenario(
        name="upload-part",
        prepare=_prepared_part,
        act=_upload_second_part,
        observe=_parts_seen,
        states={"old": _ALL_PARTS[:1], "new": _ALL_PARTS},
        last=_upload_works,
        has_upload=True,
    ),
    Scenario(
        name="complete",
        prepare=_upload_parts,
        act=_complete,
        observe=observe_object,
        states={"old": SMALL_OLD, "new": b"".join(PIECES)},
        last=_give_up,
        has_upload=True,
    ),
    Scenario(
        name="complete-again",
        prepare=_upload_parts,
        act=_complete,
        observe=observe_object,
        states={"old": SMALL_OLD, "new": b"".join(PIECES)},
        retry=_complete_again,
        has_upload=True,
    ),
    Scenario(
        name="abort",
        prepare=_upload_parts,
        act=_abort,
        observe=_parts_seen,
        states={"old": _ALL_PARTS, "new": None},
        last=_abort_again,
        has_upload=True,
    ),
]
