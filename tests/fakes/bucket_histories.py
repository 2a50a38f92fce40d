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

from node.base.errors import ClientError, HoldfastError, LatestIsDeleteMarker
from node.base.model.listings import CompletedPart, ListRequest
from node.base.model.object_lock_rules import OBJECT_LOCK, RetentionMode
from node.base.model.objects import Conditions, DeleteRequest, NewObjectMetadata, Subresource
from node.base.model.versions import VERSIONING, client_visible_id
from node.base.protocol import record as records
from node.base.protocol.record import Record
from node.cluster.shards.upload_bodies import BytesBody
from tests.fakes.bucket_reference import ANY, BucketReference, Request
from tests.fakes.event_cluster import EventCluster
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
    settings, rng = dict(KINDS[kind]), state.rng
    reference = BucketReference(settings.get(VERSIONING, ""), has_locks=OBJECT_LOCK in settings)
    client, sent = _Client(state), []

    async def check(request: Request) -> None:
        await asyncio.sleep(0.002)  # S3's listings give times in milliseconds
        sent.append(request)
        found = await state.send(partial(client.run, request))
        expected = reference.apply(request)
        assert found == expected, "\n".join(map(str, [*sent, f"{found} != {expected}"]))

    await state.world.make(state.bucket, **settings)
    while len(sent) < before:
        request = reference.draw(rng, mostly_writes=True)
        if request.action != "versioning" or reference.versioning:
            await check(request)
    await state.enter(settings | ({VERSIONING: reference.versioning} if settings else {}))
    sent.append("the state begins")
    for _ in range(during):
        await state.advance()
        await check(reference.draw(rng))
    for request in reference.list_all_reads():
        if request.action != "get":
            await check(request)
    await state.leave()
    sent.append("the state has ended")
    for request in reference.list_all_reads():
        await check(request)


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

    async def run(self, request: Request, store: Any, deadline: float) -> Any:
        try:
            return await self._send(request, store, deadline)
        except ClientError as error:
            return _describe_error(error)

    async def _send(self, request: Request, store: Any, deadline: float) -> Any:
        action, key, target, _, value = request
        bucket, by = self._state.bucket, {"deadline": deadline}
        at = {"version": self._ids[target], **by}
        only_if = {"conditions": self._build_conditions(request)}
        match action:
            case "put":
                body = BytesBody(value.encode())
                self._remember(value, await store.put(bucket, key, body, _NEW, **only_if, **by))
            case "upload":
                name = bucket, key, (await store.create_upload(bucket, key, _NEW, **by)).upload_id
                part = await store.upload_part(*name, 1, BytesBody(value.encode()), **by)
                parts = (CompletedPart(number=1, etag=part.etag, checksums={}),)
                done = await store.complete_upload(*name, parts, checksums={}, **only_if, **by)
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
                return list(map(self._describe_delete, value, results))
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
                    return b"".join([bytes(chunk) async for chunk in reader.chunks()]).decode()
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
