"""Tests that every action in node/api/iam/actions.py ends in time if all calls hang, and that key usage is durable."""

from __future__ import annotations

import asyncio
import json
from urllib.parse import urlencode

import pytest

from node.api.iam.actions import ACTIONS
from node.api.iam.types import ActionSpec
from node.base.limits import KEY_USE_STORE_INTERVAL_S
from node.runtime.guard.policy import ADMIN
from tests.sim.client import Client, Response
from tests.sim.hangs import Hang, intercept_calls
from tests.sim.world import SimulatedCluster, simulate

pytestmark = pytest.mark.system

HERE = 1
BOUND_S = ADMIN["query"].total_s
FORM = {"content-type": "application/x-www-form-urlencoded"}


def _document(action: str, **more: object) -> str:
    statement = {"Effect": "Allow", "Action": action, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


_POLICY = _document("s3:GetObject", Resource="*")
_READONLY = "arn:aws:iam::aws:policy/readonly"
# Values by parameter name. Other parameters get a short text.
_VALUES = {
    "PolicyDocument": _POLICY,
    "AssumeRolePolicyDocument": _document("sts:AssumeRole", Principal={"AWS": "*"}),
    "PolicyInputList": {"member.1": _POLICY},
    "PolicyArn": _READONLY,
    "PermissionsBoundary": _READONLY,
    "Tags": {"member.1.Key": "team", "member.1.Value": "blue"},
    "TagKeys": {"member.1": "team"},
    "ActionNames": {"member.1": "s3:GetObject"},
    "ThumbprintList": {"member.1": "ab" * 20},
    "Url": "https://issuer.example.org",
    "Status": "Inactive",
    "VersionId": "v1",
    "AuthenticationCode1": "123456",
    "AuthenticationCode2": "654321",
}


def form_of(row: ActionSpec) -> bytes:
    fields = {"Action": row.name}
    for name, required in row.parameters.items():
        if required:
            value = _VALUES.get(name, "something")
            if isinstance(value, str):
                fields[name] = value
            else:
                fields |= {f"{name}.{part}": text for part, text in value.items()}
    return urlencode(fields).encode()


async def ask(world: SimulatedCluster, row: ActionSpec) -> tuple[Response, float]:
    began = world.now
    response = await world.client.request(
        HERE, "POST", "/", headers=FORM, body=form_of(row), service=row.service
    )
    return response, world.now - began


def test_every_action_ends_in_time_when_all_calls_hang() -> None:
    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        for name in ("CreateUser", "CreateGroup", "CreateRole"):
            assert (await ask(world, ACTIONS[name]))[0].status == 200
        outside.listen(world, HERE)
        outside.hang = Hang(call=None)
        answers = await asyncio.gather(*(ask(world, row) for row in ACTIONS.values()))
        refused = 0
        for row, (response, took_s) in zip(ACTIONS.values(), answers, strict=True):
            assert took_s <= BOUND_S + 0.5, (row.name, took_s)
            assert 200 <= response.status <= 503 and response.status != 500, (row.name, response)
            if response.status == 503:
                assert "retry-after" in response.headers, row.name
                refused += 1
        assert refused > 20, "those that change something cannot"
        outside.resume()

    with intercept_calls() as outside:
        assert simulate(scenario, seed=1, drives=1).anomalies == []


def test_key_last_use_survives_power_off_of_all_nodes() -> None:
    async def post(
        world: SimulatedCluster, node: int, action: str, client: Client, **fields: str
    ) -> str:
        body = urlencode({"Action": action, **fields}).encode()
        response = await client.request(
            node, "POST", "/", headers=FORM, body=body, service=ACTIONS[action].service
        )
        assert response.status == 200, response
        return response.body.decode()

    async def scenario(world: SimulatedCluster) -> None:
        await world.start()
        await post(world, 1, "CreateUser", world.client, UserName="anna")
        made = await post(world, 1, "CreateAccessKey", world.client, UserName="anna")
        key, secret = (
            made.partition(f"<{name}>")[2].partition("<")[0]
            for name in ("AccessKeyId", "SecretAccessKey")
        )
        await post(world, 2, "GetCallerIdentity", Client(world, key, secret))
        await asyncio.sleep(
            1.2 * KEY_USE_STORE_INTERVAL_S + 5.0
        )  # the longest interval between two runs
        for number in world.boxes:
            world.power_off(number)
        for number in world.boxes:
            world.power_on(number)
        await world.until(world.all_serving, 60)
        await world.wait_healthy(60)
        reply = await post(world, 3, "GetAccessKeyLastUsed", world.client, AccessKeyId=key)
        assert "<UserName>anna</UserName>" in reply and "<LastUsedDate>2023-11-14T" in reply
        assert "<ServiceName>sts</ServiceName>" in reply

    assert simulate(scenario, seed=1, drives=1).anomalies == []
