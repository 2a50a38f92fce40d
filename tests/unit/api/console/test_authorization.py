"""Tests the authorization of every console and admin API route.

The routes are read from the application, so a new route without an authorization check fails here.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
from fastapi.routing import APIRoute

from node.api.admin import interfaces
from tests.fakes.console_server import Console
from tests.unit.api.console.users import allow, user

ADMIN_V1 = "/admin/v1"
ALL = "arn:aws:s3:::"

# Routes for every logged-in user, which reveal only that user's own resources.
FOR_ALL = {("GET", "/"), ("GET", "/buckets"), ("GET", "/api/buckets"), ("POST", "/api/logout")}
FOR_ALL.add(("GET", "/api/permissions"))
FOR_ALL.add(("GET", "/manual/{page:path}"))
# Routes that no policy can grant. tests/unit/api/admin/test_directory_copy.py and test_backup.py cover them.
FOR_ROOT = {"POST /admin/v1/identities/export", "POST /admin/v1/identities/copy"}
FOR_ROOT |= {f"POST /admin/v1/backup/{each}" for each in ("identities", "buckets", "restore")}
FOR_ROOT.add("POST /admin/v1/nodes/invite")  # tests/cluster/test_joining.py
# test_standby_pages.py
FOR_ROOT |= {f"POST /admin/v1/standby/{each}" for each in ("invite", "follow", "promote")}
FOR_ROOT |= {"POST /admin/v1/standby/promote/plan", "PUT /admin/v1/standby/address"}
FOR_ROOT |= {"DELETE /admin/v1/standby", "GET /admin/v1/standby/unsent"}
FOR_ROOT.add("DELETE /admin/v1/standby/unsent")
# Routes that need no login.
OPEN = {("GET", "/login"), ("GET", "/static/{name:path}"), ("POST", "/api/login")}
NAMES = {
    "bucket": "photos", "name": "ann", "policy": "readwrite", "access_key": "HFKEY", "number": "1",
    "target": "old", "task": "verify", "operation": "GetObjectTagging",
    "user": "ann", "page": "ALERTS",
}  # fmt: skip
BODIES: dict[str, Any] = {
    "/heal": {"paused": True},
    "/locks/release": {"resource": "photos/a"},
    "/drives/accept": {"node": "node2:9002", "path": "/data/disk1"},
    "/drives/rebuild": {"node": "node2:9002", "path": "/data/disk1"},
    "/pools": {"parity": 2},
    "/nodes/restart": {"node": "node2:9002"},
    "/nodes/stop": {"node": "node2:9002"},
    "/nodes/replace": {"old": "node2:9002", "new": "node9:9002"},
    "/users": {"name": "eve"},
    "/users/{name}": {"enabled": False},
    "/users/{name}/keys/{access_key:path}": {"enabled": False},
    "/policies": {"name": "more", "document": {"Statement": []}},
    "/policies/check": {"document": {"Statement": []}},
    "/policies/simulate": {"name": "ann", "actions": ["s3:GetObject"]},
    "/groups": {"name": "staff"},
    "/roles": {"name": "guests", "trust": {"Statement": []}},
    "/master-keys": {"name": "k"},
    "/master-keys/rotate": {"name": "k"},
    "/master-keys/rewrap": {"name": "vault/k"},
    "/master-keys/usage": {"name": "vault/k"},
    "/accounts": {"name": "others"},
    "/migrations": {"target": "old", "bucket": "photos"},
    "/migrations/plan": {"target": "old", "bucket": "photos"},
    "/migrations/{bucket}/pause": {"paused": True},
    "/migrations/{bucket}/finish": {"force": True},
    "/replication/{bucket}/add": {"target": "old"},
    "/standby/address": {"urls": ["http://other:9000"]},
    "/standby/follow": {"token": "t"},
    "/buckets/{bucket}/quota": {"size_bytes": 1, "objects": 1},
    "/api/buckets": {"name": "photos-2"},
    "/api/buckets/{bucket}/links": {"key": "a"},
    "/api/buckets/{bucket}/copy": {"bucket": "photos", "key": "b", "move": True},
}
QUERY = {"key": "a", "resource": "photos/a", "node": "node2:9002"}


def routes(router: Any) -> Iterator[tuple[str, str]]:
    """Yields the method and path of every route, including those of nested routers."""
    for route in router.routes:
        if isinstance(route, APIRoute):
            for method in sorted(route.methods - {"HEAD"}):
                yield method, route.path
        elif inner := getattr(route, "original_router", None):
            yield from routes(inner)


def request_for(method: str, path: str) -> dict[str, Any]:
    """Returns the arguments of a valid request for a route."""
    arguments: dict[str, Any] = {
        "method": method,
        "url": path.replace(":path", "").format(**NAMES),
        "params": QUERY,
    }
    if path.endswith("{operation}"):
        arguments["params"] = {"key": "a"}
    elif path == "/api/permissions":
        arguments["params"] = {"bucket": "photos", "operation": "PutObject"}
    elif "/ldap/" in path:
        arguments["params"] = {"kind": "user", "name": "ann"}
    elif path.endswith("/zip"):
        arguments["data"] = {"chosen": json.dumps({"keys": ["a"]})}
    elif method in ("POST", "PUT", "PATCH"):
        arguments["json"] = BODIES.get(path.removeprefix(ADMIN_V1), {})
    return arguments


@pytest.fixture
async def console() -> Console:
    """A console with one user, and with one bucket and object that root owns."""
    found = Console()
    await found.identities.new_key("ann")
    root = await found.logged_in()
    assert (await root.post("/api/buckets", json={"name": "photos"})).status_code == 201
    assert (await root.put("/api/buckets/photos/object?key=a", content=b"x")).status_code == 201
    return found


# ---- every route ----------------------------------------------------------------------------------------
async def test_user_without_permissions_is_denied_on_every_route(console: Console) -> None:
    guest = await user(console, "guest")
    before = console.identities.identity().replica.snapshot
    found = set(routes(console.app))
    assert len(found) > 50 and found >= FOR_ALL | OPEN
    for method, path in sorted(found - OPEN):
        async with console.client() as anonymous:
            answer = await anonymous.request(**request_for(method, path))
            to = answer.headers.get("location", "")
            known = answer.status_code == 401 or to.startswith("/login")
            assert known, (method, path, answer.status_code)
        if (method, path) in FOR_ALL:
            continue
        answer = await guest.request(**request_for(method, path))
        assert answer.status_code == 403, (method, path, answer.text)
        assert "ann" not in answer.text.replace("/ann", "")
    assert console.identities.identity().replica.snapshot == before and not console.view.asked
    store = console.store
    assert await store.list_bucket_names(deadline=1e9) == ["photos"]
    assert (await store.head("photos", "a", deadline=1e9)).size == 1
    for path in ("/buckets", "/api/buckets"):
        answer = await guest.get(path)
        assert answer.status_code == 200 and "photos" not in answer.text


def test_console_ports_offer_no_way_to_bypass_authorization() -> None:
    """A handler that reads an object or a user without authorization fails the type check."""
    for port, members in (
        (
            interfaces.BucketAdmin,
            {
                "head_bucket",
                "list_bucket_page",
                "list_bucket_names",
                "count_buckets",
                "get_total_usage",
                "get_usage",
                "configure_bucket",
                "require_feature_level",  # reads no bucket, object or user
                "restore_bucket",
                "remote_owners",
            },
        ),
        (
            interfaces.AccountsAndMasterKeys,
            {"account_records", "iter_accounts_after", "master_keys"},
        ),
        (
            interfaces.AccountAndKeyAdmin,
            {"create_account", "delete_account", "create_master_key", "rotate_master_key"}
            | {"export_identities", "copy_identities"},  # their actions are in ROOT_ACTIONS
        ),
    ):
        assert {name for name in vars(port) if not name.startswith("_")} == members


# ---- IAM permissions apply to the admin API -------------------------------------------------------------
@pytest.mark.parametrize(
    "statements",
    [
        [{"Effect": "Allow", "NotAction": ["iam:*", "organizations:*"], "Resource": "*"}],
        [allow("*"), {"Effect": "Deny", "Action": ["iam:*", "organizations:*"], "Resource": "*"}],
        [allow(["admin:*", "s3:*"]), {"Effect": "Deny", "Action": "*", "NotResource": ALL + "*"}],
    ],
)  # fmt: skip
async def test_user_without_iam_permissions_cannot_escalate(
    console: Console, statements: list[dict[str, Any]]
) -> None:
    client = await user(console, "power", *statements)
    before = console.identities.identity().replica.snapshot
    for method, path, body in (
        ("PUT", "/users/power/policies/AdministratorAccess", None),
        ("DELETE", "/users/power/policies/for-power", None),
        ("POST", "/users/ann/keys", {}),
        ("POST", "/policies", {"name": "for-power", "document": {"Statement": [allow("*")]}}),
        ("POST", "/users", {"name": "eve"}),
        ("PATCH", "/users/ann", {"enabled": False}),
        ("POST", "/accounts", {"name": "mine"}),
        ("GET", "/users", None),
    ):
        answer = await client.request(method, ADMIN_V1 + path, json=body)
        assert answer.status_code == 403, (method, path, answer.text)
    assert (await client.get("/users")).status_code == 403
    assert console.identities.identity().replica.snapshot == before


async def test_permission_on_one_user_applies_only_to_that_user(console: Console) -> None:
    """Resources and conditions are evaluated as in the IAM API."""
    mine = "arn:aws:iam::000000000000:user/ann"
    only = {"ArnEquals": {"iam:PolicyARN": "arn:aws:iam::aws:policy/readonly"}}
    client = await user(
        console,
        "helper",
        allow("iam:CreateAccessKey", mine),
        allow("iam:AttachUserPolicy", mine, Condition=only),
    )
    for path, expected in (
        ("/users/ann/keys", 201),
        ("/users/helper/keys", 403),
    ):
        assert (await client.post(ADMIN_V1 + path, json={})).status_code == expected
    for path, expected in (
        ("/users/ann/policies/readonly", 204),
        ("/users/ann/policies/AmazonS3ReadOnlyAccess", 204),  # an alias of readonly
        ("/users/ann/policies/readwrite", 403),
        ("/users/helper/policies/readonly", 403),
    ):
        assert (await client.put(ADMIN_V1 + path)).status_code == expected, path


async def test_admin_action_names_grant_iam_actions(console: Console) -> None:
    client = await user(console, "clerk", allow(["admin:CreateUser", "admin:ListUsers"]))
    assert (await client.post(ADMIN_V1 + "/users", json={"name": "bob"})).status_code == 201
    users = (await client.get(ADMIN_V1 + "/users")).json()["users"]
    assert {each["name"]: each["policies"] for each in users} == {
        "ann": [], "bob": [], "clerk": ["for-clerk"],
    }  # fmt: skip
    assert (await client.delete(ADMIN_V1 + "/users/bob")).status_code == 403


async def test_policy_documents_require_read_permission(console: Console) -> None:
    client = await user(console, "clerk", allow(["iam:ListUsers", "iam:ListPolicies"]))
    page = await client.get("/policies")
    assert page.status_code == 200 and "for-clerk" in page.text
    text = (await client.get("/policies/edit?name=for-clerk")).text
    assert "permission to view this policy" in text and "iam:ListUsers" not in text
    page = await client.get("/users")
    listed = (await client.get(ADMIN_V1 + "/policies")).json()["policies"]
    assert {each["document"] for each in listed} == {None}
    users = (await client.get(ADMIN_V1 + "/users")).json()["users"]
    assert {(each["policies"], each["keys"]) for each in users} == {(None, None)}
    assert {each["inline_policies"] for each in users} == {None}
    for hidden in ("permission to view this.", "list managed policies", "list inline policies"):
        assert page.text.count(hidden) == len(users)
    reader = await user(console, "reader", allow("iam:ListUsers"))
    assert (await reader.get("/policies")).status_code == 403


async def test_account_owner_sees_only_users_of_their_account(console: Console) -> None:
    changes, deadline = console.identities.identity().directory_writer, console.identities.by(5)
    key = (await changes.create_account("others", deadline=deadline)).access_keys[0]
    owner, root = await console.logged_in(key.id, key.secret), await console.logged_in()
    assert (await owner.post(ADMIN_V1 + "/users", json={"name": "sam"})).status_code == 201
    for client, seen, hidden in ((owner, "sam", "ann"), (root, "ann", "sam")):
        users = (await client.get(ADMIN_V1 + "/users")).json()["users"]
        assert [each["name"] for each in users] == [seen]
        assert hidden not in (await client.get("/users")).text
    assert (await owner.delete(ADMIN_V1 + "/users/ann")).status_code == 404
    assert (await owner.get("/cluster")).status_code == 403


# ---- the action that each route authorizes --------------------------------------------------------------
IAM = "arn:aws:iam::000000000000:"
ANY_LDAP_USER = IAM + "group/ldap-user-*"
ANN, MORE = "arn:aws:iam::000000000000:user/ann", "arn:aws:iam::000000000000:policy/more"
OWN, PHOTOS = "arn:aws:iam::aws:policy/readwrite", "arn:aws:s3:::photos"
ACTIONS = {
    "GET /admin/v1/users": ("iam:ListUsers", "*"),
    "POST /admin/v1/users": ("iam:CreateUser", "arn:aws:iam::000000000000:user/eve"),
    "PATCH /admin/v1/users/{name}": ("iam:SetUserEnabled", ANN),
    "PUT /admin/v1/users/{name}/policies/{policy}": ("iam:AttachUserPolicy", ANN),
    "DELETE /admin/v1/users/{name}/policies/{policy}": ("iam:DetachUserPolicy", ANN),
    "GET /admin/v1/users/{name}/keys": ("iam:ListAccessKeys", ANN),
    "POST /admin/v1/users/{name}/keys": ("iam:CreateAccessKey", ANN),
    "PATCH /admin/v1/users/{name}/keys/{access_key:path}": ("iam:UpdateAccessKey", ANN),
    "DELETE /admin/v1/users/{name}/keys/{access_key:path}": ("iam:DeleteAccessKey", ANN),
    "DELETE /admin/v1/users/{name}": ("iam:DeleteUser", ANN),
    "GET /admin/v1/keys": ("iam:ListUsers", "*"),
    "DELETE /admin/v1/keys/{access_key:path}": ("iam:GetAccessKeyLastUsed", "*"),
    "POST /admin/v1/buckets/{bucket}/keys": ("iam:CreateUser", IAM + "user/bucket-keys/photos-key"),
    "GET /admin/v1/policies": ("iam:ListPolicies", "*"),
    "POST /admin/v1/policies": ("iam:CreatePolicy", MORE),
    "DELETE /admin/v1/policies/{name}": (
        "iam:DeletePolicy",
        "arn:aws:iam::000000000000:policy/ann",
    ),
    "GET /admin/v1/policies/words": ("iam:ListPolicies", "*"),
    "POST /admin/v1/policies/check": ("iam:ListPolicies", "*"),
    "POST /admin/v1/policies/simulate": ("iam:SimulatePrincipalPolicy", ANN),
    "GET /admin/v1/groups": ("iam:ListGroups", "*"),
    "POST /admin/v1/groups": ("iam:CreateGroup", IAM + "group/staff"),
    "DELETE /admin/v1/groups/{name}": ("iam:DeleteGroup", IAM + "group/ann"),
    "PUT /admin/v1/groups/{name}/members/{user}": ("iam:AddUserToGroup", IAM + "group/ann"),
    "DELETE /admin/v1/groups/{name}/members/{user}": (
        "iam:RemoveUserFromGroup",
        IAM + "group/ann",
    ),
    "PUT /admin/v1/groups/{name}/policies/{policy}": ("iam:AttachGroupPolicy", IAM + "group/ann"),
    "DELETE /admin/v1/groups/{name}/policies/{policy}": (
        "iam:DetachGroupPolicy",
        IAM + "group/ann",
    ),
    "GET /admin/v1/roles": ("iam:ListRoles", "*"),
    "POST /admin/v1/roles": ("iam:CreateRole", IAM + "role/guests"),
    "DELETE /admin/v1/roles/{name}": ("iam:DeleteRole", IAM + "role/ann"),
    "PUT /admin/v1/roles/{name}/policies/{policy}": ("iam:AttachRolePolicy", IAM + "role/ann"),
    "DELETE /admin/v1/roles/{name}/policies/{policy}": ("iam:DetachRolePolicy", IAM + "role/ann"),
    "GET /admin/v1/accounts": ("organizations:ListAccounts", "*"),
    "POST /admin/v1/accounts": ("organizations:CreateAccount", "*"),
    "DELETE /admin/v1/accounts/{name}": ("organizations:CloseAccount", "*"),
    "GET /admin/v1/master-keys": ("kms:ListKeys", "*"),
    "POST /admin/v1/master-keys": ("kms:CreateKey", "*"),
    "GET /admin/v1/master-keys/vault": ("kms:ListKeys", "*"),
    "POST /admin/v1/master-keys/usage": ("kms:DescribeKey", "*"),
    "POST /admin/v1/master-keys/rewrap": ("kms:ReEncryptFrom", "*"),
    "POST /admin/v1/master-keys/rotate": ("kms:RotateKeyOnDemand", "*"),
    "POST /admin/v1/identities/import": ("iam:ListUsers", "*"),
    "POST /admin/v1/identities/correct": ("iam:ListUsers", "*"),
    "GET /admin/v1/identities/declarations": ("iam:ListUsers", "*"),
    "POST /admin/v1/identities/apply": ("iam:ListUsers", "*"),
    "GET /keys": ("iam:ListAccessKeys", IAM + "user/boss"),
    "GET /users": ("iam:ListUsers", "*"),
    "GET /users/{name}": ("iam:GetUser", ANN),
    "GET /groups": ("iam:ListGroups", "*"),
    "GET /groups/{name}": ("iam:GetGroup", IAM + "group/ann"),
    "GET /roles": ("iam:ListRoles", "*"),
    "GET /roles/{name}": ("iam:GetRole", IAM + "role/ann"),
    "GET /admin/v1/ldap/policies": ("iam:ListAttachedGroupPolicies", ANY_LDAP_USER),
    "PUT /admin/v1/ldap/policies/{policy}": ("iam:AttachGroupPolicy", ANY_LDAP_USER),
    "DELETE /admin/v1/ldap/policies/{policy}": ("iam:DetachGroupPolicy", ANY_LDAP_USER),
    "GET /policies": ("iam:ListPolicies", "*"),
    "GET /policies/edit": ("iam:ListPolicies", "*"),
    "GET /accounts": ("organizations:ListAccounts", "*"),
    "GET /": ("admin:GetCluster", "*"),
    "GET /buckets": ("s3:ListAllMyBuckets", "arn:aws:s3:::*"),
    "GET /api/buckets": ("s3:ListAllMyBuckets", "arn:aws:s3:::*"),
    "POST /api/buckets": ("s3:CreateBucket", "arn:aws:s3:::photos-2"),
    "GET /buckets/{bucket}": ("s3:ListBucket", PHOTOS),
    "GET /buckets/{bucket}/summary": ("s3:ListBucket", PHOTOS),
    "GET /buckets/{bucket}/settings": ("s3:ListBucket", PHOTOS),
    "GET /api/buckets/{bucket}": ("s3:ListBucket", PHOTOS),
    "POST /api/buckets/{bucket}/check-master-key": ("s3:PutEncryptionConfiguration", PHOTOS),
    "GET /api/permissions": ("s3:PutObject", PHOTOS + "/any-name"),
    "GET /api/buckets/{bucket}/public-url": ("s3:GetObject", PHOTOS + "/a"),
    "POST /api/buckets/{bucket}/copy": ("s3:GetObject", PHOTOS + "/a"),
    "POST /api/buckets/{bucket}/rewrite": ("s3:GetObject", PHOTOS + "/a"),
    "GET /api/buckets/{bucket}/objects": ("s3:ListBucket", PHOTOS),
    "GET /api/buckets/{bucket}/object": ("s3:GetObject", PHOTOS + "/a"),
    "PUT /api/buckets/{bucket}/object": ("s3:PutObject", PHOTOS + "/a"),
    "DELETE /api/buckets/{bucket}/object": ("s3:DeleteObject", PHOTOS + "/a"),
    "POST /api/buckets/{bucket}/links": ("s3:GetObject", PHOTOS + "/a"),
    "POST /api/buckets/{bucket}/zip": ("s3:GetObject", PHOTOS + "/a"),
    "POST /api/buckets/{bucket}/operations/{operation}": ("s3:GetObjectTagging", PHOTOS + "/a"),
    "POST /admin/v1/replication/{bucket}/add": ("s3:PutReplicationConfiguration", PHOTOS),
    "POST /admin/v1/replication/{bucket}/remove": ("s3:PutReplicationConfiguration", PHOTOS),
    "DELETE /api/buckets/{bucket}": ("s3:DeleteBucket", PHOTOS),
}


async def test_each_route_authorizes_its_own_action(
    console: Console, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Routes that are not in the table concern the cluster and require an `admin:` action."""
    client = await user(console, "boss", allow("*"))
    identity, decisions = console.identities.identity(), list[tuple[str, str]]()
    decide = identity.evaluate_policies

    def watched(caller: Any, action: str, resource: str, *rest: Any, **more: Any) -> Any:
        decisions.append((action, resource))
        return decide(caller, action, resource, *rest, **more)

    monkeypatch.setattr(identity, "evaluate_policies", watched)
    found = {f"{method} {path}": (method, path) for method, path in routes(console.app)}
    assert ACTIONS.keys() <= found.keys()
    silent = {f"{method} {path}" for method, path in OPEN} | {"POST /api/logout"}
    silent.add("GET /manual/{page:path}")  # needs only a login
    for name in (*ACTIONS, *sorted(found.keys() - ACTIONS.keys() - silent - FOR_ROOT)):
        decisions.clear()
        answer = await client.request(**request_for(*found[name]))
        assert answer.status_code < 500 and answer.status_code != 403, (name, answer.text)
        action, resource = decisions[0]
        resource = re.sub(r"(?<=-key)-[0-9a-f]{8}$", "", resource)  # the random part of a name
        if name in ACTIONS:
            assert (action, resource) == ACTIONS[name], name
        else:
            assert action.startswith("admin:") and resource == "*", name


async def test_a_denied_repair_pause_also_holds_for_the_jobs_route(console: Console) -> None:
    denial = {"Effect": "Deny", "Action": "admin:PauseRepair", "Resource": "*"}
    operator = await user(console, "operator", allow("admin:*"), denial)
    for job, status in (("rebuild", 403), ("REPAIR", 403), ("scrub", 200)):
        answer = await operator.post(f"{ADMIN_V1}/jobs/{job}", json={"paused": True})
        assert answer.status_code == status
    page = (await operator.get("/jobs")).text
    assert "Blocked: no quorum" in page and "&lt;b&gt;disk2" in page
