"""`holdfast bucket`: lists its subcommands, and implements list, create, delete, quota and import."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Annotated

import typer

from node.base.config.sizes import parse_binary_size
from node.base.errors import ConfigError
from node.base.model.names import is_valid_bucket_name
from node.base.model.quantities import format_count, format_size
from node.cli import responses
from node.cli.access_keys import print_remaining_keys
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    print_json,
    print_rows,
    quote_path_segment,
)
from node.cli.archive_import import DryRun, Partial, import_archive
from node.cli.arguments import parse_bucket
from node.cli.bucket_emptying import empty_bucket
from node.cli.bucket_summary import format_quota, show_bucket
from node.cli.bucket_versions import expire_old_versions, set_versioning
from node.cli.client import RequestFailed, decode_response
from node.cli.declare.bucket_settings import BucketClient
from node.cli.public_access import make_private, make_public
from node.cli.rewind.command import rewind_bucket
from node.cli.terminal_output import print_line
from node.cli.uploads import abort_upload, list_uploads

_MAX_QUOTA = (1 << 63) - 1  # the largest value that the admin API accepts
Bucket = Annotated[str, typer.Argument(help="Name of the bucket.")]


def _list_buckets(api: AdminApi, as_json: AsJson = False) -> None:
    """List all buckets with their size and quota."""
    rows = api.fetch_all_pages("buckets")
    if as_json:
        print_json({"buckets": rows})
        return
    if not rows:
        print_line("No buckets yet. Create one with `holdfast bucket create NAME`.")
        return
    print_rows(
        ("bucket", "objects", "size", "old versions", "public", "quota"),
        (
            (row.name, *_format_usage(row), row.public, format_quota(row))
            for row in decode_response(list[responses.Bucket], rows)
        ),
    )


def _create_bucket(
    api: AdminApi,
    bucket: Bucket,
    versioning: Annotated[
        bool,
        typer.Option("--versioning", help="Keep overwritten and deleted objects as old versions."),
    ] = False,
    object_lock: Annotated[
        bool,
        typer.Option(
            "--object-lock",
            help="Allow retention periods and legal holds. This enables versioning permanently.",
        ),
    ] = False,
    quota: Annotated[
        str,
        typer.Option(
            metavar="SIZE",
            help="Size limit, including old versions, such as 10GiB. 0 means no limit.",
        ),
    ] = "0",
    objects: Annotated[
        int,
        typer.Option(min=0, metavar="N", help="Maximum number of objects. 0 means no limit."),
    ] = 0,
) -> None:
    """Create a bucket. The command fails and changes nothing if the bucket exists."""
    bucket = _parse_bucket_name(bucket)
    limits = _parse_quota(quota, objects)
    client = BucketClient(api.config)
    # In us-east-1, CreateBucket succeeds for an existing bucket, whose settings must stay as they are.
    if client.has_bucket(bucket):
        raise RequestFailed(f"the bucket {bucket} already exists. Nothing was changed")
    client.create_bucket(bucket, object_lock=object_lock)
    print_line(f"Created the bucket {bucket}.")
    try:
        if versioning and not object_lock:
            client.put_setting(bucket, "versioning", {"Status": "Enabled"})
        if versioning or object_lock:
            print_line("Versioning and object lock are on." if object_lock else "Versioning is on.")
        if any(limits.values()):
            response = api.fetch(
                responses.Bucket, "PUT", f"/buckets/{quote_path_segment(bucket)}/quota", limits
            )
            print_line(f"Its quota is {format_quota(response)}.")
    except RequestFailed as error:
        raise RequestFailed(
            f"the bucket {bucket} exists, but a setting is missing: {error}"
        ) from error
    print_line(f"Next, give an application access to it: `holdfast key create --bucket {bucket}`.")


def _delete_bucket(
    api: AdminApi,
    bucket: Bucket,
    force: Annotated[
        bool,
        typer.Option("--force", help="First delete all objects and their versions permanently."),
    ] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
) -> None:
    """Delete a bucket. It must be empty, unless you add --force. Object lock is never bypassed."""
    bucket = _parse_bucket_name(bucket)
    client = BucketClient(api.config)
    if not client.delete_bucket_if_empty(bucket):
        if not force:
            raise RequestFailed(
                f"the bucket {bucket} is not empty: it holds objects, old versions or delete markers. "
                "To delete them permanently, add --force"
            )
        if not yes:
            _require_confirmation(bucket)
        _delete_bucket_with_contents(client, bucket)
    print_line(f"Deleted the bucket {bucket}.")
    print_remaining_keys(api, bucket)


def _require_confirmation(bucket: str) -> None:
    print_line(f"This permanently deletes all objects and versions in {bucket}.", err=True)
    if not sys.stdin.isatty():
        raise RequestFailed("nothing was deleted; to confirm, add --yes")
    if typer.prompt("Type the name of the bucket to confirm", err=True) != bucket:
        raise RequestFailed("nothing was deleted, because the name does not match")


def _delete_bucket_with_contents(client: BucketClient, bucket: str) -> None:
    result = empty_bucket(client, bucket)
    print_line(f"Deleted objects, old versions and delete markers: {result.deleted:,}")
    if result.refused:
        raise RequestFailed(
            f"the bucket {bucket} remains, because {result.refused:,} of its versions could not be deleted. "
            f"The first is {result.first_refusal}"
        )
    if not client.delete_bucket_if_empty(bucket):
        raise RequestFailed(
            f"the bucket {bucket} remains, because it received new objects; stop its writers and try again"
        )


def _parse_bucket_name(text: str) -> str:
    """Refuses names such as "photos/cat.jpg", whose request would address an object instead of a bucket."""
    bucket = parse_bucket(text)
    if not is_valid_bucket_name(bucket):
        raise ConfigError(
            f"{bucket!r} is not a valid bucket name: use 3 to 63 lowercase letters, digits, dots and "
            "hyphens, begin and end with a letter or digit, and avoid IP addresses and S3's reserved names"
        )
    return bucket


def _parse_quota(size: str, objects: int) -> dict[str, int]:
    try:
        limits = {"size_bytes": parse_binary_size(size), "objects": objects}
    except ValueError as error:
        raise ConfigError(str(error)) from error
    if max(limits.values()) > _MAX_QUOTA:
        raise ConfigError(f"a quota must be at most {_MAX_QUOTA:,} bytes or objects")
    return limits


def _set_quota(
    api: AdminApi,
    bucket: Bucket,
    size: Annotated[
        str,
        typer.Argument(help="Size limit, including old versions, such as 10GiB. 0 means no limit."),
    ],
    objects: Annotated[
        int,
        typer.Option(min=0, metavar="N", help="Maximum number of objects. 0 means no limit."),
    ] = 0,
) -> None:
    """Limit a bucket's size. Uploads beyond the quota fail with QuotaExceeded. Existing objects are kept."""
    bucket = parse_bucket(bucket)
    body = _parse_quota(size, objects)
    path = f"/buckets/{quote_path_segment(bucket)}/quota"
    response = api.fetch(responses.Bucket, "PUT", path, body)
    quota = format_quota(response)
    print_line(f"The quota of {bucket} is now {quota}." if quota else f"{bucket} now has no quota.")
    if response.objects is not None:
        used = format_size((response.size_bytes or 0) + (response.older_bytes or 0))
        print_line(f"It holds {format_count(response.objects, 'object')}, and uses {used}.")


def _import_buckets(
    api: AdminApi,
    archive: Annotated[
        Path, typer.Argument(help="Zip file written by `mc admin cluster bucket export`.")
    ],
    dry_run: DryRun = False,
    partial: Partial = False,
    all_locked: Annotated[
        bool,
        typer.Option(
            "--all-locked",
            help="Confirm that every bucket uses object lock. An archive that marks all buckets as locked is otherwise "
            "refused, because some MinIO releases export that mark wrongly.",
        ),
    ] = False,
) -> None:
    """Import buckets and their settings from a MinIO export. Missing buckets are created."""
    query = (("all_locked", "true"),) if all_locked else ()
    import_archive(api, "/buckets/import", archive, query, dry_run=dry_run, partial=partial)


def _format_usage(row: responses.Bucket) -> tuple[str, str, str]:
    """Formats the object count, size and old versions. Each is "?" while the drives are still counting."""
    if row.objects is None:
        return "?", "?", "?"
    older = f"{row.older_versions:,} ({format_size(row.older_bytes)})"
    return (
        f"{row.objects:,}",
        format_size(row.size_bytes),
        older if row.older_versions else "",
    )


COMMANDS: dict[str, Command] = {
    "list": _list_buckets,
    "create": _create_bucket,
    "show": show_bucket,
    "public": make_public,
    "private": make_private,
    "versioning": set_versioning,
    "expire": expire_old_versions,
    "rewind": rewind_bucket,
    "quota": _set_quota,
    "delete": _delete_bucket,
    "uploads": list_uploads,
    "abort-upload": abort_upload,
    "import": _import_buckets,
}
