"""`holdfast migrate verify`, `switch`, `repair`, `back` and `finish` against a real MinIO and faulty listings."""

from __future__ import annotations

import json
from datetime import UTC, datetime

import pytest

from tests.servers.holdfast import Holdfast
from tests.servers.listing_proxy import ListingProxy
from tests.servers.minio import KMS_KEY, Minio
from tests.servers.process import until

TAGS = [{"Key": "state", "Value": "new"}]
LATER = datetime(2099, 1, 1, tzinfo=UTC)


@pytest.fixture(scope="module")
def minio(servers):
    return Minio(servers)


@pytest.fixture(scope="module")
def listings(servers, minio):
    return ListingProxy(servers, minio)


@pytest.fixture
def proxy(listings):
    yield listings
    listings.hides = lambda query, entry: False


@pytest.fixture(scope="module")
def node(servers, listings):
    return Holdfast(servers, drives=1, HOLDFAST_REPLICATION_TARGETS=f"old={listings.target}")


def filled(minio, bucket, *keys, versioned=True, locked=False):
    """Creates the bucket and writes the keys in order. Returns the version ids."""
    minio.s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=locked)
    if versioned and not locked:
        minio.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    written = [
        minio.s3.put_object(Bucket=bucket, Key=k, Body=b"%d" % n) for n, k in enumerate(keys)
    ]
    return [one.get("VersionId") for one in written]


def migrate(node, bucket):
    node.command("migrate", "start", "old", bucket)
    node.command("migrate", "switch", bucket)


def state(s3, bucket, locked=False):
    """Everything that a client sees of a bucket's versions, except for their ids and times."""
    page = s3.list_object_versions(Bucket=bucket)
    found = [
        (one["Key"], one["IsLatest"])
        for one in page.get("DeleteMarkers", [])
        if one["VersionId"] != "null"
    ]
    for one in page.get("Versions", []):
        named = {"Bucket": bucket, "Key": one["Key"], "VersionId": one["VersionId"]}
        got = s3.get_object(**named)
        kept = ["ContentType", "Metadata", "ServerSideEncryption"]
        kept += ["ObjectLockMode", "ObjectLockRetainUntilDate"] if locked else []
        is_held = got.get("ObjectLockLegalHoldStatus") == "ON"
        tags = s3.get_object_tagging(**named)["TagSet"]
        found.append(
            (one["Key"], one["IsLatest"], got["Body"].read(), tags, is_held, *map(got.get, kept))
        )
    return found


# ---- a fault in one listing ----------------------------------------------------------------------------
@pytest.mark.parametrize(("versioned", "listing"), [(True, "versions"), (False, "list-type")])
def test_verify_finds_a_key_that_the_listing_of_the_copy_hides(
    minio, node, proxy, versioned, listing
):
    bucket = f"hidden-from-{listing}"
    filled(minio, bucket, "a", "hidden", "z", versioned=versioned)
    proxy.hides = lambda query, entry: listing in query and "<Key>hidden<" in entry
    migrate(node, bucket)
    output = node.command("migrate", "verify", bucket, code=1)
    assert "hidden: a second listing" in output and "current 3 (3 bytes)" in output
    assert "not passed verification" in node.command("migrate", "finish", bucket, code=1)


def test_verify_finds_an_old_version_that_the_pages_of_the_copy_hide(minio, node, proxy):
    old, _ = filled(minio, "paged", "a", "a")
    sizes = set()
    proxy.hides = lambda query, entry: sizes.add(query["max-keys"]) or old in entry
    migrate(node, "paged")
    proxy.hides = lambda query, entry: query["max-keys"] in sizes and old in entry
    output = node.command("migrate", "verify", "paged", code=1)
    assert (
        old in output
        and "versions at the source 2 (2 bytes)" in output
        and "copied 1 (1 bytes)" in output
    )


@pytest.mark.parametrize("versioned", [True, False])
def test_switch_asks_for_a_version_before_it_deletes_its_copy(minio, node, proxy, versioned):
    bucket = f"unlisted-{versioned}".lower()
    ids = filled(minio, bucket, "a", "deleted", "unlisted", "unlisted", versioned=versioned)
    minio.s3.delete_object(Bucket=bucket, Key="unlisted" if versioned else "a")
    migrate(node, bucket)
    minio.s3.delete_object(
        Bucket=bucket, Key="deleted", **({"VersionId": ids[1]} if versioned else {})
    )
    minio.s3.put_object(Bucket=bucket, Key="new", Body=b"new")
    proxy.hides = lambda query, entry: "<Key>unlisted<" in entry
    output = node.command("migrate", "switch", bucket, code=1)
    assert output.count("still serves it") == (3 if versioned else 1)
    proxy.hides = lambda query, entry: False
    assert state(node.s3, bucket) == state(minio.s3, bucket)


# ---- what verify compares, and repair corrects ---------------------------------------------------------
def test_changes_at_the_source_are_named_and_repaired(minio, node):
    filled(minio, "drift", "held", "tagged", locked=True)
    migrate(node, "drift")
    at = {"Bucket": "drift"}
    minio.s3.put_object_tagging(**at, Key="tagged", Tagging={"TagSet": TAGS})
    minio.s3.put_object_legal_hold(**at, Key="held", LegalHold={"Status": "ON"})
    minio.s3.put_bucket_tagging(**at, Tagging={"TagSet": TAGS})
    output = node.command("migrate", "verify", "drift", code=1)
    assert "differs in tags" in output and "differs in retention or legal hold" in output
    assert "bucket tags: is set at the source and not here" in output
    node.command("migrate", "repair", "drift")
    node.command("migrate", "verify", "drift", "--accept-loss", "tags")
    assert node.s3.get_object_tagging(**at, Key="tagged")["TagSet"] == TAGS
    assert node.s3.get_object_legal_hold(**at, Key="held")["LegalHold"]["Status"] == "ON"
    finish(node, "drift")


def finish(node, bucket, *options):
    node.command("migrate", "finish", bucket, *options)
    until(
        "the end",
        lambda: "not being migrated" in node.command("migrate", "status", bucket, code=None),
    )


def test_a_finished_migration_is_verified_again_and_repaired(minio, node, proxy):
    lost, *_ = filled(minio, "finished", "a", "a", *(f"many/{n:02}" for n in range(25)), "z")
    proxy.hides = lambda query, entry: lost in entry or "<Key>many" in entry
    migrate(node, "finished")
    finish(node, "finished", "--force")
    proxy.hides = lambda query, entry: False
    assert "--source" in node.command("migrate", "verify", "finished", code=1)
    output = node.command("migrate", "verify", "finished", "--source", "old", code=1)
    assert "26 different" in output and lost in output and "and 6 more" in output
    report = json.loads(node.command("migrate", "status", "finished", "--json"))["reports"][
        "verify"
    ]
    assert len(report["named"]) == 26
    assert node.s3.list_objects_v2(Bucket="finished")["KeyCount"] == 2, "nothing is read through"
    assert "only be verified and repaired" in node.command("migrate", "switch", "finished", code=1)
    assert "25 copied" in node.command("migrate", "repair", "finished", "--prefix", "many/")
    assert "1 copied" in node.command("migrate", "repair", "finished")
    node.command("migrate", "verify", "finished", "--content")
    finish(node, "finished")
    assert state(node.s3, "finished") == state(minio.s3, "finished")


# ---- the way back --------------------------------------------------------------------------------------
@pytest.mark.parametrize("locked", [True, False])
def test_back_applies_every_kind_of_change(minio, node, locked):
    bucket = f"back-{locked}".lower()
    keys = ("tags", "metadata", "type", "hold", "retention", "deleted", "by-id", "by-id", "history")
    ids = filled(minio, bucket, *keys, "sealed", versioned=locked, locked=locked)
    migrate(node, bucket)
    here, at = node.s3, {"Bucket": bucket}
    here.put_object_tagging(**at, Key="tags", Tagging={"TagSet": TAGS})
    for key, change in {
        "metadata": {"Metadata": {"a": "b"}},
        "type": {"ContentType": "text/x"},
    }.items():
        here.copy_object(
            **at, Key=key, CopySource=f"{bucket}/{key}", MetadataDirective="REPLACE", **change
        )
    here.delete_object(**at, Key="deleted")
    for body in (b"first", b"second"):
        here.put_object(**at, Key="history", Body=body, Tagging="a=b")
    here.put_object(**at, Key="sealed", Body=b"9", ServerSideEncryption="AES256")
    here.put_object(**at, Key="kms", Body=b"secret", ServerSideEncryption="aws:kms")
    if locked:
        here.put_object_legal_hold(**at, Key="hold", LegalHold={"Status": "ON"})
        retention = {"Mode": "GOVERNANCE", "RetainUntilDate": LATER}
        here.put_object_retention(**at, Key="retention", Retention=retention)
        here.put_object_tagging(**at, Key="by-id", VersionId=ids[7], Tagging={"TagSet": TAGS})
        here.delete_object(**at, Key="by-id", VersionId=ids[7])
    node.command("migrate", "verify", bucket)
    expected = state(here, bucket, locked)
    node.command("migrate", "back", bucket)
    assert state(minio.s3, bucket, locked) == expected
    assert "not passed verification" in node.command("migrate", "finish", bucket, code=1)
    assert "copied" not in node.command("migrate", "back", bucket)
    node.command("migrate", "switch", bucket)
    node.command("migrate", "verify", bucket, "--content")
    assert state(here, bucket, locked) == state(minio.s3, bucket, locked) == expected


def test_back_names_what_the_source_refuses(minio, node):
    (held,) = filled(minio, "refused", "held", locked=True)
    minio.s3.put_object(
        Bucket="refused", Key="kms", Body=b"1", ServerSideEncryption="aws:kms", SSEKMSKeyId=KMS_KEY
    )
    migrate(node, "refused")
    here, at = node.s3, {"Bucket": "refused"}
    minio.s3.put_object_legal_hold(**at, Key="held", LegalHold={"Status": "ON"})
    here.delete_object(**at, Key="held", VersionId=held)
    node.command("encryption", "create", "only-here")
    for key, key_id in (("kms", KMS_KEY), ("other-key", "only-here")):
        here.put_object(
            **at, Key=key, Body=b"2", ServerSideEncryption="aws:kms", SSEKMSKeyId=key_id
        )
    here.put_bucket_tagging(**at, Tagging={"TagSet": TAGS})
    output = node.command("migrate", "back", "refused", code=1)
    assert "3 failed" in output and "bucket tags: is set here and not at the source" in output
    assert f"held (version {held}): its deletion was not copied back" in output
    assert "other-key (version" in output
    assert [one["Key"] for one in minio.s3.list_objects_v2(**at)["Contents"]] == ["held", "kms"]
    returned = minio.s3.get_object(**at, Key="kms")
    assert returned["Body"].read() == b"2" and returned["SSEKMSKeyId"].endswith(KMS_KEY)
