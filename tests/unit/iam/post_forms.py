"""Builds, signs and verifies POST policy forms."""

from __future__ import annotations

import base64
import datetime
from unittest import mock

from botocore.auth import S3SigV4PostAuth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from iam import sigv4
from iam.canonical import parse_amz_date, sign_string, signing_key
from iam.sigv4 import PostPolicy

SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
NOW_S = parse_amz_date("20151229T000000Z")
CONDITIONS: list[object] = [
    {"bucket": "b"},
    ["starts-with", "$key", "user/"],
    {"acl": "public-read"},
    ["starts-with", "$Content-Type", "image/"],
    ["Content-Length-Range", 1, "100"],
]
FIELDS = {"bucket": "b", "key": "user/1", "acl": "public-read", "content-type": "image/png"}
EXPIRATION = "2015-12-30T12:00:00.000Z"


def form(conditions: object = None, expiration: object = EXPIRATION, **more: str) -> dict[str, str]:
    """A form that botocore has signed."""
    policy = {
        "expiration": expiration,
        "conditions": list(CONDITIONS) if conditions is None else conditions,
    }
    request = AWSRequest("POST", "http://node:9000/b")
    fields: dict[str, str] = {}
    request.context = {"s3-presign-post-fields": fields, "s3-presign-post-policy": policy}
    moment = datetime.datetime.fromtimestamp(NOW_S, datetime.UTC)
    with mock.patch("botocore.auth.get_current_datetime", lambda: moment):
        S3SigV4PostAuth(Credentials("AKID", SECRET), "s3", "us-east-1").add_auth(request)
    return FIELDS | {name.lower(): value for name, value in fields.items()} | more


def signed(document: bytes) -> dict[str, str]:
    """Returns a validly signed form with `document` as its policy."""
    fields = form()
    fields["policy"] = base64.b64encode(document).decode()
    key = signing_key(SECRET, "20151229", "us-east-1", "s3")
    return fields | {"x-amz-signature": sign_string(key, fields["policy"])}


def verify(fields: dict[str, str], now_s: float = NOW_S, region: str = "us-east-1") -> PostPolicy:
    return sigv4.verify_post_policy(fields, SECRET, now_s, region=region)
