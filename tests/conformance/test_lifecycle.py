"""Lifecycle configuration and the x-amz-expiration header."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any

import pytest

from tests.conformance.one_node import expect_error
from tests.conformance.uploads import Json


def rule(id: str = "rule1", prefix: str = "test1/", **actions: Any) -> Json:
    return {
        "ID": id,
        "Prefix": prefix,
        "Status": "Enabled",
        **(actions or {"Expiration": {"Days": 1}}),
    }


def by_filter(chosen: Json, **actions: Any) -> Json:
    found = rule(**actions)
    del found["Prefix"]
    return {**found, "Filter": chosen}


def put(s3: Any, bucket: str, rules: Sequence[Json]) -> None:
    s3.put_bucket_lifecycle_configuration(
        Bucket=bucket, LifecycleConfiguration={"Rules": list(rules)}
    )


MARKERS = {"Expiration": {"ExpiredObjectDeleteMarker": True}}


@pytest.mark.parametrize(
    "rules",
    [
        (rule(), rule("rule2", "test2/", Status="Disabled", Expiration={"Days": 2})),
        (rule("test1/", Expiration={"Days": 31}), rule("test2/", "b/", Expiration={"Days": 120})),
        (rule(Expiration={"Date": datetime(2017, 9, 27, tzinfo=UTC)}),),
        (rule(NoncurrentVersionExpiration={"NoncurrentDays": 2}),),
        (rule(**MARKERS),),
        (by_filter({"Prefix": "foo"}, **MARKERS),),
        (by_filter({}, **MARKERS),),
        (
            rule(AbortIncompleteMultipartUpload={"DaysAfterInitiation": 2}),
            rule("rule2", "b/", AbortIncompleteMultipartUpload={"DaysAfterInitiation": 3}),
        ),
    ],
)
def test_lifecycle_rules_round_trip(s3: Any, bucket: str, rules: tuple[Json, ...]) -> None:
    missing = (404, "NoSuchLifecycleConfiguration")
    assert expect_error(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == missing
    put(s3, bucket, rules)
    assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == list(rules)
    for _ in range(2):
        response = s3.delete_bucket_lifecycle(Bucket=bucket)
        assert response["ResponseMetadata"]["HTTPStatusCode"] == 204
        assert expect_error(s3.get_bucket_lifecycle_configuration, Bucket=bucket) == missing


def test_rule_without_id_gets_one(s3: Any, bucket: str) -> None:
    rules = [rule(prefix="a/"), rule(prefix="b/")]
    for one in rules:
        del one["ID"]
    put(s3, bucket, rules)
    found = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert len({one.pop("ID") for one in found}) == 2
    assert found == rules


@pytest.mark.parametrize(
    ("rules", "code"),
    [
        ((rule("a" * 256),), "InvalidArgument"),
        ((rule(), rule(prefix="test2/")), "InvalidArgument"),
        ((rule(Expiration={"Days": 0}),), "InvalidArgument"),
        *[
            ((rule(Status=status, Expiration={"Days": 2}),), "MalformedXML")
            for status in ("enabled", "disabled", "invalid")
        ],
    ],
)
def test_invalid_rules(s3: Any, bucket: str, rules: tuple[Json, ...], code: str) -> None:
    assert expect_error(put, s3=s3, bucket=bucket, rules=rules) == (400, code)


@pytest.mark.parametrize("day", [datetime(2020, 1, 1, 1, tzinfo=UTC), 20200101])
def test_dates_must_be_midnight(s3: Any, bucket: str, day: Any) -> None:
    for wrong in (
        {"Expiration": {"Date": day}},
        {"Expiration": {"Days": 1}, "Transitions": [{"Date": day, "StorageClass": "GLACIER"}]},
    ):
        code = expect_error(put, s3=s3, bucket=bucket, rules=(rule(**wrong),))
        assert code == (400, "InvalidArgument")


# ---- x-amz-expiration ----
def expiration(response: Json) -> tuple[int, str] | None:
    """Returns the full days until expiration and the rule ID."""
    if "Expiration" not in response:
        return None
    found = re.fullmatch('expiry-date="(.+)", rule-id="(.+)"', response["Expiration"])
    assert found is not None
    return int((parsedate_to_datetime(found[1]).timestamp() - time.time()) // 86_400), found[2]


def test_expiration_header_by_prefix(s3: Any, bucket: str) -> None:
    put(s3, bucket, [rule(prefix="days1/")])
    for key, wanted in (("days1/foo", (1, "rule1")), ("other", None)):
        name = {"Bucket": bucket, "Key": key}
        assert expiration(s3.put_object(**name, Body=b"")) == wanted
        assert expiration(s3.head_object(**name)) == expiration(s3.get_object(**name)) == wanted


@pytest.mark.parametrize(
    ("chosen", "wanted"),
    [
        ({"Tag": {"Key": "key1", "Value": "tag1"}}, (1, "rule1")),
        ({"Tag": {"Key": "key2", "Value": "tag1"}}, None),
        (
            {"And": {"Tags": [{"Key": "key1", "Value": "tag1"}, {"Key": "key5", "Value": "5"}]}},
            (1, "rule1"),
        ),
        (
            {"And": {"Tags": [{"Key": "key1", "Value": "tag1"}, {"Key": "key5", "Value": "6"}]}},
            None,
        ),
    ],
)
def test_expiration_header_by_tags(
    s3: Any, bucket: str, chosen: Json, wanted: tuple[int, str] | None
) -> None:
    name = {"Bucket": bucket, "Key": "k"}
    s3.put_object(**name, Body=b"", Tagging="key1=tag1&key5=5")
    put(s3, bucket, [by_filter(chosen)])
    assert expiration(s3.head_object(**name)) == wanted
