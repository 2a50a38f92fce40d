"""Clients that write and check keys without retries, and the nginx of docs/operate/growing.md in front of them."""

from __future__ import annotations

import os
import random
import socket
import threading
from collections.abc import Mapping
from typing import Any

from botocore.exceptions import ClientError

from tests.servers.process import Servers, find_program, free_port, until

PLAIN, VERSIONED = "busy-plain", "busy-versioned"


class SwitchingProxy:
    """Runs nginx with the documented `example`, in which `addresses` are replaced. `flag` switches it."""

    def __init__(self, servers: Servers, example: str, addresses: Mapping[str, str]) -> None:
        port, folder = free_port(), servers.dir
        self.url, self.flag = f"http://127.0.0.1:{port}", folder / "use-cluster"
        here = {"listen 9000": f"listen 127.0.0.1:{port}", "/etc/nginx/": f"{folder}/"}
        for documented, actual in {**addresses, **here}.items():
            assert documented in example
            example = example.replace(documented, actual)
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        files = "".join(f"{kind}_temp_path {folder}/{kind};\n" for kind in kinds)
        # A single process keeps this user's right to see the flag.
        (folder / "nginx.conf").write_text(
            f"daemon off;\nmaster_process off;\npid {folder}/pid;\nevents {{}}\n"
            f"http {{\naccess_log off;\n{files}{example}}}\n"
        )
        program = find_program("nginx")
        process = servers.start(
            "nginx", [program, "-p", folder, "-e", "stderr", "-c", folder / "nginx.conf"]
        )
        servers.wait(
            "nginx", process, lambda: socket.create_connection(("127.0.0.1", port)).close() is None
        )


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

    def __init__(self, s3: Any, bucket: str, prefix: str, keys: int = 8) -> None:
        super().__init__(daemon=True)
        self.s3, self.bucket, self.prefix = s3, bucket, prefix
        self.history: dict[str, list[tuple[str, bytes | None]]] = {
            f"{prefix}{number}": [] for number in range(keys)
        }
        self.requests = 0
        self.failure: Exception | None = None
        self.stopping = threading.Event()
        self._random = random.Random(bucket + prefix)

    def run(self) -> None:
        actions = (self._put, self._get, self._delete_key, self._delete_version, self._list)
        try:
            while not self.stopping.wait(0.1):
                (action,) = self._random.choices(actions, weights=(3, 4, 1, 2, 1))
                action(self._random.choice(list(self.history)))
                self.requests += 1
        except Exception as error:
            self.failure = error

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
