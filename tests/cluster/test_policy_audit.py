"""Policies that 0.2.0 stored and misapplied get their meaning from the upgrade alone, and the audit names them."""

import json
from datetime import UTC, datetime

import pytest

from node.api.admin.routes.policy_audit import PAGE_POLICIES
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers, aws_client, until

from .release import unpack_release
from .snapshots import result_or_code

pytestmark = [pytest.mark.light, pytest.mark.timeout(300)]
HOME = "000000000000"
ANN, BOB = (f"arn:aws:iam::{HOME}:user/{name}" for name in ("ann", "bob"))
# The statements about the key "k" in each bucket. Every policy also lets Ann read "public".
BUCKETS = {
    "allowed": [("Allow", "Principal", BOB)],
    "denied": [("Allow", "Principal", "*"), ("Deny", "Principal", BOB)],
    "exempted": [("Allow", "Principal", "*"), ("Deny", "NotPrincipal", BOB)],
    "account": [("Allow", "Principal", HOME)],
    "unaffected": [("Allow", "Principal", ANN)],
}


def document(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def reading(path, effect, element, principal):
    action = {"Action": "s3:GetObject", "Resource": f"arn:aws:s3:::{path}"}
    return {"Effect": effect, element: {"AWS": principal}, **action}


def trusting(principal, **more):
    return {"Effect": "Allow", "Principal": {"AWS": principal}, "Action": "sts:AssumeRole", **more}


TRUST = document(
    trusting(ANN, Condition={"Bool": {"aws:MultiFactorAuthPresent": "true"}}), trusting(BOB)
)


@pytest.fixture
def servers():
    servers = Servers()
    yield servers
    servers.close()


def create_user(iam, name):
    iam.create_user(UserName=name)
    key = iam.create_access_key(UserName=name)["AccessKey"]
    return key["AccessKeyId"], key["SecretAccessKey"]


def list_readable(node, keys):
    get = aws_client("s3", node.url, keys).get_object
    return {name for name in BUCKETS if result_or_code(get, Bucket=name, Key="k") != "AccessDenied"}


def test_upgrade_corrects_stored_policies_and_the_audit_names_them(servers):
    node = Holdfast(servers, "data", PYTHONPATH=unpack_release("4c66aa2b"))
    iam = node.client("iam")
    ann, _, eve = (create_user(iam, name) for name in ("ann", "bob", "eve"))
    for name, statements in BUCKETS.items():
        node.s3.create_bucket(Bucket=name)
        node.s3.put_object(Bucket=name, Key="k", Body=b"private")
        listed = [reading(f"{name}/k", *each) for each in statements]
        public = reading(f"{name}/public", "Allow", "Principal", ANN)
        node.s3.put_bucket_policy(Bucket=name, Policy=document(*listed, public))
    role = iam.create_role(RoleName="admins", AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
    iam.attach_role_policy(RoleName="admins", PolicyArn="arn:aws:iam::aws:policy/readwrite")

    def assume():
        sts = aws_client("sts", node.url, ann)
        return result_or_code(sts.assume_role, RoleArn=role, RoleSessionName="ann")

    assert list_readable(node, ann) == {"allowed", "exempted", "account", "unaffected"}
    assert list_readable(node, eve) == {"denied", "account"}
    issued = assume()["Credentials"]
    session = [issued[name] for name in ("AccessKeyId", "SecretAccessKey", "SessionToken")]

    assert "0.3.0" in node.command("iam", "audit", code=1)
    node.stop()
    del node.env["PYTHONPATH"]
    node.start()
    assert list_readable(node, ann) == {"denied", "unaffected"}
    assert list_readable(node, eve) == {"denied"}
    assert assume() == "AccessDenied"

    audit = json.loads(node.command("iam", "audit", "--json"))
    assert audit["checked"] == {"buckets": 5, "roles": 1}
    assert {
        (each["resource"].rpartition(":")[2], each["number"], each["fault"], *each["principals"])
        for each in audit["statements"]
        if each["principals"] != [BOB]
    } == {
        ("allowed", 1, "allowed", ANN),
        ("denied", 2, "denied", ANN),
        ("exempted", 2, "exempted", ANN),
        ("account", 1, "allowed", ANN),
        ("account", 1, "account", HOME),
        ("role/admins", 2, "allowed", ANN),
    }
    printed = node.command("iam", "audit")
    assert role in printed and "unaffected" not in printed
    node.command("user", "remove", "bob")
    assert f"{BOB} (deleted)" in node.command("iam", "audit")

    # The manual's way to end a session that should never have been issued.
    assert list_readable(node, session)
    before = {"DateLessThan": {"aws:TokenIssueTime": datetime.now(UTC).isoformat()}}
    revoke = document({"Effect": "Deny", "Action": "*", "Resource": "*", "Condition": before})
    node.client("iam").put_role_policy(RoleName="admins", PolicyName="end", PolicyDocument=revoke)
    until("the session to end", lambda: not list_readable(node, session))


def test_audit_reads_every_page_of_another_account(servers):
    node = Holdfast(servers, "data")
    for name in ("ann", "bob"):
        create_user(node.client("iam"), name)
    owner = json.loads(node.command("account", "add", "tenant", "--json"))
    keys = owner["access_key"], owner["secret_key"]
    s3, iam = (aws_client(service, node.url, keys) for service in ("s3", "iam"))
    expected = []
    for name in (f"tenant-{number}" for number in range(PAGE_POLICIES + 1)):
        s3.create_bucket(Bucket=name)
        statements = (reading(f"{name}/*", "Allow", "Principal", each) for each in (ANN, BOB))
        s3.put_bucket_policy(Bucket=name, Policy=document(*statements))
        role = iam.create_role(RoleName=name, AssumeRolePolicyDocument=TRUST)["Role"]["Arn"]
        expected += [f"arn:aws:s3:::{name}", role] * 2
    statements = json.loads(node.command("iam", "audit", "--json"))["statements"]
    assert sorted(each["resource"] for each in statements) == sorted(expected)
