"""The options and the summary of `holdfast bucket rewind`."""

from __future__ import annotations

from typing import Annotated

import typer

from node.cli.admin_requests import AdminApi
from node.cli.arguments import is_duration, parse_past_time, split_object_path
from node.cli.terminal_output import print_line


def rewind_bucket(
    api: AdminApi,
    bucket: Annotated[
        str,
        typer.Argument(
            metavar="BUCKET[/PREFIX]",
            help="A bucket, or only its objects whose names start with PREFIX, as in photos/2025/.",
        ),
    ],
    to: Annotated[
        str,
        typer.Option(
            metavar="TIME",
            help="How long ago, such as 15m, 1h or 2d, or a time with its zone, such as 2026-03-01T14:30Z. "
            "Versions of exactly that time count.",
        ),
    ],
    prefix: Annotated[str, typer.Option(help="Same as BUCKET/PREFIX.")] = "",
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
    """Undo all changes to a bucket or folder since a given time.

    The bucket needs versioning. Each object's version of that time is copied to become the current one, and newer
    objects are marked as deleted. No version is removed, so you can undo a rewind with another one. Try --dry-run
    first.

    A copy keeps the ETag, checksum, metadata and master key, and the version's present tags and ACL. It has no
    encryption context or legal hold, and gets the bucket's default retention. Cold data returns to the drives.

    The command exits with code 1 if it skips an object, such as one that needs a customer key (SSE-C) or that changes
    meanwhile. After an interruption, repeat it with the same time to continue.
    """
    # Imported here to keep httpx out of the start of other commands.
    from node.cli.rewind.rewinder import Rewinder
    from node.cli.rewind.session import BucketSession

    bucket, prefix = split_object_path(bucket, prefix)
    moment = parse_past_time(to)
    repeat = "repeat the command"
    if is_duration(to):  # it means another moment in each run
        moment = moment.replace(microsecond=0)
        repeat += f" with --to {moment:%Y-%m-%dT%H:%M:%SZ}"
    with BucketSession(api.config, bucket) as session:
        rewinder = Rewinder(session, prefix, moment, dry_run=dry_run, force=force)
        if is_duration(to):
            print_line(
                f"{to} ago was {moment:%Y-%m-%d %H:%M:%S} UTC. For the same moment later, {repeat}.",
                err=True,
            )
        try:
            rewinder.run()
        except KeyboardInterrupt:
            print_line(f"The rewind was interrupted. To continue, {repeat}.", err=True)
            raise
        finally:
            if counts := rewinder.counts:
                print_line(
                    f"{'dry run: ' if dry_run else ''}{counts['restored']:,} restored, {counts['deleted']:,} "
                    f"marked as deleted, {counts['unchanged']:,} unchanged, {counts['skipped']:,} skipped"
                )
    raise typer.Exit(1 if counts["skipped"] else 0)
