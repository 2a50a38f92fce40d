"""Goes through the keys of one store, and gives each content its file and its line in the manifest."""

from __future__ import annotations

import contextlib
import hashlib
from collections.abc import Iterator, Sequence
from functools import cached_property, lru_cache
from typing import TYPE_CHECKING

import msgspec

from node.app.recovery import choice as rules
from node.app.recovery.choice import Choice, Content, choose, list_objects
from node.app.recovery.folders import Folder
from node.app.recovery.messages import Entry, Request, Status, TooFewShards, Unrecoverable
from node.app.recovery.object_data import DataReader
from node.app.recovery.report import Report, describe_version
from node.app.recovery.stores import Store
from node.app.recovery.target import Target
from node.app.recovery.watch import Watch
from node.base.model.buckets import MIGRATION
from node.base.model.object_lock_rules import initial_lock_state, parse_lock_state
from node.base.protocol import bucket_labels
from node.base.protocol.record import (
    SYSTEM_BUCKET,
    UPLOAD_PREFIX,
    VERSION_PREFIX,
    RecordKind,
    catalog_key,
    split_catalog_key,
)

if TYPE_CHECKING:
    from node.app.recovery.keys import KeyFinder

_LOCK_PREFIX = "lock/"  # node.services.objects.object_lock


class StoreCopier:
    def __init__(
        self,
        request: Request,
        store: Store,
        folders: Sequence[Folder],
        watch: Watch,
        target: Target,
        report: Report,
        stack: contextlib.ExitStack,
    ) -> None:
        self._request, self._store, self._folders, self._watch = request, store, folders, watch
        self._target, self._report, self._stack = target, report, stack
        self._reader = DataReader(folders, watch)
        self._has_lock_documents = lru_cache(1)(
            lambda bucket: any(store.scan(catalog_key(SYSTEM_BUCKET, f"{_LOCK_PREFIX}{bucket}/")))
        )

    def run(self) -> bool:
        """Returns whether the store has any of the selected buckets."""
        request, store = self._request, self._store
        has_bucket = self._copy_buckets()
        start = catalog_key(request.bucket, request.prefix) if request.bucket else b""
        for name, rows in store.scan(start):
            bucket, key = split_catalog_key(name)
            if bucket != SYSTEM_BUCKET and key.startswith(request.prefix):
                self._copy_key(bucket, key, choose(store, rows, bucket, key), noncurrent=False)
        if request.all_versions:
            self._copy_noncurrent_versions()
        if uploads := sum(bool(_find_object(each)) for _, _, each in self._scan(UPLOAD_PREFIX)):
            self._report.summary.warnings.append(
                f"incomplete multipart uploads are no objects, and were left out: {uploads:,}"
            )
        return has_bucket

    def _scan(self, kind: str) -> Iterator[tuple[str, str, Choice]]:
        """Yields the selected records of the system bucket that are named `kind` BUCKET/KEY NUL ID."""
        request, start = self._request, catalog_key(SYSTEM_BUCKET, kind)
        within = f"{request.bucket}/{request.prefix}" if request.bucket else ""
        for name, rows in self._store.scan(start + within.encode()):
            bucket, _, key = name[len(start) :].decode().rpartition("\0")[0].partition("/")
            if key.startswith(request.prefix):
                yield bucket, key, choose(self._store, rows, bucket, key)

    def _look_up(self, bucket: str, key: str) -> Choice:
        return choose(self._store, self._store.get(catalog_key(bucket, key)), bucket, key)

    def _read_documents(self, name: str) -> list[bytes]:
        contents = list_objects(self._look_up(SYSTEM_BUCKET, name))
        return list(filter(None, map(self._reader.read_document, contents)))

    def _copy_buckets(self) -> bool:
        has_bucket, wanted, summary = False, self._request.bucket, self._report.summary
        for name, rows in self._store.scan(bucket_labels.CATALOG_PREFIX + wanted.encode()):
            bucket = name.removeprefix(bucket_labels.CATALOG_PREFIX).decode()
            content = _find_object(choose(self._store, rows, *split_catalog_key(name)))
            if content is None or wanted not in ("", bucket):
                continue
            has_bucket = True
            if not self._request.is_listing:
                self._target.make_folder(bucket)
            if document := self._reader.read_document(content):
                self._report.add_bucket(document)
                is_migrating = MIGRATION in msgspec.json.decode(document).get("settings", ())
            else:
                summary.warnings.append(f"the settings of the bucket {bucket} cannot be read")
                labels = bucket_labels.get_labels(content.record.system)
                is_migrating = bucket_labels.make_setting_label(MIGRATION) in labels
            if is_migrating:
                summary.gaps.append(
                    f"the migration or takeover of the bucket {bucket} has not ended. Objects that "
                    "are only at its source were not read"
                )
        return has_bucket

    def _copy_noncurrent_versions(self) -> None:
        look_up = lru_cache(1)(self._look_up)
        for bucket, key, choice in self._scan(VERSION_PREFIX):
            current = look_up(bucket, key)
            # A version may be in both places for a moment. On an outdated drive, it is still the current one.
            for rank, twin in enumerate(current.contents):
                for content in [c for c in choice.contents if c.identity == twin.identity]:
                    if rank or current.is_deleted:
                        content.relatives += tuple(twin.writes)
                    else:
                        choice.contents.remove(content)
            self._copy_key(bucket, key, choice, noncurrent=True)

    def _copy_key(self, bucket: str, key: str, choice: Choice, *, noncurrent: bool) -> None:
        report, doubt, is_open = self._report, choice.doubt, not choice.is_deleted
        report.count_key(bucket)
        if doubt == rules.MOVED:
            entry = Entry(bucket=bucket, key=key, status=Status.MISSING, size=0, reason=doubt)
            entry.noncurrent, entry.cluster_id = noncurrent, self._store.cluster_id
            report.add(entry)
        for content in choice.contents:
            best = content.writes[0]
            is_chosen = is_open and not best.is_refuted
            if is_chosen and any(write.is_committed for write in content.writes):
                is_open = False
            elif is_chosen:
                doubt = doubt or rules.UNCONFIRMED
            if best.record.kind == RecordKind.TOMBSTONE:
                continue
            entry = self._describe(bucket, key, content, noncurrent)
            if best.record.kind == RecordKind.MARKER:
                if is_chosen and self._request.all_versions:
                    entry.status = Status.DELETE_MARKER
                    report.add(entry)
                continue
            if not is_chosen:
                entry.status = Status.OTHER
                entry.reason = rules.UNACKNOWLEDGED if best.is_refuted else rules.SUPERSEDED
            elif doubt:
                entry.status, entry.reason = Status.UNCERTAIN, doubt
            try:
                self._copy_content(entry, content)
                is_open = is_open and not is_chosen
            except Unrecoverable as error:
                # It is normal for an outdated drive to have a few shards of a replaced object.
                is_rival = self._store.is_diverged and any(s.is_current for s in best.holders)
                if is_chosen or is_rival or not isinstance(error, TooFewShards):
                    entry.reason = "; ".join(filter(None, (str(error), entry.reason)))
                    entry.status = Status.MISSING
                    report.add(entry)

    def _describe(self, bucket: str, key: str, content: Content, noncurrent: bool) -> Entry:
        lock = initial_lock_state(record := content.record)
        if self._has_lock_documents(bucket):
            name = f"{_LOCK_PREFIX}{bucket}/{key}\0{record.version_id or record.mtime_ns}"
            if documents := self._read_documents(name):
                lock = parse_lock_state(documents[0].decode())
        entry = describe_version(bucket, key, record, lock)
        entry.noncurrent, entry.cluster_id = noncurrent, self._store.cluster_id
        return entry

    def _copy_content(self, entry: Entry, content: Content) -> None:
        """Raises Unrecoverable."""
        target, report, name = self._target, self._report, f"{entry.bucket}/{entry.key}"
        identity = msgspec.msgpack.encode((name, content.identity))
        content_id = hashlib.blake2b(identity, digest_size=16).hexdigest()
        is_current = not (entry.noncurrent or entry.status is Status.OTHER)
        if self._request.is_listing:
            self._reader.probe(content)
            self._find_key(entry, content)
        elif is_current and not entry.size and name[-1] == "/" and target.make_folder(name[:-1]):
            entry.path = name
        elif path := target.find_finished(entry, content_id):
            entry.path = path
            report.summary.resumed += 1
        else:
            chunks = self._reader.read(content, self._find_key(entry, content))
            target.write(entry, content_id, content.record.mtime_ns, report.count_bytes(chunks))
            return
        report.add(entry)

    def _find_key(self, entry: Entry, content: Content) -> bytes:
        if not (entry.encryption and entry.size):
            return b""
        try:
            return self._keys.find_data_key(content.record)
        except Unrecoverable:
            self._reader.probe(content)  # without the data, the owner need not look for the key
            raise

    @cached_property
    def _keys(self) -> KeyFinder:
        from node.app.recovery.keys import KeyFinder  # doubles the time to start

        return KeyFinder(
            self._request,
            self._store.cluster_id,
            self._folders,
            self._watch,
            self._read_documents,
            self._stack,
        )


def _find_object(choice: Choice) -> Content | None:
    """Returns the best content, unless the key is deleted."""
    best = choice.contents[0] if choice.contents and not choice.is_deleted else None
    return best if best and best.record.kind == RecordKind.OBJECT else None
