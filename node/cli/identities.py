"""`holdfast iam`: imports another server's identities, and corrects policies that earlier imports mistranslated."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from node.cli.admin_requests import ConsoleOption, Endpoint, call_api
from node.cli.archive_import import DryRun, Partial, import_archive, print_section, read_archive
from node.cli.client import load_client_config
from node.cli.policy_corrections import bucket_policies_in, correct_bucket_policies
from node.config.sources import environment


def _import(
    archive: Annotated[
        Path,
        typer.Argument(help="Zip file written by `mc admin cluster iam export`."),
    ],
    dry_run: DryRun = False,
    root: Annotated[
        str,
        typer.Option(
            help="MINIO_ROOT_USER of the source. Its access keys are imported under a user with full access."
        ),
    ] = "",
    partial: Partial = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Import users, groups, policies and access keys with their existing secrets. The import is atomic."""
    import_archive(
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
            help="Zip file written by `mc admin cluster iam export` or `mc admin cluster bucket export`."
        ),
    ],
    dry_run: DryRun = False,
    root: Annotated[str, typer.Option(help="The value of --root in the import.")] = "",
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Replace policies that an earlier version imported with different permissions than they had in MinIO.

    Policies that were edited after the import are listed and left unchanged.
    """
    data = read_archive(archive)
    if (policies := bucket_policies_in(data)) is not None:
        access = load_client_config(environment(), endpoint=endpoint, console=console)
        found = correct_bucket_policies(access, policies, dry_run=dry_run)
    else:
        query = (("root", root), ("dry_run", str(dry_run).lower()))
        path = "/identities/correct"
        found = call_api("POST", path, data, endpoint=endpoint, console=console, query=query)
    print_section("would be replaced" if dry_run else "replaced", found["done"])
    print_section("differs from the archive and was left unchanged", found["conflicts"])
    print_section("to review", found["differences"])
    if not found["done"]:
        typer.echo("No policy in this archive needs to be corrected.")


COMMANDS = {"import": _import, "correct": _correct}
