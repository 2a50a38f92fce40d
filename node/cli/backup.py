"""`holdfast backup`: saves and restores all identities, master keys and bucket settings."""

from __future__ import annotations

import base64
import os
import re
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from node.base.errors import ConfigError
from node.cli import responses
from node.cli.admin_requests import AdminApi, Command
from node.cli.backup_files import (
    check_backup_path,
    read_backup_file,
    read_passphrase,
    write_backup_file,
)
from node.cli.client import RequestFailed
from node.cli.terminal_output import make_progress_console, print_line
from node.services.backup import encryption
from node.services.backup.contents import Backup, InvalidBackup, check_restorable
from node.services.backup.plan import (
    RestorePlan,
    describe_buckets_without_copy,
    describe_unfinished_migrations,
    plan_restore,
)

_MAX_CONFLICTS_SHOWN = 20
File = Annotated[Path, typer.Argument(help="The backup file.")]
PassphraseFile = Annotated[
    Path | None,
    typer.Option(help="File with the passphrase, or `-` for standard input. Default: a prompt."),
]


def create_backup(api: AdminApi, file: File, passphrase_file: PassphraseFile = None) -> None:
    """Save users, keys and settings to an encrypted file.

    The file has all users, access keys, policies, master keys and bucket settings, but no objects: copy those with
    `holdfast replication add` or a standby. The command needs the root credentials, and asks for a passphrase, without
    which the file cannot be restored. An existing file is replaced only if it is a backup of the same store.
    """
    check_backup_path(file)
    passphrase = read_passphrase(passphrase_file, is_new=True)
    try:
        backup = _fetch_backup(api)
        check_restorable(backup)
        cluster_id = api.fetch(responses.ClusterStatus, "GET", "/cluster").cluster_id
        data = encryption.encrypt_file(backup, cluster_id, passphrase, os.urandom)
    except (InvalidBackup, RequestFailed) as error:
        raise RequestFailed(f"{file} was not written: {error}") from None
    write_backup_file(file, data, cluster_id)
    print_line(f"Saved to {file}: {_format_counts(backup)}.")
    _print_warnings(describe_unfinished_migrations(backup))
    _warn_of_buckets_without_copy(
        backup,
        "the file has no objects, and these buckets have no complete copy elsewhere",
        "To copy them, run `holdfast replication add BUCKET... --to TARGET`, or set up a standby.",
    )


def restore_backup(
    api: AdminApi,
    file: File,
    passphrase_file: PassphraseFile = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Check the file and the cluster, and change nothing.")
    ] = False,
) -> None:
    """Restore users, keys and settings into a new store.

    Buckets are restored empty. The command needs the root credentials. It overwrites nothing, and can be repeated after
    an interruption. It changes nothing if the store has other users, or another bucket with a name from the backup.
    """
    check_backup_path(file)
    try:
        data = read_backup_file(file)
        backup = encryption.decrypt_file(data, lambda: read_passphrase(passphrase_file))
        check_restorable(backup)
    except InvalidBackup as error:
        raise ConfigError(f"cannot restore {file}: {error}") from None
    created = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(backup.created_s))
    print_line(f"The backup of {created} has {_format_counts(backup)}.")
    plan = plan_restore(backup, _fetch_backup(api), api.config.user)
    if plan.conflicts:
        for conflict in plan.conflicts[:_MAX_CONFLICTS_SHOWN]:
            print_line(f"conflict: {conflict}", err=True)
        raise RequestFailed(
            f"nothing was changed, because of conflicts ({len(plan.conflicts):,}). "
            "Restore into a new cluster, or remove from this one what conflicts"
        )
    _print_warnings(plan.warnings)
    if not dry_run:
        _send_pages(api, plan)
    if plan.identities or plan.buckets:
        print_line(f"{'Would restore' if dry_run else 'Restored'} {_format_counts(plan)}.")
    else:
        print_line("Nothing is left to restore: the store already has all of it.")
    _warn_of_buckets_without_copy(
        backup,
        "buckets are restored empty, and these had no complete copy elsewhere",
        "To get their objects back, upload them from another copy, if you have one.",
    )


def _fetch_backup(api: AdminApi) -> Backup:
    """Reads the buckets first, so that the identities include the owners and principals that they name."""
    created_s = time.time()
    bucket_pages = list(_fetch_pages(api, "buckets"))
    pages = list(_fetch_pages(api, "identities"))
    return Backup(
        created_s=created_s,
        identities=[each for page in pages for each in page.identities],
        buckets=[each for page in bucket_pages for each in page.buckets],
        remote_claims=[each for page in bucket_pages for each in page.remote_claims],
        node_settings=pages[0].node_settings,
        own_targets=pages[0].own_targets,
        has_standby=pages[0].has_standby,
    )


def _fetch_pages(api: AdminApi, what: str) -> Iterator[Backup]:
    password, cursor = api.config.password.value, ""
    while True:
        query = (("cursor", cursor),)
        data = api.fetch(responses.BackupPage, "POST", f"/backup/{what}", query=query).data
        try:
            page = encryption.decrypt_page(base64.b64decode(data), password, "this command")
        except InvalidBackup as error:
            raise RequestFailed(str(error)) from None
        yield page
        if not (cursor := page.next_cursor):
            return


def _send_pages(api: AdminApi, plan: RestorePlan) -> None:
    password, pages = api.config.password.value, list(plan.iter_pages())
    with make_progress_console().status("", spinner="line") as line:
        for done, page in enumerate(pages):
            line.update(f"restoring: {done / len(pages):.0%}")
            data = encryption.encrypt_page(page, password, os.urandom)
            try:
                api.request("POST", "/backup/restore", data)
            except RequestFailed as error:
                raise RequestFailed(
                    f"the restore is incomplete; repeat the command to continue. Cause: {error}"
                ) from None


def _format_counts(contents: Backup | RestorePlan) -> str:
    counts = sorted(Counter(record.kind for record in contents.identities).items())
    counts.append(("buckets", len(contents.buckets)))
    return ", ".join(f"{count:,} {_name_kind(kind, count)}" for kind, count in counts)


def _name_kind(kind: str, count: int) -> str:
    plural = {"alias": "account aliases", "mfa_devices": "MFA devices"}.get(
        kind, kind.replace("_", " ")
    )
    return plural if count != 1 else re.sub("(?<=alias)es$|s$", "", plural.replace("ies", "y"))


def _warn_of_buckets_without_copy(backup: Backup, heading: str, advice: str) -> None:
    if lines := describe_buckets_without_copy(backup):
        _print_warnings([f"{heading}:"])
        for line in (*lines, advice):
            print_line(f"  {line}", err=True)


def _print_warnings(warnings: list[str]) -> None:
    for warning in warnings:
        print_line(f"warning: {warning}", err=True)


COMMANDS: dict[str, Command] = {"create": create_backup, "restore": restore_backup}
