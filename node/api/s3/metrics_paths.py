"""The paths at which the S3 port serves metrics. Those below /minio/ keep MinIO's scrape configurations working.

Each serves all metrics of the node. The paths at which MinIO reports on buckets add a series for each bucket.
"""

from __future__ import annotations

_V2, _V3 = "/minio/v2/metrics/", "/minio/metrics/v3"
_V3_GROUPS = """
    api api/requests audit bucket cluster cluster/config cluster/erasure-set cluster/health cluster/iam cluster/usage
    cluster/usage/buckets cluster/usage/objects debug debug/go ilm logger logger/webhook notification replication
    scanner system system/cpu system/drive system/memory system/network system/network/internode system/process
"""
METRICS_PATHS = (
    "/metrics",
    "/minio/prometheus/metrics",
    *(_V2 + kind for kind in ("cluster", "node", "bucket", "resource")),
    _V3,
    *(f"{_V3}/{group}" for group in _V3_GROUPS.split()),
)
BUCKET_PREFIX = f"{_V3}/bucket/"  # a group may follow, and then a bucket's name


def select_bucket_series(path: str) -> tuple[int, str] | None:
    """Returns the version of MinIO's metric names and the bucket ("" for all), or None if the path has no buckets."""
    if path == _V2 + "bucket":
        return 2, ""
    if path.startswith(BUCKET_PREFIX):
        group, _, bucket = path.removeprefix(BUCKET_PREFIX).partition("/")
        return 3, bucket if group in ("api", "replication") else group
    if path == f"{_V3}/bucket" or f"{_V3}/cluster/usage/buckets".startswith(path):
        return 3, ""
    return None
