"""MinIO's scrape paths work, and show bucket names to the same callers as a real MinIO does."""

from __future__ import annotations

import json
import time

import jwt
import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.servers import holdfast, minio
from tests.servers.process import request, until

pytestmark = pytest.mark.filterwarnings("ignore:The HMAC key")

V2, V3 = "/minio/v2/metrics/bucket", "/minio/metrics/v3/cluster/usage/buckets"
SECRET = "a-secret-key"


def mc(server, *words):
    return minio.mc(server.servers, *words, s=server.target)


def bearer(key: str, secret: str, **claims) -> dict[str, str]:
    claims = {"sub": key, "iss": "prometheus", "exp": int(time.time()) + 3600, **claims}
    return {"Authorization": f"Bearer {jwt.encode(claims, jwt.Key.from_secret(secret, 'HS512'))}"}


def scrape(server, path: str, headers: dict[str, str]) -> dict[str, float]:
    """Returns the series of the bucket `counted`."""
    response = request("GET", server.url + path, headers=headers)
    families = text_string_to_metric_families(
        response.body.decode() if response.status == 200 else ""
    )
    samples = (sample for family in families for sample in family.samples)
    return {each.name: each.value for each in samples if each.labels.get("bucket") == "counted"}


@pytest.fixture(scope="module")
def both(servers):
    old = minio.Minio(servers, MINIO_SCANNER_SPEED="fastest")
    new = holdfast.Holdfast(servers, HOLDFAST_COMPATIBILITY="minio", HOLDFAST_WORKERS="2")
    for server in (old, new):
        server.s3.create_bucket(Bucket="counted", ObjectLockEnabledForBucket=True)
        for key, size in (("a", 1), ("a", 20), ("b", 300)):
            server.s3.put_object(Bucket="counted", Key=key, Body=bytes(size))
        mc(server, "quota", "set", "s/counted", "--size", "1MiB")
        for user, policy in (("monitor", "diagnostics"), ("writer", "readwrite")):
            mc(server, "admin", "user", "add", "s", user, SECRET)
            mc(server, "admin", "policy", "attach", "s", policy, "--user", user)
    return old, new


@pytest.mark.full  # MinIO counts objects only in a scan
@pytest.mark.timeout(400)
@pytest.mark.parametrize("path", [V2, V3])
def test_series_have_minios_names_and_values(both, path):
    old, new = both
    token = bearer("monitor", SECRET)
    here = scrape(new, path, token)
    assert len(here) == 4
    until("MinIO's scan", lambda: here.items() <= scrape(old, path, token).items(), 300)


@pytest.mark.parametrize(
    "path", [V2, V3, "/minio/metrics/v3", "/minio/metrics/v3/bucket/api/counted"]
)
def test_series_of_a_bucket(both, path):
    assert sorted(scrape(both[1], path, bearer("monitor", SECRET)).values()) == [2, 3, 321, 2**20]


def test_the_same_callers_see_bucket_names(both):
    callers = {
        "permitted": bearer("monitor", SECRET),
        "anonymous": {},
        "not permitted": bearer("writer", SECRET),
        "unknown": bearer("nobody", SECRET),
        "wrong secret": bearer("monitor", "another-secret"),
        "expired": bearer("monitor", SECRET, exp=1),
        "other issuer": bearer("monitor", SECRET, iss="console"),
        "no token": {"Authorization": "Bearer text"},
    }
    for server in both:
        responses = {who: request("GET", server.url + V2, headers=h) for who, h in callers.items()}
        assert [who for who, each in responses.items() if b"counted" in each.body] == ["permitted"]
    assert all(b"holdfast_build_info" in each.body for each in responses.values())
    assert not scrape(both[1], "/metrics", callers["permitted"])


@pytest.mark.parametrize(
    "kind",
    ["", "api", "api --bucket counted", "cluster", "system", "replication --bucket counted", "ilm"],
)
def test_the_generated_scrape_configuration_of_version_3_works(both, kind):
    words = ("--json", "admin", "prometheus", "generate", "s", *kind.split(), "--api-version", "v3")
    generated = json.loads(mc(both[1], *words))
    headers = {"Authorization": f"Bearer {generated['bearerToken']}"}
    for path in (generated["metricsPath"], "/minio/prometheus/metrics"):
        scraped = request("GET", both[1].url + path, headers=headers)
        assert scraped.status == 200 and b"holdfast_build_info" in scraped.body
