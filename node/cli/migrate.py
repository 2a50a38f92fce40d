"""`holdfast migrate`: copies buckets from another S3 endpoint while applications keep running."""

from __future__ import annotations

import time
from typing import Annotated, Any

import typer
from rich.console import Console
from rich.markup import escape

from node.cli.admin_requests import AdminApi, AsJson, Command, print_json, quote_path_segment
from node.cli.client import RequestFailed
from node.cli.status_output import format_bytes, format_duration
from node.cli.terminal_output import make_plain_console, make_table

MIGRATION_POLL_S = 2.0
MIGRATION_STALL_TIMEOUT_S = 120.0  # the command gives up on a task that is blocked for this long

Bucket = Annotated[str, typer.Argument(help="Bucket in this cluster.")]
Source = Annotated[
    str, typer.Argument(help="Name of the remote target in HOLDFAST_REPLICATION_TARGETS.")
]
Buckets = Annotated[list[str] | None, typer.Argument(help="Source buckets. Default: all.")]
Into = Annotated[
    str, typer.Option(help="Name of the destination bucket. Requires a single source bucket.")
]
AcceptLoss = Annotated[
    list[str] | None,
    typer.Option(
        "--accept-loss",
        metavar="NAME",
        help="Do not fail because the setting NAME is lost or differs between the two sides. `plan` and `verify` "
        "print the names. May be repeated.",
    ),
]
# Display names of the admin API's migration states.
_STATES = {"resting": "idle", "waiting": "blocked", "ending": "finishing"}
_MAX_DETAIL_LINES = 20
_FIRST_POLL_S = 0.1


def _migration_url_path(bucket: str, what: str = "") -> str:
    return f"/migrations/{quote_path_segment(bucket)}{what}"


# ---- planning and starting ----
def plan_migration(
    api: AdminApi, source: Source, buckets: Buckets = None, as_json: AsJson = False
) -> None:
    """Show which settings would be migrated and which would be lost, without changing anything.

    Exits with code 1 if a setting would be lost.
    """
    plans = [
        _fetch_plan(api, source, name, "") for name in _select_source_buckets(api, source, buckets)
    ]
    if as_json:
        print_json({"buckets": plans})
    else:
        _print_plans(plans)
    raise typer.Exit(1 if any(one["lost"] for one in plans) else 0)


def start_migration(
    api: AdminApi,
    source: Source,
    buckets: Buckets = None,
    into: Into = "",
    accept_loss: AcceptLoss = None,
    accept: Annotated[
        bool,
        typer.Option(
            "--accept",
            help="Like --accept-loss for every setting that cannot be copied, except versioning, object lock and "
            "encryption: those must be named with --accept-loss.",
        ),
    ] = False,
) -> None:
    """Create the buckets in this cluster and start copying. Applications can use them immediately.

    Objects that have not been copied yet are read from the source. All buckets are checked first. Nothing starts
    if a check fails, or if a setting cannot be copied and neither --accept-loss nor --accept covers that setting.
    """
    names = _select_source_buckets(api, source, buckets)
    if into and len(names) != 1:
        raise typer.BadParameter("--into requires exactly one bucket")
    plans = [_fetch_plan(api, source, name, into) for name in names]
    _print_plans(plans)
    accepted = _split_accept_loss_options(accept_loss)
    refused = {
        loss["name"]: None
        for one in plans
        for loss in _list_unmigrated_settings(one)
        if loss["name"] not in accepted and (loss["critical"] or not accept)
    }
    if refused:
        options = " ".join(f"--accept-loss {name}" if name else "--accept" for name in refused)
        raise RequestFailed(f"nothing was started. To start without these settings, add: {options}")
    for name in names:
        body = {"target": source, "bucket": name, "into": into}
        consent = {"accept": accept, "accept_losses": accepted}
        begun = api.request("POST", "/migrations", body | consent)
        typer.echo(f"{begun['bucket']}: copying from {begun['source']}")


def _split_accept_loss_options(options: list[str] | None) -> list[str]:
    return [name.strip() for option in options or () for name in option.split(",")]


def _list_unmigrated_settings(plan: dict[str, Any]) -> list[dict[str, Any]]:
    """Returns the settings that would be lost. A node of an earlier version reports them without names."""
    unnamed = [{"name": "", "text": text, "critical": False} for text in plan["lost"]]
    return plan.get("losses") or unnamed


def _select_source_buckets(api: AdminApi, source: str, buckets: list[str] | None) -> list[str]:
    if buckets:
        return buckets
    found = api.request("GET", f"/migrations/sources/{quote_path_segment(source)}")
    names: list[str] = found["buckets"]
    if not names:
        raise RequestFailed(f"{source} lists no buckets for its access key")
    return names


def _fetch_plan(api: AdminApi, source: str, bucket: str, into: str) -> dict[str, Any]:
    body = {"target": source, "bucket": bucket, "into": into}
    found: dict[str, Any] = api.request("POST", "/migrations/plan", body)
    return found


def _print_plans(plans: list[dict[str, Any]]) -> None:
    terminal = make_plain_console()
    for one in plans:
        what = "all versions" if one["versioned"] else "objects"
        settings = f"; settings: {', '.join(one['carried'])}" if one["carried"] else ""
        terminal.print(f"{one['source']} -> {one['bucket']}: {what}{settings}")
        for loss in _list_unmigrated_settings(one):
            option = f" (--accept-loss {loss['name']})" if loss["name"] else ""
            terminal.print(f"  not carried over: {loss['text']}{option}")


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
    """Show the progress of each bucket migration: object versions and bytes processed, rate and time left.

    If a migration cannot continue, for example because the source is unreachable, the error is shown below the table.
    A "+" after a total means that the source is still being counted.
    """
    response = api.request("GET", _migration_url_path(bucket) if bucket else "/migrations")
    rows = [response] if bucket else response["migrations"]
    if as_json:
        print_json(response)
        return
    terminal = make_plain_console()
    if not rows:
        terminal.print("no bucket is being migrated")
        return
    shown = make_table("bucket", "source", "state", "versions", "size", "rate", "left")
    for row in rows:
        shown.add_row(row["bucket"], row["source"], _format_state(row), *_format_progress(row))
    terminal.print(shown)
    for row in rows:
        if row["waits"]:
            terminal.print(f"{row['bucket']} is blocked: {row['waits']}")
    if bucket:
        _print_task_reports(bucket, response["reports"], terminal)


def _format_state(row: dict[str, Any]) -> str:
    if row["state"] == "working":
        return f"{row['task']}, {len(row['nodes'])} nodes"
    if row.get("recheck") and row["state"] == "resting":
        return "rechecked"
    if row["state"] == "resting" and row["whole"]:
        return "fully copied"
    return _STATES.get(row["state"], str(row["state"]))


def _format_progress(row: dict[str, Any]) -> tuple[str, str, str, str]:
    more = "" if row["counted"] else "+"
    left = row["left_s"]
    return (
        f"{row['versions']:,} of {row['expected_versions']:,}{more}",
        f"{format_bytes(row['size_bytes'])} of {format_bytes(row['expected_bytes'])}{more}",
        f"{row['versions_per_s']:,.0f}/s, {format_bytes(int(row['bytes_per_s']))}/s",
        "" if left is None else format_duration(left),
    )


def _print_task_reports(bucket: str, reports: dict[str, Any], terminal: Console) -> None:
    for task, report in sorted(reports.items(), key=lambda one: one[1]["finished_s"]):
        counts = ", ".join(
            f"{report[name]:,} {text}"
            for name, text in (
                ("copied", "copied"),
                ("dropped", "deleted to match the source"),
                ("different", "different"),
                ("failed", "failed"),
                ("etags", "with a different ETag than at the source"),
            )
            if report[name]
        )
        took = format_duration(report["finished_s"] - report["begun_s"])
        terminal.print(
            f"{task}: {report['versions']:,} versions, {format_bytes(report['size_bytes'])} in {took}"
            + (f": {counts}" if counts else ": identical to the source")
        )
        if task in ("verify", "content"):
            terminal.print(f"  {_format_source_totals(report.get('totals'))}")
        named = report["named"]
        for line in named[:_MAX_DETAIL_LINES]:
            terminal.print(f"  {line}")
        if more := len(named[_MAX_DETAIL_LINES:]) + report.get("unnamed", 0):
            listed = f"the first {len(named):,}" if report.get("unnamed") else "all"
            terminal.print(
                f"  and {more:,} more; `holdfast migrate status {bucket} --json` lists {listed}"
            )


def _format_source_totals(totals: dict[str, int] | None) -> str:
    if totals is None:
        return "not cross-checked: a node of an earlier version took part"
    versions, objects, copied, superseded = (
        f"{totals[name]:,} ({totals[f'{name}_bytes']:,} bytes)"
        for name in ("versions", "objects", "copied", "superseded")
    )
    return (
        f"cross-check: versions at the source {versions}, of which current {objects}; copied "
        f"{copied}, replaced or deleted by clients of this cluster {superseded}"
    )


def pause_migration(api: AdminApi, bucket: Bucket) -> None:
    """Pause copying on every node. Client requests are not affected."""
    api.request("POST", _migration_url_path(bucket, "/pause"), {"paused": True})
    typer.echo(f"{bucket}: paused")


def resume_migration(api: AdminApi, bucket: Bucket) -> None:
    """Resume copying."""
    api.request("POST", _migration_url_path(bucket, "/pause"), {"paused": False})
    typer.echo(f"{bucket}: resumed")


# ---- tasks that the command waits for ----
def run_final_sync(api: AdminApi, bucket: Bucket) -> None:
    """Synchronize with the source a final time, after all writes to it have stopped.

    Copies new versions and deletes the versions that were deleted at the source.
    """
    report = _run_migration_task(api, bucket, "switch")
    raise typer.Exit(1 if report["failed"] else 0)


def verify_migration(
    api: AdminApi,
    bucket: Bucket,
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
    accepted = _split_accept_loss_options(accept_loss)
    options = {"accept_losses": accepted, "target": target, "source_bucket": name}
    report = _run_migration_task(api, bucket, "content" if content else "verify", options)
    raise typer.Exit(1 if report["different"] or report["failed"] else 0)


def repair_migration(
    api: AdminApi,
    bucket: Bucket,
    prefix: Annotated[str, typer.Option(help="Repair only the keys with this prefix.")] = "",
) -> None:
    """Copy the versions that `verify` found missing, and correct the copies that differ from the source.

    After `finish`, this also restores versions that clients have deleted in this cluster.
    """
    report = _run_migration_task(api, bucket, "repair", {"prefix": prefix})
    raise typer.Exit(1 if report["failed"] else 0)


def copy_changes_to_source(api: AdminApi, bucket: Bucket, accept_loss: AcceptLoss = None) -> None:
    """Roll back: copy the changes made in this cluster to the source, and pause the migration.

    Applications can then use the source again. Exits with code 1 if a change could not be applied.
    """
    report = _run_migration_task(
        api, bucket, "back", {"accept_losses": _split_accept_loss_options(accept_loss)}
    )
    raise typer.Exit(1 if report["failed"] else 0)


def _run_migration_task(
    api: AdminApi, bucket: str, task: str, options: dict[str, Any] | None = None
) -> dict[str, Any]:
    """Requests the task and waits for its report. The task continues if this command is interrupted."""
    row = api.request("POST", _migration_url_path(bucket, f"/tasks/{task}"), options)
    before = row["reports"].get(task) if task in row.get("wanted", ()) else None

    def is_pending() -> bool:
        """Returns whether to keep waiting. The report of a run that began before this request does not count."""
        is_running = row["task"] == task and row["state"] in ("working", "waiting")
        return task in row.get("wanted", ()) or is_running or row["reports"].get(task) == before

    terminal = Console(stderr=True)
    progressed_at, pause_s = time.monotonic(), _FIRST_POLL_S
    with terminal.status("", spinner="line") as line:
        while is_pending():
            line.update(escape(f"{row['task']}: {', '.join(_format_progress(row))} {row['waits']}"))
            time.sleep(pause_s)
            pause_s = min(pause_s * 1.5, MIGRATION_POLL_S)
            row = api.request("GET", _migration_url_path(bucket))
            if row["state"] == "paused" and is_pending():
                raise RequestFailed(
                    f"{bucket} was paused; run `holdfast migrate resume` to continue"
                )
            if not row["waits"]:
                progressed_at = time.monotonic()
            elif time.monotonic() - progressed_at > MIGRATION_STALL_TIMEOUT_S:
                raise RequestFailed(
                    f"{bucket} is blocked: {row['waits']}. The task resumes automatically when this is resolved"
                )
    report: dict[str, Any] = row["reports"][task]
    _print_task_reports(bucket, {task: report}, make_plain_console())
    return report


# ---- finishing ----
def finish_migration(
    api: AdminApi,
    bucket: Bucket,
    force: Annotated[
        bool, typer.Option("--force", help="Finish even if verification has not passed.")
    ] = False,
) -> None:
    """End the migration and stop reading from the source. This cannot be undone."""
    api.request("POST", _migration_url_path(bucket, "/finish"), {"force": force})
    typer.echo(f"{bucket}: finishing; the migration's state is removed in the background")


COMMANDS: dict[str, Command] = {
    "plan": plan_migration,
    "start": start_migration,
    "status": show_status,
    "pause": pause_migration,
    "resume": resume_migration,
    "switch": run_final_sync,
    "verify": verify_migration,
    "repair": repair_migration,
    "back": copy_changes_to_source,
    "finish": finish_migration,
}
