"""Tests the admin API routes that copy all identities from one cluster to another."""

from __future__ import annotations

import base64
import json

import httpx
import pytest

from iam import policies, stored
from iam.model import AccessKey, Directory, User
from tests.fakes.console_server import Console
from tests.unit.api.console.users import directory_of
from tests.unit.services.identity.identity_cluster import ROOT_USER, change

EXPORT, COPY = "/admin/v1/identities/export", "/admin/v1/identities/copy"


async def export(root: httpx.AsyncClient) -> bytes:
    return base64.b64decode((await root.post(EXPORT)).json()["data"])


async def test_copy_keeps_secrets_and_can_be_repeated() -> None:
    old, new = Console(), Console()
    key = await old.identities.new_key("ann")
    old_root, new_root = await old.logged_in(), await new.logged_in()
    for root, names in ((old_root, ("both", "old")), (new_root, ("both",))):
        for name in names:
            await root.post("/admin/v1/master-keys", json={"name": name})
    own = (await directory_of(new)).master_key_index["both"]
    data = await export(old_root)
    assert all(each.versions[0] not in data for each in (await directory_of(old)).master_keys)

    assert (await new_root.post(COPY, content=data)).json()["users"] == 1
    copied = await directory_of(new)
    assert copied.users == (await directory_of(old)).users
    assert copied.master_key_index["both"] == own and copied.master_key_index["old"].versions
    await new.logged_in(*key)
    assert (await new_root.post(COPY, content=data)).status_code == 200
    assert (await directory_of(new)).version == copied.version


async def test_copy_never_replaces_identities() -> None:
    old, new = Console(), Console()
    await old.identities.new_key("ann")
    await new.identities.new_key("bob")
    data = await export(await old.logged_in())
    answer = await (await new.logged_in()).post(COPY, content=data)
    assert answer.json()["code"] == "ImportRefused"
    assert list((await directory_of(new)).user_index) == ["bob"]


ROOTS_KEY = AccessKey(id=ROOT_USER, secret="another-secret", created_s=1.0)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"", "InvalidArchive"),
        (b"PK\x03\x04", "InvalidArchive"),
        (stored.encode(Directory(account="123456789012")), "InvalidArchive"),
        (stored.encode(Directory(users=(User(name="a", policies=("x",), created_s=1.0),))), "InvalidArchive"),
        (stored.encode(Directory(users=(User(name="a", access_keys=(ROOTS_KEY,), created_s=1.0),))), "ImportRefused"),
    ],
    ids=["empty", "zip", "other account", "missing policy", "root's key"],
)  # fmt: skip
async def test_bad_exports_change_nothing(data: bytes, code: str) -> None:
    new = Console()
    answer = await (await new.logged_in()).post(COPY, content=data)
    assert answer.json()["code"] == code
    assert (await directory_of(new)).users == ()


async def test_no_policy_grants_the_routes() -> None:
    console = Console()
    key = await console.identities.new_key("boss")
    identity, deadline = console.identities.identity(), console.identities.by(5)
    everything = {"Effect": "Allow", "Action": "*", "Resource": "*"}
    text = json.dumps({"Version": "2012-10-17", "Statement": [everything]})
    await change(identity, policies.put_policy, "all", text, deadline=deadline)
    await change(identity, policies.attach, "all", user="boss", deadline=deadline)
    boss = await console.logged_in(*key)
    for path in (EXPORT, COPY):
        answer = await boss.post(path)
        assert answer.status_code == 403 and "only root" in answer.text
