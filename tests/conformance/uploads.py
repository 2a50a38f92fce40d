"""Helpers for multipart uploads and unfinished uploads."""

from __future__ import annotations

import http.client
import random
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from typing import Any
from urllib.parse import urlsplit

MIB = 1024 * 1024
PART = 5 * MIB  # the minimum size of every part but the last

Json = dict[str, Any]


@lru_cache(maxsize=8)
def random_bytes(size: int, seed: int = 1) -> bytes:
    return random.Random(seed).randbytes(size)


class Upload:
    """A multipart upload. `each` holds parameters for all its requests, such as an SSE-C key."""

    def __init__(
        self, client: Any, bucket: str, key: str = "k", *, each: Json | None = None, **settings: Any
    ) -> None:
        self._client, self._each = client, each or {}
        self.begun: Json = client.create_multipart_upload(
            Bucket=bucket, Key=key, **self._each, **settings
        )
        self.name = {"Bucket": bucket, "Key": key, "UploadId": self.begun["UploadId"]}
        self.parts: dict[int, Json] = {}

    def send(self, number: int, data: bytes, **params: Any) -> Json:
        response: Json = self._client.upload_part(
            **self.name, PartNumber=number, Body=data, **self._each, **params
        )
        self.parts[number] = _described(number, response)
        return response

    def copy(self, number: int, source: Json, **params: Any) -> Json:
        response: Json = self._client.upload_part_copy(
            **self.name, PartNumber=number, CopySource=source, **self._each, **params
        )
        self.parts[number] = _described(number, response["CopyPartResult"])
        return response

    def complete(self, **params: Any) -> Json:
        parts = [self.parts[number] for number in sorted(self.parts)]
        response: Json = self._client.complete_multipart_upload(
            **self.name, MultipartUpload={"Parts": parts}, **{**self._each, **params}
        )
        return response


def _described(number: int, response: Json) -> Json:
    """Returns the part's entry for CompleteMultipartUpload."""
    sums = {name: value for name, value in response.items() if name.startswith("Checksum")}
    return {"PartNumber": number, "ETag": response["ETag"], **sums}


def upload_parts(
    client: Any,
    bucket: str,
    key: str,
    *parts: bytes,
    on_completion: Json | None = None,
    **settings: Any,
) -> Json:
    """Uploads the parts and returns the response to CompleteMultipartUpload."""
    upload = Upload(client, bucket, key, **settings)
    summed = {n: value for n, value in settings.items() if n == "ChecksumAlgorithm"}
    for number, data in enumerate(parts, 1):
        upload.send(number, data, **summed)
    return upload.complete(**(on_completion or {}))


@contextmanager
def unfinished_put(
    url: str, data: bytes, headers: Mapping[str, str] | None = None
) -> Iterator[list[int]]:
    """Starts a PUT to a presigned URL. Sends its last byte when the block ends, and appends the status to the list."""
    to = urlsplit(url)
    connection = http.client.HTTPConnection(to.hostname or "", to.port, timeout=30)
    connection.putrequest("PUT", f"{to.path}?{to.query}")
    for name, value in {"Content-Length": str(len(data)), **(headers or {})}.items():
        connection.putheader(name, value)
    connection.endheaders()
    connection.send(data[:-1])
    status: list[int] = []
    yield status
    connection.send(data[-1:])
    status.append(connection.getresponse().status)
    connection.close()
