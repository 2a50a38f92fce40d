"""What a standby copies, and what it refuses. The tests share two real nodes of different geometries."""

from __future__ import annotations

import json
import random
from datetime import UTC, datetime, timedelta

import pytest

from tests.interop.standby_load import upload_parts
from tests.interop.standby_stores import (
    CUSTOMER_KEYS,
    assert_equal,
    catch_up,
    create_bucket,
    create_user,
    describe_store,
    find_error,
    invite,
    read,
    read_status,
    read_versions,
    start_store,
)
from tests.servers.holdfast import Holdfast
from tests.servers.process import request, until

TOMORROW = (datetime.now(UTC) + timedelta(days=1)).replace(microsecond=0)
SECRET, PUBLIC = b"a secret sentence. ", b"a public sentence. "
CUSTOMER_KEY = {"SSECustomerAlgorithm": "AES256", "SSECustomerKey": "k" * 32}
ENCRYPTIONS = {
    "sse-s3/": {"ServerSideEncryption": "AES256"},
    "sse-kms/": {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "invoices"},
    CUSTOMER_KEYS: CUSTOMER_KEY,
}
REPEATS = {"inline": 10, "large": 60_000, "parts": 280_000}
WEBSITES = {"HOLDFAST_WEBSITE_DOMAIN": "web.example.com"}
TAGS = {"TagSet": [{"Key": "team", "Value": "blue"}]}


def allow(principal, action, resource):
    statement = {"Effect": "Allow", "Principal": principal, "Action": action, "Resource": resource}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def fill_settings(s3, bucket):
    logs = create_bucket(s3, f"{bucket}-logs")
    service = {"Service": "logging.s3.amazonaws.com"}
    s3.put_bucket_policy(
        Bucket=logs, Policy=allow(service, "s3:PutObject", f"arn:aws:s3:::{logs}/*")
    )
    s3.put_public_access_block(
        Bucket=logs, PublicAccessBlockConfiguration={"BlockPublicAcls": True}
    )
    at = {"Bucket": create_bucket(s3, bucket, ObjectLockEnabledForBucket=True)}
    lock = {
        "ObjectLockEnabled": "Enabled",
        "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 9}},
    }
    expiry = {
        "ID": "old",
        "Status": "Enabled",
        "Filter": {"Prefix": "tmp/"},
        "Expiration": {"Days": 900},
    }
    default = {
        "ApplyServerSideEncryptionByDefault": {
            "SSEAlgorithm": "aws:kms",
            "KMSMasterKeyID": "invoices",
        }
    }
    cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://example.com"]}
    destination = {"S3BucketDestination": {"Bucket": f"arn:aws:s3:::{logs}", "Format": "CSV"}}
    inventory = {
        "Id": "all",
        "IsEnabled": False,
        "IncludedObjectVersions": "All",
        "Destination": destination,
    }
    s3.put_object_lock_configuration(**at, ObjectLockConfiguration=lock)
    s3.put_bucket_tagging(**at, Tagging=TAGS)
    s3.put_bucket_policy(**at, Policy=allow("*", "s3:GetObject", f"arn:aws:s3:::{bucket}/public/*"))
    s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": [expiry]})
    s3.put_bucket_encryption(**at, ServerSideEncryptionConfiguration={"Rules": [default]})
    s3.put_bucket_cors(**at, CORSConfiguration={"CORSRules": [cors]})
    s3.put_bucket_website(**at, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
    s3.put_bucket_ownership_controls(
        **at, OwnershipControls={"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    )
    s3.put_bucket_acl(**at, ACL="authenticated-read")
    s3.put_bucket_logging(
        **at, BucketLoggingStatus={"LoggingEnabled": {"TargetBucket": logs, "TargetPrefix": "log/"}}
    )
    s3.put_bucket_inventory_configuration(
        **at, Id="all", InventoryConfiguration=inventory | {"Schedule": {"Frequency": "Weekly"}}
    )


def fill_objects(s3, bucket):
    at = {"Bucket": create_bucket(s3, bucket, ObjectOwnership="ObjectWriter")}
    s3.put_object(**at, Key="empty")
    s3.put_object(**at, Key="ü +%2F/../x/", Body=b"odd name")
    s3.put_object(**at, Key="public", Body=PUBLIC * REPEATS["large"], ACL="public-read")
    s3.put_object(
        **at, Key="headers", Body=b"x", Metadata={"colour": "red"}, ContentType="text/x-test", Tagging="a=b",
        CacheControl="no-store", ContentDisposition="inline", ContentLanguage="de", Expires=TOMORROW,
        WebsiteRedirectLocation="/empty", ChecksumAlgorithm="SHA256", StorageClass="REDUCED_REDUNDANCY",
    )  # fmt: skip
    s3.copy_object(**at, Key="copy", CopySource=f"{bucket}/public")
    upload_parts(s3, at | {"Key": "parts"}, random.Random(1).randbytes(5 << 20), b"end")
    for prefix, params in ENCRYPTIONS.items():
        for kind in ("inline", "large"):
            s3.put_object(**at, Key=prefix + kind, Body=SECRET * REPEATS[kind], **params)
        each, first = (params, {}) if prefix == CUSTOMER_KEYS else ({}, params)
        name = at | each | {"Key": f"{prefix}parts"}
        upload_parts(s3, name, SECRET * (REPEATS["parts"] - 1), SECRET, **first)


def fill_versions(s3, bucket):
    at = {"Bucket": create_bucket(s3, bucket)}
    for key in ("null is oldest", "null is newest", "null marker"):
        s3.put_object(**at, Key=key, Body=b"before versioning")
    s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Enabled"})
    for key in ("null is oldest", "null is newest", "null marker", "deleted", "deleted"):
        s3.put_object(**at, Key=key, Body=b"versioned")
    s3.delete_object(**at, Key="deleted")
    s3.put_bucket_versioning(**at, VersioningConfiguration={"Status": "Suspended"})
    s3.put_object(**at, Key="null is newest", Body=b"suspended")
    s3.delete_object(**at, Key="null marker")


def fill_locks(s3, bucket):
    at = {"Bucket": create_bucket(s3, bucket, ObjectLockEnabledForBucket=True)}
    for mode in ("GOVERNANCE", "COMPLIANCE"):
        s3.put_object(
            **at, Key=mode, Body=b"kept", ObjectLockMode=mode, ObjectLockRetainUntilDate=TOMORROW
        )
    s3.put_object(**at, Key="hold", Body=b"kept", ObjectLockLegalHoldStatus="ON")


def fill(s3, when):
    for each in (fill_settings, fill_objects, fill_versions, fill_locks):
        each(s3, f"{when}-{each.__name__.removeprefix('fill_')}")


@pytest.fixture(scope="module")
def primary(servers):
    node = Holdfast(servers, drives=2, HOLDFAST_WORKERS=2, **WEBSITES)
    node.command("encryption", "create", "invoices")
    fill(node.s3, "existing")
    node.token = invite(node)
    return node


@pytest.fixture(scope="module")
def standby(servers, primary):
    node = start_store(servers, **WEBSITES)
    node.command("standby", "follow", primary.token)
    catch_up(node)
    fill(primary.s3, "future")
    catch_up(node)
    return node


@pytest.mark.parametrize("when", ["existing", "future"])
def test_every_setting_and_kind_of_object_is_copied(primary, standby, when):
    kinds = ("settings", "objects", "versions", "locks")
    assert_equal(primary, standby, *(f"{when}-{kind}" for kind in kinds))
    bucket = f"{when}-objects"
    assert request("GET", f"{standby.url}/{bucket}/public").body == PUBLIC * REPEATS["large"]
    assert request("GET", f"{standby.url}/{bucket}/copy").status == 403
    for kind, repeats in REPEATS.items():
        assert read(standby.s3, bucket, CUSTOMER_KEYS + kind, **CUSTOMER_KEY) == SECRET * repeats
        assert find_error(standby.s3.get_object, Bucket=bucket, Key=CUSTOMER_KEYS + kind)


def test_encrypted_objects_are_not_plaintext_on_the_drive(standby):
    files = [each.read_bytes() for each in standby.path.rglob("*") if each.is_file()]
    assert any(PUBLIC in data for data in files)
    assert not any(SECRET in data for data in files)


def test_changes_and_removals_are_copied(primary, standby):
    s3 = primary.s3
    for each, bucket in (
        (fill_settings, "settings"),
        (fill_versions, "versions"),
        (fill_locks, "locks"),
    ):
        each(s3, f"changed-{bucket}")
    at = {"Bucket": create_bucket(s3, "changed-objects", ObjectOwnership="ObjectWriter")}
    for key in ("tagged", "opened", "replaced", "deleted", "deleted in bulk"):
        s3.put_object(**at, Key=key, Body=b"first")
    create_bucket(s3, "changed-gone")
    catch_up(standby)

    s3.delete_bucket(Bucket="changed-gone")
    for name in ("tagging", "policy", "lifecycle", "encryption", "cors", "website"):
        getattr(s3, f"delete_bucket_{name}")(Bucket="changed-settings")
    primary.command("bucket", "quota", "changed-objects", "7GiB")
    s3.put_object_tagging(**at, Key="tagged", Tagging=TAGS)
    s3.put_object_acl(**at, Key="opened", ACL="public-read")
    s3.put_object(**at, Key="replaced", Body=b"second")
    s3.delete_object(**at, Key="deleted")
    s3.delete_objects(**at, Delete={"Objects": [{"Key": "deleted in bulk"}]})

    at = {"Bucket": "changed-versions"}
    listing = s3.list_object_versions(**at, Prefix="deleted")
    s3.delete_object(**at, Key="deleted", VersionId=listing["DeleteMarkers"][0]["VersionId"])
    s3.put_object_tagging(
        **at, Key="deleted", VersionId=listing["Versions"][1]["VersionId"], Tagging=TAGS
    )
    s3.delete_object(**at, Key="null is newest", VersionId="null")
    s3.delete_object(**at, Key="null is oldest", VersionId="null")

    at = {"Bucket": "changed-locks"}
    s3.put_object_legal_hold(**at, Key="hold", LegalHold={"Status": "OFF"})
    longer = {"Mode": "COMPLIANCE", "RetainUntilDate": TOMORROW + timedelta(days=1)}
    s3.put_object_retention(**at, Key="COMPLIANCE", Retention=longer)
    version = s3.head_object(**at, Key="GOVERNANCE")["VersionId"]
    s3.delete_object(**at, Key="GOVERNANCE", VersionId=version, BypassGovernanceRetention=True)

    catch_up(standby)
    assert_equal(
        primary, standby, *(f"changed-{it}" for it in ("settings", "objects", "versions", "locks"))
    )
    assert request("GET", f"{standby.url}/changed-objects/opened").body == b"first"
    assert str(7 << 30) in standby.command("bucket", "list", "--json")


def test_standby_refuses_every_change(primary, standby):
    s3, iam = standby.s3, standby.iam
    bucket = {"Bucket": "future-locks"}
    key = bucket | {"Key": "hold"}
    version = s3.head_object(**key)["VersionId"]
    retention = {"Mode": "GOVERNANCE", "RetainUntilDate": TOMORROW}
    for call, params in (
        (s3.create_bucket, {"Bucket": "refused"}),
        (s3.delete_bucket, {"Bucket": "future-settings"}),
        (s3.put_bucket_tagging, bucket | {"Tagging": TAGS}),
        (s3.delete_bucket_policy, {"Bucket": "future-settings"}),
        (s3.put_object, key),
        (s3.copy_object, key | {"CopySource": "future-objects/empty"}),
        (s3.create_multipart_upload, key),
        (s3.delete_object, key),
        (s3.delete_object, key | {"VersionId": version}),
        (s3.delete_objects, bucket | {"Delete": {"Objects": [{"Key": "hold"}]}}),
        (s3.put_object_tagging, key | {"Tagging": TAGS}),
        (s3.put_object_acl, {"Bucket": "future-objects", "Key": "empty", "ACL": "public-read"}),
        (s3.put_object_legal_hold, key | {"LegalHold": {"Status": "OFF"}}),
        (s3.put_object_retention, key | {"Retention": retention}),
        (iam.create_user, {"UserName": "refused"}),
        (iam.create_group, {"GroupName": "refused"}),
    ):
        assert find_error(call, **params) == "AccessDenied", (call.__name__, params)
    form = s3.generate_presigned_post("future-locks", "form")
    fields = [f'name="{name}"\r\n\r\n{value}' for name, value in form["fields"].items()]
    fields.append('name="file"; filename="f"\r\n\r\ndata')
    body = (
        "".join(f"--b\r\nContent-Disposition: form-data; {it}\r\n" for it in fields) + "--b--\r\n"
    )
    response = request(
        "POST", form["url"], body, {"Content-Type": "multipart/form-data; boundary=b"}
    )
    assert response.status == 403 and primary.url.encode() in response.body
    for words in (
        "bucket create refused",
        "bucket delete future-settings",
        "bucket quota future-locks 1GiB",
        "user add refused",
        "encryption create refused",
        "encryption rotate invoices",
        "standby invite",
        "standby remove --yes",
    ):
        assert "standby" in standby.command(*words.split(), code=1), words
    assert_equal(primary, standby, "future-locks", "future-settings")


def test_keys_work_at_the_standby_until_they_are_revoked(primary, standby):
    keys = create_user(primary, "reader", "s3:GetObject")
    s3, name = standby.client("s3", keys), {"Bucket": "future-objects", "Key": "sse-s3/inline"}
    until("the key works", lambda: not find_error(s3.get_object, **name))
    assert find_error(s3.list_objects_v2, Bucket="future-objects") == "AccessDenied"
    primary.iam.delete_access_key(UserName="reader", AccessKeyId=keys[0])
    until("the key is refused", lambda: find_error(s3.get_object, **name) == "InvalidAccessKeyId")


def test_verification_does_not_copy_equal_keys_again(primary, standby):
    catch_up(standby)
    assert "Compared" in primary.command("standby", "verify", "--timeout", 120)
    # Reads of the bucket with access logs may add an object meanwhile.
    assert read_status(standby)["verification"]["corrected"] <= 3
    standby.command("standby", "--check")


def test_used_token_and_store_with_data_are_refused(servers, primary, standby):
    third = start_store(servers)
    third.command("standby", "follow", primary.token, code=1)
    assert read_status(third)["role"] is None
    assert "already has a standby" in primary.command("standby", "invite", code=1)

    third.s3.put_object(Bucket=create_bucket(third.s3, "own"), Key="k", Body=b"only copy")
    before, token = describe_store(third.s3), invite(other := start_store(servers))
    assert "empty" in third.command("standby", "follow", token, code=1)
    assert describe_store(third.s3) == before
    assert read_status(third)["role"] is None and read_status(other)["invitation_expires_s"]
    third.s3.put_object(Bucket="own", Key="k", Body=b"still writable")
    for node in (third, other):
        node.stop()


def test_retention_holds_after_promotion_and_nothing_flows_after_removal(primary, standby):
    """It ends the link, so it is the last test."""
    catch_up(standby)
    primary.command("standby", "remove", "--yes")
    primary.s3.put_object(Bucket="future-objects", Key="empty", Body=b"after the removal")
    until("the standby has been refused", lambda: read_status(standby)["contact_error"])
    assert "Failover" in standby.command("standby", "promote", "--yes")
    standby.command("standby", "remove", "--yes")
    standby.s3.put_object(Bucket="future-objects", Key="own", Body=b"own")
    assert read(standby.s3, "future-objects", "empty") == b""
    assert read(primary.s3, "future-objects", "own") is None
    primary.s3.put_object(Bucket="future-objects", Key="later", Body=b"still writable")

    for key in ("COMPLIANCE", "hold"):
        name = {"Bucket": "existing-locks", "Key": key}
        name["VersionId"] = standby.s3.head_object(**name)["VersionId"]
        assert find_error(standby.s3.delete_object, **name, BypassGovernanceRetention=True)
        assert read_versions(standby.s3, "existing-locks", key) == [b"kept"]
