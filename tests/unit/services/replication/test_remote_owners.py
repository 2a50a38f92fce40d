"""Which account may replicate into a remote bucket, on a simulated cluster."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from unittest import mock

import pytest

from node.base.config.declarations import BY_NAME
from node.base.errors import CodedError
from node.base.limits import MAX_EVENTS_BACKOFF_S
from node.base.model.buckets import MIGRATION
from node.base.model.remote_buckets import identify_server
from node.base.model.replication import REPLICATION
from node.services.replication.claim_store import CLAIM_CACHE_S
from tests.fakes.in_process_cluster import simulate_with
from tests.unit.services.replication.replicating_cluster import (
    TO_COPY,
    ReplicatingCluster,
    bucket,
    put,
    state,
    versions,
)

THERE = ReplicatingCluster.replication_targets["default"]
parse_owners = BY_NAME["remote_bucket_owners"].parse


class SharedCluster(ReplicatingCluster):
    """Has the accounts acme and zenith. `add_stored_rule` bypasses the checks, as release 0.3.0 does."""

    replication_targets = {
        "default": THERE,
        "alias": replace(THERE, endpoint="http://THERE.:9000"),
        "other": replace(THERE, endpoint="http://there:9001"),
    }
    storage_classes = {"COLD": "alias/archive"}

    async def __aenter__(self):
        await super().__aenter__()
        self.owners = {}  # owner names by account
        for name in ("acme", "zenith"):
            await self.create_account(name)
        await bucket(self, "there")
        return self

    async def create_account(self, name):
        made = await self.on(1, lambda _, d: self.accounts.create_account(name, deadline=d))
        self.owners[name] = made.name

    @property
    def accounts(self):
        return self.node(1).engine.identity.directory_writer

    async def add_stored_rule(self, name, owner, text=TO_COPY % "there", setting=REPLICATION):
        settings = {"versioning": "Enabled", setting: text}
        owner = self.owners.get(owner, owner)
        await self.on(1, lambda o, d: o.create_bucket(name, owner, settings=settings, deadline=d))

    async def remove_rule(self, name):
        await self.on(
            1, lambda o, d: o.configure_bucket(name, lambda s: s.pop(REPLICATION), deadline=d)
        )

    async def claim(self, owner, *destinations, at=2):
        """Returns whether PutBucketReplication would succeed."""
        owner = self.owners.get(owner, owner)
        try:
            await self.on(
                at, lambda o, d: o.remote_owners.claim_destinations(owner, destinations, deadline=d)
            )
        except CodedError as error:
            assert error.code == "AccessDenied"
            return False
        return True

    async def review(self):
        """Runs the job, and returns the summaries of its problems."""
        guard = self.node(1).maintenance.collisions
        if guard.is_due():
            await self.on(1, lambda _o, _d: guard.run_once())
        return [problem.summary for problem in guard.list_problems()]

    async def restart_with(self, **settings):
        vars(self).update(settings)
        for number in range(1, len(self.names) + 1):
            self.power_off(number)
            await self.detect_failures()
            await self.power_on(number)
        await asyncio.sleep(CLAIM_CACHE_S)

    async def list_copies(self):
        await self.run_delivery()
        return [key for key, *_ in await versions(self, "there")]


def simulated(scenario):
    def test():
        simulate_with(SharedCluster, scenario, drives=1)

    return test


@simulated
async def test_the_first_account_keeps_a_remote_bucket_under_every_name(world):
    assert await world.claim("acme", "default/copy")
    assert await world.claim("acme", "alias/copy", at=3)
    for owner in ("zenith", "root", "ann#1234"):
        assert not await world.claim(owner, "default/copy", at=3)
        assert not await world.claim(owner, "alias/copy")
    assert await world.claim("zenith", "other/copy")

    assert not await world.claim("zenith", "default/any", "default/copy")
    assert await world.claim("root", "default/any")  # the refused configuration did not claim it
    assert await world.claim("ann#1234", "default/any")

    moved = replace(THERE, endpoint="https://moved.example.com")
    await world.restart_with(replication_targets={"default": moved, "new": moved})
    assert not await world.claim("zenith", "new/copy")
    assert await world.claim("acme", "new/copy")


@simulated
async def test_of_concurrent_claims_at_different_nodes_one_succeeds(world):
    for name in ("one", "two", "three"):
        claims = (
            world.claim("acme", f"default/{name}", at=1),
            world.claim("zenith", f"alias/{name}", at=2),
            world.claim("root", f"default/{name}", at=3),
        )
        assert sorted(await asyncio.gather(*claims)) == [False, False, True]


@simulated
async def test_cold_storage_is_refused_to_all_unless_shared(world):
    assert not await world.claim("root", "default/archive")
    assert not await world.claim("acme", "default/archive")
    await world.add_stored_rule("old", "root", TO_COPY % "archive")
    (summary,) = await world.review()
    assert "cold storage" in summary

    await world.restart_with(remote_bucket_owners=parse_owners("alias/archive=root"))
    assert await world.review() == []
    assert not await world.claim("acme", "default/archive")


@simulated
async def test_a_former_cold_storage_bucket_stays_with_the_default_account(world):
    await world.review()
    await world.restart_with(storage_classes={})
    assert not await world.claim("acme", "default/archive")
    assert await world.claim("root", "default/archive")


@simulated
async def test_rules_of_an_older_release_own_their_destinations(world):
    await world.add_stored_rule(
        "paused", "zenith", (TO_COPY % "kept").replace("Enabled", "Disabled")
    )
    await world.add_stored_rule("younger", "acme", TO_COPY % "kept")
    await world.add_stored_rule("moving", "root", "alias/source", MIGRATION)
    await world.add_stored_rule("idle", "acme", TO_COPY % "only-copy")
    assert not await world.claim("root", "alias/kept")
    assert not await world.claim("acme", "default/source")

    (summary,) = await world.review()
    assert "younger" in summary and "zenith" in summary
    for name in ("idle", "younger"):
        await world.on(1, lambda o, d, name=name: o.delete_bucket(name, deadline=d))
    assert not await world.claim("zenith", "default/only-copy")
    assert await world.review() == []


async def collide(world):
    """The tenant's bucket is older and writes first, but the default account has precedence."""
    await world.add_stored_rule("theirs", "acme")
    await world.add_stored_rule("here", "root")
    await put(world, "tenant", to="theirs")
    assert await world.list_copies() == []
    await put(world, "owner")
    assert await world.list_copies() == ["owner"]
    (summary,) = await world.review()
    assert "theirs" in summary and "default/there" in summary


@simulated
async def test_a_colliding_rule_keeps_its_queue_until_the_bucket_is_shared(world):
    await collide(world)
    assert await state(world, "tenant", name="theirs") == "PENDING"
    await world.restart_with(
        remote_bucket_owners=parse_owners("alias/there=acme default/there=root")
    )
    assert await world.list_copies() == ["owner", "tenant"]
    assert await world.review() == []
    assert not await world.claim("zenith", "default/there")


@simulated
async def test_deleting_a_colliding_rule_ends_the_problem_and_sends_nothing(world):
    await collide(world)
    await world.remove_rule("theirs")
    assert await world.review() == []
    await asyncio.sleep(MAX_EVENTS_BACKOFF_S)
    assert await world.list_copies() == ["owner"]
    assert await state(world, "tenant", name="theirs") == "FAILED"
    status = world.node(1).maintenance.replication.status
    assert not status.waiting and not status.problem


@simulated
async def test_a_node_that_sends_for_the_leader_reports_a_collision_until_it_ends(world):
    await collide(world)
    guard = world.node(3).maintenance.collisions

    async def review(_objects, _deadline):
        assert guard.is_due()
        await guard.run_once()
        return [problem.code for problem in guard.list_problems()]

    with pytest.raises(CodedError):
        await world.on(3, lambda _, d: guard.admit_delivery("theirs", "default/there", deadline=d))
    assert await world.on(3, review) == ["ReplicationCollision"]
    await world.remove_rule("theirs")
    await asyncio.sleep(MAX_EVENTS_BACKOFF_S)
    assert await world.on(3, review) == [] and not guard.is_due()


@simulated
async def test_a_removed_accounts_rule_does_not_gain_the_default_accounts_destination(world):
    await collide(world)
    await world.on(1, lambda _, d: world.accounts.delete_account("acme", deadline=d))
    await asyncio.sleep(MAX_EVENTS_BACKOFF_S)
    assert await world.list_copies() == ["owner"]


@simulated
async def test_a_namesake_gets_a_removed_accounts_remote_bucket_only_from_the_operator(world):
    assert await world.claim("acme", "default/there")
    await world.on(1, lambda _, d: world.accounts.delete_account("acme", deadline=d))
    await world.create_account("acme")
    assert not await world.claim("acme", "default/there")
    await world.restart_with(remote_bucket_owners=parse_owners("default/there=acme"))
    assert await world.claim("acme", "default/there")


@simulated
async def test_the_operator_takes_a_remote_bucket_from_the_account_that_was_first(world):
    assert await world.claim("acme", "default/there")
    await world.add_stored_rule("theirs", "acme")
    await world.restart_with(remote_bucket_owners=parse_owners("default/there=root"))
    assert await world.claim("root", "default/there")
    await put(world, "tenant", to="theirs")
    assert await world.list_copies() == []
    assert len(await world.review()) == 1

    await world.restart_with(remote_bucket_owners={})
    assert not await world.claim("acme", "default/there")


@simulated
async def test_only_the_first_delivery_to_an_unclaimed_bucket_lists_other_buckets(world):
    await world.add_stored_rule("theirs", "acme")
    registry, listed = world.node(1).engine.buckets, []
    for key in "abc":
        await put(world, key, to="theirs")
        with mock.patch.object(registry, "list_page", wraps=registry.list_page) as list_page:
            assert key in await world.list_copies()
        listed.append(list_page.called)
        await asyncio.sleep(CLAIM_CACHE_S)
    assert listed == [True, False, False]


@pytest.mark.parametrize(
    "spellings",
    [
        ("https://s3.example.com", "https://S3.Example.com.:443", "http://s3.example.com:80"),
        ("http://localhost:9000", "http://127.0.0.1:9000", "https://[0:0::1]:9000"),
        ("http://10.0.0.1", "http://[::ffff:10.0.0.1]"),
        ("https://s3.amazonaws.com", "https://s3.dualstack.eu-west-1.amazonaws.com"),
    ],
)
def test_spellings_of_an_address_are_one_server(spellings):
    others = {identify_server(each) for each in ("http://localhost:9001", "https://example.com")}
    (server,) = set(map(identify_server, spellings))
    assert server not in others


@pytest.mark.parametrize("text", ["backup/photos", "photos=root", "backup/photos=", "a/b=root"])
def test_an_incomplete_owner_setting_is_refused(text):
    with pytest.raises(ValueError, match="TARGET/BUCKET=ACCOUNT"):
        parse_owners(text)
