"""Buckets named like the server's own paths work normally, and those paths keep working."""

from __future__ import annotations

import json
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

import boto3
import pytest
from botocore.awsrequest import AWSPreparedRequest
from botocore.config import Config

from tests.fakes.s3_server import (
    HTTP,
    ROOT,
    ROOT_SECRET,
    FakeSettings,
    S3TestServer,
    make_s3_client,
    serve_s3,
)

DOMAIN = "s3.test"
NAMES = ("docs", "admin", "health", "metrics", "console", "minio", "redoc", "openapi.json")


@pytest.fixture
def world() -> Iterator[S3TestServer]:
    with serve_s3(S3TestServer(FakeSettings(domains=(DOMAIN,)))) as found:
        yield found


def by_host(world: S3TestServer) -> Any:
    """Returns a virtual-hosted-style client that connects to loopback."""
    client = boto3.client(
        "s3",
        endpoint_url=f"http://{DOMAIN}:{world.port}",
        aws_access_key_id=ROOT,
        aws_secret_access_key=ROOT_SECRET,
        region_name="us-east-1",
        config=Config(s3={"addressing_style": "virtual"}, retries={"max_attempts": 0}),
    )

    def to_loopback(request: AWSPreparedRequest, **_: Any) -> None:
        host = request.url.split("/")[2]
        request.headers["Host"] = host
        request.url = request.url.replace(host, f"127.0.0.1:{world.port}", 1)

    client.meta.events.register("before-send.s3", to_loopback)
    return client


@pytest.mark.parametrize("virtual", [False, True], ids=["path", "host"])
@pytest.mark.parametrize("name", NAMES)
def test_bucket_may_be_named_like_a_server_path(
    world: S3TestServer, name: str, virtual: bool
) -> None:
    s3 = by_host(world) if virtual else make_s3_client(world)
    s3.create_bucket(Bucket=name)
    assert s3.head_bucket(Bucket=name)["BucketRegion"] == "us-east-1"
    tags = {"TagSet": [{"Key": "a", "Value": "b"}]}
    s3.put_bucket_tagging(Bucket=name, Tagging=tags)
    assert s3.get_bucket_tagging(Bucket=name)["TagSet"] == tags["TagSet"]
    keys = ["cluster", "live", "ready/write"]
    for key in keys:
        s3.put_object(Bucket=name, Key=key, Body=key.encode())
        assert s3.get_object(Bucket=name, Key=key)["Body"].read() == key.encode()
        assert s3.head_object(Bucket=name, Key=key)["ContentLength"] == len(key)
    assert [each["Key"] for each in s3.list_objects_v2(Bucket=name)["Contents"]] == keys
    upload = s3.create_multipart_upload(Bucket=name, Key="live")["UploadId"]
    s3.abort_multipart_upload(Bucket=name, Key="live", UploadId=upload)
    gone = s3.delete_objects(Bucket=name, Delete={"Objects": [{"Key": key} for key in keys]})
    assert len(gone["Deleted"]) == 3
    s3.delete_bucket(Bucket=name)


@pytest.mark.parametrize("version", ["s3", "s3v4"])
def test_presigned_urls_and_forms_reach_bucket_named_like_a_server_path(
    world: S3TestServer, version: str
) -> None:
    s3, signs = make_s3_client(world), make_s3_client(world, signature_version=version)
    for name, key, page in (("health", "live", b"status"), ("metrics", "", b"up 1")):
        s3.create_bucket(Bucket=name)
        form = signs.generate_presigned_post(name, "live")
        sent = HTTP.post(form["url"], data=form["fields"], files={"file": b"an object"})
        assert sent.status_code == 204
        asked = ("get_object", {"Key": key}) if key else ("list_objects", {})
        link = signs.generate_presigned_url(asked[0], Params={"Bucket": name, **asked[1]})
        assert (b"an object" if key else b"<Key>live</Key>") in HTTP.get(link).content
        # An unsigned request gets the server's own page, even if the bucket is public.
        all_users = {"Effect": "Allow", "Principal": "*", "Action": "s3:*"}
        all_users["Resource"] = [f"arn:aws:s3:::{name}", f"arn:aws:s3:::{name}/*"]  # type: ignore[assignment]
        s3.put_bucket_policy(Bucket=name, Policy=json.dumps({"Statement": all_users}))
        plain = f"http://127.0.0.1:{world.port}/{name}"
        for headers in ({}, {"Authorization": "Bearer of-a-monitoring-system"}):
            assert page in HTTP.get(f"{plain}/{key}".rstrip("/"), headers=headers).content
        s3.put_object(Bucket=name, Key="other", Body=b"for all")
        assert HTTP.get(f"{plain}/other").content == b"for all"
        for deleted in ("live", "other"):
            assert HTTP.delete(f"{plain}/{deleted}").status_code == 204
        s3.delete_bucket(Bucket=name)


@pytest.mark.parametrize("region", ["auto", "eu-west-1"])
def test_wrong_region_error_names_the_region(world: S3TestServer, region: str) -> None:
    s3 = boto3.client(
        "s3",
        endpoint_url=f"http://127.0.0.1:{world.port}",
        aws_access_key_id=ROOT,
        aws_secret_access_key=ROOT_SECRET,
        region_name=region,
        config=Config(signature_version="s3v4"),
    )
    for operation, method in (("get_object", "GET"), ("head_object", "HEAD")):
        link = s3.generate_presigned_url(operation, Params={"Bucket": "any-one", "Key": "k"})
        with pytest.raises(urllib.error.HTTPError) as caught:
            urllib.request.urlopen(urllib.request.Request(link, method=method), timeout=10)
        assert caught.value.code == 400
        assert caught.value.headers["x-amz-bucket-region"] == "us-east-1"
        if method == "GET":
            body = caught.value.read()
            assert b"Set the region of your client to us-east-1" in body
            assert b"<Region>us-east-1</Region>" in body
