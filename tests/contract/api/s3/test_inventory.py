"""Inventory configurations through boto3."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest
from botocore.exceptions import ClientError

from node.base.limits import INVENTORIES_LISTED
from tests.fakes.s3_server import S3TestServer, error_of, make_s3_client, serve_s3


@pytest.fixture(scope="module")
def world() -> Iterator[S3TestServer]:
    with serve_s3(S3TestServer()) as found:
        for bucket in ("photos", "reports"):
            make_s3_client(found).create_bucket(Bucket=bucket)
        yield found


def configuration(name: str = "daily", **changes: Any) -> dict[str, Any]:
    there = {"Bucket": "arn:aws:s3:::reports", "Format": "CSV", **changes.pop("there", {})}
    return {
        "Id": name,
        "IsEnabled": True,
        "IncludedObjectVersions": "Current",
        "Schedule": {"Frequency": "Daily"},
        "Destination": {"S3BucketDestination": there},
        **changes,
    }


def put(s3: Any, document: dict[str, Any], name: str = "") -> None:
    s3.put_bucket_inventory_configuration(
        Bucket="photos", Id=name or document["Id"], InventoryConfiguration=document
    )


def test_configuration_round_trip(s3: Any) -> None:
    full = configuration(
        "full",
        Filter={"Prefix": "2026/ü&"},
        IncludedObjectVersions="All",
        OptionalFields=["ETag", "Size", "ObjectLockMode"],
        there={"Prefix": "lists", "AccountId": "000000000000", "Encryption": {"SSES3": {}}},
    )
    named = {"Bucket": "photos", "Id": "full"}
    put(s3, full)
    put(s3, full)
    assert s3.get_bucket_inventory_configuration(**named)["InventoryConfiguration"] == full
    s3.delete_bucket_inventory_configuration(**named)
    missing = ("NoSuchConfiguration", 404)
    assert error_of(s3.get_bucket_inventory_configuration, **named) == missing
    assert error_of(s3.delete_bucket_inventory_configuration, **named) == missing


def test_configurations_are_listed_in_pages(s3: Any) -> None:
    listed = s3.list_bucket_inventory_configurations(Bucket="photos")
    assert listed["IsTruncated"] is False and "InventoryConfigurationList" not in listed
    names = [f"i{number:03d}" for number in range(INVENTORIES_LISTED + 1)]
    for name in names:
        put(s3, configuration(name))
    first = s3.list_bucket_inventory_configurations(Bucket="photos")
    token = first["NextContinuationToken"]
    second = s3.list_bucket_inventory_configurations(Bucket="photos", ContinuationToken=token)
    found = first["InventoryConfigurationList"] + second["InventoryConfigurationList"]
    assert [one["Id"] for one in found] == names and found[0] == configuration("i000")
    assert (first["IsTruncated"], second["IsTruncated"]) == (True, False)
    wrong = error_of(
        s3.list_bucket_inventory_configurations, Bucket="photos", ContinuationToken="?"
    )
    assert wrong == ("MalformedContinuationToken", 400)
    long = {"Prefix": "p" * 1000}
    with pytest.raises(ClientError, match="TooManyConfigurations"):
        for number in range(100):
            put(s3, configuration(f"long{number}", Filter=long))
    for one in (*names, *(f"long{number}" for number in range(100))):
        try:
            s3.delete_bucket_inventory_configuration(Bucket="photos", Id=one)
        except ClientError as error:
            assert "NoSuchConfiguration" in str(error)


@pytest.mark.parametrize(
    ("changes", "code", "status"),
    [
        ({"there": {"Format": "Parquet"}}, "NotImplemented", 501),
        ({"there": {"Format": "ORC"}}, "NotImplemented", 501),
        ({"there": {"Format": "csv"}}, "MalformedXML", 400),
        ({"there": {"Bucket": "reports"}}, "InvalidS3DestinationBucket", 400),
        ({"there": {"Bucket": "arn:aws:s3:::nowhere"}}, "InvalidS3DestinationBucket", 400),
        ({"there": {"AccountId": "111111111111"}}, "InvalidS3DestinationBucket", 400),
        ({"OptionalFields": ["Colour"]}, "MalformedXML", 400),
        ({"OptionalFields": ["Size", "Size"]}, "MalformedXML", 400),
        ({"OptionalFields": ["ObjectLockEventHoldStatus"]}, "NotImplemented", 501),
        ({"Schedule": {"Frequency": "Hourly"}}, "MalformedXML", 400),
        ({"IncludedObjectVersions": "None"}, "MalformedXML", 400),
        ({"Id": "a/b"}, "InvalidConfigurationId", 400),
    ],
)
def test_invalid_and_unimplemented_configurations_are_rejected(
    s3: Any, changes: dict[str, Any], code: str, status: int
) -> None:
    assert error_of(put, s3, configuration(**changes)) == (code, status)


def test_id_must_match_document(s3: Any) -> None:
    assert error_of(put, s3, configuration(), "weekly") == ("IdMismatch", 400)


def test_destination_requires_write_permission(s3: Any, world: S3TestServer) -> None:
    guest = make_s3_client(world, *world.guest_key)
    with world.guest_allowed("s3:PutInventoryConfiguration"):
        assert error_of(put, guest, configuration()) == ("AccessDenied", 403)
    with world.guest_allowed("s3:PutInventoryConfiguration", "s3:PutObject"):
        put(guest, configuration())
        listing = error_of(guest.list_bucket_inventory_configurations, Bucket="photos")
        assert listing == ("AccessDenied", 403)
    s3.delete_bucket_inventory_configuration(Bucket="photos", Id="daily")
