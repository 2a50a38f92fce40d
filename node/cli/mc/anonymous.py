"""`mc anonymous`: edits the statements of a bucket policy that allow anonymous access to a prefix."""

from __future__ import annotations

from pathlib import Path

import typer

from iam.foreign_policies import as_list
from node.base.errors import ConfigError
from node.base.model.anonymous_access import OBJECT_ACTIONS, replace_grants
from node.cli.admin_requests import Command
from node.cli.mc.aliases import read_json_object, resolve_bucket, resolve_target
from node.cli.terminal_output import print_line


def set_permission(context: typer.Context, permission: str, path: str) -> None:
    """Set the anonymous access to a bucket or prefix: download, upload, public or private."""
    if permission not in OBJECT_ACTIONS:
        raise typer.BadParameter(f"the permissions are {', '.join(OBJECT_ACTIONS)}")
    target = resolve_target(context, path)
    policy = target.server.get_setting(target.bucket, "policy")
    statements = replace_grants(
        as_list(policy.get("Statement", [])), target.bucket, target.key, permission
    )
    policy = {"Version": "2012-10-17", **policy, "Statement": statements} if statements else {}
    target.server.put_setting(target.bucket, "policy", policy)
    if statements and not OBJECT_ACTIONS[permission]:
        permission = "custom"  # the remaining statements may still allow access
    print_line(f"Access permission for `{path}` is set to `{permission}`")


def set_policy(context: typer.Context, file: Path, bucket: str) -> None:
    """Replace the bucket policy with a JSON file."""
    target, policy = resolve_bucket(context, bucket), read_json_object(file)
    if not policy:  # saving it would delete the bucket's policy
        raise ConfigError(f"{file} contains no policy")
    target.server.put_setting(target.bucket, "policy", policy)
    print_line(f"Access permission for `{bucket}` is set from `{file}`")


COMMANDS: dict[str, Command] = {"anonymous set": set_permission, "anonymous set-json": set_policy}
