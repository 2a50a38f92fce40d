"""Callers whose policies are expensive to evaluate take turns, and delay neither other accounts nor a revocation."""

import asyncio

import pytest

from node.api.s3.authorization import authorizer
from node.api.s3.authorization.evaluation_pacer import EvaluationPacer
from node.base import limits
from tests.sim.open_requests import Actor, run_branches, start_as_root

pytestmark = pytest.mark.system
COST_S = 0.25


@pytest.fixture(autouse=True)
def expensive_for_anonymous_callers(monkeypatch):
    """Evaluation takes no virtual time, so its cost is planted."""
    charge = EvaluationPacer.charge

    def charge_planted_cost(pacer, parties, _, now):
        charge(pacer, parties, 0 if parties[0] else COST_S, now)

    monkeypatch.setattr(authorizer, "EXPENSIVE_S", -1)
    monkeypatch.setattr(EvaluationPacer, "charge", charge_planted_cost)


async def prepare(world):
    root = await start_as_root(world)
    await root.put_bucket_policy("data", "Allow", "s3:*")
    return root, await root.add_account("tenant"), Actor(world)


def download(actor, bucket):
    request = actor.open("get", bucket)
    request.resume.set()
    return request


async def check_turns(actors):
    _, tenant, anonymous = actors
    burst = [download(anonymous, "data") for _ in range(20)]
    await asyncio.sleep(COST_S / 2)
    other = download(tenant, "data")
    await asyncio.sleep(COST_S)
    assert other.outcome == "complete"
    assert [each.status for each in burst if each.status] == [200]
    await asyncio.sleep(limits.EVALUATION_WAIT_S)
    served = sum(each.status == 200 for each in burst)
    assert {each.status for each in burst} == {200, 503}
    assert 1 < served <= 1 + limits.EVALUATION_WAIT_S / (3 * COST_S)


async def check_revocation(actors):
    root, _, anonymous = actors
    upload = anonymous.open("put", "data")
    for step in range(100):  # ten seconds of competing requests
        if step == 1:
            await root.put_bucket_policy("data", "Deny", "s3:PutObject")
        download(anonymous, "data")
        await asyncio.sleep(0.1)
    assert upload.status == 403


def test_expensive_policies():
    run_branches(prepare, {"turns": check_turns, "revocation": check_revocation})
