"""Requester Pays, as seen by the owner, a user of the same account, another account and anonymous callers."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import pytest
from botocore import UNSIGNED
from botocore.config import Config

from iam.signer import presign
from node.api.s3.authorization import requester_pays
from node.api.s3.operations.table import IMPLEMENTED
from node.api.s3.types import ResourceLevel
from tests.contract.api.iam.documents import document
from tests.fakes.response_schema import service_model
from tests.fakes.s3_server import HTTP, S3TestServer, error_of, serve_s3

DENIED = ("AccessDenied", 403)
PAYS = {"RequestPayer": "requester"}
BUCKET, OWN = {"Bucket": "paid"}, {"Bucket": "strangers-own"}
KEY = {**BUCKET, "Key": "k"}


@dataclass(frozen=True, slots=True, kw_only=True)
class Callers:
    owner: Any
    colleague: Any  # a user of the owner's account
    stranger: Any  # another account
    stranger_by_version_2: Any  # boto3's default for presigning
    strangers_key: tuple[str, str]
    anonymous: Any


def set_payer(owner: Any, payer: str) -> None:
    owner.put_bucket_request_payment(**BUCKET, RequestPaymentConfiguration={"Payer": payer})


@pytest.fixture(scope="module")
def callers() -> Iterator[Callers]:
    """Creates a Requester Pays bucket whose policy allows everything to all principals."""
    world = S3TestServer()

    def client(key: str = "", secret: str = "", version: Any = "s3v4") -> Any:
        return world.client("s3", key, secret, config=Config(signature_version=version))

    with serve_s3(world):
        keys = world.create_account("red")[1]
        blue = world.create_account("blue")[1]
        owner, stranger = client(*keys), client(*blue)
        iam = world.client("iam", *keys)
        iam.create_user(UserName="sam")
        iam.put_user_policy(UserName="sam", PolicyName="all", PolicyDocument=document("*"))
        sam = iam.create_access_key(UserName="sam")["AccessKey"]
        colleague = client(sam["AccessKeyId"], sam["SecretAccessKey"])
        owner.create_bucket(**BUCKET)
        stranger.create_bucket(**OWN)
        everything = {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:*",
            "Resource": ["arn:aws:s3:::paid", "arn:aws:s3:::paid/*"],
        }
        owner.put_bucket_policy(**BUCKET, Policy=json.dumps({"Statement": [everything]}))
        owner.put_object(**KEY, Body=b"content")
        set_payer(owner, "Requester")
        yield Callers(
            owner=owner,
            colleague=colleague,
            stranger=stranger,
            stranger_by_version_2=client(*blue, version="s3"),
            strangers_key=blue,
            anonymous=client(version=UNSIGNED),
        )


def test_only_owning_account_sets_payer(callers: Callers) -> None:
    owner, stranger = callers.owner, callers.stranger
    assert stranger.get_bucket_request_payment(**OWN)["Payer"] == "BucketOwner"
    assert owner.get_bucket_request_payment(**BUCKET)["Payer"] == "Requester"
    wrong = {"RequestPaymentConfiguration": {"Payer": "requester"}}
    assert error_of(owner.put_bucket_request_payment, **BUCKET, **wrong) == ("MalformedXML", 400)
    for other in (stranger, callers.anonymous):  # although the policy allows it
        with pytest.raises(other.exceptions.ClientError, match="AccessDenied"):
            set_payer(other, "BucketOwner")
    assert owner.get_bucket_request_payment(**BUCKET)["Payer"] == "Requester"
    set_payer(callers.colleague, "BucketOwner")
    assert owner.get_bucket_request_payment(**BUCKET)["Payer"] == "BucketOwner"
    assert stranger.get_object(**KEY)["Body"].read() == b"content"
    assert callers.anonymous.get_object(**KEY)["Body"].read() == b"content"
    set_payer(owner, "Requester")
    assert error_of(stranger.get_object, **KEY) == DENIED


@pytest.mark.parametrize(
    ("name", "arguments", "reported"),
    [
        ("put_object", {**KEY, "Body": b"content"}, True),
        ("get_object", KEY, True),
        ("get_object_attributes", {**KEY, "ObjectAttributes": ["ObjectSize"]}, True),
        ("get_object_tagging", KEY, False),
        ("create_multipart_upload", {**BUCKET, "Key": "parts"}, True),
        ("list_objects", BUCKET, True),
        ("list_objects_v2", BUCKET, True),
        ("list_object_versions", BUCKET, True),
        ("list_multipart_uploads", BUCKET, True),
        ("delete_object", {**BUCKET, "Key": "gone"}, True),
    ],
)
def test_other_accounts_must_agree_to_pay(
    callers: Callers, name: str, arguments: dict[str, Any], reported: bool
) -> None:
    for free in (callers.owner, callers.colleague):
        assert "RequestCharged" not in getattr(free, name)(**arguments)
    ask = getattr(callers.stranger, name)
    assert error_of(ask, **arguments) == DENIED
    assert error_of(getattr(callers.anonymous, name), **arguments, **PAYS) == DENIED
    assert ask(**arguments, **PAYS).get("RequestCharged") == ("requester" if reported else None)


def test_bucket_metadata_requests_are_free(callers: Callers) -> None:
    callers.stranger.head_bucket(**BUCKET)
    assert callers.stranger.get_bucket_request_payment(**BUCKET)["Payer"] == "Requester"


def test_paying_grants_no_access(callers: Callers) -> None:
    callers.owner.create_bucket(Bucket="closed")
    paid = {"RequestPaymentConfiguration": {"Payer": "Requester"}}
    callers.owner.put_bucket_request_payment(Bucket="closed", **paid)
    with pytest.raises(callers.stranger.exceptions.ClientError) as error:
        callers.stranger.list_objects_v2(Bucket="closed", **PAYS)
    response = error.value.response
    assert response["Error"]["Message"] == "Access Denied"  # without a hint to pay
    assert "x-amz-request-charged" not in response["ResponseMetadata"]["HTTPHeaders"]


def test_presigned_urls(callers: Callers) -> None:
    """The payer is in the query. URLs that boto3 signs with version 4 also need the header."""
    asked = {"ClientMethod": "get_object", "Params": {**KEY, **PAYS}}
    host = callers.stranger.meta.endpoint_url.removeprefix("http://")
    query = [("x-amz-request-payer", "requester")]
    target = presign(
        "GET", host, "/paid/k", query, *callers.strangers_key, "us-east-1", time.time(), 60
    )
    by_version_4 = callers.stranger.generate_presigned_url(**asked)
    for url, headers in (
        (f"http://{host}{target}", {}),
        (callers.stranger_by_version_2.generate_presigned_url(**asked), {}),
        (by_version_4, {"x-amz-request-payer": "requester"}),
    ):
        assert headers or "x-amz-request-payer=requester" in url
        response = HTTP.get(url, headers=headers)
        assert (response.status_code, response.content) == (200, b"content")
        assert response.headers["x-amz-request-charged"] == "requester"
    assert HTTP.get(by_version_4).status_code == 403
    for client in (callers.stranger, callers.stranger_by_version_2):
        url = client.generate_presigned_url("get_object", Params=KEY)
        assert HTTP.get(url).status_code == 403
    assert HTTP.get(callers.owner.generate_presigned_url("get_object", Params=KEY)).is_success


def test_copy_from_requester_pays_bucket(callers: Callers) -> None:
    stranger = callers.stranger
    copy = {**OWN, "Key": "copy", "CopySource": KEY}
    assert error_of(stranger.copy_object, **copy) == DENIED
    assert stranger.copy_object(**copy, **PAYS)["RequestCharged"] == "requester"
    response = stranger.get_object(**OWN, Key="copy", **PAYS)  # its own bucket is free
    assert response["Body"].read() == b"content" and "RequestCharged" not in response


def test_each_key_of_a_delete_is_refused(callers: Callers) -> None:
    callers.owner.put_object(**BUCKET, Key="many", Body=b"")
    many = {**BUCKET, "Delete": {"Objects": [{"Key": "many"}, {"Key": "others"}]}}
    response = callers.stranger.delete_objects(**many)
    assert [error["Code"] for error in response["Errors"]] == ["AccessDenied"] * 2
    assert "RequestCharged" not in response
    callers.owner.head_object(**BUCKET, Key="many")
    response = callers.stranger.delete_objects(**many, **PAYS)
    assert len(response["Deleted"]) == 2 and response["RequestCharged"] == "requester"


def test_charged_operations_match_model() -> None:
    """The lists of charged operations match botocore's model."""
    model = service_model()
    listings, silent = set(), set()
    for row in IMPLEMENTED:
        if row.name not in model.operation_names:
            continue
        operation = model.operation_model(row.name)
        output = operation.output_shape
        charged = output is not None and "RequestCharged" in output.members
        if row.level is ResourceLevel.OBJECT and not charged:
            silent.add(row.name)
        if row.name.startswith("List") and charged and row.level is ResourceLevel.BUCKET:
            listings.add(row.name)
    assert listings == requester_pays.LISTINGS
    assert silent == requester_pays.WITHOUT_CHARGED_HEADER
