"""Builds the arguments of boto3 calls, and reads their errors."""

from __future__ import annotations

import json
from typing import Any

import pytest
from botocore.exceptions import ClientError

DENIED = ("AccessDenied", 403)


def statement(bucket: str, action: Any, principal: Any = "*", **more: Any) -> dict[str, Any]:
    resources = [f"arn:aws:s3:::{bucket}", f"arn:aws:s3:::{bucket}/*"]
    return {
        "Effect": "Allow",
        "Principal": principal,
        "Action": action,
        "Resource": resources,
    } | more


def put(s3: Any, bucket: str, *statements: dict[str, Any]) -> str:
    text = json.dumps({"Version": "2012-10-17", "Statement": statements}, indent=3)
    s3.put_bucket_policy(Bucket=bucket, Policy=text)
    return text


def tag_set(**tags: str) -> dict[str, Any]:
    return {"TagSet": [{"Key": name, "Value": value} for name, value in tags.items()]}


def code_of(error: pytest.ExceptionInfo[ClientError]) -> tuple[str, int]:
    response = error.value.response
    return response["Error"]["Code"], response["ResponseMetadata"]["HTTPStatusCode"]
