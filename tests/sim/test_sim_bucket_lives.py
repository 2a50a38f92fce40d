"""A bucket inherits nothing that Holdfast granted or set up for an earlier bucket of its name."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable

import pytest

from iam.bucket_grants import Grant
from node.api.s3.handlers.steps import run_handler
from node.base.limits import BUCKET_CACHE_S
from node.services.buckets import access_log
from node.services.buckets.bucket_cache import BucketCache
from node.services.objects.upload_records import UploadRecords
from tests.sim.bucket_lives import Lives
from tests.sim.sample_requests import CONSOLE_PORT
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

STEPS = 45
LOGGING = (
    "<BucketLoggingStatus><LoggingEnabled><TargetBucket>logs</TargetBucket>"
    "<TargetPrefix>{}/</TargetPrefix></LoggingEnabled></BucketLoggingStatus>"
)


def run(scenario: Callable[[Lives], Awaitable[None]], *, seed: int = 1, nodes: int = 1) -> None:
    async def start(world: SimulatedCluster) -> None:
        await world.start()
        await scenario(Lives(world, seed))

    assert not simulate(start, seed=seed, nodes=nodes, drives=1, console=True).anomalies


async def generated_history(lives: Lives) -> None:
    for _ in range(STEPS):
        await lives.step()
        await lives.check()


@pytest.mark.parametrize(("nodes", "seed"), [(1, 1), (1, 2), (1, 3), (3, 4)])
def test_keys_and_links_end_with_their_bucket(nodes: int, seed: int) -> None:
    run(generated_history, seed=seed, nodes=nodes)


@pytest.mark.parametrize("fault", ["key", "link"])
def test_the_histories_find_a_planted_fault(monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    if fault == "key":
        monkeypatch.setattr(Grant, "opens", lambda _, created_s: created_s not in (None, math.inf))
    else:
        monkeypatch.setattr(run_handler, "check_link", lambda _: asyncio.sleep(0))
    with pytest.raises(AssertionError, match=f"a {fault} after"):
        run(generated_history)


def test_a_node_that_missed_the_change_keeps_the_new_objects(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(BucketCache, "handle_invalidation", lambda *_: b"")
    batch = b"<Delete><Object><Key>a</Key></Object></Delete>"
    copy = {"x-amz-copy-source": "/photos/a", "x-amz-metadata-directive": "REPLACE"}
    attempts = (
        ("GET", "/photos/a", {}),
        ("HEAD", "/photos/a", {}),
        ("PUT", "/photos/a", {"body": b"overwritten"}),
        ("PUT", "/photos/a", {"headers": copy}),
        ("PUT", "/photos/b", {"headers": copy}),
        ("DELETE", "/photos/a", {}),
        ("POST", "/photos", {"query": [("delete", "")], "body": batch}),
    )

    async def scenario(lives: Lives) -> None:
        await lives.create("photos", node=1)
        for method, path, how in attempts:
            await asyncio.sleep(BUCKET_CACHE_S + 1)
            await lives.grant("photos", read_only=False)
            key = lives.keys[-1]
            assert all((await lives.try_key(key, node=2)).values())
            await lives.delete("photos", node=1)
            await lives.create("photos", node=1)
            response = await lives.send(key.actor, method, path, 2, **how)
            assert response.status in (403, 503) or response.code == "AccessDenied", (method, how)
            assert (await lives.send(lives.root, "GET", "/photos/a", 1)).body == b"x"

    run(scenario, nodes=3)


def test_a_deletion_that_was_cut_short_leaves_nothing_to_the_next_bucket(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def scenario(lives: Lives) -> None:
        uploads = {"query": [("uploads", "")]}
        await lives.create("photos", node=1)
        await lives.grant("photos", read_only=False)
        assert (await lives.send(lives.root, "POST", "/photos/big", **uploads)).status == 200
        assert all((await lives.try_key(lives.keys[0], node=2)).values())
        assert (await lives.send(lives.root, "DELETE", "/photos/a")).status == 204
        with monkeypatch.context() as patch:
            patch.setattr(BucketCache, "invalidate_peer_caches", lambda *_: asyncio.sleep(0))
            patch.setattr(UploadRecords, "abort_bucket_uploads", lambda *_: asyncio.sleep(0))
            await lives.delete("photos", node=1)
        await lives.create("photos", node=3)
        assert (await lives.send(lives.keys[0].actor, "GET", "/photos", 2)).status == 403
        assert b"<Upload>" not in (await lives.send(lives.root, "GET", "/photos", **uploads)).body

    run(scenario, nodes=3)


def test_access_logs_follow_the_name_only_if_a_client_chose_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(access_log, "ACCESS_LOG_AGE_S", 1.0)

    async def scenario(lives: Lives) -> None:
        async def list_logs() -> set[str]:
            for source in ("dialog", "client"):
                await lives.send(lives.root, "GET", f"/{source}/a")
            await asyncio.sleep(30)
            listing = (await lives.send(lives.root, "GET", "/logs")).body.decode()
            return {source for source in ("dialog", "client") if f"<Key>{source}/" in listing}

        for bucket in ("logs", "dialog", "client"):
            await lives.create(bucket)
        form = "/api/buckets/dialog/operations/PutBucketLogging"
        body = LOGGING.format("dialog").encode()
        await lives.send(lives.root, "POST", form, body=body, port=CONSOLE_PORT)
        body = LOGGING.format("client").encode()
        await lives.send(lives.root, "PUT", "/client", query=[("logging", "")], body=body)
        assert await list_logs() == {"dialog", "client"}
        await lives.replace("logs")
        assert await list_logs() == {"client"}

    run(scenario)
