"""Uploads an archive exported from MinIO or RustFS to a node, and prints the result of the import."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from node.base.errors import ConfigError
from node.base.limits import ARCHIVE_BYTES, MIB
from node.cli import responses
from node.cli.admin_requests import AdminApi, Query
from node.cli.terminal_output import print_line

DryRun = Annotated[
    bool, typer.Option("--dry-run", help="Print what would happen, and change nothing.")
]
Partial = Annotated[
    bool, typer.Option("--partial", help="Import even if some items cannot be carried over.")
]


def import_archive(
    api: AdminApi, path: str, archive: Path, query: Query = (), *, dry_run: bool, partial: bool
) -> None:
    """Imports an archive after a dry run, so that every omission is reported before anything changes."""
    data = read_archive(archive)

    def send(*, changes: bool) -> responses.ImportResult:
        flags = (("dry_run", not changes), ("partial", partial))
        every = (*query, *((name, str(value).lower()) for name, value in flags))
        return api.fetch(responses.ImportResult, "POST", path, data, query=every)

    found = send(changes=False)
    print_section("not carried over", found.lost)
    print_section("permissions that differ from MinIO's", found.differences)
    print_section("conflicts with existing items", found.conflicts)
    if found.conflicts:
        print_line(
            "Nothing was changed. Rename or remove the conflicting items in this cluster or at the source.",
            err=True,
        )
        raise typer.Exit(1)
    if dry_run:
        print_section("would be created", found.done)
    elif found.lost and not partial:
        print_line("Nothing was changed. Use --partial to import the rest.", err=True)
        raise typer.Exit(1)
    else:
        print_section("created", send(changes=True).done)
    if not found.done:
        print_line("Everything else already exists.")


def print_section(title: str, lines: Sequence[str]) -> None:
    if lines:
        print_line(f"{title}:")
        for line in lines:
            print_line(f"  {line}")


def read_archive(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(ARCHIVE_BYTES + 1)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    if len(data) > ARCHIVE_BYTES:
        raise ConfigError(
            f"{path} exceeds the limit of {ARCHIVE_BYTES // MIB} MiB for an export archive"
        )
    return data
