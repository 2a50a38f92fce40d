"""Identity and trust policies for the IAM and STS tests."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

DENIED = (403, "AccessDenied")


def policy(effect: str, actions: Sequence[str], resource: str = "*", **more: Any) -> str:
    statement = {"Effect": effect, "Action": actions, "Resource": resource, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


TRUST = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "sts:AssumeRole", "Principal": {"AWS": "*"}}],
    }
)
