"""Signs and sends browser upload forms."""

from __future__ import annotations

import base64
import json
import time
from typing import Any

import httpx

from iam.canonical import ALGORITHM, sign_string, signing_key
from tests.conformance.one_node import OneNode
from tests.fakes.s3_server import HTTP

Json = dict[str, Any]


def utc(in_s: int = 3600, shape: str = "%Y-%m-%dT%H:%M:%SZ") -> str:
    return time.strftime(shape, time.gmtime(time.time() + in_s))


def signed(node: OneNode, bucket: str, policy: Json, fields: Json) -> Json:
    """Adds the policy and the owner's signature to `fields`. "BUCKET" in the policy is replaced by the bucket name."""
    key, secret = node.keys["owner"]
    day, scope = utc(0, "%Y%m%d"), "us-east-1/s3/aws4_request"
    claim = {
        "x-amz-algorithm": ALGORITHM,
        "x-amz-credential": f"{key}/{day}/{scope}",
        "x-amz-date": utc(0, "%Y%m%dT%H%M%SZ"),
    }
    if isinstance(policy.get("conditions"), list):
        policy = policy | {
            "conditions": [*policy["conditions"], *({k: v} for k, v in claim.items())]
        }
    text = base64.b64encode(json.dumps(policy).replace("BUCKET", bucket).encode()).decode()
    signature = sign_string(signing_key(secret, day, "us-east-1", "s3"), text)
    return fields | claim | {"policy": text, "x-amz-signature": signature}


def send(node: OneNode, bucket: str, fields: Json, data: bytes = b"text") -> httpx.Response:
    """Posts a form, omitting fields whose value is None."""
    parts: list[Any] = [
        (name, (None, value)) for name, value in fields.items() if value is not None
    ]
    parts.append(("file", ("notes.txt", data)))
    return HTTP.post(f"{node.url}/{bucket}", files=parts)
