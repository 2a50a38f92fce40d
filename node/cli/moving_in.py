"""Sends an archive of another server to a node, and prints what the import does."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer

from node.cli.asking import ask
from node.errors import ConfigError
from node.limits import ARCHIVE_BYTES, MIB

DryRun = Annotated[
    bool, typer.Option("--dry-run", help="Print what would happen, and change nothing.")
]
Partial = Annotated[
    bool, typer.Option("--partial", help="Import also where something is not carried over.")
]


def take_in(
    path: str,
    archive: Path,
    query: tuple[tuple[str, str], ...] = (),
    *,
    dry_run: bool,
    partial: bool,
    endpoint: str | None,
    console: str | None,
) -> None:
    """Has a node say what an import would do, and then do it: nothing is left out that was not named before."""
    data = read_archive(archive)

    def send(*, changes: bool) -> Any:
        flags = (("dry_run", not changes), ("partial", partial))
        every = (*query, *((name, str(value).lower()) for name, value in flags))
        return ask("POST", path, data, endpoint=endpoint, console=console, query=every)

    found = send(changes=False)
    tell("not carried over", found["lost"])
    tell("rights that differ from MinIO's", found.get("differences", []))
    tell("exists here and means something else", found["conflicts"])
    if found["conflicts"]:
        typer.echo(
            "Nothing was changed: rename or remove what exists here, or there, first.", err=True
        )
        raise typer.Exit(1)
    if dry_run:
        tell("would be made", found["done"])
    elif found["lost"] and not partial:
        typer.echo("Nothing was changed: --partial imports the rest.", err=True)
        raise typer.Exit(1)
    else:
        tell("made", send(changes=True)["done"])
    if not found["done"]:
        typer.echo("Everything else is here already.")


def tell(title: str, lines: list[str]) -> None:
    if lines:
        typer.echo("\n".join((f"{title}:", *(f"  {line}" for line in lines))))


def read_archive(path: Path) -> bytes:
    try:
        with path.open("rb") as file:
            data = file.read(ARCHIVE_BYTES + 1)
    except OSError as error:
        raise ConfigError(f"{path} cannot be read: {error.strerror}") from error
    if len(data) > ARCHIVE_BYTES:
        raise ConfigError(f"{path} has more than {ARCHIVE_BYTES // MIB} MiB: that is no export")
    return data
