"""`holdfast bucket versioning` and `expire`: keep old versions of objects, and delete them after a time."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from itertools import islice
from typing import Annotated

import typer
from defusedxml.ElementTree import fromstring

from node.base.errors import ConfigError
from node.base.model.lifecycle_rules import LifecycleRule, parse_rules
from node.base.model.quantities import format_count, format_size
from node.cli.admin_requests import AdminApi
from node.cli.arguments import parse_bucket, parse_duration
from node.cli.bucket_folders import Folder, FolderPath, iter_versions, parse_folder, reject_wildcard
from node.cli.client import RequestFailed
from node.cli.declare.bucket_settings import BucketClient, table_to_xml
from node.cli.terminal_output import print_line

RULE_ID = "holdfast-old-versions"
MAX_VERSIONS_COUNTED = 10_000
_MAX_RULE_ID, _MAX_DAYS, _DAY_S = 255, 36_500, 86_400
VERSIONING_STATES = {
    "Enabled": "on: overwritten and deleted objects are kept as old versions",
    "Suspended": "off (suspended): changes cannot be undone, and also destroy an object's version from a time "
    "without versioning. Other old versions are kept",
    "": "off: an overwritten or deleted object cannot be restored",
}


class Switch(StrEnum):
    ON = "on"
    OFF = "off"


# ---- versioning ----------------------------------------------------------------------------------------
def set_versioning(
    api: AdminApi,
    bucket: Annotated[str, typer.Argument(help="Name of the bucket.")],
    state: Annotated[
        Switch | None,
        typer.Argument(metavar="[on|off]", help="Leave it out to see the current state."),
    ] = None,
) -> None:
    """Turn on versioning, so that changes can be undone.

    With versioning, overwritten and deleted objects are kept as old versions, which `holdfast bucket rewind` restores.
    Turning it off deletes none of them.
    """
    bucket, client = parse_bucket(bucket), BucketClient(api.config)
    status = before = fetch_versioning(client, bucket)
    if state is Switch.ON:
        status = "Enabled"
    elif state is Switch.OFF and before:  # a bucket that never had versioning stays without it
        status = "Suspended"
    if status != before:
        client.put_setting(bucket, "versioning", {"Status": status})
    now = "now " if status != before else "already " if state else ""
    print_line(f"Versioning of {bucket} is {now}{VERSIONING_STATES[status]}.")
    if state is None and status != "Enabled":
        print_line(f"To turn it on, run `holdfast bucket versioning {bucket} on`.")
    elif status == "Enabled" != before:
        print_line(
            "Old versions take space. To delete them after a time, run "
            f"`holdfast bucket expire {bucket} --old-versions 30d`."
        )


def fetch_versioning(client: BucketClient, bucket: str) -> str:
    return str(client.get_setting(bucket, "versioning").get("Status", ""))


# ---- expiry --------------------------------------------------------------------------------------------
def expire_old_versions(
    api: AdminApi,
    path: FolderPath,
    old_versions: Annotated[
        str,
        typer.Option(
            metavar="DURATION|never",
            help="How long to keep a version after it was overwritten or deleted: whole days, such as 30d.",
        ),
    ],
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Delete old versions automatically after some days.

    Current objects are never deleted. The command sets one lifecycle rule for the bucket or folder, and keeps all other
    rules.
    """
    folder, days = parse_folder(path), _parse_days(old_versions)
    rule_id, client = _build_rule_id(folder), BucketClient(api.config)
    is_versioned = fetch_versioning(client, folder.bucket) == "Enabled"
    if days:
        reject_wildcard(client, folder)
    if days and not yes:
        # Only a rule that deletes sooner than the present one needs confirmation.
        own = (each for each in fetch_rules(client, folder.bucket) if each.rule_id == rule_id)
        if not any(_covers(each, folder) and (each.noncurrent_days or 0) <= days for each in own):
            _confirm_deletion(client, folder, days)
    others = _replace_rule(api, folder, rule_id, days)
    if days:
        print_line(
            f"Old versions in {folder} are now permanently deleted {format_count(days, 'day')} after they were "
            "overwritten or deleted. Current objects are not affected."
        )
    overlapping = [
        rule
        for rule in others
        if rule.noncurrent_days is not None
        and (not days or rule.noncurrent_days < days)
        and (rule.prefix.startswith(folder.prefix) or folder.prefix.startswith(rule.prefix))
    ]
    if not days and not overlapping:
        print_line(f"Old versions in {folder} are now kept until you delete them.")
    elif not days:
        print_line(f"{folder} now has no rule of its own for old versions.")
    for rule in overlapping:
        text = _describe_old_versions(folder.bucket, rule)
        print_line(f"warning: the lifecycle rule {rule.rule_id} still deletes {text}.", err=True)
    if days and not is_versioned:
        print_line(
            f"warning: versioning is off, so {folder.bucket} keeps no new old versions. Turn it on with "
            f"`holdfast bucket versioning {folder.bucket} on`.",
            err=True,
        )


def _parse_days(text: str) -> int:
    """Returns 0 for "never"."""
    if text == "never":
        return 0
    days, rest = divmod(parse_duration(text), _DAY_S)
    if rest or not 1 <= days <= _MAX_DAYS:
        raise ConfigError(
            f"--old-versions takes whole days from 1d to {_MAX_DAYS}d, or never. {text!r} is neither."
        )
    return days


def _build_rule_id(folder: Folder) -> str:
    rule_id = f"{RULE_ID}:{folder.prefix}" if folder.prefix else RULE_ID
    # Nodes before 0.4.0 drop white space around a rule's prefix, which would select another folder.
    if not rule_id.isprintable() or folder.prefix.startswith(" ") or len(rule_id) > _MAX_RULE_ID:
        raise ConfigError(
            f"a rule cannot name the folder {folder.prefix!r}: its name is too long, begins with a space or has "
            "control characters. Choose a folder above it."
        )
    return rule_id


def _covers(rule: LifecycleRule, folder: Folder) -> bool:
    is_plain = rule.filters_by_prefix_only and not rule.newest_kept
    return is_plain and rule.noncurrent_days is not None and rule.prefix == folder.prefix


def _confirm_deletion(client: BucketClient, folder: Folder, days: int) -> None:
    """Returns at once if the folder has no old versions."""
    versions, limit = iter_versions(client, folder), datetime.now(UTC) - timedelta(days=days)
    count = due = size_bytes = 0
    replaced = limit
    for version in islice(versions, MAX_VERSIONS_COUNTED):
        if not version.is_latest and not version.is_marker:
            count, size_bytes = count + 1, size_bytes + version.size_bytes
            due += replaced <= limit
        replaced = version.modified
    is_complete = next(versions, None) is None
    if is_complete and not count:
        return
    at_least = "" if is_complete else "at least "
    found = f"{at_least}{format_count(count, 'old version')} ({format_size(size_bytes)})"
    print_line(f"{folder} has {found}." if count else f"{folder} may have old versions.", err=True)
    print_line(
        f"Each will be permanently deleted {format_count(days, 'day')} after it was overwritten or deleted"
        + (f"; {at_least}{due:,} of them are due now." if due else "."),
        err=True,
    )
    if not sys.stdin.isatty():
        raise RequestFailed("nothing was changed. To confirm, add --yes")
    if not typer.confirm("Continue?", err=True):
        raise RequestFailed("nothing was changed")


def _replace_rule(api: AdminApi, folder: Folder, rule_id: str, days: int) -> list[LifecycleRule]:
    """Returns the other rules that are enabled."""
    from node.cli.lifecycle_document import LifecycleDocument  # loads httpx, which is slow

    with LifecycleDocument(api.config, folder.bucket) as stored:
        document = stored.load()
        own = [rule for rule in document if rule.findtext("{*}ID") == rule_id]
        for rule in own:
            document.remove(rule)
        others = [rule for rule in parse_rules(document) if rule is not None]
        if days:
            table = {
                "ID": rule_id,
                "Filter": {"Prefix": folder.prefix},
                "Status": "Enabled",
                "Expiration": {"ExpiredObjectDeleteMarker": True},
                "NoncurrentVersionExpiration": {"NoncurrentDays": days},
            }
            document.extend(table_to_xml("Rules", {"Rule": table}))
        if own or days:
            stored.save(document)
    return others


# ---- descriptions --------------------------------------------------------------------------------------
def fetch_rules(client: BucketClient, bucket: str) -> list[LifecycleRule]:
    """Returns the enabled lifecycle rules."""
    text = client.get_document(bucket, "lifecycle")
    return [rule for rule in parse_rules(fromstring(text)) if rule is not None] if text else []


def describe_expiry(client: BucketClient, bucket: str) -> Iterator[str]:
    """Yields the lines of `holdfast bucket show`."""
    lines = []
    for rule in fetch_rules(client, bucket):
        if rule.days is not None or rule.date_ns is not None:
            when = f"{format_count(rule.days or 0, 'day')} after their upload"
            if rule.date_ns is not None:
                when = f"from {datetime.fromtimestamp(rule.date_ns // 10**9, UTC):%Y-%m-%d} on"
            lines.append(f"deletes {_describe_selection(bucket, rule, 'current objects')} {when}")
        if rule.noncurrent_days is not None:
            lines.append(f"deletes {_describe_old_versions(bucket, rule)}")
    yield from lines or ["none: nothing is deleted automatically"]


def _describe_old_versions(bucket: str, rule: LifecycleRule) -> str:
    text = _describe_selection(bucket, rule, "old versions")
    text += f" after {format_count(rule.noncurrent_days, 'day')}" if rule.noncurrent_days else ""
    return text + (f", except the newest {rule.newest_kept}" if rule.newest_kept else "")


def _describe_selection(bucket: str, rule: LifecycleRule, what: str) -> str:
    some = "" if rule.filters_by_prefix_only else "some "
    return f"{some}{what}" + (f" in {Folder(bucket, rule.prefix)}" if rule.prefix else "")
