"""`mc mb`, and the `mc` commands that configure a bucket."""

from __future__ import annotations

import json
import re
from typing import Annotated

import typer

from node.base.config.sizes import parse_decimal_or_binary_size
from node.cli.admin_requests import Command
from node.cli.client import RequestFailed
from node.cli.declare.bucket_settings import Table, produce_same_xml
from node.cli.mc.aliases import Target, resolve_bucket, resolve_target
from node.cli.mc.objects import object_path
from node.cli.terminal_output import print_line

IgnoreExisting = Annotated[bool, typer.Option("--ignore-existing", "-p")]
_EVENTS = {
    "put": "s3:ObjectCreated:*",
    "delete": "s3:ObjectRemoved:*",
    "get": "s3:ObjectAccessed:*",
}


def make_buckets(
    context: typer.Context,
    targets: list[str],
    ignore_existing: IgnoreExisting = False,
    with_lock: Annotated[bool, typer.Option("--with-lock", "-l")] = False,
    with_versioning: Annotated[bool, typer.Option("--with-versioning")] = False,
    region: Annotated[str, typer.Option(help="Buckets always have the server's region.")] = "",
) -> None:
    """Create buckets, or folders in them. A failure does not stop the creation of the others."""
    failures = []
    for text in targets:
        target = resolve_target(context, text)
        try:
            target.server.create_bucket(target.bucket, object_lock=with_lock)
        except RequestFailed as error:
            if not ((ignore_existing or target.key) and error.code == "BucketAlreadyOwnedByYou"):
                failures.append(f"{text}: {error}")
                continue
        if with_versioning:
            target.server.put_setting(target.bucket, "versioning", {"Status": "Enabled"})
        if target.key:
            target.server.request("PUT", object_path(target.bucket, f"{target.key.rstrip('/')}/"))
        print_line(f"Bucket created successfully `{text}`.")
    if failures:
        raise RequestFailed("; ".join(failures))


def enable_versioning(context: typer.Context, bucket: str) -> None:
    """Enable versioning."""
    target = resolve_bucket(context, bucket)
    target.server.put_setting(target.bucket, "versioning", {"Status": "Enabled"})
    print_line(f"{bucket} versioning is enabled")


def set_default_retention(
    context: typer.Context,
    mode: str,
    validity: str,
    bucket: str,
    default: Annotated[bool, typer.Option("--default")] = False,
) -> None:
    """Set the retention of new objects, such as `--default governance 30d`."""
    period = re.fullmatch(r"(\d+)([dy])", validity.lower())
    if not default or period is None:
        raise typer.BadParameter("give --default, a mode, and a period such as 30d or 1y")
    retention = {"Mode": mode.upper(), "Days" if period[2] == "d" else "Years": period[1]}
    setting = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": retention}}
    target = resolve_bucket(context, bucket)
    target.server.put_setting(target.bucket, "object_lock", setting)
    print_line(f"{bucket} retains new objects for {validity} in {mode} mode")


def set_quota(context: typer.Context, bucket: str, size: Annotated[str, typer.Option()]) -> None:
    """Limit the size of a bucket."""
    try:
        limit = parse_decimal_or_binary_size(f"{size.rstrip('Bb')}B")  # mc reads 1G as 1GB
    except ValueError as error:
        raise typer.BadParameter(str(error)) from None
    target = resolve_bucket(context, bucket)
    quota = json.dumps({"quota": limit, "size": limit, "quotatype": "hard"}).encode()
    target.server.call_admin("PUT", "set-bucket-quota", (("bucket", target.bucket),), quota)
    print_line(f"{bucket} has a quota of {size}")


def add_lifecycle_rule(
    context: typer.Context,
    bucket: str,
    prefix: str = "",
    expire_days: Annotated[int, typer.Option("--expire-days", "--expiry-days")] = 0,
    expire_delete_marker: Annotated[bool, typer.Option("--expire-delete-marker")] = False,
    noncurrent_expire_days: int = 0,
    noncurrent_expire_newer: int = 0,
) -> None:
    """Add an expiration rule, unless the bucket has the same one."""
    target = resolve_target(context, bucket)
    actions = _omit_unset(
        Expiration=_omit_unset(Days=expire_days, ExpiredObjectDeleteMarker=expire_delete_marker),
        NoncurrentVersionExpiration=_omit_unset(
            NoncurrentDays=noncurrent_expire_days, NewerNoncurrentVersions=noncurrent_expire_newer
        ),
    )
    rule = {"Status": "Enabled", "Filter": _omit_unset(Prefix=prefix or target.key), **actions}
    _add_rule(target, "lifecycle", "Rule", rule)
    print_line(f"{bucket} has the lifecycle rule")


def add_event_rule(
    context: typer.Context,
    bucket: str,
    arn: str,
    event: str = "put,delete,get",
    prefix: str = "",
    suffix: str = "",
    ignore_existing: IgnoreExisting = False,
) -> None:
    """Send a bucket's events to a webhook or broker."""
    names = event.split(",")
    if not set(names) <= _EVENTS.keys():
        raise typer.BadParameter(f"the events are {', '.join(_EVENTS)}")
    rule: Table = {"Queue": arn, "Event": [_EVENTS[name] for name in names]}
    if filters := _omit_unset(prefix=prefix, suffix=suffix):
        parts = [{"Name": name, "Value": value} for name, value in filters.items()]
        rule["Filter"] = {"S3Key": {"FilterRule": parts}}
    is_new = _add_rule(resolve_bucket(context, bucket), "notifications", "QueueConfiguration", rule)
    if not is_new and not ignore_existing:
        raise RequestFailed(f"{bucket} already has this event rule")
    print_line(f"Successfully added {arn}")


def _omit_unset(**members: object) -> Table:
    return {name: value for name, value in members.items() if value}


def _add_rule(target: Target, setting: str, element: str, rule: Table) -> bool:
    """Returns whether the rule is new. A set-up script runs again at every start."""
    stored = target.server.get_setting(target.bucket, setting)
    rules = stored.get(element, [])
    for other in rules:
        if produce_same_xml(rule, {k: v for k, v in other.items() if k.upper() != "ID"}):
            return False
    target.server.put_setting(target.bucket, setting, stored | {element: [*rules, rule]})
    return True


COMMANDS: dict[str, Command] = {
    "mb": make_buckets,
    "version enable": enable_versioning,
    "retention set": set_default_retention,
    "quota set": set_quota,
    "ilm rule add": add_lifecycle_rule,
    "ilm add": add_lifecycle_rule,
    "event add": add_event_rule,
}
