"""Builds and stores bucket policies."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from tests.conformance.uploads import Json

DENIED = (403, "AccessDenied")


def allow(bucket: str, *actions: str, path: str = "", **more: Any) -> Json:
    """Returns a statement for all principals, on the objects at `path` or else on the bucket and all objects."""
    arn = f"arn:aws:s3:::{bucket}"
    resources = [f"{arn}/{path}"] if path else [arn, f"{arn}/*"]
    found = {"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": actions, "Resource": resources}
    return {**found, **more}


def deny(bucket: str, *actions: str, **more: Any) -> Json:
    return allow(bucket, *actions, Effect="Deny", **more)


def set_policy(s3: Any, bucket: str, statements: Sequence[Json]) -> str:
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    s3.put_bucket_policy(Bucket=bucket, Policy=text)
    return text
