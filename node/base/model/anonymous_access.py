"""MinIO's named permissions, such as `download`, as statements of a bucket policy that allow anonymous access."""

from __future__ import annotations

from collections import defaultdict
from typing import Any, NamedTuple

from iam.foreign_policies import as_list

Statement = dict[str, Any]

_READ = ("s3:GetObject",)
_WRITE = (
    "s3:PutObject",
    "s3:DeleteObject",
    "s3:AbortMultipartUpload",
    "s3:ListMultipartUploadParts",
)
OBJECT_ACTIONS = {
    "none": (),
    "private": (),
    "download": _READ,
    "upload": _WRITE,
    "public": _READ + _WRITE,
}
# All prefixes share these bucket actions, which remain while any prefix has one of the object actions.
_SHARED_ACTIONS = {"s3:GetBucketLocation": _READ + _WRITE, "s3:ListBucketMultipartUploads": _WRITE}
_EVERYONE = ("*", {"AWS": "*"}, {"AWS": ["*"]})


class _Grant(NamedTuple):
    action: str
    resource: str
    listed_prefix: str | None = None  # the condition on s3:prefix


def replace_grants(
    statements: list[Statement], bucket: str, prefix: str, permission: str
) -> list[Statement]:
    """Returns the statements with `permission`, a key of OBJECT_ACTIONS, in place of the prefix's present one."""
    bucket_arn, actions = f"arn:aws:s3:::{bucket}", OBJECT_ACTIONS[permission]
    old = {grant for statement in statements for grant in _parse_grants(statement)}
    grants = old - _build_grants(bucket_arn, prefix, _READ + _WRITE)
    grants |= _build_grants(bucket_arn, prefix, actions)
    for shared, needed_by in _SHARED_ACTIONS.items():
        if any(action in needed_by for action in actions):
            grants.add(_Grant(shared, bucket_arn))
        elif not any(grant.action in needed_by for grant in grants):
            grants.discard(_Grant(shared, bucket_arn))
    return [each for each in statements if not _parse_grants(each)] + _build_statements(grants)


def _build_grants(bucket_arn: str, prefix: str, actions: tuple[str, ...]) -> set[_Grant]:
    grants = {_Grant(action, f"{bucket_arn}/{prefix}*") for action in actions}
    if "s3:GetObject" in actions:
        grants.add(_Grant("s3:ListBucket", bucket_arn, prefix or None))
    return grants


def _parse_grants(statement: Statement) -> list[_Grant]:
    """Returns nothing for a statement of another form than this module writes, which then stays unchanged."""
    condition = statement.get("Condition", {})
    prefixes = condition.get("StringEquals", {}).get("s3:prefix")
    if (
        statement.get("Effect") != "Allow"
        or statement.get("Principal") not in _EVERYONE
        or condition not in ({}, {"StringEquals": {"s3:prefix": prefixes}})
    ):
        return []
    return [
        _Grant(action, resource, prefix)
        for action in as_list(statement.get("Action", []))
        for resource in as_list(statement.get("Resource", []))
        for prefix in (as_list(prefixes) if condition else [None])
    ]


def _build_statements(grants: set[_Grant]) -> list[Statement]:
    actions = defaultdict(list)
    for grant in sorted(grants, key=repr):
        actions[grant.resource, grant.listed_prefix].append(grant.action)
    return [
        {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": names, "Resource": [resource]}
        | ({} if prefix is None else {"Condition": {"StringEquals": {"s3:prefix": [prefix]}}})
        for (resource, prefix), names in actions.items()
    ]
