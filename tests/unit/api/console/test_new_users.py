"""Tests the admin API's atomic creation of users, and the names and expiry of access keys."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.fakes.console_server import Console
from tests.fakes.virtual_time import run_virtual
from tests.unit.api.console.users import allow, user

USERS = "/admin/v1/users"
EVERYTHING = {"name": "eve", "policies": ["readonly"], "groups": ["staff"], "key": {"name": "CI"}}
ACTIONS = ["iam:CreateUser", "iam:AttachUserPolicy", "iam:AddUserToGroup", "iam:CreateAccessKey"]


@pytest.fixture
async def console() -> Console:
    found = Console()
    await found.signed("POST", "/admin/v1/groups", {"name": "staff"})
    return found


async def user_names(console: Console) -> list[str]:
    return [each["name"] for each in (await console.signed("GET", USERS)).json()["users"]]


async def test_the_response_describes_the_stored_user(console: Console) -> None:
    made = (await console.signed("POST", USERS, EVERYTHING)).json()
    key = made.pop("key")
    assert (made["policies"], made["groups"]) == (["readonly"], ["staff"])
    assert (made["keys"], key["name"], key["expires_s"]) == ([key["access_key"]], "CI", None)
    assert (await console.signed("GET", USERS)).json()["users"] == [made]
    await console.logged_in(key["access_key"], key["secret_key"])
    assert key["access_key"] in str(console.logged) and key["secret_key"] not in str(console.logged)


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"policies": ["readonly", "missing"]}, "NoSuchPolicy"),
        ({"groups": ["staff", "missing"]}, "NoSuchGroup"),
        ({"key": {"secret_key": "short"}}, "InvalidName"),
        ({"key": {"expires_s": 0}}, "InvalidRequest"),
        ({"key": {"expires_s": 1e18}}, "InvalidRequest"),
        ({"key": {"expires_s": "NaN"}}, "InvalidRequest"),
        ({"key": {"name": "n" * 129}}, "InvalidRequest"),
        ({"key": {"name": "two lines\n"}}, "InvalidRequest"),
    ],
)
async def test_an_invalid_part_creates_nothing(
    console: Console, change: dict[str, Any], code: str
) -> None:
    assert (await console.signed("POST", USERS, EVERYTHING | change)).json()["code"] == code
    assert await user_names(console) == []


@pytest.mark.parametrize("missing", ACTIONS)
async def test_each_part_needs_its_permission(console: Console, missing: str) -> None:
    client = await user(console, "ann", allow([each for each in ACTIONS if each != missing]))
    assert (await client.post(USERS, json=EVERYTHING)).status_code == 403
    assert await user_names(console) == ["ann"]


async def test_a_condition_limits_the_policies_of_a_new_user(console: Console) -> None:
    only_readonly = {"ArnLike": {"iam:PolicyARN": "arn:aws:iam::*:policy/readonly"}}
    attaches = allow("iam:AttachUserPolicy", Condition=only_readonly)
    client = await user(console, "ann", allow("iam:CreateUser"), attaches)
    for policies, status in ((["readonly", "admin"], 403), (["readonly"], 201)):
        answer = await client.post(USERS, json={"name": "eve", "policies": policies})
        assert answer.status_code == status


async def test_a_link_ends_with_the_key_that_signed_it(console: Console) -> None:
    expires_s = console.clock.now() + 600
    wanted = {"name": "eve", "policies": ["readwrite"], "key": {"expires_s": expires_s}}
    key = (await console.signed("POST", USERS, wanted)).json()["key"]
    client = await console.logged_in(key["access_key"], key["secret_key"])
    (await client.post("/api/buckets", json={"name": "inbox"})).raise_for_status()
    link = await client.post("/api/buckets/inbox/links", json={"key": "a", "method": "PUT"})
    assert expires_s - 2 < link.json()["expires_s"] <= expires_s


def test_a_key_and_its_session_stop_working_at_the_expiry() -> None:
    async def scenario() -> None:
        console = Console()
        expires_s = console.clock.now() + 600
        wanted = {"name": "eve", "key": {"expires_s": expires_s}}
        key = (await console.signed("POST", USERS, wanted)).json()["key"]
        client = await console.logged_in(key["access_key"], key["secret_key"])
        for wait_s, expired, status in ((590, False, 200), (20, True, 401)):
            await asyncio.sleep(wait_s)
            assert (await client.get("/api/buckets")).status_code == status
            (listed,) = (await console.signed("GET", f"{USERS}/eve/keys")).json()["keys"]
            assert (listed["expires_s"], listed["expired"]) == (expires_s, expired)
        assert (await client.post("/api/login", json=key)).status_code == 401
        assert "Expired" in (await (await console.logged_in()).get("/users/eve")).text

    run_virtual(scenario())
