"""Policies that the release ebd8a24 imported from a real MinIO are found and corrected after the upgrade."""

from __future__ import annotations

import json

import pytest
from botocore.exceptions import ClientError

from tests.cluster import release
from tests.interop.minio_identities import (
    SECRET,
    Identities,
    PolicyGenerator,
    export_archive,
    policy,
    statement,
)
from tests.interop.s3_probes import ALLOWED, DENIED, PROBES, ProbeClient
from tests.servers import holdfast as ours
from tests.servers import minio as theirs

NO_DELETE = (statement("Allow", "*"), statement("Deny", "DeleteObject GetObjectTagging"))
POLICY_ARN = "arn:aws:iam::000000000000:policy/"
PUBLIC = policy(statement("Allow", "GetObject PutObject", "data/pub/*") | {"Principal": "*"})


def section(output, title):
    """Returns the lines that a command printed under a title."""
    lines = f"\n{output}".partition(f"\n{title}:\n")[2].splitlines()
    end = next((n for n, line in enumerate(lines) if not line.startswith("  ")), len(lines))
    return {line.strip() for line in lines[:end]}


def test_an_operator_finds_and_corrects_what_the_last_release_imported(servers):
    minio = theirs.Minio(servers)
    source = ProbeClient(minio.url, (theirs.USER, theirs.PASSWORD))
    found = Identities()
    for name in ("careful", "edited", "removed"):
        found.add_user(name, *NO_DELETE)
    found.add_user("operator", statement("Allow", "admin:ListUsers admin:Heal"), *NO_DELETE)
    found.users |= {"reader": ["readonly"], "writer": ["readwrite"], "locked-out": ["readwrite"]}
    found.groups["off"] = (["locked-out"], [])
    found.keys["careful-key"] = ("writer", policy(*NO_DELETE))

    def accepts(document):
        path = "PUT /minio/admin/v3/add-canned-policy?name=trial"
        return source.send(source.root, path, {}, json.dumps(document))[0].status == 200

    generator = PolicyGenerator(7, accepts)
    found.policies |= {f"random{number}": generator.policy() for number in range(15)}
    found.create(minio)
    minio.mc("admin", "group", "disable", "old", "off")
    minio.s3.put_bucket_policy(Bucket="data", Policy=json.dumps(PUBLIC))
    minio.s3.put_bucket_policy(
        Bucket="data-eu", Policy=json.dumps(PUBLIC).replace("data/", "data-eu/")
    )

    node = ours.Holdfast(servers, drives=1, PYTHONPATH=release.unpack_release("ebd8a24"))
    server = ProbeClient(node.url, (ours.USER, ours.PASSWORD))
    made = section(
        node.command("iam", "import", export_archive(minio, "then.zip"), "--partial"), "created"
    )
    node.command("bucket", "import", export_archive(minio, "buckets.zip", "bucket"), "--partial")
    mine = json.dumps(policy(statement("Allow", "GetObject")))
    node.iam.create_policy_version(
        PolicyArn=POLICY_ARN + "edited", PolicyDocument=mine, SetAsDefault=True
    )
    node.iam.detach_user_policy(UserName="removed", PolicyArn=POLICY_ARN + "removed")
    edited = json.dumps(PUBLIC).replace("data/pub", "data-eu/edited")
    node.s3.put_bucket_policy(Bucket="data-eu", Policy=edited)

    def outcomes():
        asked = [
            ("careful", "DeleteObject by version"),
            ("careful-key", "DeleteObject by version"),
            ("reader", "PutObject"),
        ]
        return [server.ask((key, SECRET), PROBES[name], "data", "pub/")[0] for key, name in asked]

    assert outcomes() == [ALLOWED] * 3
    identities, buckets = export_archive(minio, "now.zip"), servers.dir / "buckets.zip"

    # While a node of the last release could still join, nothing is stored that it would misread.
    node.restart(PYTHONPATH=None, HOLDFAST_FEATURE_LEVEL="3")
    for archive in (identities, buckets):
        assert "feature level 4" in node.command("iam", "correct", archive, code=1)
    node.restart(HOLDFAST_FEATURE_LEVEL=None)

    assert "holdfast iam correct" in node.command("iam", "import", identities, "--dry-run", code=1)
    rehearsal = node.command("iam", "correct", identities, "--dry-run")
    stored = {line for line in made if line.startswith("policy ") and " for " not in line}
    expected = stored - {"policy edited", "policy readonly as minio-readonly"}
    expected |= {"policy minio-readonly", "policy of the access key careful-key"}
    assert len(expected) > 10 and section(rehearsal, "would be replaced") == expected
    assert "'edited'" in str(section(rehearsal, "differs from the archive and was left unchanged"))
    assert "the user 'locked-out' is enabled here" in str(section(rehearsal, "to review"))
    rehearsal = node.command("iam", "correct", buckets, "--dry-run")
    assert section(rehearsal, "would be replaced") == {"policy of the bucket data"}
    assert section(rehearsal, "differs from the archive and was left unchanged") == {
        "policy of the bucket data-eu"
    }
    assert outcomes() == [ALLOWED] * 3

    assert section(node.command("iam", "correct", identities), "replaced") == expected
    node.command("iam", "correct", buckets)
    assert outcomes() == [DENIED] * 3
    assert server.ask(None, PROBES["PutObject"], "data", "pub/")[0] == ALLOWED
    assert node.client("s3", ("edited", SECRET)).get_object(Bucket="data", Key="pub/plain")
    with pytest.raises(ClientError, match="AccessDenied"):
        node.client("s3", ("edited", SECRET)).list_objects_v2(Bucket="data")
    assert node.iam.list_attached_user_policies(UserName="removed")["AttachedPolicies"] == []
    assert json.loads(node.s3.get_bucket_policy(Bucket="data-eu")["Policy"]) == json.loads(edited)
    for archive in (identities, buckets):
        assert "No policy in this archive" in node.command("iam", "correct", archive)
