"""`holdfast migrate`: copies buckets from another S3 endpoint while applications keep running."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Annotated, Any

import typer

from node.base.model.quantities import format_count, format_duration, format_size
from node.cli import responses
from node.cli.admin_requests import AdminApi, AsJson, Command, print_json, quote_path_segment
from node.cli.arguments import split_object_path
from node.cli.client import RequestFailed, decode_response
from node.cli.migrate_adopt import adopt_node
from node.cli.migrate_start import (
    AcceptLoss,
    Source,
    plan_migration,
    split_accept_loss_options,
    start_migration,
)
from node.cli.terminal_output import (
    Console,
    make_plain_console,
    make_progress_console,
    make_table,
    make_text,
    print_line,
)

MIGRATION_POLL_S = 2.0
MIGRATION_STALL_TIMEOUT_S = 120.0  # the command gives up on a task that is blocked for this long

Bucket = Annotated[str, typer.Argument(help="Bucket in this store.")]
OneOrAll = Annotated[str, typer.Argument(help="Bucket in this store, unless --all is given.")]
All = Annotated[bool, typer.Option("--all", help="Every bucket that is being migrated.")]
# Display names of the admin API's migration states.
_STATES = {"resting": "idle", "waiting": "blocked", "ending": "finishing"}
_MAX_DETAIL_LINES = 20
_FIRST_POLL_S = 0.1
_NO_MIGRATION = "no bucket is being migrated"


def _migration_url_path(bucket: str, what: str = "") -> str:
    return f"/migrations/{quote_path_segment(bucket)}{what}"


def _fetch_migrations(api: AdminApi, bucket: str, every: bool) -> list[responses.Migration]:
    """Returns the migration of the named bucket, or all that are unfinished."""
    if every == bool(bucket):
        raise typer.BadParameter("name one bucket, or pass --all")
    if bucket:
        return [api.fetch(responses.Migration, "GET", _migration_url_path(bucket))]
    migrations = api.fetch(responses.Migrations, "GET", "/migrations").migrations
    return [one for one in migrations if one.state != "ending"]


def _select_buckets(api: AdminApi, bucket: str, every: bool) -> Iterator[str]:
    """Yields the named bucket, or each bucket with an unfinished migration after printing its name."""
    if bucket and not every:  # its migration may have ended
        yield bucket
        return
    if not (rows := _fetch_migrations(api, bucket, every)):
        raise RequestFailed(_NO_MIGRATION)
    for row in rows:
        print_line(f"{row.source} -> {row.bucket}")
        yield row.bucket


# ---- progress ----
def show_status(
    api: AdminApi,
    bucket: Annotated[
        str,
        typer.Argument(
            help="Show only this bucket, with the results of its copy, switch and verify runs."
        ),
    ] = "",
    as_json: AsJson = False,
) -> None:
    """Show the progress of each bucket's migration.

    If a migration cannot continue, for example because the source is unreachable, the error is shown below the table.
    A "+" after a total means that the source is still being counted.
    """
    response = api.request("GET", _migration_url_path(bucket) if bucket else "/migrations")
    if as_json:
        print_json(response)
        return
    rows = (
        (decode_response(responses.Migration, response),)
        if bucket
        else decode_response(responses.Migrations, response).migrations
    )
    terminal = make_plain_console()
    if not rows:
        terminal.print(
            f"{_NO_MIGRATION}; `holdfast migrate plan SOURCE` shows what would be copied"
        )
        return
    shown = make_table("bucket", "source", "state", "versions", "size", "rate", "time left")
    for row in rows:
        shown.add_row(row.bucket, row.source, _format_state(row), *_format_progress(row))
    terminal.print(shown)
    for row in rows:
        if row.waits:
            terminal.print(f"{row.bucket} is blocked: {row.waits}")
        if row.stalled:
            terminal.print(row.stalled)
    if bucket:
        _print_task_reports(rows[0], rows[0].reports, terminal)


def _format_state(row: responses.Migration) -> str:
    if row.state == "working":
        return f"{row.task}, {format_count(len(row.nodes), 'node')}"
    if row.recheck and row.state == "resting":
        return "rechecked"
    if row.state == "resting" and row.whole:
        return "fully copied"
    if row.stalled:
        return "incomplete"
    return _STATES.get(row.state, row.state)


def _format_progress(row: responses.Migration) -> tuple[str, str, str, str]:
    more = "" if row.counted else "+"
    return (
        f"{row.versions:,} of {row.expected_versions:,}{more}",
        f"{format_size(row.size_bytes)} of {format_size(row.expected_bytes)}{more}",
        f"{row.versions_per_s:,.0f}/s, {format_size(int(row.bytes_per_s))}/s",
        format_duration(row.left_s),
    )


def _print_task_reports(
    row: responses.Migration, reports: dict[str, responses.MigrationReport], terminal: Console
) -> None:
    bucket = row.bucket
    for task, report in sorted(reports.items(), key=lambda one: one[1].finished_s):
        counts = ", ".join(
            f"{count:,} {text}"
            for count, text in (
                (report.copied, "copied"),
                (report.dropped, "deleted to match the source"),
                (report.different, "different"),
                (report.failed, "failed"),
                (report.etags, "with a different ETag than at the source"),
            )
            if count
        )
        took = format_duration(report.finished_s - report.begun_s)
        terminal.print(
            f"{task}: {report.versions:,} versions, {format_size(report.size_bytes)} in {took}"
            + (f": {counts}" if counts else ": identical to the source")
        )
        if task in ("verify", "content") and not row.takeover:
            terminal.print(f"  {_format_source_totals(report.totals)}")
        named = report.named
        for line in named[:_MAX_DETAIL_LINES]:
            terminal.print(f"  {line}")
        if more := len(named[_MAX_DETAIL_LINES:]) + report.unnamed:
            listed = f"the first {len(named):,}" if report.unnamed else "all"
            terminal.print(
                f"  and {more:,} more; `holdfast migrate status {bucket} --json` lists {listed}"
            )


def _format_source_totals(totals: responses.MigrationTotals | None) -> str:
    if totals is None:
        return "not cross-checked: a node of an earlier version took part"
    versions, objects, copied, superseded = (
        f"{count:,} ({size_bytes:,} bytes)"
        for count, size_bytes in (
            (totals.versions, totals.versions_bytes),
            (totals.objects, totals.objects_bytes),
            (totals.copied, totals.copied_bytes),
            (totals.superseded, totals.superseded_bytes),
        )
    )
    return (
        f"cross-check: versions at the source {versions}, of which current {objects}; copied "
        f"{copied}, replaced or deleted by clients of this cluster {superseded}"
    )


def pause_migration(api: AdminApi, bucket: Bucket) -> None:
    """Pause copying on every node. Client requests are not affected."""
    api.request("POST", _migration_url_path(bucket, "/pause"), {"paused": True})
    print_line(f"{bucket}: paused. To continue copying, run `holdfast migrate resume {bucket}`.")


def resume_migration(api: AdminApi, bucket: Bucket) -> None:
    """Resume copying."""
    api.request("POST", _migration_url_path(bucket, "/pause"), {"paused": False})
    print_line(f"{bucket}: resumed")


# ---- tasks that the command waits for ----
def run_final_sync(api: AdminApi, bucket: OneOrAll = "", every: All = False) -> None:
    """Copy the last changes, once writes to the source have stopped.

    Copies new versions and deletes the versions that were deleted at the source.
    """
    reports = [
        _run_migration_task(api, name, "switch") for name in _select_buckets(api, bucket, every)
    ]
    raise typer.Exit(1 if any(report.failed for report in reports) else 0)


def verify_migration(
    api: AdminApi,
    bucket: OneOrAll = "",
    every: All = False,
    content: Annotated[
        bool, typer.Option("--content", help="Also read and compare the data on both sides.")
    ] = False,
    accept_loss: AcceptLoss = None,
    source: Annotated[
        str,
        typer.Option(
            metavar="NAME[/BUCKET]", help="Verify a finished migration against this remote target."
        ),
    ] = "",
) -> None:
    """Compare the settings and every version on both sides. Exit code 1 if there is a difference."""
    target, _, name = source.partition("/")
    accepted = split_accept_loss_options(accept_loss)
    options = {"accept_losses": accepted, "target": target, "source_bucket": name}
    task = "content" if content else "verify"
    reports = [
        _run_migration_task(api, one, task, options) for one in _select_buckets(api, bucket, every)
    ]
    raise typer.Exit(1 if any(one.different or one.failed for one in reports) else 0)


def repair_migration(
    api: AdminApi,
    bucket: Annotated[str, typer.Argument(metavar="BUCKET[/PREFIX]", help="Bucket in this store.")],
    prefix: Annotated[str, typer.Option(help="Repair only the keys with this prefix.")] = "",
) -> None:
    """Correct what `verify` found missing or different.

    After `finish`, this also restores versions that clients have deleted in this cluster.
    """
    bucket, prefix = split_object_path(bucket, prefix)
    report = _run_migration_task(api, bucket, "repair", {"prefix": prefix})
    raise typer.Exit(1 if report.failed else 0)


def copy_changes_to_source(api: AdminApi, bucket: Bucket, accept_loss: AcceptLoss = None) -> None:
    """Roll back: copy the changes made here to the source.

    The migration is then paused, and applications can use the source again.
    Exits with code 1 if a change could not be applied.
    """
    report = _run_migration_task(
        api, bucket, "back", {"accept_losses": split_accept_loss_options(accept_loss)}
    )
    raise typer.Exit(1 if report.failed else 0)


def reclaim_space(
    api: AdminApi,
    bucket: OneOrAll = "",
    every: All = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    accept_loss: AcceptLoss = None,
) -> None:
    """Free space during a takeover, by deleting MinIO's files.

    Each file is deleted once its copy is verified. This cannot be undone.

    All buckets are checked first. Nothing is deleted unless --accept-loss names everything that is not taken over.
    """
    rows = [row for row in _fetch_migrations(api, bucket, every) if row.takeover]
    if not rows:
        raise RequestFailed("only a takeover of MinIO's drives has originals to delete")
    accepted = split_accept_loss_options(accept_loss)
    _check_before_deleting(api, rows, accepted)
    if not yes:
        question = "MinIO's files will be deleted, and you cannot return to MinIO. Continue?"
        typer.confirm(question, abort=True, err=True)
    reports = []
    for row in rows:
        print_line(f"{row.source} -> {row.bucket}")
        for task in ("reclaim", "verify"):
            reports.append(_run_migration_task(api, row.bucket, task, {"accept_losses": accepted}))
    raise typer.Exit(1 if any(one.different or one.failed for one in reports) else 0)


def _check_before_deleting(
    api: AdminApi, rows: list[responses.Migration], accepted: list[str]
) -> None:
    """Prints what the takeovers would lose, and raises RequestFailed unless all of it is accepted."""
    counts, shown = Counter[str](), set[str]()
    for loss in (loss for row in rows for loss in _iter_losses(api, row)):
        if loss.name not in accepted and loss.text not in shown:
            counts[loss.name] += 1
            # There can be millions of objects. The other losses are few, and repeat for each bucket.
            if loss.name != "objects" or counts[loss.name] <= _MAX_DETAIL_LINES:
                shown.add(loss.text)
                print_line(f"not taken over: {loss.text} (--accept-loss {loss.name})")
    if (more := counts["objects"] - _MAX_DETAIL_LINES) > 0:
        print_line(f"not taken over: {more:,} more objects")
    if counts:
        raise RequestFailed(
            "nothing was deleted. docs/minio/takeover.md has the remedies. To go on without these, "
            f"add: --accept-loss {','.join(counts)}"
        )


def _iter_losses(api: AdminApi, row: responses.Migration) -> Iterator[responses.UnmigratedSetting]:
    if row.takeover:
        for page in api.iter_pages(_migration_url_path(row.bucket, "/losses")):
            yield from decode_response(responses.TakeoverLosses, page).losses


def continue_live(api: AdminApi, source: Source) -> None:
    """Turn a takeover into a live migration. The source is the MinIO that now runs on the same folders."""
    path = f"/migrations/sources/{quote_path_segment(source)}/live"
    for row in api.fetch(responses.Migrations, "POST", path).migrations:
        print_line(f"{row.source} -> {row.bucket}")


def _run_migration_task(
    api: AdminApi, bucket: str, task: str, options: dict[str, Any] | None = None
) -> responses.MigrationReport:
    """Requests the task and waits for its report. The task continues if this command is interrupted."""
    row = api.fetch(
        responses.Migration, "POST", _migration_url_path(bucket, f"/tasks/{task}"), options
    )
    before = row.reports.get(task) if task in row.wanted else None

    def is_pending(row: responses.Migration) -> bool:
        """Returns whether to keep waiting. The report of a run that began before this request does not count."""
        is_running = row.task == task and row.state in ("working", "waiting")
        return task in row.wanted or is_running or row.reports.get(task) == before

    row = _wait_while(api, row, is_pending)
    report = row.reports[task]
    _print_task_reports(row, {task: report}, make_plain_console())
    return report


def _wait_while(
    api: AdminApi, row: responses.Migration, is_pending: Callable[[responses.Migration], bool]
) -> responses.Migration:
    """Shows the progress, and returns the last status. Raises RequestFailed if the migration is paused or stalls."""
    bucket, terminal = row.bucket, make_progress_console()
    progressed_at, pause_s = time.monotonic(), _FIRST_POLL_S
    has_explained = terminal.is_terminal  # where the progress line has the reason
    with terminal.status("", spinner="line") as line:
        while is_pending(row):
            line.update(make_text(f"{row.task}: {', '.join(_format_progress(row))} {row.waits}"))
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.5, MIGRATION_POLL_S)
            row = api.fetch(responses.Migration, "GET", _migration_url_path(bucket))
            if row.state == "paused" and is_pending(row):
                raise RequestFailed(
                    f"{bucket} was paused; run `holdfast migrate resume` to continue"
                )
            if row.waits and not has_explained:
                has_explained = True
                print_line(f"waiting: {row.waits}", err=True)
            if not row.waits:
                progressed_at = time.monotonic()
            elif time.monotonic() - progressed_at > MIGRATION_STALL_TIMEOUT_S:
                raise RequestFailed(
                    f"{bucket} is blocked: {row.waits}. The task resumes automatically when this is resolved"
                )
    return row


# ---- finishing ----
def finish_migration(
    api: AdminApi,
    bucket: OneOrAll = "",
    every: All = False,
    force: Annotated[
        bool, typer.Option("--force", help="Finish even if verification has not passed.")
    ] = False,
    accept_loss: AcceptLoss = None,
) -> None:
    """End the migration and stop reading from the source. This cannot be undone.

    A takeover first deletes MinIO's files, each after reading its copy back, and the command waits for that. Nothing is
    deleted unless all buckets have passed verification, and --accept-loss names everything that is not taken over.
    With --force the files stay in place.
    """
    rows, accepted = _fetch_migrations(api, bucket, every), split_accept_loss_options(accept_loss)
    if not rows:
        print_line(_NO_MIGRATION)
    if not force and any(row.takeover for row in rows):
        _require_verified(rows)
        _check_before_deleting(api, [row for row in rows if row.state != "ending"], accepted)
    refusals, deleting, body = [], [], {"force": force, "accept_losses": accepted}
    for name in (row.bucket for row in rows):
        try:
            row = api.fetch(responses.Migration, "POST", _migration_url_path(name, "/finish"), body)
        except RequestFailed as error:  # the other buckets may be ready
            refusals.append(str(error))
            continue
        if row.takeover and not force:
            print_line(f"{name}: deleting MinIO's files")
            deleting.append(row)
        else:
            print_line(f"{name}: finishing; the migration's state is removed in the background")
        if force and not (row.whole or row.recheck):
            print_line(
                f"warning: {name} was not fully copied. What exists only at {row.source} is not served "
                "any more, so keep that data if you need it",
                err=True,
            )
    refusals += [
        f"{row.bucket} was not finished, and the originals named above were kept."
        for row in deleting
        if not _wait_for_end_of_takeover(api, row)
    ]
    if refusals:
        raise RequestFailed(" ".join(refusals))


def _require_verified(rows: list[responses.Migration]) -> None:
    if lines := [
        f"{row.bucket} has not passed verification: {row.unproven}." for row in rows if row.unproven
    ]:
        remedy = (
            "Nothing was deleted. `holdfast migrate verify BUCKET` names the differences, and "
            "docs/minio/takeover.md has the remedies."
        )
        raise RequestFailed(" ".join((*lines, remedy)))


def _wait_for_end_of_takeover(api: AdminApi, row: responses.Migration) -> bool:
    """Returns whether it has ended. It does not if a copy cannot be read back, for example."""
    try:
        row = _wait_while(api, row, lambda now: now.state != "resting")
    except RequestFailed as error:
        if error.status != 404:
            raise
        print_line(f"{row.bucket}: finished")
        return True
    _print_task_reports(row, row.reports, make_plain_console())
    return False


COMMANDS: dict[str, Command] = {
    "plan": plan_migration,
    "start": start_migration,
    "adopt": adopt_node,
    "status": show_status,
    "pause": pause_migration,
    "resume": resume_migration,
    "switch": run_final_sync,
    "verify": verify_migration,
    "repair": repair_migration,
    "back": copy_changes_to_source,
    "reclaim": reclaim_space,
    "live": continue_live,
    "finish": finish_migration,
}
