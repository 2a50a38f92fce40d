"""The identity and cluster pages offer what the user may do, and users manage their own access keys."""

from __future__ import annotations

import html
import json
import re

import httpx
import msgspec
import pytest

from iam import directory as directories
from iam.bucket_keys import BucketAccess
from node.api.admin import models
from node.api.console.layout_advice import list_buttons, refer_to_buttons
from node.base.model.single_node import SINGLE_NODE
from node.base.model.standby import Role
from tests.fakes.console_server import Console, healthy_status, make_node
from tests.fakes.standby_status import make_status
from tests.unit.api.console.users import allow, directory_of, user
from tests.unit.services.identity.identity_cluster import change

USERS = "arn:aws:iam::000000000000:user/"
IDENTITY_PAGES = (
    "/users", "/users/bob", "/groups", "/groups/staff", "/roles", "/roles/guests", "/policies",
    "/policies/edit", "/policies/edit?name=for-bob", "/accounts",
)  # fmt: skip
CLUSTER_PAGES = ("/cluster", "/layout", "/alerts", "/jobs", "/migrations", "/locks")
CONTROL = re.compile(r'data-(?:api|dialog|layout)="([^"]*)"|id="(create-\w+)"')


async def list_controls(client: httpx.AsyncClient, path: str) -> set[str]:
    response = await client.get(path)
    assert response.status_code == 200, path
    text = re.sub(r"<template.*?</template>", "", response.text, flags=re.S)
    return {one or other for one, other in CONTROL.findall(text)} - {"POST /api/logout"}


async def fill(console: Console) -> httpx.AsyncClient:
    """Creates one identity of each kind, and returns root's client."""
    root = await console.logged_in()
    await user(console, "bob", allow("s3:GetObject"))
    trust = {
        "Statement": {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"}
    }
    for path, body in (
        ("groups", {"name": "staff"}),
        ("roles", {"name": "guests", "trust": trust}),
        ("accounts", {"name": "tenant"}),
    ):
        assert (await root.post(f"/admin/v1/{path}", json=body)).is_success
    assert (await root.put("/admin/v1/groups/staff/members/bob")).is_success
    return root


async def own_keys_user(console: Console, name: str) -> httpx.AsyncClient:
    """Returns the client of a user whose policy is the editor's template."""
    editor = (await (await console.logged_in()).get("/policies")).text
    (document,) = re.findall(r'<option value="([^"]*)">Manage own access keys', editor)
    return await user(console, name, *json.loads(html.unescape(document))["Statement"])


async def test_a_viewer_and_a_standby_are_offered_no_change() -> None:
    console = Console()
    root = await fill(console)
    reads = ["iam:List*", "iam:Get*", "admin:Get*", "admin:List*", "organizations:List*"]
    viewer = await user(console, "viewer", allow(reads))
    for path in (*IDENTITY_PAGES, *CLUSTER_PAGES, "/keys"):
        assert await list_controls(viewer, path) == set(), path
    for path in (*IDENTITY_PAGES, "/migrations"):
        assert await list_controls(root, path), path
    console.view.link = make_status(Role.STANDBY)
    for path in (*IDENTITY_PAGES, "/migrations"):
        assert await list_controls(root, path) == set(), path
    assert "addDrive" in await list_controls(root, "/layout")  # a standby maintains itself


async def test_controls_follow_the_resources_and_conditions_of_a_policy() -> None:
    console = Console()
    await fill(console)
    readonly = {"ArnEquals": {"iam:PolicyARN": "arn:aws:iam::aws:policy/readonly"}}
    client = await user(
        console,
        "clerk",
        allow(["iam:List*", "iam:GetUser"]),
        allow("iam:CreateUser", f"{USERS}app-*"),
        allow("iam:AttachUserPolicy", Condition=readonly),
        allow("iam:DeleteUser", f"{USERS}bob"),
    )
    (choices,) = re.findall(r'data-choices="([^"]*)"', (await client.get("/users")).text)
    assert json.loads(html.unescape(choices)) == {
        "policies": {"names": ["AmazonS3ReadOnlyAccess", "readonly"], "complete": True},
        "groups": {"names": [], "complete": True},
        "key": False,
    }
    assert "DELETE /admin/v1/users/bob" in await list_controls(client, "/users/bob")
    assert await list_controls(client, "/users/clerk") == {
        "PUT /admin/v1/users/clerk/policies/{name}"
    }
    assert 'href="/groups/staff"' not in (await client.get("/users/bob")).text


async def test_a_user_manages_only_their_own_keys() -> None:
    console = Console()
    ann, bob = await own_keys_user(console, "ann"), await user(console, "bob")
    for client, is_offered in ((ann, True), (bob, False), (await console.logged_in(), False)):
        assert ('href="/keys"' in (await client.get("/buckets")).text) == is_offered
        assert (await client.get("/keys")).is_success == is_offered
    assert (await ann.get("/")).headers["location"] == "/buckets"
    key = (await ann.post("/admin/v1/users/ann/keys")).json()["access_key"]
    path = f"/admin/v1/users/ann/keys/{key}"
    assert {"create-key", f"PATCH {path}", f"DELETE {path}"} <= await list_controls(ann, "/keys")
    assert (await ann.patch(path, json={"enabled": False})).is_success
    assert (await ann.delete(path)).is_success
    assert (await ann.post("/admin/v1/users/bob/keys")).status_code == 403
    assert (await ann.get("/users")).status_code == 403


@pytest.mark.parametrize("actions", [["s3:*"], ["s3:*", "iam:ListAccessKeys"]])
async def test_a_key_with_a_narrower_policy_cannot_create_a_wider_one(actions: list[str]) -> None:
    console = Console()
    ann = await own_keys_user(console, "ann")
    made = (await ann.post("/admin/v1/users/ann/keys")).json()
    _, key = (await directory_of(console)).key_index[made["access_key"]]
    policy = json.dumps({"Version": "2012-10-17", "Statement": [allow(actions)]})
    identities = console.identities
    await change(
        identities.identity(),
        directories.change_access_key,
        msgspec.structs.replace(key, policy=policy),
        deadline=identities.by(5),
    )
    narrow = await console.logged_in(made["access_key"], made["secret_key"])
    assert (await narrow.post("/admin/v1/users/ann/keys")).status_code == 403
    assert 'id="create-key"' not in (await narrow.get("/keys")).text


async def test_only_old_writes_are_shown_as_in_doubt() -> None:
    console = Console()
    root = await console.logged_in()
    for age_s in (0.2, 600.0):
        repair = models.RepairStatus(undecided=3, undecided_oldest_s=age_s)
        console.view.facts = healthy_status().model_copy(update={"repair": repair})
        assert ("In-doubt" in (await root.get("/cluster")).text) == (age_s > 1)


async def test_a_single_node_does_not_show_its_internal_name() -> None:
    console = Console()
    root = await console.logged_in()
    nodes = (make_node(1, name=SINGLE_NODE),)
    console.view.facts = healthy_status().model_copy(update={"node": SINGLE_NODE, "nodes": nodes})
    for path in ("/cluster", "/alerts"):
        assert SINGLE_NODE not in re.sub(r"<[^>]*>", "", (await root.get(path)).text)
    body = {"node": SINGLE_NODE, "path": "/nowhere"}
    assert (
        "this node has no" in (await root.post("/admin/v1/drives/accept", json=body)).text.lower()
    )


def test_advice_names_only_the_buttons_that_do_the_same_and_are_shown() -> None:
    text = "run `holdfast layout set 4+2 --weaker`, `holdfast drive add PATH` or `holdfast node remove a --force`"
    assert refer_to_buttons(text, list_buttons(lambda action: True)) == (
        "choose “Set erasure code 4+2”, “Add drive” or `holdfast node remove a --force`"
    )
    assert refer_to_buttons(text, list_buttons(lambda action: False)) == text


async def test_creating_a_bucket_is_offered_only_if_an_allowed_name_is_free() -> None:
    console = Console()
    statements = BucketAccess("photos", read_only=False).build_policy()["Statement"]
    app = await user(console, "app", *statements)
    assert "Create bucket" in (await app.get("/buckets")).text
    await (await console.logged_in()).post("/api/buckets", json={"name": "photos"})
    assert "Create bucket" not in (await app.get("/buckets")).text
