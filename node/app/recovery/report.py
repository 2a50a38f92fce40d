"""Writes the manifest and the buckets' settings, and keeps the counts for the progress and the summary."""

from __future__ import annotations

import contextlib
import filecmp
import os
import time
from collections.abc import Callable, Iterable, Iterator
from datetime import UTC, datetime, timedelta
from itertools import count
from pathlib import Path

import msgspec

from node.app.recovery.file_names import RENAMED
from node.app.recovery.messages import BUCKETS, MANIFEST, Entry, Status, Summary
from node.base import file_lookup
from node.base.model import cold_storage
from node.base.model.encryption import METHOD
from node.base.model.object_lock_rules import ObjectLockState
from node.base.model.quantities import format_size
from node.base.model.versions import client_visible_id
from node.base.protocol.record import Record

_PROGRESS_EVERY_S = 2.0
_EXAMPLES = 20  # of each status
_UNIX_EPOCH = datetime.fromtimestamp(0, UTC)
_encode = msgspec.json.Encoder().encode


def _format_time(time_ns: int) -> str:
    return (_UNIX_EPOCH + timedelta(microseconds=time_ns // 1000)).isoformat()


def describe_version(bucket: str, key: str, record: Record, lock: ObjectLockState) -> Entry:
    parts = cold_storage.with_pre_transition_parts(record).parts
    entry = Entry(
        bucket=bucket,
        key=key,
        status=Status.RECOVERED,
        size=record.size,
        version_id=client_visible_id(record) if record.version_id else "",
        last_modified=_format_time(record.mtime_ns),
        etag=record.etag,
        owner=record.owner,
        encryption=record.system.get(METHOD, ""),
        headers=record.headers,
        metadata=record.metadata,
        tags=record.tags,
        checksums=record.checksums,
        part_sizes=[part.size for part in parts] if "-" in record.etag else [],
    )
    if lock.mode:
        entry.object_lock = {"mode": lock.mode, "retain_until": _format_time(lock.until_ns)}
    if lock.legal_hold:
        entry.object_lock["legal_hold"] = "ON"
    return entry


class Report:
    def __init__(self, scratch: Path, show: Callable[[str], None]) -> None:
        self.summary = Summary()
        self._show = show
        self._files = {name: (scratch / name).open("wb") for name in (BUCKETS, MANIFEST)}
        self._keys = self._read_bytes = 0
        self._bucket = ""
        self._next_s = time.monotonic() + _PROGRESS_EVERY_S

    def close(self) -> None:
        for file in self._files.values():
            with contextlib.suppress(OSError):  # it would hide the reason for a failure
                file.close()

    def add(self, entry: Entry) -> None:
        summary = self.summary
        number = summary.counts[entry.status] = summary.counts.get(entry.status, 0) + 1
        if entry.status is not Status.MISSING:
            summary.size_bytes += entry.size
        summary.renamed += entry.path.startswith(RENAMED)
        if entry.reason and number <= _EXAMPLES:
            summary.examples.append(entry)
        self._files[MANIFEST].write(_encode(entry) + b"\n")

    def add_bucket(self, document: bytes) -> None:
        self._files[BUCKETS].write(document + b"\n")

    def count_key(self, bucket: str) -> None:
        self._keys, self._bucket = self._keys + 1, bucket
        self._show_progress()

    def count_bytes(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            self._read_bytes += len(chunk)
            self._show_progress()
            yield chunk

    def _show_progress(self) -> None:
        if (now := time.monotonic()) >= self._next_s:
            self._next_s = now + _PROGRESS_EVERY_S
            size = format_size(self._read_bytes)
            self._show(f"  {self._keys:,} keys read, {size} copied, now in {self._bucket}")

    def publish(self, folder: Path) -> None:
        """Keeps the files of an earlier run if they differ, because that may have covered other objects."""
        for name, file in self._files.items():
            file.flush()
            os.fsync(file)
            if file_lookup.exists(path := folder / name) and not filecmp.cmp(
                path, file.name, shallow=False
            ):
                earlier = (path.with_stem(f"{path.stem}-{number}") for number in count(1))
                path.rename(next(each for each in earlier if not file_lookup.exists(each)))
            os.replace(file.name, path)
