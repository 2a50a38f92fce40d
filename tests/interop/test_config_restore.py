"""`holdfast config export` and `apply` between real nodes give nobody a new right, even if they stop halfway."""

from __future__ import annotations

import json
import tomllib
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

import httpx
import pytest
import tomli_w
from botocore.exceptions import ClientError

from iam.document import DIALECT, MINIO
from node.api.s3.bucket_imports import read_bucket_settings
from node.base.limits import ADMIN_PAGE
from node.cli import client
from node.cli.admin_requests import AdminApi
from node.cli.declare.apply import plan_changes
from node.cli.declare.config_file import parse_desired_state
from tests.cluster.dev_cluster import run_cli
from tests.cluster.snapshots import result_or_code
from tests.servers.holdfast import PASSWORD, ROOT_SETTINGS, USER, Holdfast
from tests.servers.process import aws_client, free_port

SECRET, ARN = "a-long-secret", "arn:aws:iam::000000000000:user/"


@pytest.fixture(scope="module")
def source(servers):
    return Holdfast(servers, drives=1)


@pytest.fixture(scope="module")
def target(servers):
    return Holdfast(servers, drives=1)


def statement(effect, bucket="*", **more):
    return {
        "Effect": effect,
        "Action": ["s3:DeleteObject"],
        "Resource": [f"arn:aws:s3:::{bucket}/*"],
        **more,
    }


def policy(*statements):
    return {"Version": "2012-10-17", "Statement": list(statements)}


def writer(name, key=None, **more):
    return {
        name: {
            "policies": ["readwrite"],
            "keys": [{"id": name, "secret": SECRET, **(key or {})}],
            **more,
        }
    }


def apply(node, tables, code=0):
    (node.servers.dir / "file.toml").write_text(tomli_w.dumps(tables))
    return node.command("config", "apply", "file.toml", code=code)


def who_can_delete(node, bucket, names):
    found = set()
    for name in names:
        try:
            node.client(keys=(name, SECRET)).delete_object(Bucket=bucket, Key="key")
            found.add(name)
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] < 500
    return found


@pytest.fixture
def apply_stepwise(target, monkeypatch, tmp_path):
    """Yields after each request."""
    monkeypatch.setenv("HOLDFAST_ROOT_USER", USER)
    monkeypatch.setenv("HOLDFAST_ROOT_PASSWORD", PASSWORD)
    target.command("status")  # waits for the console

    def run(tables):
        for change in plan_changes(
            AdminApi(target.url, None), parse_desired_state(tables), tmp_path
        ):
            change.apply()
            yield change.descriptions

    return run


def test_a_restore_keeps_every_restriction_at_every_step(source, target, apply_stepwise):
    deny = policy(statement("Deny"))
    read = policy(statement("Allow", Action=["s3:GetObject"]))
    users = {
        **writer("free"),
        **writer("expired", {"expires": datetime(2001, 1, 1, tzinfo=UTC)}),
        **writer("epoch", {"expires": datetime(1970, 1, 1, tzinfo=UTC)}),
        **writer("reader", {"policy": read}),
        **writer("inactive", {"enabled": False}),
        **writer("disabled", enabled=False),
        **writer("inline", inline_policies={"keep": deny}),
        **writer("member", groups=["staff"]),
        **writer("bounded", boundary="read"),
        **writer("tagged", tags={"kind": "guest"}),
        **writer("placed", path="/guests/"),
        **writer("named"),
        "namesake": {},
    }
    statements = (
        statement("Deny", "data", Principal={"AWS": ARN + "named"}),
        statement(
            "Deny",
            "data",
            Principal="*",
            Condition={"StringEquals": {"aws:PrincipalTag/kind": "guest"}},
        ),
        statement(
            "Deny",
            "data",
            Principal="*",
            Condition={"ArnLike": {"aws:PrincipalArn": ARN + "guests/*"}},
        ),
        statement("Allow", "data", Principal={"AWS": ARN + "namesake"}),
    )
    apply(
        source,
        {
            "policies": {"read": {DIALECT: MINIO, **read}},
            "policy_paths": {"read": "/limits/"},
            "groups": {"staff": {"inline_policies": {"keep": deny}}},
            "users": users,
            "buckets": {
                "data": {"policy": policy(*statements), "public_access": {"IgnorePublicAcls": True}}
            },
        },
    )
    source.iam.delete_user(UserName="namesake")
    apply(source, {"users": writer("namesake", policies=[])})
    assert who_can_delete(source, "data", users) == {"free"}

    backup = tomllib.loads(source.command("config", "export", "--with-keys"))
    assert backup["policies"]["read"][DIALECT] == MINIO
    for step in apply_stepwise(backup):
        assert who_can_delete(target, "data", users) <= {"free"}, step
    assert who_can_delete(target, "data", users) == {"free"}
    assert not list(apply_stepwise(backup))
    assert "replace that number" in apply(target, backup | {"account": "1" * 12}, code=2)


def test_a_restriction_that_moves_is_never_absent(target, apply_stepwise):
    def state(denied_by_bucket, denied_inline):
        statements = (
            statement("Deny", "moving", Sid="a", Principal={"AWS": ARN + denied_by_bucket}),
            statement("Allow", "moving", Sid="b", Principal={"AWS": ARN + denied_inline}),
        )
        users = writer(denied_by_bucket, inline_policies={})
        users |= writer(denied_inline, inline_policies={"keep": policy(statement("Deny"))})
        return {"users": users, "buckets": {"moving": {"policy": policy(*statements)}}}

    for tables in (state("ann", "bob"), state("bob", "ann")):
        for step in apply_stepwise(tables):
            assert not who_can_delete(target, "moving", ["ann", "bob"]), step
        stored = json.loads(target.s3.get_bucket_policy(Bucket="moving")["Policy"])
        assert stored == tables["buckets"]["moving"]["policy"]


def test_a_restriction_that_cannot_be_restored_stops_the_export(target):
    identifier = target.iam.create_user(UserName="by-id")["User"]["UserId"]
    denial = statement("Deny", Condition={"StringEquals": {"aws:userid": identifier}})
    apply(target, {"users": {"by-id": {"inline_policies": {"keep": policy(denial)}}}})
    assert identifier in target.command("config", "export", code=1)
    denial["Condition"] = {"StringEquals": {"aws:username": "by-id"}}
    apply(target, {"users": {"by-id": {"inline_policies": {"keep": policy(denial)}}}})
    assert "by-id" in tomllib.loads(target.command("config", "export"))["users"]


def test_an_older_node_gets_no_change(apply_stepwise, monkeypatch):
    monkeypatch.setattr(client, "_send_request", lambda *_: (404, b"{}"))
    with pytest.raises(client.RequestFailed, match="upgrade"):
        next(apply_stepwise({"users": writer("late")}))


def export_bucket_archive(node, bucket=""):
    settings = {"HOLDFAST_ROOT_USER": USER, "HOLDFAST_ROOT_PASSWORD": PASSWORD}
    config = replace(client.load_client_config(settings, endpoint=node.url), region="")
    status, archive = client.send_signed_request(
        config, node.url, "GET", "/minio/admin/v3/export-bucket-metadata", (("bucket", bucket),)
    )
    assert status == 200
    return archive


def test_a_bucket_archive_keeps_requester_pays(servers, target):
    apply(target, {"buckets": {"paid": {"request_payment": {"Payer": "Requester"}}}})
    (servers.dir / "buckets.zip").write_bytes(export_bucket_archive(target))
    target.s3.delete_bucket(Bucket="paid")
    target.command("bucket", "import", "buckets.zip")
    assert target.s3.get_bucket_request_payment(Bucket="paid")["Payer"] == "Requester"


@pytest.mark.parametrize("route", ["config", "archive"])
def test_a_public_policy_that_predates_its_block_is_restored(servers, source, target, route):
    bucket = f"closed-{route}"
    public = policy(statement("Allow", bucket, Principal="*"))
    block = {"BlockPublicPolicy": True, "RestrictPublicBuckets": True}
    apply(source, {"buckets": {bucket: {"policy": public}}})
    source.s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=block)
    if route == "config":
        exported = tomllib.loads(source.command("config", "export"))["buckets"][bucket]
        restore = partial(apply, target, {"buckets": {bucket: exported}})
    else:
        (servers.dir / "closed.zip").write_bytes(export_bucket_archive(source, bucket))
        restore = partial(target.command, "bucket", "import", "closed.zip")
    restore()
    assert json.loads(target.s3.get_bucket_policy(Bucket=bucket)["Policy"]) == public
    restored = target.s3.get_public_access_block(Bucket=bucket)["PublicAccessBlockConfiguration"]
    assert block.items() <= restored.items()

    # A block that the bucket already has does refuse the policy.
    target.s3.delete_bucket_policy(Bucket=bucket)
    assert "BlockPublicPolicy" in restore(code=1)


def test_each_account_exports_only_its_own_buckets(source, tmp_path):
    def run(keys, *words):
        settings = dict(zip(("HOLDFAST_ROOT_USER", "HOLDFAST_ROOT_PASSWORD"), keys, strict=True))
        done = run_cli(settings | {"HOLDFAST_ENDPOINT": source.url}, "config", *words)
        assert done.returncode == 0, done.stderr
        return done

    account = json.loads(source.command("account", "add", "east", "--json"))
    keys, file = (account["access_key"], account["secret_key"]), tmp_path / "east.toml"
    file.write_text(tomli_w.dumps({"users": writer("eastern"), "buckets": {"theirs": {}}}))
    run(keys, "apply", str(file))
    source.s3.create_bucket(Bucket="ours")
    own = tomllib.loads(run(keys, "export").stdout)
    assert ([*own["users"]], [*own["buckets"]]) == (["eastern"], ["theirs"])
    roots = run((USER, PASSWORD), "export")
    assert "theirs" in roots.stderr
    for buckets in (
        tomllib.loads(roots.stdout)["buckets"],
        read_bucket_settings(export_bucket_archive(source)),
    ):
        assert buckets.keys() & {"ours", "theirs"} == {"ours"}


def test_policies_follow_accounts_that_have_other_ids_in_the_new_store(source, target):
    def as_owner(node, account, *words):
        keys = {
            "HOLDFAST_ROOT_USER": account["access_key"],
            "HOLDFAST_ROOT_PASSWORD": account["secret_key"],
        }
        done = run_cli(keys | {"HOLDFAST_ENDPOINT": node.url}, "config", *words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def naming(account, bucket):
        principal = {
            "AWS": f"arn:aws:iam::{account['account_id']}:root",
            "CanonicalUser": account["id"],
        }
        return policy(statement("Allow", bucket, Principal=principal))

    old = json.loads(source.command("account", "create", "west", "--json"))
    shared = f"logs-{old['account_id']}"  # the id in a name must stay
    apply(source, {"buckets": {shared: {"policy": naming(old, shared)}}})
    exported = tomllib.loads(
        as_owner(source, {"access_key": USER, "secret_key": PASSWORD}, "export")
    )
    tables = {"accounts": exported["accounts"], "buckets": {shared: exported["buckets"][shared]}}
    assert "west" in apply(target, tables, code=2)
    new = json.loads(target.command("account", "create", "west", "--json"))
    apply(target, tables)
    assert json.loads(target.s3.get_bucket_policy(Bucket=shared)["Policy"]) == naming(new, shared)

    def denying(account):
        condition = {"StringEquals": {"aws:PrincipalAccount": account["account_id"]}}
        return {"guard": policy(statement("Deny", Condition=condition))}

    file = source.servers.dir / "west.toml"
    file.write_text(tomli_w.dumps({"policies": denying(old)}))
    as_owner(source, old, "apply", str(file))
    file.write_text(as_owner(source, old, "export"))
    as_owner(target, new, "apply", str(file))
    assert tomllib.loads(as_owner(target, new, "export"))["policies"] == denying(new)


def test_more_users_than_fit_into_one_request_or_page(target):
    names = [f"many-{number}" for number in range(ADMIN_PAGE + 1)]
    apply(target, {"users": {name: writer(name)[name] for name in names}})
    users = tomllib.loads(target.command("config", "export"))["users"]
    assert all(users[name]["keys"] == [{"id": name, "enabled": True}] for name in names)


def test_a_recreated_key_revives_no_session(target):
    def log_in():
        credentials = {"access_key": "reused", "secret_key": SECRET}
        cookies = httpx.post(f"{target.console}/api/login", json=credentials, timeout=60).cookies
        issued = aws_client("sts", target.url, ("reused", SECRET)).get_session_token()
        names = ("AccessKeyId", "SecretAccessKey", "SessionToken")
        s3 = aws_client("s3", target.url, [issued["Credentials"][name] for name in names])
        return lambda: (
            httpx.get(f"{target.console}/api/buckets", cookies=cookies, timeout=60).status_code
            == 200,
            result_or_code(s3.list_buckets) != "InvalidToken",
        )

    apply(target, {"users": writer("reused")})
    old_sessions_work = log_in()
    apply(target, {"users": writer("reused", {"description": "changed"})})
    assert old_sessions_work() == (True, True)
    target.command("user", "remove", "reused")
    apply(target, {"users": writer("reused")})
    assert old_sessions_work() == (False, False)
    assert log_in()() == (True, True)


def test_waiting_for_a_node_ends_with_an_error_and_follows_the_check_of_the_file(tmp_path):
    settings = ROOT_SETTINGS | {"HOLDFAST_ENDPOINT": f"http://127.0.0.1:{free_port(2)}"}
    for text, code, message in (
        ('\ufeff {"buckets": {"photos": {}}}\r\n', 1, "still does not respond after 1 s"),
        ('{"buckets": {"photos": {"cors": {"CORSRule": null}}}}', 2, "'CORSRule' has null"),
        ('{"users": {"a": {"enabled": false}, "a": {}}}', 2, "'a' is given twice"),
        ('{"buckets": ', 2, "line 1 column 13"),
    ):
        (tmp_path / "file").write_text(text)
        done = run_cli(settings, "config", "apply", str(tmp_path / "file"), "--wait-ready", "1s")
        assert done.returncode == code and message in " ".join(done.stderr.split()), done


def test_only_a_file_that_says_so_enables_a_user_or_key(target, tmp_path):
    def apply(user=None, key=None):
        keys = [{"id": "LEAKEDACCESSKEYID", "secret": SECRET, **(key or {})}]
        tables = {"users": {"leaver": {"policies": ["readonly"], "keys": keys, **(user or {})}}}
        (tmp_path / "file").write_text(tomli_w.dumps(tables))
        return target.command("config", "apply", tmp_path / "file")

    apply()
    exported = tomllib.loads(target.command("config", "export"))["users"]["leaver"]
    (tmp_path / "export").write_text(tomli_w.dumps({"users": {"leaver": exported}}))
    target.command("user", "disable", "leaver")
    target.iam.update_access_key(
        UserName="leaver", AccessKeyId="LEAKEDACCESSKEYID", Status="Inactive"
    )
    assert apply({"tags": {"a": "b"}}) == "set tags of leaver\n"
    assert apply({"enabled": True}) == "enable user leaver\n"
    assert "enable access key LEAKED" in target.command("config", "apply", tmp_path / "export")
