"""Access keys for one bucket. Each belongs to an ordinary user of its own, whose inline policy names the bucket.

Nothing else is stored: such a user is recognized by its path and its policy. `iam.bucket_grants` ends its rights with
the bucket.
"""

from __future__ import annotations

import json
from typing import Any

from .bucket_key_policy import PATH, BucketAccess, build_user_name, parse_policy_name
from .model import Directory, Principal, User

__all__ = [
    "PATH", "BucketAccess", "build_user_name", "find_bucket_access", "is_disposable", "is_key_user",
]  # fmt: skip


def is_key_user(principal: Principal, account: str) -> bool:
    return principal.arn.startswith(f"arn:aws:iam::{account}:user{PATH}")


def find_bucket_access(directory: Directory, user: User) -> BucketAccess | None:
    """Returns what the user was created for, or None if it is no bucket key's user or has other permissions now."""
    if user.path != PATH or len(user.inline) != 1 or user.policies or user.boundary:
        return None
    access = parse_policy_name(user.inline[0].name)
    if access is None or user.sign_ins or directory.list_group_names(user.name):
        return None
    document = json.loads(user.inline[0].document, object_hook=_drop_sid)
    return access if document == access.build_policy() else None


def _drop_sid(table: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in table.items() if name != "Sid"}


def is_disposable(directory: Directory, user: User) -> bool:
    """Returns whether the identities show that the user exists only for its keys. Bucket policies may still name it."""
    access = find_bucket_access(directory, user)
    return (
        access is not None
        and user.name[:-8] == build_user_name(access.bucket, b"")
        and not user.tags
        and not directory.list_mfa_devices(user.name)
        and not any(user.name in role.trust for role in directory.roles)
    )
