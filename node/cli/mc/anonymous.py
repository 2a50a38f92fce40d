"""`mc anonymous`: edits the statements of a bucket policy that allow anonymous access to a prefix."""

from __future__ import annotations

from collections import defaultdict
from pathlib import Path
from typing import NamedTuple

import typer

from iam.foreign_policies import as_list
from node.base.errors import ConfigError
from node.cli.admin_requests import Command
from node.cli.declare.bucket_settings import Table
from node.cli.mc.aliases import read_json_object, resolve_bucket, resolve_target
from node.cli.terminal_output import print_line

_READ = ("s3:GetObject",)
_WRITE = (
    "s3:PutObject",
    "s3:DeleteObject",
    "s3:AbortMultipartUpload",
    "s3:ListMultipartUploadParts",
)
_OBJECT_ACTIONS = {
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


def set_permission(context: typer.Context, permission: str, path: str) -> None:
    """Set the anonymous access to a bucket or prefix: download, upload, public or private."""
    if permission not in _OBJECT_ACTIONS:
        raise typer.BadParameter(f"the permissions are {', '.join(_OBJECT_ACTIONS)}")
    target = resolve_target(context, path)
    policy = target.server.get_setting(target.bucket, "policy")
    bucket_arn = f"arn:aws:s3:::{target.bucket}"
    statements = _replace_grants(
        as_list(policy.get("Statement", [])), bucket_arn, target.key, _OBJECT_ACTIONS[permission]
    )
    policy = {"Version": "2012-10-17", **policy, "Statement": statements} if statements else {}
    target.server.put_setting(target.bucket, "policy", policy)
    if statements and not _OBJECT_ACTIONS[permission]:
        permission = "custom"  # the remaining statements may still allow access
    print_line(f"Access permission for `{path}` is set to `{permission}`")


def set_policy(context: typer.Context, file: Path, bucket: str) -> None:
    """Replace the bucket policy with a JSON file."""
    target, policy = resolve_bucket(context, bucket), read_json_object(file)
    if not policy:  # saving it would delete the bucket's policy
        raise ConfigError(f"{file} contains no policy")
    target.server.put_setting(target.bucket, "policy", policy)
    print_line(f"Access permission for `{bucket}` is set from `{file}`")


def _replace_grants(
    statements: list[Table], bucket_arn: str, prefix: str, actions: tuple[str, ...]
) -> list[Table]:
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


def _parse_grants(statement: Table) -> list[_Grant]:
    """Returns nothing for a statement of another form than this command writes, which then stays unchanged."""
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


def _build_statements(grants: set[_Grant]) -> list[Table]:
    actions = defaultdict(list)
    for grant in sorted(grants, key=repr):
        actions[grant.resource, grant.listed_prefix].append(grant.action)
    return [
        {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": names, "Resource": [resource]}
        | ({} if prefix is None else {"Condition": {"StringEquals": {"s3:prefix": [prefix]}}})
        for (resource, prefix), names in actions.items()
    ]


COMMANDS: dict[str, Command] = {"anonymous set": set_permission, "anonymous set-json": set_policy}
