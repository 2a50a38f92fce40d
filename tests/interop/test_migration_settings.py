"""`holdfast migrate plan` and `start` carry over the settings of real servers, and name each loss."""

from __future__ import annotations

import json

import pytest
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

from tests.servers.garage import Garage
from tests.servers.holdfast import PASSWORD, USER, Holdfast
from tests.servers.minio import KMS_KEY, Minio
from tests.servers.process import request
from tests.servers.seaweedfs import SeaweedFS

CORS = {
    "CORSRules": [
        {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://example.com"], "MaxAgeSeconds": 60}
    ]
}


@pytest.fixture(scope="module")
def minio(servers):
    server = Minio(servers)
    reads = ["s3:ListBucket", "s3:ListBucketVersions", "s3:GetObject", "s3:GetBucketVersioning"]
    statement = {"Effect": "Allow", "Action": reads, "Resource": ["arn:aws:s3:::*"]}
    (servers.dir / "reads.json").write_text(
        json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    )
    server.mc("admin", "policy", "create", "old", "reads", "reads.json")
    server.mc("admin", "user", "add", "old", "limited", "limited-secret")
    server.mc("admin", "policy", "attach", "old", "reads", "--user", "limited")
    return server


@pytest.fixture(scope="module")
def others(servers):
    return {"weed": SeaweedFS(servers), "garage": Garage(servers)}


@pytest.fixture(scope="module")
def node(servers, minio, others):
    sources = {"old": minio, **others}
    targets = " ".join(f"{name}={server.target}" for name, server in sources.items())
    limited = minio.url.replace("://", "://limited:limited-secret@")
    return Holdfast(servers, drives=1, HOLDFAST_REPLICATION_TARGETS=f"{targets} limited={limited}")


def plan(node, source, bucket, code=0):
    (found,) = json.loads(node.command("migrate", "plan", source, bucket, "--json", code=code))[
        "buckets"
    ]
    return found


def admin(node, path, document):
    sent = AWSRequest(
        "POST",
        f"{node.console}/admin/v1{path}",
        {"content-type": "application/json"},
        json.dumps(document).encode(),
    )
    S3SigV4Auth(Credentials(USER, PASSWORD), "s3", "us-east-1").add_auth(sent)
    return request("POST", sent.url, sent.data, dict(sent.headers))


def policy(bucket):
    """Everyone may read, except below private/."""
    statements = [
        {
            "Effect": effect,
            "Principal": "*",
            "Action": ["s3:GetObject"],
            "Resource": [f"arn:aws:s3:::{bucket}/{keys}"],
        }
        for effect, keys in (("Allow", "*"), ("Deny", "private/*"))
    ]
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def protection(s3, bucket):
    try:
        lock = s3.get_object_lock_configuration(Bucket=bucket)["ObjectLockConfiguration"]
    except ClientError:
        lock = {}
    return s3.get_bucket_versioning(Bucket=bucket).get("Status"), lock.get("ObjectLockEnabled")


def test_a_plain_minio_bucket_has_no_loss(minio, node):
    minio.s3.create_bucket(Bucket="plain")
    found = plan(node, "old", "plain")
    assert (found["lost"], found["carried"], found["versioned"]) == ([], [], False)


@pytest.mark.parametrize("source", ["weed", "garage"])
def test_other_servers_report_only_what_is_set(others, node, source):
    """SeaweedFS answers subresources that it does not know with the bucket's listing."""
    there, bucket = others[source].s3, f"from-{source}"
    there.create_bucket(Bucket=bucket)
    for number in range(80):
        there.put_object(
            Bucket=bucket, Key=f"{number}-{'x' * 200}/{'y' * 200}/{'z' * 200}", Body=b"1"
        )
    there.put_bucket_cors(Bucket=bucket, CORSConfiguration=CORS)
    found = plan(node, source, bucket)
    assert (found["lost"], found["carried"], found["versioned"]) == ([], ["CORS"], False)
    node.command("migrate", "start", source, bucket)
    assert node.s3.get_bucket_cors(Bucket=bucket)["CORSRules"] == CORS["CORSRules"]


def test_versioning_with_exclusions_keeps_all_versions(minio, node):
    minio.mc("mb", "old/excluded")
    minio.mc(
        "version", "enable", "old/excluded", "--excluded-prefixes", "tmp/", "--exclude-folders"
    )
    for number in range(3):
        minio.s3.put_object(Bucket="excluded", Key="a", Body=b"%d" % number)
    output = node.command("migrate", "start", "old", "excluded", "--accept-loss", "policy", code=1)
    assert "tmp/, folder objects" in output and "--accept-loss versioning-exclusions" in output
    node.command("migrate", "start", "old", "excluded", "--accept-loss", "versioning-exclusions")
    node.command("migrate", "switch", "excluded")
    assert node.s3.get_bucket_versioning(Bucket="excluded")["Status"] == "Enabled"
    assert len(node.s3.list_object_versions(Bucket="excluded")["Versions"]) == 3
    assert node.s3.get_object(Bucket="excluded", Key="a")["Body"].read() == b"2"


def test_an_unsupported_lifecycle_rule_does_not_cost_the_others(minio, node):
    minio.mc("mb", "--with-versioning", "old/rules")
    minio.mc("ilm", "rule", "add", "old/rules", "--expire-days", "30", "--prefix", "tmp/")
    minio.mc(
        "ilm", "rule", "add", "old/rules", "--expire-days", "9", "--expire-all-object-versions"
    )
    (loss,) = plan(node, "old", "rules", code=1)["losses"]
    assert loss["name"] == "lifecycle" and "ExpiredObjectAllVersions" in loss["text"]
    node.command("migrate", "start", "old", "rules", "--accept")
    (rule,) = node.s3.get_bucket_lifecycle_configuration(Bucket="rules")["Rules"]
    assert rule["Expiration"] == {"Days": 30}


def test_default_encryption_gets_a_master_key_of_the_same_name(minio, node):
    minio.mc("mb", "old/sealed")
    minio.mc("encrypt", "set", "sse-kms", KMS_KEY, "old/sealed")
    minio.s3.put_object(Bucket="sealed", Key="old", Body=b"secret")
    node.command("migrate", "start", "old", "sealed")
    node.s3.put_object(Bucket="sealed", Key="new", Body=b"secret")
    by_arn = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": f"arn:aws:kms:{KMS_KEY}"}
    node.s3.put_object(Bucket="sealed", Key="by-arn", Body=b"secret", **by_arn)
    for key in ("old", "new", "by-arn"):
        found = node.s3.get_object(Bucket="sealed", Key=key)
        assert found["Body"].read() == b"secret"
        assert found["ServerSideEncryption"] == "aws:kms" and found["SSEKMSKeyId"].endswith(KMS_KEY)


def test_a_bare_accept_does_not_cover_encryption_or_object_lock(minio, node):
    """The source's key may list and read, but may not read these two settings."""
    minio.mc("mb", "--with-lock", "old/guarded")
    refused = node.command("migrate", "start", "limited", "guarded", "--accept", code=1)
    assert "add: --accept-loss object-lock --accept-loss encryption" in refused
    wanted = {"target": "limited", "bucket": "guarded", "accept": True}
    answer = admin(node, "/migrations", wanted | {"accept_losses": ["object-lock"]})
    assert answer.status == 409 and b"by name: encryption" in answer.body
    assert admin(node, "/migrations", wanted | {"accept_losses": ["everything"]}).status == 400
    assert "guarded" not in [one["Name"] for one in node.s3.list_buckets()["Buckets"]]
    node.command(
        "migrate",
        "start",
        "limited",
        "guarded",
        "--accept",
        "--accept-loss",
        "object-lock,encryption",
    )
    assert node.s3.get_bucket_versioning(Bucket="guarded")["Status"] == "Enabled"


def test_a_bucket_policy_binds_only_anonymous_requests_as_at_minio(minio, node):
    minio.s3.create_bucket(Bucket="site")
    for key in ("open", "private/a"):
        minio.s3.put_object(Bucket="site", Key=key, Body=b"1")
    minio.s3.put_bucket_policy(Bucket="site", Policy=policy("site"))
    node.command("migrate", "start", "old", "site", "--into", "renamed")
    for server, bucket in ((minio, "site"), (node, "renamed")):
        assert request("GET", f"{server.url}/{bucket}/open").status == 200
        assert request("GET", f"{server.url}/{bucket}/private/a").status == 403
        assert server.s3.get_object(Bucket=bucket, Key="private/a")["Body"].read() == b"1"
    node.command("migrate", "verify", "renamed")


def test_bucket_import_keeps_versioning_object_lock_encryption_and_policy(servers, minio, node):
    minio.mc("mb", "old/in-plain")
    minio.mc("mb", "--with-versioning", "old/in-versioned")
    minio.mc("mb", "--with-lock", "old/in-locked")
    minio.mc("encrypt", "set", "sse-kms", KMS_KEY, "old/in-plain")
    minio.s3.put_bucket_policy(Bucket="in-plain", Policy=policy("in-plain"))
    minio.mc("admin", "cluster", "bucket", "export", "old")
    fresh = Holdfast(servers, drives=1)
    fresh.command("bucket", "import", "old-bucket-metadata.zip", "--partial")
    for bucket in ("in-plain", "in-versioned", "in-locked"):
        assert protection(fresh.s3, bucket) == protection(minio.s3, bucket), bucket
    assert protection(fresh.s3, "in-locked") == ("Enabled", "Enabled")
    written = fresh.s3.put_object(Bucket="in-plain", Key="private/a", Body=b"1")
    assert written["SSEKMSKeyId"].endswith(KMS_KEY)
    assert fresh.s3.get_object(Bucket="in-plain", Key="private/a")["Body"].read() == b"1"
    assert request("GET", f"{fresh.url}/in-plain/private/a").status == 403


@pytest.mark.parametrize("source", ["weed", "garage"])
def test_verify_and_copy_back_with_other_servers(others, node, source):
    """A server that cannot encrypt an object must not receive it."""
    there, bucket = others[source].s3, f"back-to-{source}"
    there.create_bucket(Bucket=bucket)
    if source == "weed":
        there.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ("a/1", "a/1", "a-b", "gone", "ü +%&"):
        there.put_object(Bucket=bucket, Key=key, Body=key.encode(), ContentType="text/plain")
    node.command("migrate", "start", source, bucket)
    node.command("migrate", "switch", bucket)
    versions = there.list_object_versions(Bucket=bucket)["Versions"] if source == "weed" else []
    named = [{"VersionId": one["VersionId"]} for one in versions if one["Key"] == "gone"]
    there.delete_object(Bucket=bucket, Key="gone", **(named[0] if named else {}))
    assert "1 deleted to match" in node.command("migrate", "switch", bucket)
    assert "current 3 " in node.command("migrate", "verify", bucket, "--content")
    node.s3.put_object(Bucket=bucket, Key="a-b", Body=b"a-b", ContentType="text/html")
    node.s3.put_object(Bucket=bucket, Key="sealed", Body=b"secret", ServerSideEncryption="AES256")
    output = node.command("migrate", "back", bucket, code=None)
    assert there.head_object(Bucket=bucket, Key="a-b")["ContentType"] == "text/html"
    if "sealed" in [one["Key"] for one in there.list_objects_v2(Bucket=bucket)["Contents"]]:
        assert there.head_object(Bucket=bucket, Key="sealed")["ServerSideEncryption"] == "AES256"
    else:
        assert "sealed" in output and "was not copied back" in output


def test_a_public_policy_that_predates_its_block_is_carried(servers):
    source = Holdfast(servers, drives=1)
    source.s3.create_bucket(Bucket="closed")
    source.s3.put_bucket_policy(Bucket="closed", Policy=policy("closed"))
    block = {"BlockPublicPolicy": True, "RestrictPublicBuckets": True}
    source.s3.put_public_access_block(Bucket="closed", PublicAccessBlockConfiguration=block)
    target = source.url.replace("://", f"://{USER}:{PASSWORD}@")
    found = plan(
        Holdfast(servers, drives=1, HOLDFAST_REPLICATION_TARGETS=f"old={target}"), "old", "closed"
    )
    assert found["lost"] == []
    assert {"public access block", "policy"} <= set(found["carried"])
