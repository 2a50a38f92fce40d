"""Clients that write and check keys without retries."""

from __future__ import annotations

import contextlib
import os
import random
import threading
from collections.abc import Iterator
from typing import Any

from botocore.exceptions import ClientError

from tests.servers.process import until

PLAIN, VERSIONED = "busy-plain", "busy-versioned"
PARTS = (b"1" * 5 * 2**20, b"2")


@contextlib.contextmanager
def upload_in_progress(s3, key: str) -> Iterator[None]:
    """Sends the first part of a multipart upload on entry, and the rest on exit."""
    upload = {"Bucket": PLAIN, "Key": key}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]

    def send(number):
        sent = s3.upload_part(**upload, PartNumber=number, Body=PARTS[number - 1])
        return {"PartNumber": number, "ETag": sent["ETag"]}

    first = send(1)
    yield
    s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": [first, send(2)]})


def read_or_none(s3: Any, bucket: str, key: str, **version: str) -> bytes | None:
    try:
        data: bytes = s3.get_object(Bucket=bucket, Key=key, **version)["Body"].read()
    except ClientError as error:
        if error.response["Error"]["Code"] not in ("NoSuchKey", "NoSuchVersion"):
            raise
        return None
    return data


class CheckingClient(threading.Thread):
    """The only user of the keys under its prefix, so every read has one right result. It stops at the first failure.

    `history` has the acknowledged versions of each key, oldest first, as (version id, data or None for a delete).
    """

    def __init__(
        self, s3: Any, bucket: str, prefix: str, keys: int = 8, pause_s: float = 0.1
    ) -> None:
        super().__init__(daemon=True)
        self.s3, self.bucket, self.prefix = s3, bucket, prefix
        self.history: dict[str, list[tuple[str, bytes | None]]] = {
            f"{prefix}{number}": [] for number in range(keys)
        }
        self.requests = 0
        self.failure: Exception | None = None
        self.stopping = threading.Event()
        self.pause = threading.Lock()  # no request runs while another thread holds it
        self._pause_s = pause_s
        self._random = random.Random(bucket + prefix)

    def run(self) -> None:
        try:
            while not self.stopping.wait(self._pause_s):
                with self.pause:
                    self.send_request()
        except Exception as error:
            self.failure = error

    def send_request(self) -> None:
        actions = (self._put, self._get, self._delete_key, self._delete_version, self._list)
        (action,) = self._random.choices(actions, weights=(3, 4, 1, 2, 1))
        action(self._random.choice(list(self.history)))
        self.requests += 1

    def finish(self) -> None:
        self.wait_for_requests(5)
        self.stopping.set()
        self.join(60)
        assert self.failure is None and not self.is_alive()

    def current(self, key: str) -> bytes | None:
        return self.history[key][-1][1] if self.history[key] else None

    def _record(self, key: str, response: Any, data: bytes | None) -> None:
        if self.bucket != VERSIONED:
            self.history[key].clear()
        self.history[key].append((response.get("VersionId", ""), data))

    def _put(self, key: str) -> None:
        data = os.urandom(self._random.choice((10, 3000, 150_000)))
        self._record(key, self.s3.put_object(Bucket=self.bucket, Key=key, Body=data), data)

    def _delete_key(self, key: str) -> None:
        self._record(key, self.s3.delete_object(Bucket=self.bucket, Key=key), None)

    def _delete_version(self, key: str) -> None:
        versions = self.history[key]
        if self.bucket != VERSIONED or not versions:
            self._delete_key(key)
            return
        version, _ = versions.pop(self._random.randrange(len(versions)))
        self.s3.delete_object(Bucket=self.bucket, Key=key, VersionId=version)

    def _get(self, key: str) -> None:
        is_right = read_or_none(self.s3, self.bucket, key) == self.current(key)
        assert is_right, f"wrong result for {self.bucket}/{key}"

    def _list(self, _key: str) -> None:
        self._check_listing(self.s3)

    def _check_listing(self, s3: Any) -> None:
        listed = s3.list_objects_v2(Bucket=self.bucket, Prefix=self.prefix).get("Contents", [])
        expected = {key: len(data) for key in self.history if (data := self.current(key))}
        assert {each["Key"]: each["Size"] for each in listed} == expected, (listed, expected)

    def wait_for_requests(self, count: int) -> None:
        wanted = self.requests + count
        until(f"{count} more requests", lambda: self.failure or self.requests >= wanted)
        if self.failure is not None:
            raise self.failure

    def check_with(self, s3: Any) -> None:
        """Checks through another client that exactly the acknowledged versions exist."""
        self._check_listing(s3)
        page = s3.list_object_versions(Bucket=self.bucket, Prefix=self.prefix)
        listed = [*page.get("Versions", []), *page.get("DeleteMarkers", [])]
        for key, versions in self.history.items():
            assert read_or_none(s3, self.bucket, key) == self.current(key), key
            ids = sorted(each["VersionId"] for each in listed if each["Key"] == key)
            if self.bucket != VERSIONED:
                assert ids == (["null"] if self.current(key) else []), key
                continue
            assert ids == sorted(version for version, _ in versions), key
            for version, data in versions:
                if data is not None:
                    assert read_or_none(s3, self.bucket, key, VersionId=version) == data, key
