"""Requests that AWS refuses and that are harmless to accept, in both compatibility modes."""

from __future__ import annotations

import pytest

from tests.conformance.one_node import expect_error, run_one_node
from tests.fakes.s3_server import HTTP, ROOT, ROOT_SECRET
from tests.interop.request_recorder import Recorder
from tests.servers.process import aws_client

KEYS = (ROOT, ROOT_SECRET)


@pytest.fixture(scope="module", params=[False, True], ids=["aws", "minio"])
def node(request):
    with run_one_node(
        any_region=True,
        minio_compatible=request.param,
        storage_classes={"COLD": "a/b", "GLACIER": "a/c"},
    ) as one:
        yield one


@pytest.fixture
def raw(node):
    return Recorder(node.url, KEYS)


@pytest.mark.parametrize("region", ["auto", "eu-west-1"])
def test_any_region_is_accepted(node, raw, region):
    s3, bucket = aws_client("s3", node.url, KEYS, region, signature_version="s3v4"), node.new_name()
    s3.create_bucket(Bucket=bucket, CreateBucketConfiguration={"LocationConstraint": region})
    assert s3.get_bucket_location(Bucket=bucket)["LocationConstraint"] is None
    form = s3.generate_presigned_post(bucket, "key")
    assert HTTP.post(form["url"], data=form["fields"], files={"file": b"x"}).status_code == 204
    for signer in ("v4", "presigned"):
        assert raw.attempt(f"GET /{bucket}/key", signer=signer, region=region).body == b"x"
    assert aws_client("sts", node.url, KEYS, region).get_caller_identity()["Arn"].endswith(":root")
    assert "Users" in aws_client("iam", node.url, KEYS, region).list_users()


def test_a_region_has_a_length_limit(raw):
    assert raw.attempt("GET /", region="r" * 64).outcome == "200"
    assert raw.attempt("GET /", region="r" * 65).outcome == "400 AuthorizationHeaderMalformed"


def test_a_configured_region_is_required():
    with run_one_node(region="eu-west-1", any_region=False) as node:
        raw = Recorder(node.url, KEYS)
        assert raw.attempt("GET /", region="eu-west-1").outcome == "200"
        assert raw.attempt("GET /", region="auto").outcome == "400 AuthorizationHeaderMalformed"
        create = aws_client("s3", node.url, KEYS, "eu-west-1").create_bucket
        refusal = expect_error(
            create, Bucket="far", CreateBucketConfiguration={"LocationConstraint": "auto"}
        )
        assert refusal == (400, "IllegalLocationConstraintException")


def test_the_signed_region_reaches_neither_policies_nor_records(node, raw):
    iam, key = node.server.client("iam"), node.server.guest_key
    policy = (
        '{"Statement": {"Effect": "Allow", "Action": "s3:ListAllMyBuckets", "Resource": "*",'
        '"Condition": {"StringEquals": {"aws:RequestedRegion": "%s"}}}}'
    )
    for allowed, outcome in (("eu-west-1", "403 AccessDenied"), ("us-east-1", "200")):
        iam.put_user_policy(UserName="guest", PolicyName="region", PolicyDocument=policy % allowed)
        assert raw.attempt("GET /", keys=key, region="eu-west-1").outcome == outcome
    assert (
        iam.get_access_key_last_used(AccessKeyId=key[0])["AccessKeyLastUsed"]["Region"]
        == "us-east-1"
    )


def reported_classes(s3, bucket, key):
    (listed,) = s3.list_objects_v2(Bucket=bucket, Prefix=key)["Contents"]
    return s3.head_object(Bucket=bucket, Key=key).get("StorageClass", "STANDARD"), listed[
        "StorageClass"
    ]


@pytest.mark.parametrize(
    ("asked", "reported"),
    [
        ("REDUCED_REDUNDANCY", "REDUCED_REDUNDANCY"),
        ("STANDARD_IA", "STANDARD"),
        ("GLACIER", "STANDARD"),
    ],
)
def test_storage_classes_of_aws_are_accepted(s3, bucket, asked, reported):
    s3.put_object(Bucket=bucket, Key="put", Body=b"x", StorageClass=asked)
    s3.copy_object(Bucket=bucket, Key="copy", CopySource=f"{bucket}/put", StorageClass=asked)
    where = {"Bucket": bucket, "Key": "multipart"}
    where["UploadId"] = s3.create_multipart_upload(**where, StorageClass=asked)["UploadId"]
    part = {"PartNumber": 1, "ETag": s3.upload_part(**where, PartNumber=1, Body=b"x")["ETag"]}
    s3.complete_multipart_upload(**where, MultipartUpload={"Parts": [part]})
    for key in ("put", "copy", "multipart"):
        assert reported_classes(s3, bucket, key) == (reported, reported)
        assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == b"x"
    s3.copy_object(Bucket=bucket, Key="default", CopySource=f"{bucket}/put")
    assert reported_classes(s3, bucket, "default") == ("STANDARD", "STANDARD")


@pytest.mark.parametrize("name", ["COLD", "standard", ""])
def test_other_storage_classes_are_refused(raw, bucket, name):
    response = raw.attempt(f"PUT /{bucket}/key", {"x-amz-storage-class": name})
    assert response.outcome == "400 InvalidStorageClass"


def test_an_empty_put_needs_no_length(raw, bucket):
    assert raw.attempt(f"PUT /{bucket}/key", body=None).outcome == "200"
    assert raw.attempt(f"HEAD /{bucket}/key").headers["content-length"] == "0"


def test_only_a_signed_length_of_zero_may_be_removed(raw, bucket):
    for length, outcome in (("0", "200"), ("5", "403 SignatureDoesNotMatch")):
        response = raw.attempt(
            f"PUT /{bucket}/key", {"Content-Length": length}, removed="Content-Length"
        )
        assert response.outcome == outcome


def test_a_lifecycle_rule_may_keep_newer_versions_without_days(s3, bucket):
    def put(**expiration):
        rule = {
            "ID": "a",
            "Status": "Enabled",
            "Filter": {},
            "NoncurrentVersionExpiration": expiration,
        }
        s3.put_bucket_lifecycle_configuration(
            Bucket=bucket, LifecycleConfiguration={"Rules": [rule]}
        )

    put(NewerNoncurrentVersions=3)
    for invalid in (
        {},
        {"NewerNoncurrentVersions": 0},
        {"NewerNoncurrentVersions": 1, "NoncurrentDays": 0},
    ):
        assert expect_error(put, **invalid) == (400, "InvalidArgument")
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert rule["NoncurrentVersionExpiration"] == {"NewerNoncurrentVersions": 3}
