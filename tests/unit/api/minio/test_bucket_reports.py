"""Tests what the series per bucket and `accountinfo` cost, and whom they show which buckets."""

from __future__ import annotations

import asyncio
from typing import Any

import jwt
import pytest

from node.api.iam.local_client import LocalIamClient
from node.api.minio.bucket_metrics import CACHE_S, BucketSeries
from node.base import limits
from node.base.errors import QuorumLost
from node.runtime.observe.metrics import Metrics
from tests.fakes.minio_admin_server import MinioAdminServer, status_and_code
from tests.fakes.minio_archives import allow_policy

ANN = ("ann", "ann-secret-" * 6)
ANONYMOUS = {"headers": [], "client": ("192.0.2.1", 1), "scheme": "http"}


async def make_world(buckets: int, *actions: str, resource: str = "*") -> MinioAdminServer:
    """Returns a node with the buckets `bucket0` and so on, and a user who is allowed the actions."""
    world = MinioAdminServer()
    for number in range(buckets):
        await world.store.create_bucket(f"bucket{number}", "root", deadline=1e9)
    if actions:
        policy = allow_policy(*actions, resource=f"arn:aws:s3:::{resource}")
        assert (await world.ask("PUT", "add-canned-policy", policy, name="own")).is_success
        user = {"secretKey": ANN[1], "policy": "own"}
        assert (await world.ask("PUT", "add-user", user, sealed=True, accessKey="ann")).is_success
    return world


def make_series(world: MinioAdminServer, metrics: Metrics, *, is_public: bool) -> BucketSeries:
    def get_identity() -> Any:
        return world.identities.identity(1)

    authorizer = LocalIamClient(get_identity, None, world.clock, ())
    return BucketSeries(
        lambda: world.store,
        get_identity,
        authorizer,
        metrics.buckets,
        world.clock,
        is_public=is_public,
    )


async def test_scrapes_share_one_read_of_a_limited_number_of_buckets(monkeypatch) -> None:
    monkeypatch.setattr(limits, "METRIC_BUCKETS", 2)
    world, metrics, reads = await make_world(5), Metrics(), []
    get_usage = world.store.get_usage

    def record(names, **more):
        reads.append(names)
        return get_usage(names, **more)

    monkeypatch.setattr(world.store, "get_usage", record)
    series = make_series(world, metrics, is_public=True)
    texts = await asyncio.gather(*(series.render(ANONYMOUS, 2, "") for _ in range(20)))
    assert all(b'"bucket1"' in text and b'"bucket2"' not in text for text in texts)
    assert b"omitted" in await series.render(ANONYMOUS, 3, "bucket4")
    assert reads == [["bucket0", "bucket1"]]
    assert b"holdfast_buckets_without_series 3.0" in metrics.render()
    world.clock.shift_s += CACHE_S
    await series.render(ANONYMOUS, 2, "")
    assert len(reads) == 2


async def test_a_lost_quorum_only_omits_the_series(monkeypatch) -> None:
    world = await make_world(1)
    series = make_series(world, Metrics(), is_public=True)

    async def fail(*_, **__):
        raise QuorumLost("too few drives")

    with monkeypatch.context() as patch:
        patch.setattr(world.store, "get_usage", fail)
        assert (await series.render(ANONYMOUS, 2, "")).startswith(
            b"# The series of buckets are omitted"
        )
    world.clock.shift_s += CACHE_S
    assert b'"bucket0"' in await series.render(ANONYMOUS, 2, "")


async def test_cached_series_are_not_shown_to_a_disabled_user() -> None:
    world = await make_world(1, "admin:Prometheus")
    series = make_series(world, Metrics(), is_public=False)
    token = jwt.encode({"sub": "ann", "iss": "prometheus"}, jwt.Key.from_secret(ANN[1], "HS512"))
    scope = {**ANONYMOUS, "headers": [(b"authorization", f"Bearer {token}".encode())]}
    assert b"bucket0" in await series.render(scope, 2, "")
    await world.ask("PUT", "set-user-status", accessKey="ann", status="disabled")
    assert b"bucket0" not in await series.render(scope, 2, "")


@pytest.mark.parametrize(
    ("action", "names"), [("s3:ListBucket", ["bucket1"]), ("s3:PutObject", [])]
)
async def test_without_compatibility_a_user_sees_only_buckets_that_they_may_list(
    action, names
) -> None:
    world = await make_world(2, action, resource="bucket1/*")
    found = (await world.ask("GET", "accountinfo", who=ANN)).json()
    assert [each["name"] for each in found["Buckets"] or ()] == names


async def test_account_info_refuses_too_many_buckets(monkeypatch) -> None:
    world = await make_world(3)
    assert len((await world.ask("GET", "accountinfo")).json()["Buckets"]) == 3
    monkeypatch.setattr(limits, "MAX_BUCKETS_LISTED", 2)
    assert status_and_code(await world.ask("GET", "accountinfo")) == (
        400,
        "XMinioAdminInvalidArgument",
    )
