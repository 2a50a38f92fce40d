"""The real `mc admin` shows the same for Holdfast as for a real MinIO."""

from __future__ import annotations

import json
import time

import pytest

from tests.interop.minio_identities import SECRET, policy, statement
from tests.servers import minio as theirs
from tests.servers.holdfast import Holdfast
from tests.servers.process import until

DOCUMENT = policy(
    statement("Allow", "*"),
    statement("Deny", "DeleteObject"),
    {"Effect": "Allow", "Action": ["admin:ServerInfo"]},
)


@pytest.fixture(scope="module")
def both(servers):
    """Returns a function that runs `mc` against MinIO and Holdfast, with ALIAS for each, and the node."""
    minio, began = theirs.Minio(servers), time.time()
    node = Holdfast(servers, drives=1)
    aliases = {"old": minio.target, "new": node.target}

    def run(command, only=tuple(aliases)):
        return [
            theirs.mc(servers, *command.replace("ALIAS", each).split(), **aliases) for each in only
        ]

    (servers.dir / "policy.json").write_text(json.dumps(DOCUMENT))
    (servers.dir / "empty.json").write_text(json.dumps(policy()))
    (servers.dir / "none.json").write_text("{}")
    key = f"user svcacct add ALIAS ann --secret-key {SECRET} --access-key"
    expiry = time.strftime("%Y-%m-%d", time.gmtime(time.time() + 3 * 86_400))
    for command in (
        "policy create ALIAS careful policy.json",
        f"user add ALIAS ann {SECRET}",
        "policy attach ALIAS readwrite --user ann",
        f"{key} lasting",
        f"{key} limited --policy policy.json --name backup --expiry {expiry}",
        f"{key} kept --policy policy.json",
        "user svcacct edit ALIAS kept --policy empty.json",
        f"{key} freed --policy policy.json",
        "user svcacct edit ALIAS freed --policy none.json",
    ):
        run(f"admin {command}")
    run("mb ALIAS/data")
    return run, node, began


@pytest.mark.parametrize(
    "command",
    [
        "admin user svcacct info ALIAS lasting",
        "admin user svcacct info ALIAS lasting --json",
        "admin user svcacct info ALIAS limited --json",
        "admin user svcacct info ALIAS freed",
        "admin user svcacct info ALIAS kept",
        "admin user policy ALIAS ann",
        "admin policy info ALIAS readwrite",
        "admin policy info ALIAS consoleAdmin",
        "quota info ALIAS/data",
    ],
)
def test_output_matches_minio(both, command):
    there, here = both[0](command)
    assert here == there


def test_a_policy_is_read_back_as_it_was_written(both):
    there, here = map(json.loads, both[0]("admin policy info ALIAS careful"))
    assert here["Policy"] == there["Policy"] == DOCUMENT
    assert here["CreateDate"][:4] == there["CreateDate"][:4]


def test_the_uptime_counts_from_the_start_of_the_node(both):
    run, _, began = both

    def uptime():
        return json.loads(run("admin info ALIAS --json", ["new"])[0])["info"]["servers"][0].get(
            "uptime"
        )

    assert 0 < until("an uptime", uptime) <= time.time() - began


def test_older_versions_are_not_counted_as_objects(both):
    run, node, _ = both
    node.s3.create_bucket(Bucket="counted", ObjectLockEnabledForBucket=True)
    for _ in range(3):
        node.s3.put_object(Bucket="counted", Key="a", Body=b"12345")

    def totals():
        info = json.loads(run("admin info ALIAS --json", ["new"])[0])["info"]
        return info["objects"]["count"], info["versions"]["count"], info["usage"]["size"]

    until("one object in three versions", lambda: totals() == (1, 3, 15))


def test_an_export_keeps_the_meaning_of_its_policies(both, servers):
    run, node, _ = both
    run("admin cluster iam export ALIAS", ["new"])
    assert "created:" not in node.command("iam", "import", "new-iam-info.zip")
    run("admin user svcacct rm ALIAS limited", ["new"])
    run("admin cluster iam import ALIAS new-iam-info.zip", ["new"])
    node.s3.put_bucket_versioning(Bucket="data", VersioningConfiguration={"Status": "Enabled"})
    client = node.client("s3", ("limited", SECRET))
    version = client.put_object(Bucket="data", Key="a", Body=b"x")["VersionId"]
    with pytest.raises(client.exceptions.ClientError, match="AccessDenied"):
        client.delete_object(Bucket="data", Key="a", VersionId=version)
