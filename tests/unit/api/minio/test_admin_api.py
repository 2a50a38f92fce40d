"""Tests the MinIO admin API. tests/compat/test_madmin.py runs a real client against it."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import cache
from typing import Any
from unittest.mock import AsyncMock

import pytest

from node.api.admin import models
from node.api.minio import body_encryption, root_keys
from node.api.minio.body_encryption import DecryptionFailed, decrypt_body, encrypt_body
from node.api.minio.rolling_restart import RollingRestart
from node.api.minio.routes import ROUTES
from node.base.errors import CodedError, Unavailable
from tests.fakes import minio_admin_server
from tests.fakes.console_server import FakeClusterView
from tests.fakes.minio_admin_server import ROOT, MinioAdminServer, status_and_code
from tests.fakes.minio_archives import allow_policy, iam_archive, iam_export
from tests.fakes.virtual_time import LoopClock

ANN = ("ann", "ann-secret")
READ = allow_policy("s3:GetObject", resource="arn:aws:s3:::docs/*")


@pytest.fixture(scope="module", autouse=True)
def cache_derived_keys() -> Iterator[None]:
    """Key derivation is slow, and the client and the server derive the same keys."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(body_encryption, "_derive_cipher", cache(body_encryption._derive_cipher))  # noqa: SLF001
        yield


async def with_ann(world: MinioAdminServer, **wanted: str) -> None:
    body = {"secretKey": ANN[1], "status": "enabled", **wanted}
    answer = await world.ask("PUT", "add-user", body, sealed=True, accessKey=ANN[0])
    assert answer.status_code == 200, answer.text


# ---- users, groups, policies ---------------------------------------------------------------------------
async def test_user_lifecycle() -> None:
    world = MinioAdminServer()
    assert await world.request_json("GET", "list-users") == {}
    await with_ann(world, policy="consoleAdmin")
    user = (await world.ask("GET", "user-info", accessKey="ann")).json()
    assert (user["policyName"], user["status"], user["memberOf"]) == ("consoleAdmin", "enabled", [])
    # Ann is an admin.
    assert list(await world.request_json("GET", "list-users", who=ANN)) == ["ann"]
    new = ("ann", "another-secret")
    body = {"secretKey": new[1], "status": "enabled"}
    assert (
        await world.ask("PUT", "add-user", body, sealed=True, accessKey="ann")
    ).status_code == 200
    assert (
        status_and_code(await world.ask("GET", "list-users", who=ANN))[1] == "SignatureDoesNotMatch"
    )
    assert list(await world.request_json("GET", "list-users", who=new)) == ["ann"]
    answer = await world.ask("PUT", "set-user-status", accessKey="ann", status="disabled")
    assert answer.status_code == 200
    assert status_and_code(await world.ask("GET", "list-users", who=new))[1] == "InvalidAccessKeyId"
    assert (await world.ask("DELETE", "remove-user", accessKey="ann")).status_code == 200
    gone = await world.ask("GET", "user-info", accessKey="ann")
    assert status_and_code(gone) == (404, "XMinioAdminNoSuchUser")


async def test_group_lifecycle() -> None:
    world = MinioAdminServer()
    await with_ann(world)
    members = {"group": "press", "members": ["ann"], "groupStatus": "enabled", "isRemove": False}
    for _ in range(2):
        assert (await world.ask("PUT", "update-group-members", members)).status_code == 200
    assert (await world.ask("GET", "groups")).json() == ["press"]
    attached = await world.request_json(
        "POST",
        "idp/builtin/policy/attach",
        {"policies": ["readwrite"], "group": "press"},
        sealed=True,
    )
    assert attached["policiesAttached"] == ["readwrite"]
    group = (await world.ask("GET", "group", group="press")).json()
    assert (group["members"], group["policy"], group["status"]) == (["ann"], "readwrite", "enabled")
    no_members = {**members, "members": [], "isRemove": True}
    full = await world.ask("PUT", "update-group-members", no_members)
    assert status_and_code(full) == (400, "XMinioAdminGroupNotEmpty")
    off = await world.ask("PUT", "set-group-status", group="press", status="disabled")
    assert status_and_code(off) == (501, "NotImplemented")
    for body in ({**members, "isRemove": True}, no_members):
        assert (await world.ask("PUT", "update-group-members", body)).status_code == 200
    assert status_and_code(await world.ask("GET", "group", group="press")) == (
        404,
        "XMinioAdminNoSuchGroup",
    )


async def test_responses_match_what_the_terraform_provider_expects() -> None:
    """The provider recognizes a deleted resource by the message, and sends an empty policy to mean no policy."""
    world = MinioAdminServer()
    await with_ann(world)
    gone = await world.ask("GET", "group", group="press")
    assert "group does not exist" in gone.json()["Message"]
    empty = {"Version": "", "Statement": None}
    made = await world.request_json(
        "PUT", "add-service-account", {"targetUser": "ann", "policy": empty}, sealed=True
    )
    key = made["credentials"]["accessKey"]
    change = {"newStatus": "off", "newPolicy": empty}
    changed = await world.ask("POST", "update-service-account", change, sealed=True, accessKey=key)
    assert changed.status_code == 204, changed.text
    found = await world.request_json("GET", "info-service-account", accessKey=key)
    assert (found["impliedPolicy"], found["accountStatus"]) == (True, "off")


async def test_minio_policies_are_accepted_and_stored_verbatim() -> None:
    world = MinioAdminServer()
    await with_ann(world)
    text = json.dumps(READ, indent=4).encode()
    assert (await world.ask("PUT", "add-canned-policy", text, name="docs")).status_code == 200
    assert (await world.ask("GET", "info-canned-policy", name="docs")).content == text
    info = (await world.ask("GET", "info-canned-policy", name="docs", v="2")).json()
    assert (info["PolicyName"], info["Policy"]) == ("docs", READ)
    listed = (await world.ask("GET", "list-canned-policies")).json()
    assert {"docs", "consoleAdmin", "readwrite"} <= listed.keys() and "admin" not in listed
    lost = await world.ask("PUT", "add-canned-policy", allow_policy("admin:SetTier"), name="tiers")
    assert status_and_code(lost) == (400, "XMinioMalformedIAMPolicy") and "SetTier" in lost.text
    answer = await world.ask(
        "PUT",
        "set-user-or-group-policy",
        policyName="docs,readonly",
        userOrGroup="ann",
        isGroup="false",
    )
    assert answer.status_code == 200
    again = await world.ask(
        "POST", "idp/builtin/policy/attach", {"policies": ["docs"], "user": "ann"}, sealed=True
    )
    assert status_and_code(again) == (400, "XMinioAdminPolicyChangeAlreadyApplied")
    in_use = await world.ask("DELETE", "remove-canned-policy", name="docs")
    assert status_and_code(in_use) == (400, "XMinioIAMPolicyInUse")
    found = await world.request_json("GET", "idp/builtin/policy-entities", policy=["docs"])
    assert found["policyMappings"] == [{"policy": "docs", "users": ["ann"], "groups": []}]
    assert (await world.request_json("GET", "idp/builtin/policy-entities"))["userMappings"] == [
        {"user": "ann", "policies": ["docs", "readonly"], "memberOfMappings": []}
    ]
    detached = await world.request_json(
        "POST", "idp/builtin/policy/detach", {"policies": ["docs"], "user": "ann"}, sealed=True
    )
    assert detached["policiesDetached"] == ["docs"]
    assert (await world.ask("DELETE", "remove-canned-policy", name="docs")).status_code == 200
    gone = await world.ask("GET", "info-canned-policy", name="docs")
    assert status_and_code(gone) == (404, "XMinioAdminNoSuchPolicy")


# ---- access keys ---------------------------------------------------------------------------------------
async def test_service_account_lifecycle() -> None:
    world = MinioAdminServer()
    await with_ann(world, policy="consoleAdmin")
    wanted = {"policy": READ, "accessKey": "LESS", "secretKey": "less-secret", "name": "backup"}
    made = await world.request_json("PUT", "add-service-account", wanted, sealed=True, who=ANN)
    assert made["credentials"]["secretKey"] == "less-secret"
    less = ("LESS", "less-secret")
    assert status_and_code(await world.ask("GET", "list-users", who=less)) == (403, "AccessDenied")
    facts = await world.request_json("GET", "info-service-account", accessKey="LESS")
    assert (facts["parentUser"], facts["impliedPolicy"], facts["name"]) == ("ann", False, "backup")
    assert json.loads(facts["policy"]) == READ
    change = {"newPolicy": None, "newStatus": "off", "newDescription": "nightly"}
    path = "update-service-account"
    answer = await world.ask("POST", path, change, sealed=True, accessKey="LESS")
    assert (answer.status_code, answer.content) == (204, b"")
    [listed] = (await world.request_json("GET", "list-service-accounts", user="ann"))["accounts"]
    assert (listed["accountStatus"], listed["description"]) == ("off", "nightly")
    bulk = await world.request_json("GET", "list-access-keys-bulk", all="true", listType="all")
    assert [key["accessKey"] for key in bulk["ann"]["serviceAccounts"]] == ["LESS"]
    assert (
        await world.ask("DELETE", "delete-service-account", accessKey="LESS")
    ).status_code == 204
    for identifier in ("LESS", "ann"):  # ann's own key is not a service account
        gone = await world.ask("GET", "info-access-key", accessKey=identifier)
        assert status_and_code(gone) == (404, "XMinioInvalidIAMCredentials")


async def test_additional_keys_of_root_belong_to_an_administrator() -> None:
    world = MinioAdminServer()
    assert (await world.request_json("GET", "list-service-accounts"))["accounts"] == []
    made = await world.request_json("PUT", "add-service-account", {}, sealed=True)
    key = made["credentials"]["accessKey"], made["credentials"]["secretKey"]
    [listed] = (await world.request_json("GET", "list-service-accounts", user=ROOT[0]))["accounts"]
    assert (listed["accessKey"], listed["parentUser"]) == (key[0], ROOT[0])
    users = await world.request_json("GET", "list-users", who=key)
    assert users[root_keys.HOLDER]["policyName"] == "consoleAdmin"


async def test_only_root_creates_the_administrator_for_its_keys() -> None:
    world = MinioAdminServer()
    keys = allow_policy("admin:CreateServiceAccount", "admin:CreateUser")
    await world.ask("PUT", "add-canned-policy", keys, name="keys")
    await with_ann(world, policy="keys")
    for target in (ROOT[0], root_keys.HOLDER):
        body = {"targetUser": target}
        refused = await world.ask("PUT", "add-service-account", body, sealed=True, who=ANN)
        assert status_and_code(refused) == (404, "XMinioAdminNoSuchUser")
    body = {"secretKey": "x" * 9}
    await world.ask("PUT", "add-user", body, sealed=True, who=ANN, accessKey=root_keys.HOLDER)
    taken = await world.ask("PUT", "add-service-account", {}, sealed=True)
    assert status_and_code(taken) == (400, "XMinioAdminInvalidArgument")
    assert (await world.request_json("GET", "list-users"))[root_keys.HOLDER]["policyName"] == ""


# ---- the cluster ---------------------------------------------------------------------------------------
async def test_cluster_info_and_restart() -> None:
    world = MinioAdminServer()
    info = (await world.ask("GET", "info", metrics="false")).json()
    assert (info["mode"], info["backend"]["onlineDisks"], len(info["servers"])) == ("online", 16, 4)
    assert info["servers"][0]["drives"][0]["state"] == "ok"
    assert len((await world.ask("GET", "storageinfo")).json()["Disks"]) == 16
    assert (await world.ask("GET", "datausageinfo", capacity="true")).json()["bucketsCount"] == 0
    heal = (await world.ask("POST", "background-heal/status")).json()
    assert heal["offline_nodes"] == [] and len(heal["sets"]) == 1
    path, restart = "service", {"action": "restart", "type": "2"}
    dry = await world.ask("POST", path, **restart, **{"dry-run": "true"})
    assert dry.json()["dryRun"] and world.restarts.names == ()
    done = (await world.ask("POST", path, **restart)).json()
    assert [each["host"] for each in done["results"]] == list(world.restarts.names)
    assert world.restarts.names[-1] == world.view.facts.node  # the coordinator restarts last
    assert status_and_code(await world.ask("POST", path, action="stop"))[1] == "NotImplemented"


async def test_quotas_of_buckets() -> None:
    world = MinioAdminServer()
    await world.store.create_bucket("docs", "root", deadline=1e9)
    wanted = {"quota": 0, "size": 5 << 30, "rate": 0, "requests": 0, "quotatype": "hard"}
    assert (await world.ask("PUT", "set-bucket-quota", wanted, bucket="docs")).status_code == 200
    assert (await world.ask("GET", "get-bucket-quota", bucket="docs")).json()["size"] == 5 << 30
    assert status_and_code(await world.ask("GET", "get-bucket-quota", bucket="none")) == (
        404,
        "NoSuchBucket",
    )
    rate = await world.ask("PUT", "set-bucket-quota", {"rate": 5}, bucket="docs")
    assert status_and_code(rate) == (501, "NotImplemented")


async def test_identity_import_and_export() -> None:
    world = MinioAdminServer()
    done = (await world.ask("PUT", "import-iam-v2", iam_archive())).json()
    assert done["added"] == {
        "policies": ["minio-readonly", "reports"],
        "users": ["carla", "dora"],
        "serviceAccounts": ["CARLAKEY"],
        "groups": ["press"],
    }
    archive = await world.ask("GET", "export-iam")
    assert archive.headers["content-type"] == "application/octet-stream"
    other = MinioAdminServer()
    assert (await other.ask("PUT", "import-iam", archive.content)).status_code == 200
    assert (await other.request_json("GET", "list-users")).keys() == {"carla", "dora"}
    lossy = iam_export() | {"stsuser_mappings": {"custom:eva": {"policy": "readwrite"}}}
    refused = await world.ask("PUT", "import-iam", iam_archive(lossy))
    assert status_and_code(refused) == (409, "ImportRefused") and "custom:eva" in refused.text


# ---- authorization and invalid requests ----------------------------------------------------------------
READS = [
    ("GET", "info", {}),
    ("GET", "storageinfo", {}),
    ("GET", "datausageinfo", {}),
    ("POST", "background-heal/status", {}),
    ("POST", "service", {"action": "restart"}),
    ("GET", "get-bucket-quota", {"bucket": "b"}),
    ("PUT", "set-bucket-quota", {"bucket": "b"}),
    ("GET", "list-users", {}),
    ("GET", "user-info", {"accessKey": "ann"}),
    ("DELETE", "remove-user", {"accessKey": "ann"}),
    ("PUT", "set-user-status", {"accessKey": "ann", "status": "enabled"}),
    ("GET", "groups", {}),
    ("GET", "group", {"group": "g"}),
    ("PUT", "set-group-status", {"group": "g", "status": "enabled"}),
    ("GET", "list-canned-policies", {}),
    ("GET", "info-canned-policy", {"name": "readonly"}),
    ("DELETE", "remove-canned-policy", {"name": "x"}),
    ("PUT", "set-user-or-group-policy", {"userOrGroup": "ann", "policyName": "admin"}),
    ("GET", "idp/builtin/policy-entities", {}),
    ("DELETE", "delete-service-account", {"accessKey": "x"}),
    ("GET", "list-service-accounts", {"user": "ann"}),
    ("GET", "list-access-keys-bulk", {"all": "true"}),
    ("GET", "info-service-account", {"accessKey": "x"}),
    ("GET", "info-access-key", {"accessKey": "x"}),
    ("GET", "idp/ldap/policy-entities", {}),
    ("GET", "idp/ldap/policy-entities", {"user": "bob"}),
    ("GET", "idp/ldap/list-access-keys", {"userDN": "bob"}),
    ("GET", "idp/ldap/list-access-keys-bulk", {"all": "true"}),
    ("GET", "idp/ldap/list-access-keys-bulk", {"userDNs": "bob"}),
    ("GET", "export-iam", {}),
    ("GET", "export-bucket-metadata", {}),
    ("GET", "trace", {"s3": "true"}),
    ("GET", "log", {}),
]


async def test_user_without_permissions_is_denied_on_every_route() -> None:
    world = MinioAdminServer()
    await with_ann(world)
    for method, path, query in READS:
        answer = await world.ask(method, path, who=ANN, **query)
        assert status_and_code(answer) == (403, "AccessDenied"), path
    bodies: list[tuple[str, str, Any, bool, dict[str, str]]] = [
        ("PUT", "add-user", {"secretKey": "x" * 9}, True, {"accessKey": "bob"}),
        ("PUT", "add-user", {"secretKey": "x" * 9}, True, {"accessKey": "ann"}),
        ("PUT", "update-group-members", {"group": "g", "members": ["ann"]}, False, {}),
        ("PUT", "update-group-members", {"group": "g", "isRemove": True}, False, {}),
        ("PUT", "add-canned-policy", READ, False, {"name": "p"}),
        ("POST", "idp/builtin/policy/attach", {"policies": ["admin"], "user": "ann"}, True, {}),
        ("POST", "idp/builtin/policy/detach", {"policies": ["admin"], "user": "ann"}, True, {}),
        ("POST", "idp/ldap/policy/attach", {"policies": ["admin"], "user": "bob"}, True, {}),
        ("POST", "idp/ldap/policy/detach", {"policies": ["admin"], "group": "cn=g"}, True, {}),
        ("PUT", "idp/ldap/add-service-account", {"targetUser": "bob"}, True, {}),
        ("PUT", "add-service-account", {}, True, {}),
        ("POST", "update-service-account", {}, True, {"accessKey": "ann"}),
        ("PUT", "import-iam", iam_archive(), False, {}),
        ("PUT", "import-iam-v2", iam_archive(), False, {}),
    ]
    for method, path, body, sealed, query in bodies:
        answer = await world.ask(method, path, body, who=ANN, sealed=sealed, **query)
        assert status_and_code(answer) == (403, "AccessDenied"), path
    asked = {(method, path) for method, path, _ in READS} | {(b[0], b[1]) for b in bodies}
    own = (await world.ask("GET", "accountinfo", who=ANN)).json()
    assert (own["AccountName"], own["Policy"], own["Buckets"]) == ("ann", None, None)
    assert asked | {("GET", "accountinfo")} == ROUTES.keys()


async def test_invalid_request_error_names_the_problem() -> None:
    world = MinioAdminServer()
    plain = await world.ask("PUT", "add-user", {"secretKey": "x" * 9}, accessKey="bob")
    assert status_and_code(plain) == (400, "XMinioAdminInvalidArgument")
    assert "not encrypted" in plain.text
    missing = await world.ask("GET", "user-info")
    assert "accessKey is missing" in missing.text
    short = await world.ask("PUT", "add-user", {"secretKey": "x"}, sealed=True, accessKey="bob")
    assert "8 to 128" in short.text
    assert status_and_code(await world.ask("GET", "speedtest")) == (501, "NotImplemented")
    large = await world.ask("PUT", "add-canned-policy", b" " * 70_000, name="p")
    assert "must not exceed" in large.text


async def test_a_bucket_may_be_called_minio() -> None:
    """S3 clients sign with a region, and MinIO admin clients without one."""
    world = MinioAdminServer()
    dispatcher = world.s3.madmin
    assert dispatcher is not None
    path = b"/minio/admin/v3/info"

    def scope(credential: bytes) -> dict[str, Any]:
        value = b"AWS4-HMAC-SHA256 Credential=k/20260101/" + credential + b"/aws4_request, x"
        return {"raw_path": path, "headers": [(b"authorization", value)]}

    assert dispatcher.handles(scope(b"/s3"))
    assert not dispatcher.handles(scope(b"us-east-1/s3"))
    assert not dispatcher.handles({"raw_path": path, "headers": []})


@pytest.mark.parametrize(("minio_compatible", "status"), [(True, 200), (False, 404)])
async def test_a_call_signed_for_a_region_needs_minio_mode(
    minio_compatible: bool, status: int
) -> None:
    world = MinioAdminServer(minio_compatible=minio_compatible)
    assert (await world.ask("GET", "groups", region="us-east-1")).status_code == status


async def test_an_upload_is_not_an_admin_call_while_the_bucket_may_exist(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = MinioAdminServer(minio_compatible=True)
    monkeypatch.setattr(
        world.store, "get_cached_bucket", AsyncMock(side_effect=Unavailable("no quorum"))
    )
    answer = await world.ask("PUT", "add-canned-policy", READ, region="us-east-1", name="p")
    assert answer.status_code >= 400 and answer.text.startswith("<?xml")
    assert "p" not in (await world.ask("GET", "list-canned-policies")).json()


@pytest.mark.parametrize(
    ("path", "region", "rejected"),
    [
        (b"admin/v3/import-iam", b"", False),
        (b"admin/v3/import-iam", b"eu", False),
        (b"key", b"eu", True),
    ],
)
async def test_only_s3_uploads_are_rejected_early(
    path: bytes, region: bytes, rejected: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An early rejection must not await anything, and the admin API does."""
    app = MinioAdminServer(minio_compatible=True).s3
    monkeypatch.setattr(app.pipeline, "would_reject_upload", lambda _scope: True)
    value = b"AWS4-HMAC-SHA256 Credential=k/20260101/%b/s3/aws4_request, x" % region
    scope = {"raw_path": b"/minio/" + path, "headers": [(b"authorization", value)]}
    assert app.would_reject_upload(scope) is rejected


@pytest.mark.parametrize("version", ["v2", "v4"])
async def test_other_versions_get_the_status_that_makes_clients_fall_back(
    version: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(minio_admin_server, "PREFIX", f"/minio/admin/{version}/".encode())
    answer = await MinioAdminServer().ask("GET", "info")
    assert status_and_code(answer) == (426, "XMinioAdminVersionMismatch")


# ---- encryption ----------------------------------------------------------------------------------------
def test_encrypted_body_needs_its_secret_and_detects_tampering() -> None:
    head = bytes(32) + b"\x02" + bytes(8)
    for size in (0, 1, 16 * 1024, 16 * 1024 + 1, 40_000):
        data = encrypt_body("secret", head, bytes(size))
        assert decrypt_body("secret", data) == bytes(size)
        for broken in (data[:-1], data[:41], data[:20], data + b"x", b"\1" + data[1:]):
            with pytest.raises(DecryptionFailed):
                decrypt_body("secret", broken)
        with pytest.raises(DecryptionFailed):
            decrypt_body("Secret", data)


@pytest.mark.parametrize("algorithm", [0, 1])
def test_argon2_bodies_are_decrypted(algorithm: int) -> None:
    """Key derivation takes 64 MiB, so there are few cases."""
    data = encrypt_body("secret", bytes(32) + bytes([algorithm]) + bytes(8), b"users")
    assert decrypt_body("secret", data) == b"users"


# ---- restarting ----------------------------------------------------------------------------------------
class Restarting(FakeClusterView):
    """A cluster that rejects the first restart and whose nodes are briefly offline after each restart."""

    def __init__(self) -> None:
        super().__init__()
        self.refusals = 1
        self.starts = {"a": 1, "b": 1}
        self.silent = 0

    async def stop_node(
        self, node: str, *, restart: bool, force: bool, deadline: float
    ) -> models.NodeReadiness:
        assert restart and not force
        if self.refusals:
            self.refusals -= 1
            raise CodedError("NodeNeeded", "set 0 misses 1 drives for writes")
        self.asked.append(("restart", node))
        before = models.NodeReadiness(node=node, incarnation=self.starts[node], takes_writes=True)
        self.starts[node] += 1
        self.silent = 2
        return before

    async def fetch_readiness(self, node: str, *, deadline: float) -> models.NodeReadiness:
        if self.silent:
            self.silent -= 1
            raise Unavailable
        return models.NodeReadiness(node=node, incarnation=self.starts[node], takes_writes=True)


async def test_nodes_restart_one_after_another(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("node.base.limits.NODE_POLL_INTERVAL_S", 0.001)
    monkeypatch.setattr("node.base.limits.REPAIR_STATUS_DELAY_S", 0.002)
    view = Restarting()
    restarts = RollingRestart(view, view, LoopClock(), NullLog())
    with pytest.raises(CodedError, match="misses"):
        await restarts.start(("a", "b"), deadline=9.0)
    await restarts.start(("a", "b"), deadline=9.0)
    view.refusals = 1
    with pytest.raises(CodedError, match="already"):
        await restarts.start(("a", "b"), deadline=9.0)
    assert restarts.work is not None
    await restarts.work
    assert view.asked == [("restart", "a"), ("restart", "b")]


class NullLog:
    def info(self, *_: object, **__: object) -> None: ...
    def error(self, *_: object, **__: object) -> None: ...
