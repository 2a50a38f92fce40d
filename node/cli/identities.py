"""`holdfast iam`: imports another server's identities, and corrects policies that earlier imports mistranslated."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from node.cli import responses
from node.cli.admin_requests import AdminApi, Command
from node.cli.archive_import import DryRun, Partial, import_archive, print_section, read_archive
from node.cli.policy_audit import audit_policies
from node.cli.policy_corrections import extract_bucket_policies, fix_imported_bucket_policies
from node.cli.terminal_output import print_line


def _import_identities(
    api: AdminApi,
    archive: Annotated[
        Path, typer.Argument(help="Zip file written by `mc admin cluster iam export`.")
    ],
    dry_run: DryRun = False,
    root: Annotated[
        str,
        typer.Option(
            help="MINIO_ROOT_USER of the source. Its access keys are imported under a user with full access."
        ),
    ] = "",
    partial: Partial = False,
) -> None:
    """Import users, groups, policies and keys from MinIO or RustFS. Keys keep their secrets. It is atomic."""
    query = (("root", root),)
    import_archive(api, "/identities/import", archive, query, dry_run=dry_run, partial=partial)


def _fix_imported_policies(
    api: AdminApi,
    archive: Annotated[
        Path,
        typer.Argument(
            help="Zip file written by `mc admin cluster iam export` or `mc admin cluster bucket export`."
        ),
    ],
    dry_run: DryRun = False,
    root: Annotated[str, typer.Option(help="The value of --root in the import.")] = "",
) -> None:
    """Correct policies that Holdfast 0.1.0 imported. They then grant the same permissions as in MinIO.

    Policies that were edited after the import are listed and left unchanged.
    """
    data = read_archive(archive)
    if (policies := extract_bucket_policies(data)) is not None:
        found = fix_imported_bucket_policies(api.config, policies, dry_run=dry_run)
    else:
        query = (("root", root), ("dry_run", str(dry_run).lower()))
        found = api.fetch(responses.ImportResult, "POST", "/identities/correct", data, query=query)
    print_section("would be replaced" if dry_run else "replaced", found.done)
    print_section("differs from the archive and was left unchanged", found.conflicts)
    print_section("to review", found.differences)
    if not found.done:
        print_line("No policy in this archive needs to be corrected.")


COMMANDS: dict[str, Command] = {
    "import": _import_identities,
    "correct": _fix_imported_policies,
    "audit": audit_policies,
}
