"""What is done with each key of a bucket that migrates: copy it, compare it, copy it back."""

from __future__ import annotations

import hashlib
from collections.abc import Awaitable, Callable, Mapping

from node.errors import ClientError, HoldfastError
from node.features.remote import RemoteBucket
from node.limits import MIGRATION_DEADLINE_S
from node.migration.cleanup import drop_marker
from node.migration.copier import Copier
from node.migration.importer import origin_of, returned
from node.migration.job import Tally, Task
from node.migration.key_diff import KeyDiff, VersionState
from node.migration.source import Changed, Source
from node.migration.source_versions import SourceVersion
from node.model.listings import ListedVersion
from node.model.objects import Reading
from node.model.protection import at_birth
from node.model.versions import VERSIONING, public_id
from node.objects.service import Objects
from node.protocol.record import Kind, Record
from node.runtime.ports import Clock

# Writes the version of a key that clients get here to the bucket there; -> the ETag that it has there.
WriteBack = Callable[[RemoteBucket, str, str, Record], Awaitable[str]]


class Outcome:
    """Of one key: counts, and what has to be named."""

    def __init__(self, key: str) -> None:
        self.tally = Tally()
        self.named: list[str] = []
        self._key = key

    def add(self, **counts: int) -> None:
        self.tally += Tally(**counts)

    def name(self, version: str, what: str, **counts: int) -> None:
        of = f" (version {version})" if version and version != "null" else ""
        self.named.append(f"{self._key}{of}: {what}")
        self.add(**counts)


class TaskRunner:
    """`run` raises Unavailable where all would fail now; what is wrong with one version is in the outcome."""

    def __init__(
        self, objects: Objects, copier: Copier, write_back: WriteBack, clock: Clock
    ) -> None:
        self._objects = objects
        self._copier = copier
        self._write_back = write_back
        self._clock = clock

    def _deadline(self) -> float:
        return self._clock.monotonic() + MIGRATION_DEADLINE_S

    async def run(self, task: Task, source: Source, bucket: str, diff: KeyDiff) -> Outcome:
        outcome = Outcome(diff.key)
        work: Mapping[Task, Callable[[], Awaitable[None]]] = {
            Task.COPY: lambda: self._copy(source, bucket, diff, outcome),
            Task.SWITCH: lambda: self._switch(source, bucket, diff, outcome),
            Task.VERIFY: lambda: self._compare(source, bucket, diff, outcome, content=False),
            Task.CONTENT: lambda: self._compare(source, bucket, diff, outcome, content=True),
            Task.BACK: lambda: self._back(source, bucket, diff, outcome),
        }
        await work[task]()
        return outcome

    # ---- copying --------------------------------------------------------------------------------
    async def _copy(self, source: Source, bucket: str, diff: KeyDiff, outcome: Outcome) -> None:
        """The newest first: clients get the right one soonest, and older ones find their place behind it.

        Where that one cannot be copied, no older one is: it would be taken for the current version.
        """
        covered, held_up = bool(diff.local), False
        for one, state, record in diff.states():
            outcome.add(versions=1, size_bytes=one.size)
            if held_up:
                outcome.name(one.version, "waits for the version after it", failed=1)
                continue
            failed = outcome.tally.failed
            try:
                if state is VersionState.CHANGED and record is not None and source.versioned:
                    await self._drop(bucket, diff.key, record)
                if state in (VersionState.MISSING, VersionState.CHANGED):
                    copied = await self._copier.copy(source, bucket, one)
                    covered = True
                    outcome.add(copied=1, copied_bytes=copied.size, etags=not copied.etag)
            except Changed:
                outcome.name(one.version, "changes there; the next round looks again", failed=1)
            except ClientError as error:
                if error.code != "PreconditionFailed":  # else a client here was faster
                    outcome.name(one.version, str(error), failed=1)
            held_up = not covered and outcome.tally.failed > failed

    async def _switch(self, source: Source, bucket: str, diff: KeyDiff, outcome: Outcome) -> None:
        await self._copy(source, bucket, diff, outcome)
        for one in diff.deleted_at_source():
            try:
                await self._drop(bucket, diff.key, one.record)
                outcome.add(dropped=1)
            except ClientError as error:  # retained here until a date that it no longer has there
                outcome.name(one.version_id, f"cannot be deleted: {error}", failed=1)

    async def _drop(self, bucket: str, key: str, record: Record) -> None:
        info = await self._objects.head_bucket(bucket, deadline=self._deadline())
        version = public_id(record) if VERSIONING in info.settings else ""
        await self._objects.expire(
            bucket,
            key,
            version,
            lambda there, _: origin_of(there) is not None,
            deadline=self._deadline(),
        )

    # ---- comparing ------------------------------------------------------------------------------
    async def _compare(
        self, source: Source, bucket: str, diff: KeyDiff, outcome: Outcome, *, content: bool
    ) -> None:
        order: list[str] = []
        for one, state, record in diff.states():
            outcome.add(versions=1, size_bytes=one.size)
            if state is VersionState.MISSING:
                outcome.name(one.version, "is not here", different=1)
            elif state is VersionState.CHANGED:
                outcome.name(one.version, "is another one there by now", different=1)
            elif state is VersionState.PRESENT and record is not None:
                order += [record.version_id] if record.version_id else []
                if found := _difference(one, record):
                    outcome.name(one.version, found, different=1)
                elif content and not one.is_marker:
                    await self._compare_content(source, bucket, one, record, outcome)
                outcome.add(etags=record.etag != one.etag)
        for gone in diff.deleted_at_source():
            outcome.name(gone.version_id, "is here and no more there", different=1)
        if order != sorted(order):
            outcome.name("", "its versions have another order", different=1)

    async def _compare_content(
        self, source: Source, bucket: str, one: SourceVersion, record: Record, outcome: Outcome
    ) -> None:
        try:
            there = await source.open(one)
            here = await self._objects.get(
                bucket, one.key, version=public_id(record), deadline=self._deadline()
            )
            same = await _digest(there) == await _digest(here)
            protection = await self._objects.protection(
                bucket, one.key, here.record, deadline=self._deadline()
            )
        except ClientError as error:
            outcome.name(one.version, f"cannot be compared: {error}", failed=1)
            return
        pairs = {
            "data": (same, True),
            "headers": (there.record.headers, here.record.headers),
            "metadata": (there.record.metadata, here.record.metadata),
            "tags": (there.record.tags, here.record.tags),
            "retention or legal hold": (at_birth(there.record), protection),
        }
        if names := [name for name, (mine, other) in pairs.items() if mine != other]:
            outcome.name(one.version, f"has other {', '.join(names)}", different=1)

    # ---- the way back ---------------------------------------------------------------------------
    async def _back(self, source: Source, bucket: str, diff: KeyDiff, outcome: Outcome) -> None:
        """What clients get here, they get there."""
        if not diff.local or origin_of(diff.local[0].record) is not None:
            return
        record, (there, mine) = diff.local[0].record, diff.current()
        outcome.add(versions=1, size_bytes=mine.size if mine else 0)
        etag = mine.etag if mine else ""
        try:
            if not _alike(there, mine):
                etag = await self._write_back(source.way_back, bucket, diff.key, record)
                outcome.add(copied=1, copied_bytes=mine.size if mine else 0)
            await self._note_returned(source, bucket, diff.key, record, etag)
        except ClientError as error:
            outcome.name("", f"is refused there: {error}", failed=1)

    async def _note_returned(
        self, source: Source, bucket: str, key: str, record: Record, etag: str
    ) -> None:
        """From now on this version is a copy of the one there, so what clients do there counts again."""
        versions = await source.key(key)
        if record.kind == Kind.MARKER and not source.versioned:
            if not versions:
                await drop_marker(self._objects, bucket, key, self._deadline())
            return
        wanted = (etag, record.kind == Kind.MARKER)
        found = next((one for one in versions if (one.etag, one.is_marker) == wanted), None)
        if found is None:  # somebody has deleted it there since
            return

        def note(now: Record) -> Record:
            same = (now.kind, now.mtime_ns, now.etag) == (record.kind, record.mtime_ns, record.etag)
            return returned(now, found) if same else now

        await self._objects.replicated(
            bucket, key, public_id(record), note, deadline=self._deadline()
        )


def _alike(there: SourceVersion | None, here: ListedVersion | None) -> bool:
    if there is None or here is None:
        return there is None and here is None
    return (there.etag, there.size) == (here.etag, here.size)


def _difference(one: SourceVersion, record: Record) -> str:
    """What the listings say."""
    if (record.kind == Kind.MARKER) != one.is_marker:
        return "is a delete marker on one side only"
    if record.size != one.size:
        return f"has {record.size} bytes here and {one.size} there"
    origin = origin_of(record)
    if origin is not None and origin.mtime_ns != one.mtime_ns:
        return "has another time"
    return ""


async def _digest(reading: Reading) -> str:
    digest = hashlib.sha256()
    try:
        async for chunk in reading.chunks():
            digest.update(chunk)
    finally:
        await reading.close()
    return digest.hexdigest()


def reason_of(error: HoldfastError) -> str:
    return str(error) or type(error).__name__
