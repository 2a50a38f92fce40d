"""Transfers objects as `aws s3 cp` does, with the library that it uses but without its start-up time and files.

Over HTTP, version 1 of the CLI sends ten parts of 8 MiB at a time to one node, each with a CRC32 header, a signed
SHA-256 and `Expect: 100-continue`. A download is a HEAD, followed by ranges of 8 MiB with If-Match.
"""

from __future__ import annotations

import contextlib
import io
import time
from collections.abc import Iterator

import boto3
from boto3.exceptions import Boto3Error
from boto3.s3.transfer import TransferConfig
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError
from s3transfer.exceptions import RetriesExceededError, S3DownloadFailedError

from bench.cluster import BUCKET
from bench.compare.cases import Case
from bench.http_engine import DistinctBodies, RunCounters
from bench.keys import name_key
from chaos.http_client import Credentials

_FAILURES = (Boto3Error, BotoCoreError, ClientError, RetriesExceededError, S3DownloadFailedError)


class ComparingFile:
    """A download's destination that counts the correct bytes instead of storing them."""

    def __init__(self, bodies: DistinctBodies, key: int) -> None:
        self._bodies, self._key = bodies, key
        self._position = self.correct_bytes = 0

    def seekable(self) -> bool:
        return True

    def seek(self, position: int) -> None:
        self._position = position

    def write(self, data: bytes) -> None:
        if self._bodies.matches(self._key, self._position, data):
            self.correct_bytes += len(data)
        self._position += len(data)


def transfer(
    address: tuple[str, int],
    credentials: Credentials,
    case: Case,
    bodies: DistinctBodies,
    keys: Iterator[int],
) -> RunCounters:
    """Uploads or downloads the keys one after another. Each counts as one operation."""
    s3 = boto3.client(
        "s3",
        endpoint_url="http://{}:{}".format(*address),
        region_name=credentials.region,
        aws_access_key_id=credentials.access_key,
        aws_secret_access_key=credentials.secret_key,
        config=Config(
            retries={"total_max_attempts": 1},
            proxies={},
            request_checksum_calculation="when_supported",
            s3={"addressing_style": "path", "payload_signing_enabled": case.signed},
        ),
    )
    config = TransferConfig(
        max_concurrency=case.connections,
        num_download_attempts=1,
        preferred_transfer_client="classic",
    )
    counters = RunCounters()
    with contextlib.closing(s3):
        for key in keys:
            begun = time.perf_counter()
            try:
                if case.op == "put":
                    s3.upload_fileobj(
                        io.BytesIO(bodies.view(key)), BUCKET, name_key(key), Config=config
                    )
                    counters.success(case.op, begun, case.size, 0)
                    continue
                file = ComparingFile(bodies, key)
                s3.download_fileobj(BUCKET, name_key(key), file, Config=config)
                if file.correct_bytes == case.size:
                    counters.success(case.op, begun, 0, case.size)
                else:
                    counters.failure("bytes differ", begun)
            except _FAILURES as error:
                counters.failure(type(error).__name__, begun, str(error))
    return counters
