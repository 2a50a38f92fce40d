"""Uploads one large generated object, measures stalls, and verifies it byte for byte.

    python -m chaos.upload put    --endpoint H:P --key K --size-mb 256 [--streamed]
    python -m chaos.upload verify --endpoint H:P --key K --size-mb 256

`put` prints `mark 45 <monotonic time>` when that percentage of the body has been sent. Its last line is JSON with
the longest gap in progress (bytes accepted or parts acknowledged). Each MiB of the body is a base block that starts
with its number.
"""

from __future__ import annotations

import argparse
import hashlib
import json
import random
import re
import sys
import threading
import time
from collections import deque
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from chaos.http_client import (
    Credentials,
    S3Client,
    TransportError,
    UnexpectedResponse,
    parse_endpoint,
)
from chaos.signer import Query

MIB = 1 << 20


def generate_numbered_block(base: bytes, number: int) -> bytes:
    return number.to_bytes(16, "big") + base[16:]


class Progress:
    """Tracks the combined progress of all connections and the longest gap in it."""

    def __init__(self, total: int, mark_percent: float) -> None:
        self.total, self.mark_at = total, total * mark_percent / 100
        self.mark_percent = mark_percent
        self.sent, self.marked = 0, False
        self.begin = self.last = time.monotonic()
        self.gap_s, self.gap_at = 0.0, self.begin
        self.mutex = threading.Lock()

    def record_progress(self, sent: int = 0) -> None:
        now = time.monotonic()
        with self.mutex:
            if now - self.last > self.gap_s:
                self.gap_s, self.gap_at = now - self.last, self.last
            self.last = now
            self.sent += sent
            if self.sent >= self.mark_at and not self.marked:
                self.marked = True
                print(f"mark {self.mark_percent:g} {now}", flush=True)


class LargeUpload:
    """Uploads or verifies the generated object that the command line describes."""

    def __init__(self, args: argparse.Namespace) -> None:
        self.args, self.path = args, f"/{args.bucket}/{args.key}"
        self.base = random.Random(args.key).randbytes(MIB)
        self.progress = Progress(args.size_mb * MIB, args.mark)
        self.etags: dict[int, str] = {}
        self.errors: list[str] = []

    def create_client(self) -> S3Client:
        timeout_s = self.args.timeout
        return S3Client(
            parse_endpoint(self.args.endpoint), Credentials.from_environment(), timeout_s=timeout_s
        )

    def _put_blocks(self, s3: S3Client, query: Query, numbers: range, what: str = "") -> str:
        """Sends these MiBs of the body in one PUT, and returns its checked ETag. `what` begins error messages."""
        digest = hashlib.md5(usedforsecurity=False)

        def body() -> Iterator[bytes]:
            for number in numbers:
                block = generate_numbered_block(self.base, number)
                digest.update(block)
                yield block

        length = len(numbers) * MIB
        response = s3.request(
            "PUT", self.path, query, body(), length=length, on_sent=self.progress.record_progress
        )
        if response.status != 200:
            raise TransportError(f"{what}{response.status} {response.body[:300]!r}")
        if response.headers["etag"].strip('"') != digest.hexdigest():
            raise TransportError(f"{what}wrong ETag {response.headers['etag']}")
        return response.headers["etag"]

    def upload_with_single_put(self) -> str:
        with self.create_client() as s3:
            return self._put_blocks(s3, (), range(self.args.size_mb))

    def upload_multipart(self) -> str:
        """Uploads parts over several connections, without retries, and returns the object's ETag."""
        with self.create_client() as s3:
            started = s3.request_expecting_status("POST", self.path, [("uploads", "")])
            found = re.search(rb"<UploadId>([^<]+)</UploadId>", started.body)
            if not found:
                raise UnexpectedResponse(f"no upload id in {started.body!r}")
            upload_id = found[1].decode()
            starts = list(range(0, self.args.size_mb, self.args.part_mb))
            queue = deque(enumerate(starts, 1))
            conns = self.args.conns
            with ThreadPoolExecutor(conns) as pool:
                list(pool.map(lambda _: self._upload_queued_parts(queue, upload_id), range(conns)))
            if self.errors:
                raise TransportError("; ".join(self.errors[:3]))
            rows = "".join(
                f"<Part><PartNumber>{n}</PartNumber><ETag>{self.etags[n]}</ETag></Part>"
                for n in sorted(self.etags)
            )
            text = f"<CompleteMultipartUpload>{rows}</CompleteMultipartUpload>"
            ended = s3.request_expecting_status(
                "POST", self.path, [("uploadId", upload_id)], text.encode()
            )
        self.progress.record_progress()
        if b"<Error>" in ended.body:  # S3 can report an error in a 200 response
            raise TransportError(ended.body[:300].decode())
        digests = "".join(self.etags[n].strip('"') for n in sorted(self.etags))
        expected = hashlib.md5(bytes.fromhex(digests)).hexdigest()
        if f"{expected}-{len(starts)}".encode() not in ended.body:
            raise TransportError(f"wrong ETag in {ended.body[:500]!r}")
        return f"{expected}-{len(starts)}"

    def _upload_queued_parts(self, queue: deque[tuple[int, int]], upload_id: str) -> None:
        try:
            with self.create_client() as s3:
                while not self.errors:
                    try:
                        number, start = queue.popleft()
                    except IndexError:
                        return
                    self._upload_part(s3, number, start, upload_id)
        except OSError as error:
            self.errors.append(f"{time.monotonic():.3f} {error}")

    def _upload_part(self, s3: S3Client, number: int, start: int, upload_id: str) -> None:
        blocks = range(start, min(start + self.args.part_mb, self.args.size_mb))
        query = [("partNumber", str(number)), ("uploadId", upload_id)]
        self.etags[number] = self._put_blocks(s3, query, blocks, f"part {number}: ")
        self.progress.record_progress()

    def upload_and_measure(self) -> dict[str, Any]:
        failure = etag = None
        try:
            etag = self.upload_with_single_put() if self.args.streamed else self.upload_multipart()
        except OSError as error:
            failure = str(error)
        progress = self.progress
        progress.record_progress()
        took_s = progress.last - progress.begin
        return {
            "etag": etag,
            "failure": failure,
            "took_s": round(took_s, 3),
            "mib_s": round(progress.sent / MIB / took_s, 1),
            "longest_gap_s": round(progress.gap_s, 3),
            "gap_at": progress.gap_at,
            "end": progress.last,
        }

    def download_and_verify(self) -> dict[str, Any]:
        held, number, wrong = bytearray(), 0, 0

        def take(data: bytes) -> None:
            nonlocal number, wrong
            held.extend(data)
            while len(held) >= MIB:
                wrong += held[:MIB] != generate_numbered_block(self.base, number)
                del held[:MIB]
                number += 1

        failure = None
        try:
            with self.create_client() as s3:
                response = s3.request("GET", self.path, on_data=take)
            if response.status != 200:
                failure = f"{response.status} {response.body[:300]!r}"
        except TransportError as error:
            failure = str(error)
        if not failure and (number != self.args.size_mb or held):
            failure = f"received {number} MiB and {len(held)} bytes"
        return {"failure": failure, "mib": number, "wrong_mib": wrong}


def main(argv: list[str] | None = None) -> int:
    top = argparse.ArgumentParser(prog="python -m chaos.upload", description=__doc__)
    top.formatter_class = argparse.RawDescriptionHelpFormatter
    top.add_argument("command", choices=["put", "verify"])
    top.add_argument("--endpoint", required=True)
    top.add_argument("--bucket", default="ledger")
    top.add_argument("--key", default="big")
    top.add_argument("--size-mb", type=int, default=256)
    top.add_argument("--part-mb", type=int, default=8)
    top.add_argument("--conns", type=int, default=2)
    top.add_argument(
        "--streamed", action="store_true", help="use a single PUT instead of a multipart upload"
    )
    top.add_argument(
        "--mark", type=float, default=45, help="percentage at which to print the mark line"
    )
    top.add_argument("--timeout", type=float, default=900, help="seconds per request")
    args = top.parse_args(argv)
    upload = LargeUpload(args)
    result = upload.upload_and_measure() if args.command == "put" else upload.download_and_verify()
    print(json.dumps(result), flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
