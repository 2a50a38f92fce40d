"""Sends DeleteObjects, and benchmarks it with 1,000 keys per request, in an unversioned or versioned bucket."""

from __future__ import annotations

import base64
import hashlib
import time
from collections.abc import Sequence
from typing import Any

from bench import procfs
from bench.cluster import BenchCluster, ClusterFailed
from bench.keys import name_key
from chaos.http_client import Response, S3Client

KEYS = 1000
_SETTLED_S = 1.0  # background work after the response counts too


def send_xml(s3: S3Client, method: str, bucket: str, subresource: str, text: str) -> Response:
    body = text.encode()
    md5 = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    return s3.request(method, f"/{bucket}", [(subresource, "")], body, headers={"content-md5": md5})


def delete_objects(
    s3: S3Client, bucket: str, rows: Sequence[tuple[str, str]], per_request: int = KEYS
) -> None:
    """Deletes each key, or its version if that is not empty. Raises if any delete fails."""
    for at in range(0, len(rows), per_request):
        response = send_xml(
            s3, "POST", bucket, "delete", _format_delete(rows[at : at + per_request])
        )
        if response.status != 200 or b"<Error>" in response.body:
            raise ClusterFailed(f"DeleteObjects: {response.status} {response.body[:500]!r}")


def _format_delete(rows: Sequence[tuple[str, str]]) -> str:
    objects = "".join(
        f"<Object><Key>{key}</Key>{version and f'<VersionId>{version}</VersionId>'}</Object>"
        for key, version in rows
    )
    return f"<Delete><Quiet>true</Quiet>{objects}</Delete>"


def measure_bulk_delete(cluster: BenchCluster, bucket: str) -> dict[str, Any]:
    """Deletes the bucket's KEYS objects in one request and returns the measurements."""
    document = _format_delete([(name_key(number), "") for number in range(KEYS)])
    time.sleep(_SETTLED_S)
    pids = cluster.pids()
    before, began = procfs.cpu_ticks(pids), time.perf_counter()
    with cluster.connect() as s3:
        response = send_xml(s3, "POST", bucket, "delete", document)
    took_s = time.perf_counter() - began
    time.sleep(_SETTLED_S)
    user, system = procfs.cpu_between(before, procfs.cpu_ticks(pids))
    errors = response.body.count(b"<Error>") + (response.status != 200)
    return {
        "server_cpu_ms_per_op": round((user + system) * 1e3 / KEYS, 3),
        "max_ms": round(took_s * 1e3, 1),
        "ops_s": round(KEYS / took_s, 1),
        "errors": errors,
        "error_sample": response.body.decode()[:300] if errors else "",
    }
