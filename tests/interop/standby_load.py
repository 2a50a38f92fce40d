"""An application that keeps writing with boto3, remembers what was acknowledged, and checks a store against that."""

from __future__ import annotations

import contextlib
import itertools
import math
import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from tests.interop.standby_stores import create_bucket, read, read_unsent
from tests.servers.process import until

PLAIN, VERSIONED, ENCRYPTED = BUCKETS = ("app-plain", "app-versioned", "app-encrypted")
CLIENT = {"connect_timeout": 2, "read_timeout": 15}
_WRITERS = 3
_PART_BYTES = 5 << 20
_MULTIPART_EVERY = 60
Name = tuple[str, str]


@dataclass
class Write:
    """A PUT, or without a size a DELETE. If it was never acknowledged, it may or may not have happened."""

    name: Name
    serial: int
    size: int | None
    acknowledged_s: float = math.inf
    version: str = ""

    @property
    def body(self) -> bytes | None:
        return None if self.size is None else random.Random(self.serial).randbytes(self.size)

    @property
    def is_acknowledged(self) -> bool:
        return self.acknowledged_s < math.inf


def create_buckets(s3: Any) -> None:
    for bucket in BUCKETS:
        create_bucket(s3, bucket, versioned=bucket == VERSIONED)
    rules = [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]
    s3.put_bucket_encryption(Bucket=ENCRYPTED, ServerSideEncryptionConfiguration={"Rules": rules})


class Load:
    """Each key has one writer, so the order of its writes is known."""

    def __init__(self, pause_s: float = 0.1) -> None:
        self.histories: dict[Name, list[Write]] = {}
        self.failures: list[str] = []
        self.acknowledged = 0
        self._pause_s = pause_s
        self._serials = itertools.count(1)
        self._keys: list[list[Name]] = [[] for _ in range(_WRITERS)]
        self._rngs = [random.Random(seed) for seed in range(_WRITERS)]
        self._unsent: dict[Name, list[Write]] = {}

    # ---- writing ----
    @contextlib.contextmanager
    def running(self, *clients: Any) -> Iterator[None]:
        """After a failure, a writer continues with the next client."""
        stop = threading.Event()
        with ThreadPoolExecutor(_WRITERS) as pool:
            writers = [pool.submit(self._write, n, clients, stop) for n in range(_WRITERS)]
            try:
                yield
            finally:
                stop.set()
        for writer in writers:
            writer.result()

    def wait_for_writes(self, count: int, meanwhile: Callable[[], Any] = lambda: None) -> None:
        wanted = self.acknowledged + count

        def has_written() -> bool:
            meanwhile()
            return self.acknowledged >= wanted

        until(f"{count} more writes", has_written, step_s=0.2)

    def _write(self, writer: int, clients: Sequence[Any], stop: threading.Event) -> None:
        turn = writer
        while not stop.wait(self._pause_s):
            write = self._choose(writer)
            self.histories.setdefault(write.name, []).append(write)
            try:
                response = _send(clients[turn % len(clients)], write)
            except (BotoCoreError, ClientError) as error:
                self.failures.append(str(error))
                turn += 1
            else:
                write.version = response.get("VersionId", "")
                write.acknowledged_s = time.time()
                self.acknowledged += 1

    def _choose(self, writer: int) -> Write:
        rng, keys, serial = self._rngs[writer], self._keys[writer], next(self._serials)
        action = rng.choices(("create", "overwrite", "delete"), (4, 4, 2))[0] if keys else "create"
        if action == "create":
            keys.append((rng.choice(BUCKETS), f"writer{writer}/{serial}"))
        name = keys[-1] if action == "create" else rng.choice(keys[-12:])
        size = rng.choice((16, 3000, 3000, 40_000, 300_000))
        if serial % _MULTIPART_EVERY == 10:
            return Write(name, serial, _PART_BYTES + size)
        return Write(name, serial, None if action == "delete" else size)

    # ---- checking ----
    def check(self, s3: Any, before_s: float = math.inf, since_s: float = 0.0) -> int:
        """Asserts that a store has the writes acknowledged in this period, or later ones. Returns their number."""
        count = 0
        for name, history in list(self.histories.items()):
            due = [write for write in history if since_s <= write.acknowledged_s < before_s]
            if not due:
                continue
            count += len(due)
            found = read(s3, *name)
            allowed = history[history.index(due[-1]) :]
            if all(write.serial < self._first_serial(name) for write in due):
                allowed += self._unsent[name]  # kept in place, and so back after a failback
            assert found in [write.body for write in allowed], (
                f"found {found and len(found)} bytes instead of one of {allowed}, due before {before_s}"
            )
            for write in due:
                assert not write.version or _has_version(s3, write), f"lost {write}"
        return count

    def _first_serial(self, name: Name) -> int:
        return self._unsent[name][0].serial if name in self._unsent else 0

    def fail_over(self, s3: Any) -> int:
        """Continues each history from what the new primary has. Returns how many acknowledged writes it lacks."""
        for name, history in self.histories.items():
            bodies = [None, *(write.body for write in history)]
            copied = len(history) - bodies[::-1].index(read(s3, *name))
            lacking = history[copied:]
            if name[0] == VERSIONED:
                lacking = [w for w in history if w.version and not _has_version(s3, w)]
                lacking += [write for write in history[copied:] if not write.version]
            if lacking:
                self._unsent[name] = lacking
                self.histories[name] = [write for write in history if write not in lacking]
        return sum(write.is_acknowledged for each in self._unsent.values() for write in each)

    def check_unsent(self, s3: Any, listed: dict[Name, set[str]]) -> None:
        """Asserts that a former primary lists and has what it acknowledged, and the new primary lacked."""
        for name, writes in self._unsent.items():
            acknowledged = [write for write in writes if write.is_acknowledged]
            if not acknowledged:
                continue
            # Each group needs one survivor. Without versions, a later write replaces an earlier one.
            groups = [[write] for write in acknowledged]
            if name[0] != VERSIONED:
                groups = [writes[writes.index(acknowledged[-1]) :]]
            is_rewritten = any(write.serial > writes[-1].serial for write in self.histories[name])
            for group in groups:
                bodies = [write.body for write in group]
                if None not in bodies:
                    assert name in listed, f"{group} is not listed"
                    assert set(bodies) & set(read_unsent(s3, *name)), f"lost {group}"
                elif len(group) == 1 and not is_rewritten:
                    assert name in listed, f"the deletion {group} is not listed"


def _send(s3: Any, write: Write) -> Any:
    name, body = {"Bucket": write.name[0], "Key": write.name[1]}, write.body
    if body is None:
        return s3.delete_object(**name)
    if len(body) <= _PART_BYTES:
        return s3.put_object(**name, Body=body)
    return upload_parts(s3, name, body[:_PART_BYTES], body[_PART_BYTES:])


def upload_parts(s3: Any, name: dict[str, Any], *bodies: bytes, **params: Any) -> Any:
    """Each request gets `name`, and the first one also `params`."""
    upload = name | {"UploadId": s3.create_multipart_upload(**name, **params)["UploadId"]}
    parts = [
        {"PartNumber": n, "ETag": s3.upload_part(**upload, PartNumber=n, Body=body)["ETag"]}
        for n, body in enumerate(bodies, 1)
    ]
    return s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": parts})


def _has_version(s3: Any, write: Write) -> bool:
    if write.size is not None:
        return read(s3, *write.name, VersionId=write.version) == write.body
    listing = s3.list_object_versions(Bucket=write.name[0], Prefix=write.name[1])
    return write.version in [marker["VersionId"] for marker in listing.get("DeleteMarkers", [])]
