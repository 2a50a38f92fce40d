"""`holdfast replication add` and `remove` against a real MinIO and a second Holdfast, with limited keys."""

from __future__ import annotations

import io
import json
import re
import socket
import uuid
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest

from node.cli import client
from tests.cluster.dev_cluster import run_cli
from tests.cluster.snapshots import result_or_code
from tests.interop.remote_targets import (
    KEYS,
    REGION,
    NodeWithTargets,
    create_limited_target,
    make_policy,
    read_backup_actions,
    target_url,
)
from tests.servers import minio
from tests.servers.holdfast import PASSWORD, USER, Holdfast
from tests.servers.process import until
from tests.servers.proxy import FaultyProxy

TARGETS = ["holdfast", "minio"]
ACTIONS = {
    "holdfast": read_backup_actions(),
    "minio": read_backup_actions(without="not at MinIO"),
}
ENABLED = {"Status": "Enabled"}
LOCK = {"ObjectLockEnabledForBucket": True}
ENCRYPTED = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}


class World(NodeWithTargets):
    def __init__(self, servers):
        super().__init__(servers, make_policy(ACTIONS["minio"], "*"))
        self.second = Holdfast(servers, drives=1)
        self.policies = {name: make_policy(ACTIONS[name], "*") for name in TARGETS}
        self.there = {"holdfast": self.second.s3, "minio": self.minio.s3}
        self.targets["holdfast"] = create_limited_target(self.second, self.policies["holdfast"])
        closed = servers.enter_context(socket.socket())
        closed.bind(("127.0.0.1", 0))
        self.targets["dead"] = target_url(f"http://127.0.0.1:{closed.getsockname()[1]}")
        self.targets["wrong"] = target_url(self.second.url, (USER, "wrong"), "us-east-1")
        self.targets["alias"] = self.targets["minio"].replace("127.0.0.1", "localhost")
        self.start(drives=1)
        loop = FaultyProxy(servers, self.node.url, KEYS, REGION)
        self.targets["loop"] = target_url(loop.url, (USER, PASSWORD), "us-east-1")
        self.targets["own"] = self.node.target.replace("127.0.0.1", "localhost")
        self.write()
        self.node.restart()
        self.s3 = self.node.s3

    def allow(self, target, policy):
        if self.policies[target] == policy:
            return
        self.policies[target] = policy
        if target == "holdfast":
            self.second.iam.put_user_policy(
                UserName=KEYS[0], PolicyName="copies", PolicyDocument=policy
            )
        else:
            (self.servers.dir / "policy.json").write_text(policy)
            self.minio.mc("admin", "policy", "create", minio.ALIAS, "documented", "policy.json")

    def new_bucket(self, *keys, **more):
        name = uuid.uuid4().hex
        self.s3.create_bucket(Bucket=name, **more)
        for key in keys:
            self.s3.put_object(Bucket=name, Key=key, Body=key.encode())
        return name

    def add(self, *buckets, to, code=0):
        return self.node.command("replication", "add", *buckets, "--to", to, "--yes", code=code)

    def add_as(self, keys, bucket, to):
        settings = dict(zip(("HOLDFAST_ROOT_USER", "HOLDFAST_ROOT_PASSWORD"), keys, strict=True))
        settings["HOLDFAST_ENDPOINT"] = self.node.url
        return run_cli(settings, "replication", "add", bucket, "--to", to, "--yes")

    def rules(self, bucket):
        return self.s3.get_bucket_replication(Bucket=bucket)["ReplicationConfiguration"]

    def assert_untouched(self, bucket):
        assert "Status" not in self.s3.get_bucket_versioning(Bucket=bucket)
        assert result_or_code(lambda: self.rules(bucket)) == "ReplicationConfigurationNotFoundError"
        assert not any(has_bucket(s3, bucket) for s3 in self.there.values())

    def wait_for_objects(self, target, bucket, *keys):
        s3 = self.there[target]
        until(f"{keys} at {target}", lambda: list_keys(s3, bucket) == sorted(keys), 60)
        for key in keys:
            assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == key.encode()


def has_bucket(s3, bucket):
    return bucket in {each["Name"] for each in s3.list_buckets()["Buckets"]}


def list_keys(s3, bucket):
    """Returns the key of every version, delete marker and incomplete upload."""
    page = s3.list_object_versions(Bucket=bucket) | s3.list_multipart_uploads(Bucket=bucket)
    kinds = ("Versions", "DeleteMarkers", "Uploads")
    return sorted(each["Key"] for kind in kinds for each in page.get(kind, []))


def read_missing(output):
    return set(re.findall(r"s3:\w+", "".join(re.findall(r"refused: the access key .*", output))))


@pytest.fixture(scope="module")
def started(servers):
    return World(servers)


@pytest.fixture
def world(started):
    yield started
    for target in TARGETS:
        started.allow(target, make_policy(ACTIONS[target], "*"))


@pytest.mark.ci_cases("holdfast")
@pytest.mark.parametrize("target", TARGETS)
def test_the_printed_policy_suffices_to_copy_existing_objects(world, target):
    plain, locked, there = world.new_bucket("old"), world.new_bucket(**LOCK), world.there[target]
    world.s3.put_bucket_encryption(Bucket=locked, ServerSideEncryptionConfiguration=ENCRYPTED)
    world.s3.put_object(Bucket=plain, Key="kms", Body=b"kms", ServerSideEncryption="aws:kms")
    date = datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    retention = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": date}
    world.s3.put_object(Bucket=locked, Key="kept", Body=b"kept", Tagging="a=1", **retention)
    world.allow(target, make_policy(["s3:GetBucketLocation"], "*"))

    refusal = world.add(plain, locked, to=target, code=1)
    world.assert_untouched(plain)
    policy = refusal[refusal.index("{") : refusal.rindex("}") + 1]
    unused = {"s3:ReplicateObject", "s3:ReplicateDelete"} if target == "minio" else set()
    assert json.loads(policy) == json.loads(make_policy(ACTIONS[target] - unused, plain, locked))

    world.allow(target, policy)
    asked, _, done = world.add(plain, locked, to=target).partition("Not copied:")
    assert "warning" not in done
    assert asked.count("warning") == asked.count("(KMS)") == (target == "minio")
    world.s3.put_object(Bucket=plain, Key="new", Body=b"new")
    world.wait_for_objects(target, plain, "kms", "new", "old")
    world.wait_for_objects(target, locked, "kept")
    assert there.get_bucket_versioning(Bucket=plain)["Status"] == "Enabled"
    assert retention.items() <= there.head_object(Bucket=locked, Key="kept").items()
    (rule,) = there.get_bucket_encryption(Bucket=locked)["ServerSideEncryptionConfiguration"][
        "Rules"
    ]
    assert rule["ApplyServerSideEncryptionByDefault"]["SSEAlgorithm"] == "AES256"
    if target == "minio":
        assert there.get_bucket_location(Bucket=plain)["LocationConstraint"] == REGION
    world.s3.delete_object(Bucket=plain, Key="old")
    until("the delete marker", lambda: list_keys(there, plain).count("old") == 2)


@pytest.mark.parametrize("target", TARGETS)
def test_each_missing_permission_is_named_and_the_check_leaves_nothing(world, target):
    bucket, there = world.new_bucket(**LOCK), world.there[target]
    there.create_bucket(Bucket=bucket, **LOCK)
    rule = {"DefaultRetention": {"Mode": "COMPLIANCE", "Days": 1}}
    there.put_object_lock_configuration(
        Bucket=bucket, ObjectLockConfiguration={"ObjectLockEnabled": "Enabled", "Rule": rule}
    )
    cases = [
        {"PutObject"},
        {"AbortMultipartUpload", "DeleteObject"},
        {"PutObjectRetention", "PutObjectTagging"},
        {"PutObjectLegalHold"},
    ]
    if target == "holdfast":
        cases += [
            {"ReplicateObject", "PutObjectVersionTagging"},
            {"ReplicateDelete", "ListBucketVersions"},
        ]
    for case in cases:
        missing = {f"s3:{name}" for name in case}
        world.allow(target, make_policy(ACTIONS[target] - missing, "*"))
        assert read_missing(world.add(bucket, to=target, code=1)) == missing
        assert list_keys(there, bucket) == []
    assert result_or_code(lambda: world.rules(bucket)) == "ReplicationConfigurationNotFoundError"

    # A key that can only replicate suffices for a bucket that is prepared.
    needed = {
        action for action in ACTIONS[target] if not re.search("Get|Bucket$|PutBucket", action)
    }
    world.allow(target, make_policy(needed, "*"))
    warnings = set(re.findall(r"s3:\w+", world.add(bucket, to=target)))
    assert warnings >= {"s3:GetBucketVersioning", "s3:GetObject", "s3:GetObjectVersion"}
    assert list_keys(there, bucket) == [] and len(world.rules(bucket)["Rules"]) == 1


@pytest.mark.ci_cases("minio")
@pytest.mark.parametrize("target", TARGETS)
def test_repeating_it_finishes_an_interrupted_setup_and_refills_a_wiped_target(world, target):
    bucket, there, copy = world.new_bucket("a", "b"), world.there[target], uuid.uuid4().hex
    world.allow(target, make_policy(ACTIONS[target] - {"s3:PutBucketVersioning"}, "*"))
    refusal = world.add(bucket, to=f"{target}/{copy}", code=1)
    assert read_missing(refusal) == {"s3:PutBucketVersioning"} and has_bucket(there, copy)
    world.assert_untouched(bucket)
    world.allow(target, make_policy(ACTIONS[target], "*"))
    send = client.send_signed_request

    def lose_response(*request):
        response = send(*request)
        if b"dry_run" not in request[5]:
            raise client.RequestFailed("no response")
        return response

    with mock.patch.object(client, "send_signed_request", lose_response):
        world.add(bucket, to=f"{target}/{copy}", code=1)
    rules = world.rules(bucket)
    world.add(bucket, to=f"{target}/{copy}")
    world.wait_for_objects(target, copy, "a", "b")

    for one in there.list_object_versions(Bucket=copy)["Versions"]:
        there.delete_object(Bucket=copy, Key=one["Key"], VersionId=one["VersionId"])
    there.delete_bucket(Bucket=copy)
    world.add(bucket, to=f"{target}/{copy}")
    world.wait_for_objects(target, copy, "a", "b")
    assert world.rules(bucket) == rules and len(rules["Rules"]) == 1


def test_a_mistake_changes_nothing(world):
    bucket, other = world.new_bucket("k"), world.new_bucket()
    with mock.patch("sys.stdin.isatty", return_value=False):
        assert "--yes" in world.node.command("replication", "add", bucket, "--to", "minio", code=1)
    terminal = io.StringIO("n\n")
    terminal.isatty = lambda: True
    with mock.patch("sys.stdin", terminal):
        world.node.command("replication", "add", bucket, "--to", "minio", code=1)
    assert "dead, holdfast, loop, minio" in world.add(bucket, to="typo", code=1)
    assert "secret" not in world.add(bucket, to="https://key:secret@host", code=2)
    assert "TargetUnusable" in world.add(bucket, to="dead", code=1)
    assert "SignatureDoesNotMatch" in world.add(bucket, to="wrong", code=1)
    assert "InvalidBucketName" in world.add(bucket, to="minio/No_Name", code=1)
    assert "NoSuchBucket" in world.add(bucket, "absent", to="minio", code=1)
    world.add(bucket, other, to=f"minio/{bucket}", code=2)
    for itself in ("own", f"own/{other}", "loop", f"loop/{other}"):
        assert "same store" in world.add(bucket, to=itself, code=1)
    world.assert_untouched(bucket)
    world.assert_untouched(other)
    assert list_keys(world.s3, bucket) == ["k"] and list_keys(world.s3, other) == []


def test_mixing_with_other_objects_needs_merge(world):
    first, second, there = world.new_bucket(), world.new_bucket("mine"), world.minio.s3
    world.add(first, to="minio")
    assert "--merge" in world.add(second, to=f"alias/{first}", code=1)
    assert f"as minio/{first}" in world.add(first, "--merge", to="alias", code=1)
    there.create_bucket(Bucket=(used := uuid.uuid4().hex))
    there.put_object(Bucket=used, Key="theirs", Body=b"theirs")
    assert "--merge" in world.add(second, to=f"minio/{used}", code=1)
    assert "Status" not in there.get_bucket_versioning(Bucket=used)
    world.assert_untouched(second)

    world.add(second, "--merge", to=f"minio/{used}")
    assert world.rules(second)["Rules"][0]["Destination"]["Bucket"].endswith(used)
    assert there.get_object(Bucket=used, Key="theirs")["Body"].read() == b"theirs"


def test_an_existing_remote_bucket_gets_object_lock_where_that_is_possible(world):
    bucket = world.new_bucket(**LOCK)
    for there in world.there.values():
        there.create_bucket(Bucket=bucket)
    assert "Object Lock" in world.add(bucket, to="minio", code=1)
    assert "Status" not in world.minio.s3.get_bucket_versioning(Bucket=bucket)
    world.add(bucket, to="holdfast")
    found = world.second.s3.get_object_lock_configuration(Bucket=bucket)
    assert found["ObjectLockConfiguration"] == {"ObjectLockEnabled": "Enabled"}


@pytest.mark.full
def test_other_rules_and_their_role_survive_add_and_remove(world):
    bucket, iam = world.new_bucket("k"), world.node.iam
    trust = {"Effect": "Allow", "Principal": {"Service": "s3.amazonaws.com"}}
    document = json.dumps({"Statement": [{**trust, "Action": "sts:AssumeRole"}]})
    role = iam.create_role(RoleName=bucket, AssumeRolePolicyDocument=document)["Role"]["Arn"]
    iam.put_role_policy(RoleName=bucket, PolicyName="p", PolicyDocument=make_policy(["s3:*"], "*"))
    rule = {
        **ENABLED,
        "ID": f"holdfast/{bucket}",
        "Priority": 7,
        "Filter": {"Prefix": "logs & more/"},
        "DeleteMarkerReplication": {"Status": "Disabled"},
        "Destination": {"Bucket": f"arn:aws:s3:holdfast::{bucket}"},
    }
    world.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration=ENABLED)
    world.s3.put_bucket_replication(
        Bucket=bucket, ReplicationConfiguration={"Role": role, "Rules": [rule]}
    )
    for target in TARGETS:
        world.add(bucket, to=target)
    for target in TARGETS:
        world.wait_for_objects(target, bucket, "k")
    found = world.rules(bucket)
    rule["SourceSelectionCriteria"] = {"SseKmsEncryptedObjects": {"Status": "Enabled"}}
    assert found["Role"] == role and found["Rules"][0] == rule
    markers = [each["DeleteMarkerReplication"]["Status"] for each in found["Rules"]]
    assert markers == ["Disabled", "Disabled", "Enabled"]

    world.node.command("replication", "remove", bucket, "--to", "proxy", code=1)
    world.node.command("replication", "remove", bucket, "--to", "minio")
    assert world.rules(bucket) == {"Role": role, "Rules": found["Rules"][:2]}
    # Without its role, the stored configuration copies nothing, and a new one would copy everything.
    iam.delete_role_policy(RoleName=bucket, PolicyName="p")
    iam.delete_role(RoleName=bucket)
    assert role in world.add(bucket, "--merge", to="minio", code=1)
    for _ in range(2):
        world.node.command("replication", "remove", bucket)
    assert result_or_code(lambda: world.rules(bucket)) == "ReplicationConfigurationNotFoundError"
    assert [list_keys(there, bucket) for there in world.there.values()] == [["k"], ["k"]]


def test_the_caller_needs_the_permissions_of_the_s3_operations(world):
    bucket, iam = world.new_bucket(), world.node.iam
    iam.create_user(UserName=bucket)
    key = iam.create_access_key(UserName=bucket)["AccessKey"]
    needed = {"s3:PutReplicationConfiguration", "s3:PutBucketVersioning"}
    needed |= {"iam:PassRole", "iam:CreateRole", "iam:PutRolePolicy"}
    for missing in (*sorted(needed), ""):
        statement = {"Effect": "Allow", "Action": sorted(needed - {missing}), "Resource": "*"}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        iam.put_user_policy(UserName=bucket, PolicyName="p", PolicyDocument=policy)
        world.assert_untouched(bucket)
        done = world.add_as((key["AccessKeyId"], key["SecretAccessKey"]), bucket, "holdfast")
        assert done.returncode == (1 if missing else 0), (missing, done)


def test_the_remote_bucket_of_another_account_is_not_touched(world):
    bucket, there = world.new_bucket(), world.second.s3
    account = json.loads(world.node.command("account", "add", "tenant", "--json"))
    keys = account["access_key"], account["secret_key"]
    world.node.client(keys=keys).create_bucket(Bucket="rented")
    with mock.patch("sys.stdin.isatty", return_value=False):  # a preview claims nothing
        world.node.command("replication", "add", bucket, "--to", "holdfast/rented", code=1)
    assert world.add_as(keys, bucket, "holdfast").returncode == 1
    assert world.add_as(keys, "rented", "holdfast").returncode == 0
    there.delete_bucket(Bucket="rented")
    assert "AccessDenied" in world.add(bucket, "--merge", to="holdfast/rented", code=1)
    assert not has_bucket(there, "rented")
    world.assert_untouched(bucket)


@pytest.mark.full
def test_a_migrating_bucket_is_copied_anywhere_but_to_its_source(world):
    bucket = uuid.uuid4().hex
    world.minio.s3.create_bucket(Bucket=bucket)
    world.minio.s3.put_object(Bucket=bucket, Key="k", Body=b"k")
    world.node.command("migrate", "start", "minio", bucket, "--paused", "--accept")
    assert "migrated from" in world.add(bucket, "--merge", to="alias", code=1)
    assert "migrate finish" in world.add(bucket, to="holdfast")
    world.node.command("migrate", "resume", bucket)
    world.wait_for_objects("holdfast", bucket, "k")


@pytest.mark.full  # CI follows the manual in tests/cluster/test_backup.py
@pytest.mark.parametrize("target", TARGETS)
def test_a_restore_needs_only_the_documented_key(world, target):
    url, copy = world.targets[target], uuid.uuid4().hex
    old = Holdfast(world.servers, drives=1, HOLDFAST_REPLICATION_TARGETS=f"backup={url}")
    for bucket in ("photos", "invoices", copy):
        old.s3.create_bucket(Bucket=bucket)
    old.s3.put_object(Bucket="photos", Key="k", Body=b"k", Tagging="a=1")
    world.allow(target, make_policy(ACTIONS[target], copy))
    old.command("replication", "add", "photos", "--to", f"backup/{copy}", "--yes")
    world.wait_for_objects(target, copy, "k")
    (world.servers.dir / "passphrase").write_text("correct horse")
    file = f"{target}.backup", "--passphrase-file", "passphrase"
    warning = f"not replicated: {', '.join(sorted(('invoices', copy)))}\n"
    assert warning in old.command("backup", "create", *file)
    old.stop()

    new = Holdfast(world.servers, drives=1, HOLDFAST_REPLICATION_TARGETS=f"backup={url}")
    assert warning in new.command("backup", "restore", *file)
    started = new.command("migrate", "start", "backup", "--objects-only")
    assert set(re.findall(r"warning: (\w+) is not copied", started)) == {"invoices", copy}
    assert new.s3.get_object(Bucket="photos", Key="k")["Body"].read() == b"k"
    tags = new.s3.get_object_tagging(Bucket="photos", Key="k")["TagSet"]
    assert tags == [{"Key": "a", "Value": "1"}] and list_keys(new.s3, copy) == []
    new.stop()
