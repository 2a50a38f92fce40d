"""`holdfast bucket show`: describes a bucket's usage and settings in plain words."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Annotated

import typer

from node.base.model.quantities import format_count, format_size
from node.cli import responses
from node.cli.access_keys import format_time
from node.cli.admin_requests import AdminApi, AsJson, print_json, quote_path_segment
from node.cli.arguments import parse_bucket
from node.cli.bucket_versions import VERSIONING_STATES, describe_expiry, fetch_versioning
from node.cli.client import AdminClient, RequestFailed, decode_response
from node.cli.declare.bucket_settings import BucketClient
from node.cli.public_access import describe_public_access
from node.cli.terminal_output import print_line

_COPIES = {
    "": "yes: replication or a standby copies it to another store",
    "no_rule": "no: its objects exist only in this store",
    "same_store": "no: replication copies it only within this store",
    "partial": "in part: replication copies only some of its objects",
}


def show_bucket(
    api: AdminApi,
    bucket: Annotated[str, typer.Argument(help="Name of the bucket.")],
    as_json: AsJson = False,
) -> None:
    """Show a bucket's size and settings."""
    bucket, client = parse_bucket(bucket), BucketClient(api.config)
    client.require_bucket(bucket)
    # The console's route needs only the permission to list this bucket.
    response = AdminClient(api.config).request(
        "GET", f"/api/buckets/{quote_path_segment(bucket)}", query=(("usage", "true"),)
    )
    if as_json:
        print_json(response | {"versioning": fetch_versioning(client, bucket) == "Enabled"})
        return
    row = decode_response(responses.Bucket, response)
    # An older node does not report the gap, which must not read as "there is a copy".
    copy = _COPIES.get(response.get("copy_gap"), "unknown: upgrade the node to see it")
    sections = {
        "Bucket": [f"{row.name}, created {format_time(row.created_s)}"],
        "Contents": list(_describe_usage(row)),
        "Versioning": _read_lines(_describe_versioning, client, bucket),
        "Expiry": _read_lines(describe_expiry, client, bucket),
        "Public": _read_lines(describe_public_access, client, bucket),
        "Object lock": _read_lines(_describe_lock, client, bucket),
        "Quota": [format_quota(row) or "none"],
        "Copy elsewhere": [copy],
    }
    if row.migrating:
        sections["Migration"] = [
            "not finished: objects may exist only at the source, so keep it",
            "Contents counts only what is copied; see `holdfast migrate status`",
        ]
        if row.copy_gap == "no_rule":
            sections["Copy elsewhere"] = ["no: new objects exist only in this store"]
    for title, lines in sections.items():
        for number, line in enumerate(lines):
            print_line(f"{'' if number else title:<16}{line}")


def format_quota(row: responses.Bucket) -> str:
    limits = [format_size(row.quota_bytes)] if row.quota_bytes else []
    if row.quota_objects:
        limits.append(format_count(row.quota_objects, "object"))
    return ", ".join(limits)


def _read_lines(
    describe: Callable[[BucketClient, str], Iterator[str]], client: BucketClient, bucket: str
) -> list[str]:
    try:
        return list(describe(client, bucket))
    except RequestFailed as error:
        if error.status not in (403, 405):
            raise
        return ["unknown: this access key may not read the setting"]


def _describe_usage(row: responses.Bucket) -> Iterator[str]:
    if row.objects is None:
        yield "not counted yet; try again in a moment"
        return
    yield f"{format_count(row.objects, 'object')}, {format_size(row.size_bytes)}"
    if row.older_versions:
        yield f"{format_count(row.older_versions, 'old version')}, {format_size(row.older_bytes)}"


def _describe_versioning(client: BucketClient, bucket: str) -> Iterator[str]:
    yield VERSIONING_STATES[fetch_versioning(client, bucket)]


def _describe_lock(client: BucketClient, bucket: str) -> Iterator[str]:
    lock = client.get_setting(bucket, "object_lock")
    if not lock:
        yield "off"
    elif not lock.get("Rule"):
        yield "on: objects can be protected from deletion, but none is by default"
    else:
        retention = lock["Rule"][0]["DefaultRetention"]
        unit = "Years" if "Years" in retention else "Days"
        period = format_count(int(retention[unit]), unit.lower().removesuffix("s"))
        yield f"on: new versions cannot be deleted for {period} ({retention['Mode'].lower()} mode)"
