"""Object Lock: bucket configuration, retention and legal holds."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest

from tests.conformance.one_node import OneNode, expect_error
from tests.conformance.uploads import Json, Upload

DENIED = (403, "AccessDenied")
LATER, STILL_LATER = datetime(2030, 1, 1, tzinfo=UTC), datetime(2030, 1, 3, tzinfo=UTC)
GOVERNED: Json = {"Mode": "GOVERNANCE", "RetainUntilDate": LATER}


@pytest.fixture
def locked(node: OneNode) -> str:
    return node.bucket(ObjectLockEnabledForBucket=True)


def configuration(status: str = "Enabled", **retention: Any) -> Json:
    return {"ObjectLockEnabled": status, "Rule": {"DefaultRetention": retention}}


def put(s3: Any, bucket: str, **params: Any) -> tuple[Json, Json]:
    """Writes an object and returns the request parameters for its key and for its version."""
    name = {"Bucket": bucket, "Key": "k"}
    return name, {**name, "VersionId": s3.put_object(**name, Body=b"abc", **params)["VersionId"]}


# ---- bucket configuration ----
def test_configuration_round_trip(s3: Any, locked: str) -> None:
    for wanted in (
        configuration(Mode="GOVERNANCE", Days=1),
        configuration(Mode="COMPLIANCE", Years=1),
    ):
        s3.put_object_lock_configuration(Bucket=locked, ObjectLockConfiguration=wanted)
        found = s3.get_object_lock_configuration(Bucket=locked)["ObjectLockConfiguration"]
        assert found == wanted
    assert s3.get_bucket_versioning(Bucket=locked)["Status"] == "Enabled"
    suspended = {"VersioningConfiguration": {"Status": "Suspended"}}
    assert expect_error(s3.put_bucket_versioning, Bucket=locked, **suspended) == (
        409,
        "InvalidBucketState",
    )


@pytest.mark.parametrize(
    ("wrong", "code"),
    [
        (configuration(Mode="GOVERNANCE", Days=1, Years=1), "MalformedXML"),
        (configuration(Mode="GOVERNANCE", Days=0), "InvalidRetentionPeriod"),
        (configuration(Mode="GOVERNANCE", Years=-1), "InvalidRetentionPeriod"),
        (configuration(Mode="abc", Years=1), "MalformedXML"),
        (configuration(Mode="governance", Years=1), "MalformedXML"),
        (configuration("Disabled", Mode="GOVERNANCE", Years=1), "MalformedXML"),
    ],
)
def test_invalid_configurations(s3: Any, locked: str, wrong: Json, code: str) -> None:
    asked = {"Bucket": locked, "ObjectLockConfiguration": wrong}
    assert expect_error(s3.put_object_lock_configuration, **asked) == (400, code)


def test_lock_needs_versioning(s3: Any, bucket: str) -> None:
    missing = (404, "ObjectLockConfigurationNotFoundError")
    assert expect_error(s3.get_object_lock_configuration, Bucket=bucket) == missing
    asked = {
        "Bucket": bucket,
        "ObjectLockConfiguration": configuration(Mode="GOVERNANCE", Days=1),
    }
    for state in ("", "Suspended"):
        if state:
            s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": state})
        assert expect_error(s3.put_object_lock_configuration, **asked) == (
            409,
            "InvalidBucketState",
        )
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    s3.put_object_lock_configuration(**asked)


def test_lock_operations_require_object_lock(s3: Any, bucket: str) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"")
    for call, params in (
        (s3.put_object_retention, {"Retention": GOVERNED}),
        (s3.get_object_retention, {}),
        (s3.put_object_legal_hold, {"LegalHold": {"Status": "ON"}}),
        (s3.get_object_legal_hold, {}),
    ):
        assert expect_error(call, **name, **params) == (400, "InvalidRequest")


# ---- retention ---------------------------------------------------------------------------------------
@pytest.mark.parametrize("until", [LATER, datetime(2140, 1, 1, tzinfo=UTC)])
@pytest.mark.parametrize("by_id", [False, True])
def test_retention_prevents_deletion(s3: Any, locked: str, by_id: bool, until: datetime) -> None:
    s3.put_object_lock_configuration(
        Bucket=locked, ObjectLockConfiguration=configuration(Mode="GOVERNANCE", Days=1)
    )
    name, version = put(s3, locked)
    asked, wanted = version if by_id else name, {**GOVERNED, "RetainUntilDate": until}
    s3.put_object_retention(**asked, Retention=wanted)
    assert s3.get_object_retention(**asked)["Retention"] == wanted
    marker = s3.delete_object(**name)["VersionId"]
    assert expect_error(s3.delete_object, **version) == DENIED
    s3.delete_object(**name, VersionId=marker)
    assert expect_error(s3.delete_object, **version) == DENIED
    gone = s3.delete_object(**version, BypassGovernanceRetention=True)
    assert gone["ResponseMetadata"]["HTTPStatusCode"] == 204


@pytest.mark.parametrize("mode", ["governance", "abc"])
def test_unknown_modes(s3: Any, locked: str, mode: str) -> None:
    name, _ = put(s3, locked)
    retention = {"Mode": mode, "RetainUntilDate": LATER}
    assert expect_error(s3.put_object_retention, **name, Retention=retention) == (
        400,
        "MalformedXML",
    )


def test_shortening_retention_requires_bypass(s3: Any, locked: str) -> None:
    name, _ = put(s3, locked)
    longer = {**GOVERNED, "RetainUntilDate": STILL_LATER}
    for retention in (GOVERNED, longer):
        s3.put_object_retention(**name, Retention=retention)
        assert s3.get_object_retention(**name)["Retention"] == retention
    assert expect_error(s3.put_object_retention, **name, Retention=GOVERNED) == DENIED
    s3.put_object_retention(**name, Retention=GOVERNED, BypassGovernanceRetention=True)
    assert s3.get_object_retention(**name)["Retention"] == GOVERNED


@pytest.mark.parametrize(
    ("before", "after", "bypass", "allowed"),
    [
        ("GOVERNANCE", "COMPLIANCE", True, True),
        ("GOVERNANCE", "COMPLIANCE", False, False),
        ("COMPLIANCE", "GOVERNANCE", False, False),
        ("COMPLIANCE", "GOVERNANCE", True, False),
    ],
)
def test_retention_mode_changes(
    s3: Any, locked: str, before: str, after: str, bypass: bool, allowed: bool
) -> None:
    until = datetime.now(UTC) + timedelta(minutes=5)
    name, _ = put(s3, locked, ObjectLockMode=before, ObjectLockRetainUntilDate=until)
    params: Json = {"Retention": {"Mode": after, "RetainUntilDate": until}}
    if bypass:
        params["BypassGovernanceRetention"] = True
    if allowed:
        s3.put_object_retention(**name, **params)
        assert s3.get_object_retention(**name)["Retention"]["Mode"] == after
    else:
        assert expect_error(s3.put_object_retention, **name, **params) == DENIED


def test_batch_delete_skips_protected_versions(s3: Any, locked: str) -> None:
    ids = {
        key: s3.put_object(Bucket=locked, Key=key, Body=b"")["VersionId"]
        for key in ("kept", "free")
    }
    s3.put_object_retention(Bucket=locked, Key="kept", Retention=GOVERNED)
    objects = [{"Key": key, "VersionId": id} for key, id in ids.items()]
    response = s3.delete_objects(Bucket=locked, Delete={"Objects": objects})
    (gone,), (stayed,) = response["Deleted"], response["Errors"]
    assert (gone["Key"], gone["VersionId"]) == ("free", ids["free"])
    assert (stayed["Code"], stayed["Key"]) == ("AccessDenied", "kept")
    assert stayed["VersionId"] == ids["kept"]
    response = s3.delete_objects(
        Bucket=locked, Delete={"Objects": objects[:1]}, BypassGovernanceRetention=True
    )
    assert "Errors" not in response
    assert [one["Key"] for one in response["Deleted"]] == ["kept"]


# ---- legal holds -------------------------------------------------------------------------------------
def test_legal_hold_prevents_deletion(s3: Any, locked: str) -> None:
    name, version = put(s3, locked)
    for status in ("ON", "OFF", "ON"):
        s3.put_object_legal_hold(**name, LegalHold={"Status": status})
        assert s3.get_object_legal_hold(**name)["LegalHold"] == {"Status": status}
    assert expect_error(s3.delete_object, **version) == DENIED
    wrong = {"Status": "abc"}
    assert expect_error(s3.put_object_legal_hold, **name, LegalHold=wrong) == (400, "MalformedXML")
    s3.put_object_legal_hold(**name, LegalHold={"Status": "OFF"})
    s3.delete_object(**version)


# ---- protection set at upload ----
@pytest.mark.parametrize("in_parts", [False, True])
@pytest.mark.parametrize(
    "params",
    [
        {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": LATER},
        {"ObjectLockLegalHoldStatus": "ON"},
    ],
    ids=["retention", "hold"],
)
def test_protection_set_at_upload(s3: Any, locked: str, params: Json, in_parts: bool) -> None:
    if in_parts:
        upload = Upload(s3, locked, **params)
        upload.send(1, b"abc")
        version = upload.complete()["VersionId"]
    else:
        version = put(s3, locked, **params)[1]["VersionId"]
    head = s3.head_object(Bucket=locked, Key="k")
    assert {name: head.get(name) for name in params} == params
    assert expect_error(s3.delete_object, Bucket=locked, Key="k", VersionId=version) == DENIED


def test_head_reports_retention_and_legal_hold(s3: Any, locked: str) -> None:
    name, _ = put(s3, locked)
    s3.put_object_legal_hold(**name, LegalHold={"Status": "ON"})
    s3.put_object_retention(**name, Retention=GOVERNED)
    head = s3.head_object(**name)
    assert (head["ObjectLockMode"], head["ObjectLockLegalHoldStatus"]) == ("GOVERNANCE", "ON")
    assert head["ObjectLockRetainUntilDate"] == LATER
    reported = head["ResponseMetadata"]["HTTPHeaders"]["x-amz-object-lock-retain-until-date"]
    assert datetime.fromisoformat(reported) == LATER
