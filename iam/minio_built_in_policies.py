"""Recognizes whether MinIO's built-in policies were edited, which its administrators may do."""

from __future__ import annotations

import json
import re
from typing import Any

from .errors import MalformedPolicy
from .foreign_policies import ALL_OF_MINIO, ALL_OF_S3, are_equivalent, translate_policy

_EQUIVALENT = {"consoleAdmin": (ALL_OF_MINIO, ALL_OF_MINIO[::2]), "readwrite": ((ALL_OF_S3,),)}


def is_restricted(document: Any) -> bool:
    """Returns whether a built-in policy was edited to have a Deny, a condition or named resources."""
    text = json.dumps(document)
    return bool(re.search(r'"Deny"|"Condition": \{"|"arn:aws:s3:::(?!\*")', text))


def is_unchanged_built_in_policy(name: str, document: Any) -> bool:
    """Considers only those that are equivalent to one of Holdfast's."""
    try:
        return any(
            are_equivalent(
                translate_policy(document).text, translate_policy({"Statement": [*each]}).text
            )
            for each in _EQUIVALENT.get(name, ())
        )
    except MalformedPolicy:
        return False
