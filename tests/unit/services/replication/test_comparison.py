"""The comparison of a bucket with its destination, on four nodes in virtual time."""

from __future__ import annotations

import asyncio
import json
import random

import pytest

from node.app.status.replication import fetch_replication_status
from node.base import limits
from node.base.model.replication import REPLICATION, ReplicaOrigin, replica_origin_to_metadata
from node.base.protocol import record as records
from node.runtime.network.http_client import HttpResponse
from node.services.jobs import ranges
from node.services.object_jobs import bucket_ranges
from node.services.replication import comparison_content, comparison_listing, resync
from node.services.replication.reports import UNVERIFIED_AFTER_S
from tests.fakes.in_process_cluster import simulate_with
from tests.unit.services.replication.replicating_cluster import (
    ReplicatingCluster,
    bucket,
    put,
    rules,
    state,
    tag,
    versions,
)

DENIED = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
DOWN = HttpResponse(503, {}, b"")


@pytest.fixture(autouse=True)
def small_ranges(monkeypatch):
    monkeypatch.setattr(bucket_ranges, "RANGE_KEYS", 3)
    monkeypatch.setattr(bucket_ranges, "PAGE_KEYS", 2)
    monkeypatch.setattr(comparison_listing, "_SPARE_ENTRIES", 1)
    monkeypatch.setattr(ranges, "SAVE_INTERVAL_S", 0.005)


def run(scenario):
    simulate_with(ReplicatingCluster, scenario, drives=1)


async def pair(world, keys=""):
    await bucket(world, "there")
    await bucket(world, "here", to="there")
    written = [(key, (await put(world, key, b"%d" % n)).version_id) for n, key in enumerate(keys)]
    await world.run_delivery(4)
    return written


async def destroy(world, key, version, name="there"):
    await world.on(2, lambda o, d: o.delete(name, key, version=version, deadline=d))


async def status(world):
    node = world.up()[-1]
    deadline = world.clock.monotonic() + 10
    work = fetch_replication_status(node.maintenance, "here", {}, deadline=deadline)
    return await world.spawn(node.process, work)


async def poll(world):
    await asyncio.sleep(limits.RESYNC_POLL_INTERVAL_S)
    for node in reversed(world.up()):
        await asyncio.wait([world.spawn(node.process, node.maintenance.resync.run_once())])


async def request(world, *, send=False, content=False):
    node, deadline = world.up()[-1], world.clock.monotonic() + 10
    work = node.maintenance.resync.request_scan(
        "here", send=send, content=content, deadline=deadline
    )
    await world.spawn(node.process, work)


async def finish(world):
    for _ in range(20):
        await poll(world)
        found = await status(world)
        if found.resync.finished_s:
            return found.destinations[0]
        await world.run_delivery()
    raise AssertionError(found)


async def scan(world, **kind):
    await request(world, **kind)
    return await finish(world)


def problems(world):
    return [one.code for n in world.up() for one in n.maintenance.resync.monitor.list_problems()]


@pytest.mark.system
@pytest.mark.ci_cases("0", "1", "2")
@pytest.mark.parametrize("seed", range(25))
def test_counts_are_exact_and_a_resync_converges_although_the_leader_loses_power(seed):
    rng = random.Random(seed)

    def lose_power_in_a_range(world):
        left = [rng.randrange(5, 25)]

        def fault(_method, _url):
            left[0] -= 1
            if not left[0]:
                asyncio.get_running_loop().call_soon(world.power_off, 1)

        world.fault = fault

    async def scenario(world):
        for node in world.up():
            world.run_in(node.process, node.maintenance.publish_heartbeat_values)
        written = await pair(world, [f"k{rng.randrange(14):02}" for _ in range(26)])
        lost = rng.sample(written, rng.randrange(1, 20))
        for key, version in lost:
            await destroy(world, key, version)
        for send in (False, True):
            await request(world, send=send)
            lose_power_in_a_range(world)
            await poll(world)
            await world.detect_failures()
            world.fault = lambda method, url: None
            row = await finish(world)
            missing = 0 if send else len(lost)
            assert (row.missing, row.present) == (missing, len(written) - missing)
            assert problems(world) == ["ReplicationIncomplete"] * (not send)
            if not world.node(1).process.alive:
                await world.power_on(1)
                await world.repair()
        assert await versions(world, "there") == await versions(world, "here")

    run(scenario)


def test_the_daily_comparison_reports_a_loss_and_restores_nothing(monkeypatch):
    monkeypatch.setattr(resync, "RESYNC_INTERVAL_S", 100.0)

    async def scenario(world):
        (lost, _) = await pair(world, "ab")
        assert (await status(world)).destinations[0].verified_s is None
        first = await finish(world)
        assert (first.present, problems(world)) == (2, [])
        await destroy(world, *lost)
        await asyncio.sleep(100)
        row = await finish(world)
        await world.run_delivery()
        assert row.verified_s > first.verified_s
        assert [(one.kind, one.key, one.version_id) for one in row.examples] == [("missing", *lost)]
        assert await world.keys(bucket="there") == ["b"]
        world.power_off(1)
        await world.detect_failures()
        await poll(world)
        assert problems(world) == ["ReplicationIncomplete"], "the next leader reports it"

        def remove_rules(settings):
            del settings[REPLICATION]

        await world.on(2, lambda o, d: o.configure_bucket("here", remove_rules, deadline=d))
        await poll(world)
        assert not problems(world)

    run(scenario)


def test_failed_versions_are_reported_before_any_scan_and_counted_once():
    async def refuse(*_, **__):
        return False

    async def scenario(world):
        await pair(world)
        await finish(world)
        senders = [node.maintenance.replicator for node in world.up()]
        allow = senders[0].may_copy
        for sender in senders:
            sender.may_copy = refuse
        for key in "abc":
            await put(world, key)
        await world.run_delivery()
        await poll(world)
        row = (await status(world)).destinations[0]
        assert (row.failed, problems(world)) == (3, ["ReplicationIncomplete"])
        assert "role" in row.failure_reason
        assert (await scan(world)).failed == (await scan(world, send=True)).failed == 3
        for sender in senders:
            sender.may_copy = allow
        row = await scan(world, send=True)
        assert (row.failed, row.present, problems(world)) == (0, 3, [])

    run(scenario)


def test_a_resync_returns_replicas_to_an_origin_that_has_lost_them():
    async def scenario(world):
        await bucket(world, "there", to="here")
        await bucket(world, "here", to="there")
        original = await put(world, "k", b"theirs", to="there")
        await world.run_delivery()
        assert (await scan(world)).present == 1
        await destroy(world, "k", original.version_id)
        assert (await scan(world)).missing == 1
        assert (await scan(world, send=True)).missing == 0
        assert await versions(world, "there") == await versions(world, "here")
        assert await state(world, "k") == "REPLICA"

    run(scenario)


def test_a_resync_that_meets_an_outage_continues_after_it():
    async def scenario(world):
        (lost,) = await pair(world, "a")
        verified_s = (await finish(world)).verified_s
        await destroy(world, *lost)
        world.fault = lambda method, url: DOWN
        row = await scan(world, send=True)
        assert row.problem and row.verified_s == verified_s and not problems(world)
        world.fault = lambda method, url: None
        await asyncio.sleep(resync.RESYNC_RETRY_S)
        row = await finish(world)
        assert (row.problem, row.present) == ("", 1) and row.verified_s > verified_s
        assert await world.keys(bucket="there") == ["a"]

    run(scenario)


@pytest.mark.parametrize("response", [DENIED, DOWN, HttpResponse(200, {}, b"<html>")])
def test_a_target_that_cannot_be_listed_is_never_called_verified(response, monkeypatch):
    async def scenario(world):
        await pair(world, "a")
        world.fault = lambda method, url: response if "versions=" in url else None
        row = await scan(world)
        assert row.problem and row.verified_s is None
        assert ("s3:ListBucketVersions" in row.problem) == (response is DENIED)
        assert problems(world) == ["ReplicationUnverified"] * (response is DENIED)
        now_s = world.clock.now()
        with monkeypatch.context() as later:
            later.setattr(
                type(world.node(1).engine.cluster.clock),
                "now",
                lambda _: now_s + UNVERIFIED_AFTER_S,
            )
            assert problems(world) == ["ReplicationUnverified"]
        world.fault = lambda method, url: None
        await asyncio.sleep(60)  # for the circuit breaker
        assert (await scan(world)).present == 1 and not problems(world)

    run(scenario)


def test_the_targets_lifecycle_rules_explain_old_versions_but_no_current_one():
    keep_one = (
        "<LifecycleConfiguration><Rule><ID>r</ID><Filter/><Status>Enabled</Status><NoncurrentVersionExpiration>"
        "<NewerNoncurrentVersions>1</NewerNoncurrentVersions></NoncurrentVersionExpiration></Rule>"
        "</LifecycleConfiguration>"
    )

    async def scenario(world):
        written = await pair(world, "aaab")
        for each in (written[0], written[1], written[3]):
            await destroy(world, *each)
        await world.on(
            1,
            lambda o, d: o.configure_bucket(
                "there", lambda s: s.update(lifecycle=keep_one), at_once=True, deadline=d
            ),
        )
        row = await scan(world)
        assert (row.expired, row.missing) == (1, 2)
        await scan(world, send=True)
        assert await versions(world, "there") == [
            one for one in await versions(world, "here") if one[:2] != written[0]
        ]

    run(scenario)


def test_content_comparison_reads_every_block(monkeypatch):
    monkeypatch.setattr(comparison_content, "BLOCK_BYTES", 4)

    async def scenario(world):
        await pair(world)
        for key in "ab":
            await put(world, key, b"0123456789")
        await world.run_delivery()
        row = await scan(world, content=True)
        assert (row.present, row.different) == (2, 0) and row.content_verified_s
        blocks = iter([None, None, HttpResponse(206, {}, b"88")])
        world.fault = lambda method, url: next(blocks) if "/b?versionId" in url else None
        row = await scan(world, content=True)
        assert [(one.kind, one.key) for one in row.examples] == [("different", "b")]
        world.fault = lambda method, url: DENIED if "versionId" in url else None
        row = await scan(world, content=True)
        assert "s3:GetObjectVersion" in row.problem and row.different == 1

    run(scenario)


def test_a_resync_sends_tags_that_the_target_has_lost_without_the_data():
    async def scenario(world):
        await pair(world, "ab")
        await tag(world, "a", colour="red")
        await world.run_delivery()
        await scan(world)  # it queues the change
        await world.run_delivery()
        await world.on(
            1,
            lambda o, d: o.update_metadata(
                "there", "a", lambda r: records.replace(r, tags={}), deadline=d
            ),
        )
        world.requests.clear()
        await scan(world, send=True)
        there = await world.on(1, lambda o, d: o.head("there", "a", deadline=d))
        assert there.tags == {"colour": "red"}
        assert [url.split("=")[0] for method, url in world.requests if method == "PUT"] == [
            "/there/a?tagging"
        ]

    run(scenario)


def test_versions_older_than_the_rules_are_a_notice_until_a_resync():
    async def scenario(world):
        await bucket(world, "there")
        await bucket(world, "here")
        await put(world, "k")
        await rules(world, "there")
        assert ((await scan(world)).unsent, problems(world)) == (1, ["ReplicationPartial"])
        assert ((await scan(world, send=True)).unsent, problems(world)) == (0, [])

    run(scenario)


def test_versions_that_were_restored_from_the_target_are_not_sent_again():
    async def scenario(world):
        await bucket(world, "there")
        await bucket(world, "here")
        there = await put(world, "k", to="there")
        origin = ReplicaOrigin(there.version_id, there.mtime_ns, exact=True)
        await put(world, "k", system=replica_origin_to_metadata(origin))
        await rules(world, "there")
        row = await scan(world, send=True)
        assert (row.present, await state(world, "k")) == (1, "COMPLETED")
        assert "PUT" not in dict(world.requests)

    run(scenario)


@pytest.mark.system
def test_other_keys_at_the_target_add_no_cost():
    async def scenario(world):
        await pair(world, ["a1", "m1", "z1"])
        costs = []
        for numbers in (range(8), range(8, 80)):
            for number in numbers:
                await put(world, f"b{number}", to="there")
            world.requests.clear()
            assert (await scan(world)).present == 3
            costs.append(len(world.requests))
        assert costs[0] == costs[1]

    run(scenario)


def test_a_scan_that_an_older_leader_continued_is_compared_from_the_first_key():
    async def scenario(world):
        lost, *_ = await pair(world, "abc")
        await destroy(world, *lost)
        await request(world)
        released = json.dumps({"begun_s": world.clock.now(), "key": "b", "seen": 2}).encode()
        documents, name = world.node(1).engine.data_path.documents, "replication/walks/here"
        await world.on(1, lambda _, d: documents.write(name, released, expected=None, deadline=d))
        row = await finish(world)
        assert (row.missing, row.present) == (1, 2)

    run(scenario)


def test_a_verification_does_not_hold_for_another_server():
    async def scenario(world):
        await pair(world, "a")
        first = await finish(world)
        for node in world.up():
            node.engine.remote_targets.servers["default"] = "elsewhere"
        assert (await status(world)).destinations[0].verified_s is None
        world.power_off(1)  # a new address needs a restart, and so another leader
        await world.detect_failures()
        assert (await finish(world)).verified_s > first.verified_s

    run(scenario)
