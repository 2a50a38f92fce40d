"""Runs a generated history of client requests against a bucket, and compares each result with the reference.

A subclass of BucketState puts the bucket into a background state, such as a migration, which clients must not notice.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from random import Random
from typing import Any
from unittest.mock import patch

from node.base.errors import ClientError, HoldfastError, LatestIsDeleteMarker
from node.base.model.listings import CompletedPart, ListRequest
from node.base.model.object_lock_rules import OBJECT_LOCK, RetentionMode
from node.base.model.objects import Conditions, DeleteRequest, NewObjectMetadata, Subresource
from node.base.model.versions import VERSIONING, client_visible_id
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.shards.upload_bodies import BytesBody
from node.services.objects import multipart
from tests.fakes.bucket_reference import ANY, UPLOAD_STEPS, BucketReference, Request
from tests.fakes.event_cluster import EventCluster
from tests.fakes.in_process_cluster import make_data
from tests.sim.version_reference import NULL

KINDS = {
    "unversioned": {},
    "enabled": {VERSIONING: "Enabled"},
    "suspended": {VERSIONING: "Suspended"},
    "locked": {VERSIONING: "Enabled", OBJECT_LOCK: ""},
}
_FAR_NS = 4_000_000_000 * 10**9
_LOCK_CHANGES = {
    "hold": {"legal_hold": True},
    "release": {"legal_hold": False},
    "retain": {"mode": RetentionMode.COMPLIANCE, "until_ns": _FAR_NS},
}
_NEW = NewObjectMetadata(headers={"content-type": "text/plain"})


class BucketState:
    """A plain bucket. `bucket` is the one that clients use now."""

    bucket = "bucket"
    keeps_uploads = False  # whether those that are open when the state begins stay open
    padding_bytes = 0  # added to most bodies, for a state that treats shard files differently

    def __init__(self, world: EventCluster, rng: Random) -> None:
        self.world, self.rng = world, rng

    async def send(self, work: Callable[[Any, float], Awaitable[Any]]) -> Any:
        return await self.world.on(2, work)

    async def enter(self, settings: dict[str, str]) -> None:
        """Begins the state, once the bucket has a history."""

    async def advance(self) -> None:
        """Runs before each request, and may let the background work make some progress."""

    async def leave(self) -> None:
        """Completes the background work, and checks that it has succeeded."""


async def check_history(state: BucketState, kind: str, before: int, during: int) -> None:
    """Sends `before` requests to a plain bucket and `during` in the state, and reads everything in it and after it."""
    with patch.object(multipart, "MIN_PART_BYTES", 1):
        await _check_history(state, kind, before, during)


async def _check_history(state: BucketState, kind: str, before: int, during: int) -> None:
    settings, rng = dict(KINDS[kind]), state.rng
    reference = BucketReference(settings.get(VERSIONING, ""), has_locks=OBJECT_LOCK in settings)
    client, sent = _Client(state), []

    async def check(request: Request) -> None:
        await asyncio.sleep(0.002)  # S3's listings give times in milliseconds
        sent.append(request)
        found = await state.send(partial(client.run, request))
        expected = reference.apply(request)
        assert found == expected, "\n".join(map(str, [*sent, f"{found} != {expected}"]))

    async def check_all(requests: list[Request]) -> None:
        for request in requests:
            await check(request)

    await state.world.make(state.bucket, **settings)
    while len(sent) < before:
        request = reference.draw(rng, mostly_writes=True, open_uploads=state.keeps_uploads)
        if request.action != "versioning" or reference.versioning:
            await check(request)
    if state.padding_bytes:  # such a state needs objects to work on, and one of these is padded
        await check_all(reference.draw_puts(rng, 2))
    if state.keeps_uploads:
        await check_all(reference.draw_open_upload(rng))
    await state.enter(settings | ({VERSIONING: reference.versioning} if settings else {}))
    sent.append("the state begins")
    for _ in range(during):
        await state.advance()
        await check(reference.draw(rng, open_uploads=True))
    await check_all(reference.draw_open_upload(rng))
    await check_all([one for one in reference.list_all_reads() if one.action != "get"])
    await state.leave()
    sent.append("the state has ended")
    await check_all(reference.list_all_reads())
    await check_all(reference.list_completions())


def _describe_error(error: HoldfastError) -> str:
    if not isinstance(error, ClientError):
        raise error
    return error.code + ", with a marker" * isinstance(error, LatestIsDeleteMarker)


class _Client:
    """Translates between labels and the store's version ids and ETags."""

    def __init__(self, state: BucketState) -> None:
        self._state = state
        self._ids = {"": "", NULL: NULL}
        self._etags: dict[str, str] = {}
        self._contents: dict[str, str] = {}  # by ETag
        self._part_etags: dict[str, str] = {}  # by content
        self._upload_ids: dict[str, str] = {}
        self._padded: dict[str, bytes] = {}  # by label

    async def run(self, request: Request, store: Any, deadline: float) -> Any:
        send = self._send_upload_step if request.action in UPLOAD_STEPS else self._send
        try:
            return await send(request, store, deadline)
        except ClientError as error:
            return _describe_error(error)

    async def _send(self, request: Request, store: Any, deadline: float) -> Any:
        action, key, target, _, value = request
        bucket, by = self._state.bucket, {"deadline": deadline}
        at = {"version": self._ids[target], **by}
        only_if = {"conditions": self._build_conditions(request)}
        match action:
            case "put":
                body = self._build_body(value)
                self._remember(value, await store.put(bucket, key, body, _NEW, **only_if, **by))
            case "upload":
                name = bucket, key, (await store.create_upload(bucket, key, _NEW, **by)).upload_id
                part = await store.upload_part(*name, 1, self._build_body(value), **by)
                parts = (CompletedPart(number=1, etag=part.etag, checksums={}),)
                try:
                    done = await store.complete_upload(*name, parts, checksums={}, **only_if, **by)
                except ClientError:
                    await store.abort_upload(*name, **by)
                    raise
                self._remember(value, done)
            case "copy":
                sources: list[Record] = []

                async def describe(source: Record) -> NewObjectMetadata:
                    sources.append(source)
                    return _NEW

                names, version = (bucket, value[1], bucket, key), self._ids[target]
                done = await store.copy(*names, describe, source_version=version, **only_if, **by)
                self._remember(value[0], done, self._contents[sources[0].etag])
            case "delete":
                return self._describe_delete(
                    request, await store.delete(bucket, key, **only_if, **at)
                )
            case "bulk":
                results = await store.delete_batch(bucket, list(map(self._to_entry, value)), **by)
                return list(map(self._describe_delete, value, results, strict=False))
            case "tag":
                tag = partial(records.replace, tags={"tag": value})
                await store.update_metadata(bucket, key, tag, **at)
            case "hold" | "release" | "retain":
                change = partial(replace, **_LOCK_CHANGES[action])
                aspect = Subresource.RETENTION if action == "retain" else Subresource.LEGAL_HOLD
                await store.update_object_lock_state(bucket, key, change, aspect=aspect, **at)
            case "get":
                reader = await store.get(bucket, key, **at)
                try:
                    return self._unpad(b"".join([bytes(chunk) async for chunk in reader.chunks()]))
                finally:
                    await reader.close()
            case "head":
                record = await store.head(bucket, key, **at)
                lock = await store.get_object_lock_state(bucket, key, record, **by)
                tag = record.tags.get("tag", "")
                return self._name(record), tag, bool(lock.legal_hold), lock.mode is not None
            case "objects" | "versions":
                return await self._list(store, action, *value, deadline)
            case "versioning":
                await store.configure_bucket(
                    bucket,
                    lambda settings: settings.update({VERSIONING: value}),
                    at_once=True,
                    **by,
                )
        return "ok"

    async def _send_upload_step(self, request: Request, store: Any, deadline: float) -> Any:
        action, key, upload, _, value = request
        bucket, by = self._state.bucket, {"deadline": deadline}
        name = bucket, key, self._upload_ids.get(upload, "")
        match action:
            case "begin":
                created = await store.create_upload(bucket, key, _NEW, **by)
                self._upload_ids[upload] = created.upload_id
            case "part":
                part = await store.upload_part(*name, value[0], self._build_body(value[1]), **by)
                self._contents[part.etag], self._part_etags[value[1]] = value[1], part.etag
            case "copy part":
                number, source_key, version = value
                sources: list[Record] = []

                async def note(source: Record) -> None:
                    sources.append(source)

                options = {"source_version": self._ids[version], "check_source": note, **by}
                part = await store.copy_part(bucket, source_key, None, *name, number, **options)
                content = self._contents[sources[0].etag]
                self._contents[part.etag], self._part_etags[content] = content, part.etag
            case "complete":
                parts = tuple(
                    CompletedPart(number=number, etag=self._part_etags.get(content, "0" * 32))
                    for number, content in value
                )
                only_if = {"conditions": self._build_conditions(request)}
                done = await store.complete_upload(*name, parts, checksums={}, **only_if, **by)
                if upload not in self._etags:
                    self._remember(upload, done, "".join(content for _, content in value))
                assert done.etag == self._etags[upload]
            case "abort":
                await store.abort_upload(*name, **by)
            case "parts":
                rows, after = [], 0
                while after is not None:
                    page = await store.list_parts(*name, after=after, limit=value, **by)
                    rows += [(one.number, self._contents[one.etag]) for one in page.parts]
                    after = page.next_number
                return rows
            case "uploads":
                return await self._list(store, action, *value, deadline)
        return "ok"

    def _build_body(self, label: str) -> BytesBody:
        number, size = int(label[1:]), self._state.padding_bytes
        if size and number % 3:
            self._padded[label] = label.encode() + make_data(size, number)
        return BytesBody(self._padded.get(label, label.encode()))

    def _unpad(self, data: bytes) -> str:
        for label, padded in self._padded.items():
            data = data.replace(padded, label.encode())
        return data[:1000].decode(errors="replace")

    async def _list(
        self, store: Any, kind: str, prefix: str, delimiter: str, limit: int, deadline: float
    ) -> tuple[list[Any], list[str]]:
        rows, prefixes = [], []
        request = ListRequest(prefix=prefix, delimiter=delimiter, limit=limit)
        while True:
            if kind == "objects":
                page = await store.list_objects(self._state.bucket, request, deadline=deadline)
                rows += [(one.key, self._contents[one.etag]) for one in page.objects]
                request = replace(request, after=page.next_after or "")
            elif kind == "uploads":
                page = await store.list_uploads(self._state.bucket, request, deadline=deadline)
                labels = {one: label for label, one in self._upload_ids.items()}
                rows += [(one.key, labels.get(one.upload_id)) for one in page.uploads]
                request = replace(
                    request, after=page.next_key or "", after_id=page.next_upload_id or ""
                )
            else:
                page = await store.list_versions(self._state.bucket, request, deadline=deadline)
                rows += [
                    (one.key, self._name(one.record), one.is_delete_marker, one.is_latest)
                    for one in page.versions
                ]
                request = replace(request, after=page.next_key, after_id=page.next_version)
            prefixes += page.common_prefixes
            if not request.after:
                return rows, prefixes

    def _build_conditions(self, request: Request) -> Conditions:
        if request.condition in ("", ANY):
            return Conditions(if_none_match=(ANY,) if request.condition else ())
        return Conditions(if_match=(self._etags.get(request.condition, "0" * 32),))

    def _to_entry(self, request: Request) -> DeleteRequest:
        conditions = self._build_conditions(request)
        return DeleteRequest(
            key=request.key, version=self._ids[request.target], conditions=conditions
        )

    def _describe_delete(self, request: Request, result: Any) -> str:
        if isinstance(result, HoldfastError):
            return _describe_error(result)
        if result is not None and result.version_id and not request.target:
            self._ids[request.value] = client_visible_id(result)
        return "ok"

    def _remember(self, label: str, record: Record, content: str = "") -> None:
        self._etags[label], self._contents[record.etag] = record.etag, content or label
        if record.version_id:
            self._ids[label] = client_visible_id(record)

    def _name(self, record: Record) -> str:
        shown = client_visible_id(record)
        return next((label for label, one in self._ids.items() if one == shown), shown)
