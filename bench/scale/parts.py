"""Compares reads of an object of many parts with those of an object of eight, on one drive and on 4x4.

Each object is one uploaded part with a checksum, which its record then lists many times. So 10,000 parts need no 50 GB.
"""

from __future__ import annotations

import base64
import random
import re
import statistics
import zlib
from collections.abc import Callable
from functools import partial

from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.frame import Case, Figure, Sizes
from chaos.http_client import Response, S3Client
from chaos.signer import Signer
from node.base.limits import KIB, MIN_PART_BYTES
from node.base.model.encryption import SEALS
from node.base.protocol import record as records
from node.base.protocol.record import Record

BUCKET = "bench"
FEW_PARTS = 8
RANGE_BYTES = 16 * KIB
ROUNDS = 7
REQUESTS = 40
PART = random.Random(1).randbytes(MIN_PART_BYTES)
SSE = {"x-amz-server-side-encryption": "AES256"}
FIRST_READ = "first range after a restart"


def send_presigned(
    s3: S3Client, method: str, path: str, query: dict[str, str], body: bytes = b""
) -> Response:
    """A presigned URL carries x-amz headers in its query, which the client cannot sign otherwise."""
    signer, (host, port) = Signer(s3.credentials.access_key, s3.credentials.secret_key), s3.endpoint
    target = signer.presign(method, f"{host}:{port}", path, list(query.items()))
    response = s3.connection.request(method, target, body=body)
    if response.status != 200:
        raise RuntimeError(f"{method} {path}: {response.status} {response.body!r}")
    return response


def upload_one_part(s3: S3Client, key: str, headers: dict[str, str]) -> str:
    """Returns the version id."""
    path, crc = f"/{BUCKET}/{key}", base64.b64encode(zlib.crc32(PART).to_bytes(4, "big")).decode()
    query = headers | {"uploads": "", "x-amz-checksum-algorithm": "CRC32"}
    created = send_presigned(s3, "POST", path, query).body.decode()
    upload = {"uploadId": re.findall("<UploadId>(.*?)<", created)[0]}
    query = upload | {"partNumber": "1", "x-amz-checksum-crc32": crc}
    etag = send_presigned(s3, "PUT", path, query, PART).headers["etag"]
    part = f"<PartNumber>1</PartNumber><ETag>{etag}</ETag><ChecksumCRC32>{crc}</ChecksumCRC32>"
    body = f"<CompleteMultipartUpload><Part>{part}</Part></CompleteMultipartUpload>".encode()
    return send_presigned(s3, "POST", path, upload, body).headers["x-amz-version-id"]


def repeat_part(count: int, record: Record, *, is_encrypted: bool) -> Record:
    (part,), system = record.parts, dict(record.system)
    assert part.checksums
    if is_encrypted:
        system[SEALS] = base64.b64encode(count * base64.b64decode(system[SEALS])).decode()
    parts = tuple(records.replace(part, number=number + 1) for number in range(count))
    return records.replace(record, size=count * part.size, parts=parts, system=system)


def get_range(s3: S3Client, key: str, parts: int, version: str = "") -> None:
    offset = random.randrange(len(PART) - RANGE_BYTES)
    first = random.randrange(parts) * len(PART) + offset
    query, wanted = (
        [("versionId", version)] * bool(version),
        f"bytes={first}-{first + RANGE_BYTES - 1}",
    )
    response = s3.request("GET", f"/{BUCKET}/{key}", query, headers={"range": wanted})
    if response.body != PART[offset : offset + RANGE_BYTES]:
        raise RuntimeError(f"a range of {key} has the wrong bytes (status {response.status})")


def head_part(s3: S3Client, key: str, parts: int) -> None:
    query = [("partNumber", str(random.randint(1, parts)))]
    s3.request_expecting_status("HEAD", f"/{BUCKET}/{key}", query, ok=206)


def measure_cpu_s(cluster: ScaleCluster, request: Callable[[], object], count: int) -> float:
    with cluster.measure() as cost:
        for _ in range(count):
            request()
    return cost.cpu_s / count


def measure_ratios(nodes: int, drives: int, many: int) -> dict[str, float]:
    counts = {"few": FEW_PARTS, "many": many}
    with start_cluster(nodes=nodes, drives=drives) as cluster:
        cluster.create_bucket(BUCKET, versioned=True)
        with cluster.connect() as s3:
            versions = {name: upload_one_part(s3, name, {}) for name in counts}
            for name in counts:
                upload_one_part(s3, f"sse-{name}", SSE)
        with cluster.fill() as filler:
            for name, count in counts.items():
                for key in (name, f"sse-{name}"):
                    filler.edit_record(
                        BUCKET, key, partial(repeat_part, count, is_encrypted=key != name)
                    )
        with cluster.connect() as s3:
            requests: dict[str, Callable[[str], object]] = {
                "range": lambda name: get_range(s3, name, counts[name]),
                "range with SSE": lambda name: get_range(s3, f"sse-{name}", counts[name]),
                "range with versionId": lambda name: get_range(
                    s3, name, counts[name], versions[name]
                ),
                "HEAD with partNumber": lambda name: head_part(s3, name, counts[name]),
            }
            measure_cpu_s(cluster, partial(requests["range"], "few"), REQUESTS)
            figures = {
                FIRST_READ: 1000 * measure_cpu_s(cluster, partial(requests["range"], "many"), 1)
            }
            for title, request in requests.items():
                rounds = [
                    [measure_cpu_s(cluster, partial(request, name), REQUESTS) for name in counts]
                    for _ in range(ROUNDS)
                ]
                figures[title] = statistics.median(many_s / few_s for few_s, many_s in rounds)
            return figures


CASES = [
    Case(
        name=name,
        counts="parts",
        sizes=Sizes(small=20, default=1000, full=1000),
        measure=partial(measure_ratios, nodes, drives),
        figures=[
            *(
                Figure(title, f"CPU / that with {FEW_PARTS} parts", at_most=1.5)
                for title in (
                    "range",
                    "range with SSE",
                    "range with versionId",
                    "HEAD with partNumber",
                )
            ),
            Figure(FIRST_READ, "ms of CPU"),
        ],
    )
    for name, nodes, drives in (("one-drive", 1, 1), ("cluster", 4, 4))
]
