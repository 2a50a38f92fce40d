"""Changes of tags, legal hold and retention converge between two buckets that replicate to each other."""

from __future__ import annotations

import asyncio
import random

import pytest

from node.base import limits
from node.base.model.objects import Subresource
from node.base.model.replication import is_replica, replication_status
from node.base.model.replication_conflicts import RETURNED_HEADER, change_times, with_change_time
from node.base.protocol import record as records
from node.runtime.network.http_client import HttpResponse
from tests.fakes.in_process_cluster import simulate_with
from tests.fakes.replication_histories import run_history
from tests.unit.services.replication.replicating_cluster import (
    ReplicatingCluster,
    run,
    third_party_target,
)
from tests.unit.services.replication.two_way import (
    MODIFICATIONS,
    Bucket,
    count_failures,
    no_fault,
    outage,
    settle,
)


async def two_way(world, here=MODIFICATIONS, there=MODIFICATIONS):
    """Returns both buckets, and a version that the first has sent to the second."""
    first = await Bucket(world, "here").create("there", options=here)
    second = await Bucket(world, "there", at=3).create("here", options=there)
    version = await first.write()
    await settle(world)
    world.requests.clear()
    return first, second, version


def changes_sent(world):
    return [path.partition("=")[0] for method, path in world.requests if method == "PUT"]


def in_days(world, days):
    return int(world.clock.now()) + days * 86400


@pytest.mark.system
@pytest.mark.ci_cases("0", "1", "15")
@pytest.mark.parametrize("seed", range(30))
def test_generated_histories_converge(seed: int) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        sides = [
            await Bucket(world, a).create(b) for a, b in (("here", "there"), ("there", "here"))
        ]

        async def disturb(rng: random.Random) -> None:
            await asyncio.sleep(0.01)
            if rng.random() < 0.1:
                cut = rng.choice([":9000/here", ":9000/there", ":9000", "none", "none"])
                world.fault = lambda method, url: outage(method, url) if cut in url else None
            if rng.random() < 0.3:
                await world.run_delivery(rng.randint(1, 3))

        expected = await run_history(seed, sides, 90, world.clock.now(), disturb)
        await settle(world)
        assert await sides[0].list_versions() == expected
        assert await sides[1].list_versions() == expected
        assert count_failures(world) == 0

    simulate_with(ReplicatingCluster, scenario, nodes=1, drives=1)


def test_a_key_that_the_circuit_breaker_holds_back_is_retried_soon() -> None:
    """After an outage, only one request may probe the target. The others must not begin another long wait."""

    async def scenario(world: ReplicatingCluster) -> None:
        here = await Bucket(world, "here").create("there")
        there = await Bucket(world, "there").create()
        await here.write("first")
        await settle(world)
        # These keys fail while another succeeds, so each gets a backoff of its own.
        world.fault = lambda method, url: outage(method, url) if "/there/k" in url else None
        for keys, polls in ((("k1", "k2"), 2), (("good",), 20)):
            for key in keys:
                await here.write(key)
            await world.run_delivery(polls)
        assert "good" in [version.key for version in await there.list_versions()]
        world.fault = outage
        for _ in range(12):
            await world.run_delivery()
            await asyncio.sleep(limits.MAX_EVENTS_BACKOFF_S)
        await settle(world)
        assert await there.list_versions() == await here.list_versions()

    simulate_with(ReplicatingCluster, scenario, nodes=1, drives=1)


def test_changes_of_a_replica_return_once() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await two_way(world)
        version.tags, version.hold = {"a": "1"}, True
        version.retention = "GOVERNANCE", in_days(world, 1)
        await there.tag(version, version.tags)
        await there.hold(version, True)
        await there.retain(version, version.retention)
        await settle(world)
        assert await here.list_versions() == [version]
        assert changes_sent(world) == ["/here/k?tagging", "/here/k?legal-hold", "/here/k?retention"]
        assert replication_status(await here.find(version)) == "COMPLETED"
        assert replication_status(await there.find(version)) == "REPLICA"

        await world.on(1, lambda o, d: o.copy("there", "k", "there", "copy", deadline=d))
        copy = await world.on(1, lambda o, d: o.head("there", "copy", deadline=d))
        assert not is_replica(copy) and copy.system == {"replication": "default/here=PENDING"}

    run(scenario)


def test_without_the_option_nothing_returns_and_the_source_overwrites() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await two_way(world, "", "")
        await here.tag(version, {"by": "source"})
        await here.hold(version, False)
        await there.tag(version, {"by": "target"})
        await there.hold(version, True)
        await settle(world)
        version.tags = {"by": "source"}
        assert await here.list_versions() == await there.list_versions() == [version]
        assert changes_sent(world) == ["/there/k?tagging", "/there/k?legal-hold"]

    run(scenario)


@pytest.mark.parametrize("there_options", ["", MODIFICATIONS])
def test_longer_compliance_retention_at_the_target_blocks_nothing(there_options: str) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await two_way(world, "", there_options)
        longer, shorter = (("COMPLIANCE", in_days(world, days)) for days in (9, 2))
        await there.retain(version, longer)
        await here.retain(version, shorter)
        await here.write(body=b"2")
        await settle(world)
        assert [one.retention for one in await there.list_versions()] == [None, longer]
        assert (await here.list_versions())[1].retention == (longer if there_options else shorter)
        assert replication_status(await here.find(version)) == "COMPLETED"

    run(scenario)


def test_retention_that_the_key_may_not_weaken_fails_and_blocks_nothing() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await two_way(world, "", "")
        kept = "GOVERNANCE", in_days(world, 9)
        await there.retain(version, kept)
        denied = HttpResponse(403, {}, b"<Error><Code>AccessDenied</Code></Error>")
        # The second request has the header for the bypass.
        world.fault = lambda method, url: (
            denied
            if "retention" in url and changes_sent(world).count("/there/k?retention") == 2
            else None
        )
        await here.retain(version, ("GOVERNANCE", in_days(world, 2)))
        await here.write(body=b"2")
        await world.run_delivery(4)
        assert [one.retention for one in await there.list_versions()] == [None, kept]
        assert replication_status(await here.find(version)) == "FAILED"

        await here.hold(version, True)  # a later change tries all of them again
        await settle(world)
        assert await there.list_versions() == await here.list_versions()

    run(scenario)


def test_change_wins_over_the_one_it_replaces_although_that_clock_is_ahead() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await two_way(world)
        ahead_ns = int(world.clock.now() + 3600) * 10**9

        def stamp(record):
            system = with_change_time(record.system, Subresource.TAGS, ahead_ns)
            return records.replace(record, system=system)

        await world.on(
            1,
            lambda o, d: o.update_replication_metadata("here", "k", version.id, stamp, deadline=d),
        )
        await here.tag(version, {"n": "1"})
        await settle(world)
        await there.tag(version, {"n": "2"})
        await settle(world)
        assert (await here.find(version)).tags == {"n": "2"}
        assert change_times((await here.find(version)).system)[Subresource.TAGS] > ahead_ns

    run(scenario)


def test_original_passes_a_returned_change_on_to_its_other_destination() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here = await Bucket(world, "here").create("there", "third")
        there, third = (
            await Bucket(world, "there").create("here"),
            await Bucket(world, "third").create(),
        )
        version = await here.write()
        await settle(world)
        await there.tag(version, {"a": "1"})
        await settle(world)
        assert (await third.find(version)).tags == {"a": "1"}

    run(scenario)


@pytest.mark.parametrize("fault", [no_fault, third_party_target])
def test_change_of_a_replica_leaves_other_destinations_alone(fault) -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here = await Bucket(world, "here").create("there")
        there, third = (
            await Bucket(world, "there").create("third"),
            await Bucket(world, "third").create(),
        )
        version, unrelated = await here.write(), await third.write()
        await settle(world)
        world.fault = fault
        await there.tag(version, {"a": "1"})
        await world.run_delivery(4)
        assert await third.list_versions() == [unrelated] and count_failures(world) == 0
        assert (await there.find(version)).system["replication"] == "REPLICA"

    run(scenario)


def test_origin_that_runs_an_older_release_is_reported_and_blocks_nothing() -> None:
    async def scenario(world: ReplicatingCluster) -> None:
        here, there, version = await two_way(world)
        message = f"A header you provided implies functionality that is not implemented: {RETURNED_HEADER}"
        body = f"<Error><Code>NotImplemented</Code><Message>{message}</Message></Error>".encode()
        world.fault = lambda method, url: HttpResponse(501, {}, body) if "tagging" in url else None
        await there.tag(version, {"a": "1"})
        newer = await there.write(body=b"2")
        await world.run_delivery(4)
        assert await here.list_versions() == [newer, version] and count_failures(world) == 1

    run(scenario)
