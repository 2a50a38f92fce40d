"""Sends requests for one key to the object layer of any simulated cluster, and checks its whole version history.

A request is a text such as "put", "delete b" or "bulk-delete b c". The versions a, b and c exist at the start.
"latest" is the version that is current when the request begins.
"""

from __future__ import annotations

import asyncio
import itertools
from contextlib import suppress
from dataclasses import replace
from types import SimpleNamespace

from node.base.errors import ClientError, DataCorrupt, Unavailable
from node.base.model.listings import CompletedPart
from node.base.model.object_lock_rules import OBJECT_LOCK, RetentionMode
from node.base.model.objects import DeleteRequest, NewObjectMetadata, Subresource
from node.base.model.replication import ReplicaOrigin, replica_origin_to_metadata
from node.base.model.versions import next_version_id
from node.base.protocol import record as records
from node.cluster.shards.upload_bodies import BytesBody
from tests.sim.version_reference import AGES, MARKER, NULL, UPLOAD, Event, State, is_linearizable

KEY = "key"
# The requests that create each kind of history.
SETUPS = {
    "locked": ("put a", "put b", "put c"),
    "single": ("put c",),
    "null-current": ("put a", "put b", "versioning Suspended", "put c"),
    "null-older": (
        *("versioning Suspended", "put a", "versioning Enabled"),
        *("put b", "put c", "versioning Suspended"),
    ),
    "null-enabled": ("put b", "versioning Suspended", "put c", "versioning Enabled"),
    "unversioned": ("put c",),
}
_LOCKED = [
    "delete c",
    "bulk-delete c b",
    "tag c, retain c, put",
    "put, hold c, tag c",
    "put, delete c",
    "delete c, tag b, hold b",
    "tag b, retain b, delete a",
    "delete b, bulk-mark, delete latest",
    "delete latest, tag latest, put",
]
_NULL = [
    "delete null",
    "bulk-delete null",
    "put, versioning Enabled, put, tag null",
    "versioning Enabled, bulk-mark, delete null",
    "versioning Suspended, put, delete null",
]
_UPLOAD = [
    "abort",
    "mark, abort",
    "complete, put",
    "complete, tag latest",
    "complete, delete latest",
]
_REPLICA = ["delete c", "replicate r1, tag r1", "replicate r1, delete c, hold r1", "put, delete c"]
# (setup, the request that freezes, sequences of requests that overtake it)
CASES = [
    *(
        ("locked", request, _LOCKED)
        for request in (
            *("put", "mark", "bulk-mark", "delete c", "delete b", "bulk-delete c"),
            *("bulk-delete b", "bulk-delete a b c", "tag b", "hold c", "retain b"),
            *("expire b", "expire-current"),
        )
    ),
    *(
        (setup, request, _NULL)
        for setup in ("null-current", "null-older", "null-enabled")
        for request in ("put", "bulk-mark", "delete null")
    ),
    *((setup, r, _UPLOAD) for setup in ("single", "unversioned") for r in ("complete", "abort")),
    *(
        ("single", r, _REPLICA)
        for r in ("replicate r1", "replicate r3", "delete c", "bulk-delete c")
    ),
    ("unversioned", "expire-current", ["tag null", "put, tag null"]),
]


def _label_of(record):
    return record.metadata.get("label", MARKER)


class KeyHistory:
    """`on(node, work)` runs `work(objects, deadline)` on a node. Each version has about `size` bytes."""

    def __init__(self, on, bucket, setup, size=10):
        self.on, self.bucket, self.setup, self.size = on, bucket, setup, size
        self.events = []
        self.clock = itertools.count()
        self.ids = {NULL: NULL}
        self.replicas = {}
        self.initial = State("" if setup == "unversioned" else "Enabled")

    def data(self, label):
        return label.encode().ljust(self.size, b".")

    async def create(self, *, with_upload):
        settings = {"versioning": "Enabled"} if self.initial.versioning else {}
        settings |= {OBJECT_LOCK: ""} if self.setup in ("locked", "single") else {}
        await self.on(
            1, lambda o, d: o.create_bucket(self.bucket, "root", settings=settings, deadline=d)
        )
        requests = list(SETUPS[self.setup])
        for label in AGES:
            await self.on(1, lambda o, _, label=label: self._reserve_id(o, label))
            while f"put {label}" in requests:
                await self.run(1, requests.pop(0))
        for request in requests:
            await self.run(1, request)
        assert all(event.result == "ok" for event in self.events)
        if with_upload:
            await self.on(1, self._begin_upload)
        await asyncio.sleep(0.1)  # commit notifications

    async def _reserve_id(self, objects, label):
        await asyncio.sleep(0.001)
        now_ns = int(objects.cluster.clock.now() * 1e9)
        self.ids[label] = next_version_id(bytes(24), now_ns, None)
        self.replicas[label] = replica_origin_to_metadata(ReplicaOrigin(self.ids[label], now_ns))

    async def _begin_upload(self, objects, deadline):
        new = NewObjectMetadata(metadata={"label": UPLOAD})
        upload = await objects.create_upload(self.bucket, KEY, new, deadline=deadline)
        self.upload = self.bucket, KEY, upload.upload_id
        body = BytesBody(self.data(UPLOAD))
        part = await objects.upload_part(*self.upload, 1, body, deadline=deadline)
        self.parts = (CompletedPart(number=1, etag=part.etag),)

    async def run(self, node, requests):
        """Runs a comma-separated sequence of requests and records their results."""
        for request in requests.split(", "):
            with suppress(Unavailable):
                await self.on(node, lambda o, d, request=request: self._record(o, d, request))

    async def _record(self, objects, deadline, request):
        action, *targets = request.split()
        if targets == ["latest"]:
            record = await objects.find_version(self.bucket, KEY, "", deadline=deadline)
            if record is None or (record.version_id and _label_of(record) in (MARKER, UPLOAD)):
                return  # its label need not be unique
            targets = [_label_of(record) if record.version_id else NULL]
            self.ids[targets[0]] = record.version_id or NULL
        if action == "move":
            view = objects.cluster.set_for_key(self.bucket, KEY)
            await self._move(objects, deadline, view, view.previous_set_for_key(self.bucket, KEY))
            return
        began = next(self.clock)
        value = targets[0] if action == "put" and targets else f"v{began}"
        events = [Event(action.removeprefix("bulk-"), t, value, began) for t in targets or [""]]
        events += [Event("close", "", "", began)] * (action == "complete")
        self.events += events
        try:
            if action.startswith(("bulk-", "expire")):
                results = await self._send_batch(objects, deadline, action, events)
            else:
                results = [await self._send(objects, deadline, events[0])] * len(events)
        except DataCorrupt:
            raise
        except ClientError as error:
            results = [error] * len(events)
        for event, result in zip(events, results, strict=True):
            if not isinstance(result, Unavailable):
                event.ended = next(self.clock)
                event.result = result if action in ("head", "list") else "ok"
                event.result = "refused" if isinstance(result, ClientError) else event.result

    async def _move(self, objects, deadline, view, former):
        names = [(self.bucket, KEY)]
        names += [
            (records.SYSTEM_BUCKET, f"version/{self.bucket}/{KEY}\0{self.ids[label]}")
            for label in "cb"
        ]
        for name in names:
            await objects.relocator.relocate(name, view, former, names[0], deadline=deadline)

    async def _send_batch(self, objects, deadline, action, events):
        ids = [self.ids[event.target] if event.target else "" for event in events]
        if action.startswith("bulk-"):
            wanted = [DeleteRequest(key=KEY, version=one) for one in ids]
            return await objects.delete_batch(self.bucket, wanted, deadline=deadline)

        def is_still_due(record, is_current):
            if action == "expire":
                return not is_current and not record.tags
            return _label_of(record) != MARKER and not record.tags

        due = [SimpleNamespace(key=KEY, version=one, is_still_due=is_still_due) for one in ids]
        return await objects.expire_batch(self.bucket, due, deadline=deadline)

    async def _send(self, objects, deadline, event):
        name, until = (self.bucket, KEY), {"deadline": deadline}
        at = {"version": self.ids.get(event.target, ""), **until}
        match event.action:
            case "put" | "replicate":
                label = event.target or event.value
                system = self.replicas[label] if event.action == "replicate" else {}
                new = NewObjectMetadata(metadata={"label": label}, system=system)
                record = await objects.put(*name, BytesBody(self.data(label)), new, **until)
                self.ids |= {label: record.version_id} if record.version_id else {}
            case "mark" | "delete":
                await objects.delete(*name, **at)
            case "tag":
                tags = {"tag": event.value}
                await objects.update_metadata(*name, lambda r: records.replace(r, tags=tags), **at)
            case "hold" | "release" | "retain":
                change, aspect = {"legal_hold": event.action == "hold"}, Subresource.LEGAL_HOLD
                if event.action == "retain":
                    change = {"mode": RetentionMode.COMPLIANCE, "until_ns": 1 << 62}
                    aspect = Subresource.RETENTION
                await objects.update_object_lock_state(
                    *name, lambda state: replace(state, **change), aspect=aspect, **at
                )
            case "complete":
                await objects.complete_upload(*self.upload, self.parts, checksums={}, **until)
            case "abort":
                await objects.abort_upload(*self.upload, **until)
            case "versioning":
                await objects.configure_bucket(
                    self.bucket, lambda s: s.update(versioning=event.target), at_once=True, **until
                )
            case "head":
                record = await objects.head(*name, **at)
                return _label_of(record), record.tags.get("tag", "")
            case "list":
                return await self._read_versions(objects, deadline)
        return None

    async def _read_versions(self, objects, deadline):
        found = []
        page = await objects.list_versions(self.bucket, deadline=deadline)
        for version in page.versions:
            assert version.is_latest == (not found), f"no current version\n{self}"
            record, label = version.record, _label_of(version.record)
            lock = await objects.get_object_lock_state(self.bucket, KEY, record, deadline=deadline)
            tag, is_null = record.tags.get("tag", ""), not record.version_id
            found.append((label, is_null, tag, lock.mode is not None, bool(lock.legal_hold)))
            if label != MARKER:
                reading = await objects.get(
                    self.bucket, KEY, version=version.version_id, deadline=deadline
                )
                assert b"".join([bytes(c) async for c in reading.chunks()]) == self.data(label)
                await reading.close()
        return tuple(found)

    async def check(self, node):
        """Reads the history, also after changes that would uncover a hidden record, and compares it."""
        for event in list(self.events):
            if event.action == "replicate" and event.result != "ok":  # as its sender does
                await self.run(node, f"replicate {event.target}")
        first = len(self.events)
        await self.run(node, "list, delete latest, list")
        assert all(e.result != "unknown" for e in self.events[first:]), f"unavailable\n{self}"
        assert is_linearizable(self.initial, self.events), f"not linearizable\n{self}"

    def __str__(self):
        return "\n".join(
            f"{e.began:3}..{e.ended:<3} {e.action} {e.target} {e.value}: {e.result}"
            for e in self.events
        )
