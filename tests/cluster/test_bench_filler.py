"""Tests that a real node serves, counts and repairs the rows that the scale benchmark writes into its catalogs."""

from __future__ import annotations

import hashlib
import re
import signal
from collections.abc import Iterator

import pytest

from bench.scale.cluster import ScaleCluster, start_cluster
from bench.scale.filler import generate_keys, make_body
from chaos.lab.linux_helpers import wait_until

OBJECTS = list(generate_keys(30, "object/"))
DEGRADED = list(generate_keys(10, "degraded/"))
SIZE = 3001


@pytest.fixture
def cluster() -> Iterator[ScaleCluster]:
    handler = signal.getsignal(signal.SIGTERM)  # a benchmark cluster replaces it
    with start_cluster(nodes=1, drives=4) as started:
        yield started
    signal.signal(signal.SIGTERM, handler)


def find_elements(name: str, body: bytes) -> list[str]:
    return re.findall(f"<{name}>([^<]*)<", body.decode())


@pytest.mark.full
def test_filled_rows_are_served_and_repaired(cluster: ScaleCluster) -> None:
    cluster.create_bucket("plain")
    cluster.create_bucket("versioned", versioned=True)
    with cluster.fill() as filler:
        filler.add_objects("plain", reversed(OBJECTS), size=SIZE)
        filler.add_objects("plain", DEGRADED, size=SIZE, missed=[3])
        filler.add_tombstones("plain", generate_keys(20, "deleted/"))
        ids = filler.add_versions("versioned", "key", 5, size=10)

    with cluster.connect() as s3, cluster.measure() as cost:
        listing = s3.request_expecting_status("GET", "/plain", [("list-type", "2")]).body
        assert find_elements("Key", listing) == DEGRADED + OBJECTS
        for key in DEGRADED + OBJECTS:
            response = s3.request_expecting_status("GET", f"/plain/{key}")
            assert response.body == make_body(key, SIZE)
            assert hashlib.md5(response.body).hexdigest() in response.headers["etag"]
        s3.request_expecting_status("PUT", f"/plain/{OBJECTS[0]}", body=b"new")
        assert s3.request("GET", f"/plain/{OBJECTS[0]}").body == b"new"

        s3.request_expecting_status("DELETE", "/versioned/key", [("versionId", ids[-1])], ok=204)
        versions = s3.request_expecting_status("GET", "/versioned", [("versions", "")]).body
        assert find_elements("VersionId", versions) == ids[-2::-1]
        assert s3.request("GET", "/versioned/key").body == make_body("key", 10)
    assert cost.cpu_s > 0

    def is_queue_drained() -> bool:
        status = cluster.call_admin("GET", "/admin/v1/heal")
        return bool(status["repaired"] >= len(DEGRADED) and not status["queue"])

    wait_until(is_queue_drained, 60, "the queued repairs", step_s=0.2)
