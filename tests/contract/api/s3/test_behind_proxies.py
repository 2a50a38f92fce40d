"""Requests through a TLS-terminating proxy, and retry delays."""

from __future__ import annotations

import json
import threading

import boto3
import pytest
from botocore.awsrequest import AWSPreparedRequest
from botocore.config import Config
from botocore.exceptions import ClientError

from node.base.errors import QuorumLost
from tests.fakes.s3_server import (
    ROOT,
    ROOT_SECRET,
    FakeSettings,
    S3TestServer,
    make_s3_client,
    serve_s3,
)

# The policy that AWS documents for requiring TLS.
TLS_ONLY = {
    "Version": "2012-10-17",
    "Statement": [
        {
            "Effect": "Deny",
            "Principal": "*",
            "Action": "s3:*",
            "Resource": ["arn:aws:s3:::secure", "arn:aws:s3:::secure/*"],
            "Condition": {"Bool": {"aws:SecureTransport": "false"}},
        },
        {
            "Effect": "Allow",
            "Principal": "*",
            "Action": "s3:GetObject",
            "Resource": "arn:aws:s3:::secure/*",
        },
    ],
}


@pytest.mark.parametrize(
    ("trusted", "protocol", "served"),
    [
        (("127.0.0.0/8",), "https", True),
        (("127.0.0.0/8",), "http", False),
        (("127.0.0.0/8",), "", False),
        (("10.0.0.0/8",), "https", False),
        ((), "https", False),
    ],
)
def test_tls_that_ends_at_a_trusted_proxy_is_secure_transport(
    trusted: tuple[str, ...], protocol: str, served: bool
) -> None:
    with serve_s3(S3TestServer(FakeSettings(trusted_proxies=trusted))) as world:
        root, guest = make_s3_client(world), make_s3_client(world, *world.guest_key)
        root.create_bucket(Bucket="secure")
        root.put_object(Bucket="secure", Key="k", Body=b"x")
        root.put_bucket_policy(Bucket="secure", Policy=json.dumps(TLS_ONLY))

        def as_the_proxy(request: AWSPreparedRequest, **_: object) -> None:
            if protocol:
                request.headers["X-Forwarded-Proto"] = protocol

        guest.meta.events.register("before-send.s3", as_the_proxy)
        if served:
            assert guest.get_object(Bucket="secure", Key="k")["Body"].read() == b"x"
        else:
            with pytest.raises(ClientError, match="AccessDenied"):
                guest.get_object(Bucket="secure", Key="k")


def test_sdk_waits_for_retry_after() -> None:
    """botocore's standard mode makes three attempts within 0.2 s, unless x-amz-retry-after delays them."""
    with serve_s3(S3TestServer()) as world:
        make_s3_client(world).create_bucket(Bucket="busy")
        patient = boto3.client(
            "s3",
            endpoint_url=f"http://127.0.0.1:{world.port}",
            aws_access_key_id=ROOT,
            aws_secret_access_key=ROOT_SECRET,
            region_name="us-east-1",
            config=Config(retries={"mode": "standard", "total_max_attempts": 3}),
        )
        world.store.failure = QuorumLost("a node is away")

        def recover() -> None:
            world.store.failure = None

        threading.Timer(0.7, recover).start()
        response = patient.put_object(Bucket="busy", Key="k", Body=b"x")
        assert response["ResponseMetadata"]["RetryAttempts"] == 1
