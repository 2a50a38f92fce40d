"""The options and the summary of `holdfast bucket rewind`."""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Annotated

import typer

from node.base.errors import ConfigError
from node.base.model.names import is_valid_bucket_name
from node.cli.admin_requests import AdminApi
from node.cli.terminal_output import print_line


def rewind_bucket(
    api: AdminApi,
    bucket: Annotated[str, typer.Argument(help="Name of the bucket.")],
    to: Annotated[
        str,
        typer.Option(
            metavar="TIME",
            help="The moment with its time zone, such as 2026-03-01T14:30Z. Versions of exactly that time count.",
        ),
    ],
    prefix: Annotated[str, typer.Option(help="Rewind only the keys with this prefix.")] = "",
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="List the changes without making them.")
    ] = False,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Treat each key without a version of that time as newer, even if a lifecycle rule or a write "
            "without versioning may have removed that version. Such keys are otherwise skipped. Also needed "
            "if no key is that old, so that all get a delete marker.",
        ),
    ] = False,
) -> None:
    """Put a versioned bucket back to an earlier moment, without deleting any version.

    Each key's version of that time is copied to become the current one, and newer keys get a delete marker. A copy
    keeps the ETag, checksum, metadata and master key, and the version's present tags and ACL. It has no encryption
    context or legal hold, and gets the bucket's default retention. Cold data returns to the drives.

    The command exits with code 1 if it skips a key, such as one that needs a customer key (SSE-C) or that changes
    meanwhile. Repeat it to continue after an interruption.
    """
    # Imported here to keep httpx out of the start of other commands.
    from node.cli.rewind.rewinder import Rewinder
    from node.cli.rewind.session import BucketSession

    if not is_valid_bucket_name(bucket):
        raise ConfigError(f"{bucket!r} is not a valid bucket name; select a folder with --prefix")
    if prefix.encode(errors="replace").decode() != prefix:
        raise ConfigError("--prefix is not valid UTF-8")
    moment = _parse_moment(to)
    with BucketSession(api.config, bucket) as session:
        rewinder = Rewinder(session, prefix, moment, dry_run=dry_run, force=force)
        try:
            rewinder.run()
        except KeyboardInterrupt:
            print_line("the rewind was interrupted; repeat the command to continue", err=True)
            raise
        finally:
            if counts := rewinder.counts:
                print_line(
                    f"{'dry run: ' if dry_run else ''}{counts['restored']:,} restored, {counts['deleted']:,} "
                    f"marked as deleted, {counts['unchanged']:,} unchanged, {counts['skipped']:,} skipped"
                )
    raise typer.Exit(1 if counts["skipped"] else 0)


def _parse_moment(text: str) -> datetime:
    example = "write it as 2026-03-01T14:30Z for UTC, or as 2026-03-01T15:30+01:00"
    try:
        moment = datetime.fromisoformat(re.sub(r" ?UTC$", "Z", text))  # as alerts print it
    except ValueError:
        raise ConfigError(f"{text!r} is not a time: {example}") from None
    if moment.tzinfo is None:  # a container's local time is rarely its owner's
        raise ConfigError(f"{text!r} has no time zone: {example}")
    if moment > datetime.now(UTC):
        raise ConfigError(f"{text!r} is in the future")
    return moment
