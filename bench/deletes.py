"""Benchmarks DeleteObjects with 1,000 keys per request, in an unversioned or versioned bucket."""

from __future__ import annotations

import base64
import hashlib
import http.client
import time
from typing import Any

from bench import procfs
from bench.cluster import BenchCluster, ClusterFailed
from bench.keys import name_key
from chaos.signer import Query, Signer

KEYS = 1000
_SETTLED_S = 1.0  # background work after the response counts too
_VERSIONED = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def send_signed(
    cluster: BenchCluster, method: str, path: str, query: Query, body: bytes
) -> tuple[int, str]:
    """Sends a signed request to the first node and returns the status and body."""
    host = cluster.endpoints[0].removeprefix("http://")
    signer = Signer(cluster.access_key, cluster.secret_key)
    sha = hashlib.sha256(body).hexdigest()
    target, headers = signer.sign(method, host, path, query, sha)
    md5 = hashlib.md5(body, usedforsecurity=False).digest()
    headers["Content-MD5"] = base64.b64encode(md5).decode()
    connection = http.client.HTTPConnection(host, timeout=120)
    try:
        connection.request(method, target, body, headers)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def create_bucket(cluster: BenchCluster, bucket: str, *, versioned: bool) -> None:
    status, response = send_signed(cluster, "PUT", f"/{bucket}", (), b"")
    if versioned:
        status, response = send_signed(
            cluster, "PUT", f"/{bucket}", [("versioning", "")], _VERSIONED
        )
    if status != 200:
        raise ClusterFailed(f"{bucket}: {response}")


def measure_bulk_delete(cluster: BenchCluster, bucket: str) -> dict[str, Any]:
    """Deletes the bucket's KEYS objects in one request and returns the measurements."""
    keys = "".join(f"<Object><Key>{name_key(number)}</Key></Object>" for number in range(KEYS))
    document = f"<Delete><Quiet>true</Quiet>{keys}</Delete>".encode()
    time.sleep(_SETTLED_S)
    pids = cluster.pids()
    before, began = procfs.cpu_ticks(pids), time.perf_counter()
    status, response = send_signed(cluster, "POST", f"/{bucket}", [("delete", "")], document)
    took_s = time.perf_counter() - began
    time.sleep(_SETTLED_S)
    user, system = procfs.cpu_between(before, procfs.cpu_ticks(pids))
    errors = response.count("<Error>") + (status != 200)
    return {
        "server_cpu_ms_per_op": round((user + system) * 1e3 / KEYS, 3),
        "max_ms": round(took_s * 1e3, 1),
        "ops_s": round(KEYS / took_s, 1),
        "errors": errors,
        "error_sample": response[:300] if errors else "",
    }
