"""Replication to a real MinIO and to a second Holdfast, with exactly the documented permissions."""

from __future__ import annotations

import os
import tarfile
from datetime import UTC, datetime, timedelta

import pytest
from botocore.exceptions import ClientError

from tests.interop.remote_targets import (
    KEYS,
    REGION,
    NodeWithTargets,
    documented_policy,
    put_parts,
    target_url,
)
from tests.interop.replicated_buckets import Pair
from tests.servers.holdfast import Holdfast
from tests.servers.process import until

MIB = 1 << 20
PARTS = [os.urandom(5 * MIB), b"last"]
PERMISSIONS = ("The target's access key needs these permissions:", "Limit the key")
TARGETS = ["minio", "proxy", "holdfast"]


@pytest.fixture(scope="module")
def started(servers):
    world = NodeWithTargets(servers, documented_policy(*PERMISSIONS, without="not at MinIO"))
    world.second = Holdfast(servers, drives=1)
    iam = world.second.iam
    iam.create_user(UserName="limited")
    iam.put_user_policy(
        UserName="limited", PolicyName="documented", PolicyDocument=documented_policy(*PERMISSIONS)
    )
    key = iam.create_access_key(UserName="limited")["AccessKey"]
    keys = key["AccessKeyId"], key["SecretAccessKey"]
    world.targets["holdfast"] = target_url(world.second.url, keys, "us-east-1")
    world.start(drives=1)
    return world


@pytest.fixture
def world(started):
    yield started
    started.reset()


def retention(until_when):
    return {"Mode": "GOVERNANCE", "RetainUntilDate": until_when}


@pytest.mark.parametrize("name", TARGETS)
def test_later_changes_reach_the_version_that_they_are_for(world, name):
    pair = Pair(world, name)
    here, there = pair.here, pair.there
    old, new = pair.put("k", b"old", Tagging="a=1"), pair.put("k", b"new", Tagging="a=1")
    pair.wait(old, new)
    new_there, old_there = pair.arrived()
    late = datetime.now(UTC).replace(microsecond=0) + timedelta(days=2)
    tags = [{"Key": "b", "Value": "2"}]

    here.put_object_tagging(**old, Tagging={"TagSet": tags})
    here.put_object_legal_hold(**old, LegalHold={"Status": "ON"})
    here.put_object_retention(**old, Retention=retention(late))
    here.delete_object_tagging(**new)
    here.put_object_acl(**new, ACL="public-read")
    pair.wait(old, new)
    assert there.get_object_tagging(**old_there)["TagSet"] == tags
    assert there.get_object_legal_hold(**old_there)["LegalHold"] == {"Status": "ON"}
    assert there.get_object_retention(**old_there)["Retention"] == retention(late)
    assert there.get_object_tagging(**new_there)["TagSet"] == []
    assert "ObjectLockMode" not in there.head_object(**new_there)

    shorter = retention(late - timedelta(days=1))
    here.put_object_retention(**old, Retention=shorter, BypassGovernanceRetention=True)
    here.put_object_legal_hold(**old, LegalHold={"Status": "OFF"})
    here.delete_object(**pair.at("k"))
    pair.wait(old)
    assert there.get_object_retention(**old_there)["Retention"] == shorter
    assert there.get_object_legal_hold(**old_there)["LegalHold"] == {"Status": "OFF"}
    (marker,) = until("the delete marker", lambda: pair.listing().get("DeleteMarkers"))
    assert marker["IsLatest"] and pair.arrived() == [new_there, old_there]


@pytest.mark.parametrize(
    ("name", "encryption"), [("minio", "AES256"), ("minio", "aws:kms"), ("holdfast", "")]
)
def test_every_kind_of_object_arrives(world, name, encryption):
    pair = Pair(world, name, encryption=encryption)
    expected = {key: key.encode() for key in (" ü+%?#&=", "a\\b", "folder/", "<Code>x</Code>")}
    for key, data in expected.items():
        pair.put(key, data)
    singles = {
        "acl": {"ACL": "public-read"},
        "encrypted": {"ServerSideEncryption": "AES256"},
        "held": {"ObjectLockLegalHoldStatus": "ON"},
        "sha256": {"ChecksumAlgorithm": "SHA256"},
    }
    for key, more in singles.items():
        pair.put(key, **more)
    pair.put("empty", b"")
    multipart = {
        "parts": {},
        "parts-encrypted": {"ServerSideEncryption": "AES256"},
        "parts-sha256": {"ChecksumAlgorithm": "SHA256"},
        "parts-crc32": {"ChecksumAlgorithm": "CRC32", "ChecksumType": "FULL_OBJECT"},
    }
    for key, more in multipart.items():
        put_parts(pair.here, PARTS, **pair.at(key), **more)
    expected |= {"empty": b""} | dict.fromkeys(singles, b"x")
    expected |= dict.fromkeys(multipart, b"".join(PARTS))
    pair.wait(*map(pair.at, expected))
    assert {one["Key"]: pair.read(one) for one in pair.arrived()} == expected
    assert pair.there.head_object(**pair.at("held"))["ObjectLockLegalHoldStatus"] == "ON"


def test_existing_versions_arrive_in_order_although_their_retention_has_ended(world):
    pairs = [Pair(world, name, rules=False) for name in ("minio", "holdfast")]
    soon = datetime.now(UTC) + timedelta(days=1)
    versions = [[pair.put("k", data) for data in (b"old", b"new")] for pair in pairs]
    for pair, (old, _) in zip(pairs, versions, strict=True):

        def retain(pair=pair, old=old):
            nonlocal soon
            soon = datetime.now(UTC) + timedelta(seconds=2)
            try:
                return pair.here.put_object_retention(**old, Retention=retention(soon))
            except ClientError:  # the machine is so slow that the date has passed already
                return None

        until("a short retention", retain)
    until("the retention ends", lambda: datetime.now(UTC) > soon)
    for pair in pairs:
        pair.replicate(ExistingObjectReplication={"Status": "Enabled"})
    for pair, its in zip(pairs, versions, strict=True):
        pair.wait(*its)
        assert [pair.read(one) for one in pair.arrived()] == [b"new", b"old"]


def test_keys_that_minio_cannot_store_are_reported_and_block_no_others(world):
    pair = Pair(world, "minio")
    refused = [pair.put(f"{n}//large", os.urandom(3 * MIB)) for n in range(10)]
    refused.append(pair.put("/good", b"another object"))
    good = pair.put("good")
    pair.wait(good)
    until("the reason", lambda: "MinIO would drop the leading slash" in world.node.log())
    assert {pair.state(one) for one in refused} == {"PENDING"}
    assert [pair.read(one) for one in pair.arrived()] == [b"x"]
    assert f"replication is blocked: {pair.bucket}/" in world.status()
    for one in refused:
        pair.here.delete_object(**one)


def test_upload_corrupted_at_a_target_without_checksums_stays_pending(world):
    pair = Pair(world, "proxy", encryption="AES256")
    world.proxy.flips_uploads = world.proxy.drops_checksums = True
    version = pair.put("k", b"payload")
    until("the error", lambda: "differs from the upload" in world.status(), step_s=0.5)
    assert pair.state(version) == "PENDING"
    world.reset()
    pair.wait(version)
    assert pair.read(pair.at("k")) == b"payload"


def test_errors_of_the_whole_target_are_shown_and_new_credentials_need_no_restart(world):
    session = world.minio.client("sts", KEYS).assume_role(
        RoleArn="arn:minio:iam:::role/unused", RoleSessionName="holdfast", DurationSeconds=900
    )["Credentials"]
    keys = session["AccessKeyId"], session["SecretAccessKey"], session["SessionToken"]
    url = world.minio.url
    wrong = {
        "region": (target_url(url, region="us-east-1"), f"the target needs ?region={REGION}"),
        "secret": (target_url(url, (KEYS[0], "wrong")), "answered 403 SignatureDoesNotMatch"),
        "token": (target_url(url, (*keys[:2], keys[2][:-4])), "answered 403 InvalidTokenId"),
    }
    world.targets |= {name: text for name, (text, _) in wrong.items()}
    world.write()
    world.node.restart()
    pairs = [Pair(world, name) for name in wrong]
    # MinIO resets the connection of a large upload that it refuses.
    versions = [[pair.put("k", data) for data in (bytes(16 * MIB), b"2")] for pair in pairs]

    def all_shown():
        status = world.status()
        return all(error in status for _, error in wrong.values())

    until("the errors", all_shown, 60, step_s=0.5)
    assert "2 versions pending" in world.node.command("replication", "status", pairs[0].bucket)

    world.targets |= dict.fromkeys(wrong, target_url(url, keys))
    world.write()
    for pair, its in zip(pairs, versions, strict=True):
        pair.wait(*its)
        assert len(pair.arrived()) == 2
    until("the errors are gone", lambda: "replication is blocked" not in world.status(), step_s=0.5)

    world.node.command("support", "bundle.tar.gz")
    with tarfile.open(world.servers.dir / "bundle.tar.gz") as bundle:
        texts = [bundle.extractfile(member).read().decode() for member in bundle]
    for text in (*texts, world.node.log()):
        assert keys[1] not in text and keys[2][:-4] not in text
