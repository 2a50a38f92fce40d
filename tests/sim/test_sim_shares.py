"""A tenant that takes all it can of a shared limit leaves room for another, and several leave room for root."""

import asyncio
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from node.base import limits
from node.services.events import event_feed
from tests.sim.open_requests import NODE, Actor, run_branches, start_as_root, statement

pytestmark = pytest.mark.system


@pytest.fixture(autouse=True)
def few_listeners(monkeypatch):
    monkeypatch.setattr(event_feed, "MAX_LISTENERS", 32)


async def prepare(world):
    root = await start_as_root(world)
    await root.put_bucket_policy("data", "Allow", "s3:*")
    tenants = {f"tenant{n}": await root.add_account(f"tenant{n}") for n in range(4)}
    return SimpleNamespace(world=world, root=root, tenants=tenants)


async def hold(actor, kind, bucket, count):
    requests = []
    for _ in range(count):
        requests.append(actor.open(kind, bucket))
        await asyncio.sleep(0.002)
    await asyncio.sleep(0.2)
    return requests


async def assert_served(actor, kind, bucket):
    request = actor.open(kind, bucket)
    request.resume.set()
    await asyncio.sleep(0.5)
    assert request.status == 200, request.body


async def check_slots(kind, count, it, *, anonymous=False):
    (name, greedy), *others = it.tenants.items()
    if anonymous:
        name, greedy = "data", Actor(it.world)
    held = await hold(greedy, kind, name, count)
    assert held[-1].status != 200
    await assert_served(others[0][1], kind, others[0][0])
    for other, tenant in others:
        await hold(tenant, kind, other, count // 3)
    await assert_served(it.root, kind, "data")
    if kind in ("get", "put"):  # beyond its share, a request waits for its turn
        unanswered = [each for each in held if not each.status][:24]
        for each in held:
            each.resume.set()
        await asyncio.sleep(5)
        assert {each.outcome for each in unanswered} == {"complete"}


async def check_buckets(it):
    async def create_all(actor):
        for count in range(limits.MAX_BUCKETS):
            response = await actor.client.request(NODE, "PUT", f"/{actor.key.lower()}-{count}")
            if response.status != 200:
                break
        assert response.code == "TooManyBuckets"
        return count

    with patch.object(limits, "MAX_BUCKETS", 32):
        assert [await create_all(each) for each in (*it.tenants.values(), it.root)] == [
            17,
            4,
            1,
            0,
            5,
        ]


async def check_identities(it):
    greedy, other, *_ = it.tenants.values()
    large = statement("Allow", "s3:*", "arn:aws:s3:::" + "x" * 1500)
    with patch.object(limits, "IDENTITY_DIRECTORY_BYTES", 64 * limits.KIB):
        with pytest.raises(AssertionError, match="LimitExceeded"):
            for number in range(100):
                await greedy.add_user(f"user{number}", large)
        await other.add_user("ann", large)
        await it.root.add_user("ann", large)
        await greedy.iam("DeleteUserPolicy", UserName="user0", PolicyName="own")


def test_no_account_takes_all_of_a_limit():
    counts = {"watch": 33, "get": 260, "put": 24, "zip": 17}
    cases = {kind: partial(check_slots, kind, count) for kind, count in counts.items()}
    cases |= {
        f"anonymous {kind}": partial(cases[kind], anonymous=True) for kind in ("watch", "put")
    }
    cases |= {"buckets": check_buckets, "identities": check_identities}
    run_branches(prepare, cases, nodes=1, drives=4)


def test_a_single_account_keeps_the_capacity():
    async def check(kind, expected, root, *, anonymous=False):
        user = await root.add_user("ann", statement("Allow", "*"))
        await root.put_bucket_policy("data", "Allow", "s3:*")
        first = Actor(root.world) if anonymous else user
        held = [await hold(actor, kind, "data", 33) for actor in (first, root)]
        assert [sum(each.status == 200 for each in some) for some in held] == expected

    cases = {
        "watch": partial(check, "watch", [32, 0]),
        "zip": partial(check, "zip", [16, 0]),
        "anonymous": partial(check, "watch", [28, 4], anonymous=True),
        "trace": partial(check, "trace", [14, 2]),
    }
    run_branches(start_as_root, cases, nodes=1, drives=1)
