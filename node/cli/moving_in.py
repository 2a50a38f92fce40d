"""`holdfast iam import`: users, groups, policies and access keys of another server; and how archives are taken in."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Any

import typer

from node.cli.asking import ConsoleOption, Endpoint, ask
from node.cli.client import access_from
from node.cli.corrections import bucket_policies_in, correct_bucket_policies
from node.config.sources import environment
from node.errors import ConfigError
from node.limits import ARCHIVE_BYTES, MIB

DryRun = Annotated[
    bool, typer.Option("--dry-run", help="Print what would happen, and change nothing.")
]
Partial = Annotated[
    bool, typer.Option("--partial", help="Import also where something is not carried over.")
]


def iam_app() -> typer.Typer:
    app = typer.Typer(
        no_args_is_help=True,
        help="Identities of MinIO and RustFS.",
        pretty_exceptions_enable=False,
    )
    app.command(name="import")(_import)
    app.command(name="correct")(_correct)
    return app


def _import(
    archive: Annotated[
        Path,
        typer.Argument(help="What `mc admin cluster iam export` wrote: a zip file."),
    ],
    dry_run: DryRun = False,
    root: Annotated[
        str,
        typer.Option(
            help="The name of the root there, MINIO_ROOT_USER: its access keys become those of a user with all rights."
        ),
    ] = "",
    partial: Partial = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Take in users, groups, policies and access keys, with the secrets that applications have: all of them or none."""
    take_in(
        "/identities/import",
        archive,
        (("root", root),),
        dry_run=dry_run,
        partial=partial,
        endpoint=endpoint,
        console=console,
    )


def _correct(
    archive: Annotated[
        Path,
        typer.Argument(
            help="What `mc admin cluster iam export` or `mc admin cluster bucket export` wrote: a zip file."
        ),
    ],
    dry_run: DryRun = False,
    root: Annotated[str, typer.Option(help="The value of --root in the import.")] = "",
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Replace the policies that an earlier version imported with other rights than they had at MinIO.

    Policies that were edited since are listed and left alone.
    """
    data = read_archive(archive)
    if (policies := bucket_policies_in(data)) is not None:
        access = access_from(environment(), endpoint=endpoint, console=console)
        found = correct_bucket_policies(access, policies, dry_run=dry_run)
    else:
        query = (("root", root), ("dry_run", str(dry_run).lower()))
        path = "/identities/correct"
        found = ask("POST", path, data, endpoint=endpoint, console=console, query=query)
    tell("would be replaced" if dry_run else "replaced", found["done"])
    tell("differs from the archive and was left alone", found["conflicts"])
    tell("to review", found["differences"])
    if not found["done"]:
        typer.echo("No policy of this archive is stored as an earlier version imported it.")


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
