"""Edge cases of the object store, on a four-node cluster, that the S3 API tests do not reach."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from node.base.errors import (
    CodedError,
    InvalidRange,
    NoSuchBucket,
    NoSuchKey,
    NoSuchUpload,
    NotModified,
    PreconditionFailed,
)
from node.base.limits import MIN_PART_BYTES
from node.base.model.listings import CompletedPart, ListRequest
from node.base.model.objects import (
    BodyDigests,
    ByteRange,
    Conditions,
    NewObjectMetadata,
    ObjectReader,
)
from node.cluster.shards.upload_bodies import BytesBody
from node.services.objects.store import ObjectStore
from tests.fakes.in_process_cluster import simulate

Scenario = Callable[["Caller"], Awaitable[None]]


class Caller:
    """Calls the store, adding the deadline."""

    def __init__(self, store: ObjectStore) -> None:
        self.store = store

    def __getattr__(self, name: str) -> Any:
        method = getattr(self.store, name)

        def call(*arguments: Any, **options: Any) -> Any:
            deadline = asyncio.get_running_loop().time() + 60.0
            return method(*arguments, deadline=deadline, **options)

        return call

    async def read(self, key: str, bucket: str = "b", **options: Any) -> bytes:
        reading: ObjectReader = await self.get(bucket, key, **options)
        try:
            data = b"".join([bytes(chunk) async for chunk in reading.chunks()])
        finally:
            await reading.close()
        assert len(data) == reading.end - reading.start
        return data

    async def write(self, key: str, data: bytes = b"", **options: Any) -> Any:
        return await self.put(
            "b", key, BytesBody(data), options.pop("new", NewObjectMetadata()), **options
        )


def run(scenario: Scenario) -> None:
    """Runs the scenario against a store that has the empty bucket `b`."""

    async def main(store: Caller) -> None:
        await store.create_bucket("b", "me")
        await scenario(store)

    simulate(lambda world: world.on(2, lambda objects, _: main(Caller(objects))))


def test_ranges_of_empty_object_are_invalid() -> None:
    async def scenario(store: Caller) -> None:
        await store.write("empty")
        for last in (None, 0):
            with pytest.raises(InvalidRange):
                await store.read("empty", byte_range=ByteRange(first=0, last=last))

    run(scenario)


def test_conditions() -> None:
    async def scenario(store: Caller) -> None:
        create, other = Conditions(if_none_match=("*",)), Conditions(if_match=("other",))
        with pytest.raises(NoSuchKey):
            await store.write("k", b"0", conditions=Conditions(if_match=("*",)))
        etag = (await store.write("k", b"1", conditions=create)).etag
        same = Conditions(if_match=("x", etag))
        for bad in (create, other, Conditions(if_none_match=(etag,))):
            with pytest.raises(PreconditionFailed):
                await store.write("k", b"2", conditions=bad)
        assert await store.read("k") == b"1"
        mtime_s = (await store.head("b", "k")).mtime_ns // 1_000_000_000
        for good in (
            same,
            Conditions(if_none_match=("y",)),
            Conditions(if_modified_since_s=mtime_s - 1),
            Conditions(if_unmodified_since_s=mtime_s),
            Conditions(if_match=(etag,), if_unmodified_since_s=mtime_s - 9),
            Conditions(if_none_match=("y",), if_modified_since_s=mtime_s + 9),
        ):
            await store.head("b", "k", conditions=good)
            assert await store.read("k", conditions=good) == b"1"
        for bad, error in (
            (other, PreconditionFailed),
            (Conditions(if_unmodified_since_s=mtime_s - 1), PreconditionFailed),
            (Conditions(if_none_match=(etag,)), NotModified),
            (Conditions(if_modified_since_s=mtime_s), NotModified),
        ):
            with pytest.raises(error):
                await store.head("b", "k", conditions=bad)
            with pytest.raises(PreconditionFailed):
                await store.copy("b", "k", "b", "c", source_conditions=bad)
        with pytest.raises(PreconditionFailed):
            await store.delete("b", "k", conditions=other)
        await store.delete("b", "k", conditions=same)
        with pytest.raises(NoSuchKey):
            await store.head("b", "k")

    run(scenario)


def test_copy_checks_its_destination() -> None:
    async def scenario(store: Caller) -> None:
        await store.write("k")
        await store.write("copy")
        with pytest.raises(NoSuchBucket):
            await store.copy("b", "k", "missing", "copy")
        with pytest.raises(PreconditionFailed):
            await store.copy("b", "k", "b", "copy", conditions=Conditions(if_none_match=("*",)))

    run(scenario)


KEYS = ["a", "a-b", "a/", "a/1", "a/2/x", "a/2/y", "b/1", "b/2", "c", "é/1", "\U0001f600"]


def test_object_listing() -> None:
    async def scenario(store: Caller) -> None:
        for key in KEYS:
            await store.write(key, key.encode())
        await store.write("a/gone")
        await store.delete("b", "a/gone")

        async def page(**options: Any) -> tuple[list[str], list[str], str | None]:
            found = await store.list_objects("b", ListRequest(**options))
            return [o.key for o in found.objects], list(found.common_prefixes), found.next_after

        assert await page() == (KEYS, [], None)
        assert await page(limit=0) == ([], [], None)
        assert await page(limit=3) == (KEYS[:3], [], "a/")
        assert await page(after="a/", limit=3) == (["a/1", "a/2/x", "a/2/y"], [], "a/2/y")
        assert await page(limit=len(KEYS)) == (KEYS, [], None)
        assert await page(after="c") == (["é/1", "\U0001f600"], [], None)
        assert await page(prefix="a/2") == (["a/2/x", "a/2/y"], [], None)
        assert await page(prefix="nothing") == ([], [], None)
        assert await page(delimiter="/") == (
            ["a", "a-b", "c", "\U0001f600"],
            ["a/", "b/", "é/"],
            None,
        )
        assert await page(delimiter="/", limit=3) == (["a", "a-b"], ["a/"], "a/")
        assert await page(delimiter="/", after="a/") == (["c", "\U0001f600"], ["b/", "é/"], None)
        assert await page(delimiter="/", after="a/1", limit=1) == ([], ["a/"], "a/")
        assert await page(delimiter="/", prefix="a/") == (["a/", "a/1"], ["a/2/"], None)
        assert await page(delimiter="2") == (
            [k for k in KEYS if "2" not in k],
            ["a/2", "b/2"],
            None,
        )
        listed = (await store.list_objects("b", ListRequest(prefix="a/2/x"))).objects[0]
        record = await store.head("b", "a/2/x")
        assert (listed.size, listed.etag, listed.mtime_ns) == (
            record.size,
            record.etag,
            record.mtime_ns,
        )

    run(scenario)


def chosen(infos: list[Any]) -> tuple[CompletedPart, ...]:
    return tuple(CompletedPart(number=info.number, etag=info.etag) for info in infos)


def test_upload_id_is_valid_only_for_its_key() -> None:
    async def scenario(store: Caller) -> None:
        await store.write("source", b"data")
        upload_id = (await store.create_upload("b", "k", NewObjectMetadata())).upload_id
        parts = chosen([await store.upload_part("b", "k", upload_id, 1, BytesBody(b"1"))])
        for upload in (("b", "k", "nonsense"), ("b", "other", upload_id)):
            with pytest.raises(NoSuchUpload):
                await store.list_parts(*upload)
            with pytest.raises(NoSuchUpload):
                await store.upload_part(*upload, 1, BytesBody(b""))
            with pytest.raises(NoSuchUpload):
                await store.copy_part("b", "source", None, *upload, 2)
            with pytest.raises(NoSuchUpload):
                await store.complete_upload(*upload, parts, checksums={})
            with pytest.raises(NoSuchUpload):
                await store.abort_upload(*upload)

    run(scenario)


def test_part_numbers_with_gaps() -> None:
    async def scenario(store: Caller) -> None:
        info = await store.create_upload("b", "k", NewObjectMetadata())
        big = b"5" * MIN_PART_BYTES
        infos = [
            await store.upload_part("b", "k", info.upload_id, number, BytesBody(data))
            for number, data in ((5, big), (9, b"nine"))
        ]
        await store.complete_upload("b", "k", info.upload_id, chosen(infos), checksums={})
        assert await store.read("k", part_number=9) == b"nine"
        with pytest.raises(InvalidRange):
            await store.read("k", part_number=2)

    run(scenario)


def test_upload_listing() -> None:
    async def scenario(store: Caller) -> None:
        ids: dict[str, list[str]] = {}
        for key in ("a/1", "a/2", "b", "b", "c"):
            info = await store.create_upload("b", key, NewObjectMetadata())
            ids.setdefault(key, []).append(info.upload_id)
        everything = [(key, one) for key in sorted(ids) for one in sorted(ids[key])]

        async def page(**options: Any) -> tuple[list[tuple[str, str]], list[str], Any]:
            found = await store.list_uploads("b", ListRequest(**options))
            return (
                [(u.key, u.upload_id) for u in found.uploads],
                list(found.common_prefixes),
                found.next_key,
            )

        assert await page() == (everything, [], None)
        assert await page(prefix="a/") == (everything[:2], [], None)
        assert await page(delimiter="/") == (everything[2:], ["a/"], None)
        assert await page(after="b") == (everything[4:], [], None)
        assert (await page(after="b", after_id=everything[2][1]))[0] == everything[3:]
        for delimiter in ("", "/"):
            for limit in (1, 2, 3):
                seen: list[tuple[str, str]] = []
                groups: list[str] = []
                after: dict[str, str] = {}
                for _ in range(10):
                    found = await store.list_uploads(
                        "b", ListRequest(limit=limit, delimiter=delimiter, **after)
                    )
                    seen += [(u.key, u.upload_id) for u in found.uploads]
                    groups += found.common_prefixes
                    if found.next_key is None:
                        break
                    after = {
                        "after": found.next_key,
                        "after_id": found.next_upload_id or "",
                    }
                assert seen == (everything[2:] if delimiter else everything), (limit, delimiter)
                assert groups == (["a/"] if delimiter else [])
        with pytest.raises(NoSuchBucket):
            await store.list_uploads("nowhere")

    run(scenario)


def test_failed_upload_keeps_existing_object() -> None:
    class Broken(BytesBody):
        async def finish_and_verify(self) -> BodyDigests:
            raise CodedError("BadDigest", "not what was announced")

    async def scenario(store: Caller) -> None:
        await store.write("k", b"there")
        for size in (10, 1_300_000):
            with pytest.raises(CodedError):
                await store.put("b", "k", Broken(bytes(size)), NewObjectMetadata())
        assert await store.read("k") == b"there"

    run(scenario)
