"""`holdfast bucket`: lists bucket usage, sets quotas and imports bucket settings from MinIO."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer
from rich.text import Text

from node.cli.admin_requests import AdminApi, AsJson, Command, print_json, quote_path_segment
from node.cli.archive_import import DryRun, Partial, import_archive
from node.cli.status_output import format_bytes
from node.cli.terminal_output import make_plain_console, make_table
from node.config.sizes import parse_binary_size
from node.errors import ConfigError


def _list_buckets(api: AdminApi, as_json: AsJson = False) -> None:
    """List all buckets with their object count, size and quota."""
    rows = api.fetch_all_pages("buckets")
    if as_json:
        print_json({"buckets": rows})
        return
    shown = make_table("bucket", "objects", "size", "noncurrent versions", "quota")
    for row in rows:
        shown.add_row(Text(row["name"]), *_format_usage(row), _format_quota(row))
    make_plain_console().print(shown)


def _set_quota(
    api: AdminApi,
    bucket: str,
    size: Annotated[
        str,
        typer.Argument(
            help="Size limit, including noncurrent versions, such as 10GiB. 0 means no limit."
        ),
    ],
    objects: Annotated[
        int, typer.Option(min=0, help="Maximum number of objects. 0 means no limit.")
    ] = 0,
) -> None:
    """Set a bucket's quota. Writes that exceed it fail with QuotaExceeded. Existing objects are kept."""
    try:
        body = {"size_bytes": parse_binary_size(size), "objects": objects}
    except ValueError as error:
        raise ConfigError(str(error)) from error
    path = f"/buckets/{quote_path_segment(bucket)}/quota"
    response = api.request("PUT", path, body)
    count, used, _ = _format_usage(response)
    typer.echo(
        f"quota of {bucket}: {_format_quota(response) or 'unlimited'}; current usage: {count} objects, {used}"
    )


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


def _format_usage(row: dict[str, Any]) -> tuple[str, str, str]:
    """Formats the object count, size and noncurrent versions. Each is "?" while the drives are still counting."""
    if row.get("objects") is None:
        return "?", "?", "?"
    older = f"{row['older_versions']:,} ({format_bytes(row['older_bytes'])})"
    return (
        f"{row['objects']:,}",
        format_bytes(row["size_bytes"]),
        older if row["older_versions"] else "",
    )


def _format_quota(row: dict[str, Any]) -> str:
    limits = [format_bytes(row["quota_bytes"])] if row.get("quota_bytes") else []
    if row.get("quota_objects"):
        limits.append(f"{row['quota_objects']:,} objects")
    return ", ".join(limits)


COMMANDS: dict[str, Command] = {
    "list": _list_buckets,
    "quota": _set_quota,
    "import": _import_buckets,
}
