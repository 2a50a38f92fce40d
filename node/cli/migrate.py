"""`holdfast migrate`: buckets come from another S3 endpoint while applications run."""

from __future__ import annotations

import asyncio
from typing import Annotated, Any
from urllib.parse import quote

import typer
from rich.console import Console
from rich.markup import escape

from node.cli.asking import AsJson, ConsoleOption, Endpoint, ask, print_json
from node.cli.client import RequestFailed
from node.cli.screen import screen, table
from node.cli.status import age, amount
from node.runtime.system import SystemClock

MIGRATION_POLL_S = 2.0  # how often a command asks how far a round is
MIGRATION_PATIENCE_S = 120.0  # with one that waits

Bucket = Annotated[str, typer.Argument(help="The bucket here.")]
Source = Annotated[
    str, typer.Argument(help="Name of the endpoint in HOLDFAST_REPLICATION_TARGETS.")
]
Buckets = Annotated[
    list[str] | None, typer.Argument(help="Buckets there; all of them where none is named.")
]
Into = Annotated[str, typer.Option(help="Another name for the bucket here; for one bucket.")]
AcceptLoss = Annotated[
    list[str] | None,
    typer.Option(
        "--accept-loss",
        metavar="NAME",
        help="Accept that this setting is not carried over, as `plan` or `verify` names it. May be repeated.",
    ),
]
_NAMED_SHOWN = 20
_FIRST_POLL_S = 0.1


def migrate_app() -> typer.Typer:
    app = typer.Typer(
        help="Migrate buckets from another S3 endpoint, with all their versions, while applications run.",
        pretty_exceptions_enable=False,
        no_args_is_help=True,
    )
    for command in (plan, start, status, pause, resume, switch, verify, repair, back, finish):
        app.command()(command)
    return app


def _path(bucket: str, what: str = "") -> str:
    return f"/migrations/{quote(bucket, safe='-_.~')}{what}"


# ---- before it begins ----------------------------------------------------------------------------------
def plan(
    source: Source,
    buckets: Buckets = None,
    as_json: AsJson = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Show what would come along, and what cannot be carried over. Changes nothing.

    Exit code 1 where something would be lost.
    """
    where: dict[str, Any] = {"endpoint": endpoint, "console": console}
    plans = [_planned(source, name, "", where) for name in _names(source, buckets, where)]
    if as_json:
        print_json({"buckets": plans})
    else:
        _show_plans(plans)
    raise typer.Exit(1 if any(one["lost"] for one in plans) else 0)


def start(
    source: Source,
    buckets: Buckets = None,
    into: Into = "",
    accept_loss: AcceptLoss = None,
    accept: Annotated[
        bool,
        typer.Option(
            "--accept", help="Accept every loss except versioning, object lock and encryption."
        ),
    ] = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Make the buckets here and begin to copy. Applications may use them from now on.

    What is not here yet is read from there. First everything is looked at; where something is wrong or would be lost,
    it is named and nothing begins.
    """
    where: dict[str, Any] = {"endpoint": endpoint, "console": console}
    names = _names(source, buckets, where)
    if into and len(names) != 1:
        raise typer.BadParameter("--into is for one bucket")
    plans = [_planned(source, name, into, where) for name in names]
    _show_plans(plans)
    accepted = _loss_names(accept_loss)
    refused = {
        loss["name"]: None
        for one in plans
        for loss in _losses(one)
        if loss["name"] not in accepted and (loss["critical"] or not accept)
    }
    if refused:
        options = " ".join(f"--accept-loss {name}" if name else "--accept" for name in refused)
        raise RequestFailed(f"nothing was started. To start without these settings, add: {options}")
    for name in names:
        body = {"target": source, "bucket": name, "into": into}
        consent = {"accept": accept, "accept_losses": accepted}
        begun = ask("POST", "/migrations", body | consent, **where)
        typer.echo(f"{begun['bucket']}: is copied from {begun['source']}")


def _loss_names(options: list[str] | None) -> list[str]:
    return [name.strip() for option in options or () for name in option.split(",")]


def _losses(plan: dict[str, Any]) -> list[dict[str, Any]]:
    """A node of an earlier version reports losses without names."""
    unnamed = [{"name": "", "text": text, "critical": False} for text in plan["lost"]]
    return plan.get("losses") or unnamed


def _names(source: str, buckets: list[str] | None, where: dict[str, Any]) -> list[str]:
    if buckets:
        return buckets
    found = ask("GET", f"/migrations/sources/{quote(source, safe='')}", **where)
    names: list[str] = found["buckets"]
    if not names:
        raise RequestFailed(f"{source} shows no buckets to its access key")
    return names


def _planned(source: str, bucket: str, into: str, where: dict[str, Any]) -> dict[str, Any]:
    body = {"target": source, "bucket": bucket, "into": into}
    found: dict[str, Any] = ask("POST", "/migrations/plan", body, **where)
    return found


def _show_plans(plans: list[dict[str, Any]]) -> None:
    terminal = screen()
    for one in plans:
        what = "all versions" if one["versioned"] else "objects"
        settings = f"; settings: {', '.join(one['carried'])}" if one["carried"] else ""
        terminal.print(f"{one['source']} -> {one['bucket']}: {what}{settings}", markup=False)
        for loss in _losses(one):
            option = f" (--accept-loss {loss['name']})" if loss["name"] else ""
            terminal.print(f"  not carried over: {loss['text']}{option}", markup=False)


# ---- while it is under way -----------------------------------------------------------------------------
def status(
    bucket: Annotated[str, typer.Argument(help="One bucket, with what its rounds found.")] = "",
    as_json: AsJson = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Show how far each bucket is: versions, bytes, rate, time left, and why one waits."""
    if bucket:
        answer = ask("GET", _path(bucket), endpoint=endpoint, console=console)
        rows = [answer]
    else:
        answer = ask("GET", "/migrations", endpoint=endpoint, console=console)
        rows = answer["migrations"]
    if as_json:
        print_json(answer)
        return
    terminal = screen()
    if not rows:
        terminal.print("no bucket is being migrated")
        return
    shown = table("bucket", "from", "state", "versions", "size", "rate", "left")
    for row in rows:
        shown.add_row(row["bucket"], row["source"], _state(row), *_progress(row))
    terminal.print(shown)
    for row in rows:
        if row["waits"]:
            terminal.print(f"{row['bucket']} waits: {row['waits']}", markup=False)
    if bucket:
        _show_reports(bucket, answer["reports"], terminal)


def _state(row: dict[str, Any]) -> str:
    if row["state"] == "working":
        return f"{row['task']}, {len(row['nodes'])} nodes"
    if row.get("recheck") and row["state"] == "resting":
        return "rechecked"
    return "all is here" if row["state"] == "resting" and row["whole"] else str(row["state"])


def _progress(row: dict[str, Any]) -> tuple[str, str, str, str]:
    more = "" if row["counted"] else "+"
    left = row["left_s"]
    return (
        f"{row['versions']:,} of {row['expected_versions']:,}{more}",
        f"{amount(row['size_bytes'])} of {amount(row['expected_bytes'])}{more}",
        f"{row['versions_per_s']:,.0f}/s, {amount(int(row['bytes_per_s']))}/s",
        "" if left is None else age(left),
    )


def _show_reports(bucket: str, reports: dict[str, Any], terminal: Console) -> None:
    for task, report in sorted(reports.items(), key=lambda one: one[1]["finished_s"]):
        counts = ", ".join(
            f"{report[name]:,} {text}"
            for name, text in (
                ("copied", "copied"),
                ("dropped", "deleted as there"),
                ("different", "different"),
                ("failed", "failed"),
                ("etags", "with another ETag here"),
            )
            if report[name]
        )
        took = age(report["finished_s"] - report["begun_s"])
        terminal.print(
            f"{task}: {report['versions']:,} versions, {amount(report['size_bytes'])} in {took}"
            + (f": {counts}" if counts else ": all as it is there"),
            markup=False,
        )
        if task in ("verify", "content"):
            terminal.print(f"  {_totals(report.get('totals'))}", markup=False)
        named = report["named"]
        for line in named[:_NAMED_SHOWN]:
            terminal.print(f"  {line}", markup=False)
        if more := len(named[_NAMED_SHOWN:]) + report.get("unnamed", 0):
            listed = f"the first {len(named):,}" if report.get("unnamed") else "all"
            terminal.print(
                f"  and {more:,} more; `holdfast migrate status {bucket} --json` lists {listed}",
                markup=False,
            )


def _totals(totals: dict[str, int] | None) -> str:
    if totals is None:
        return "not cross-checked: a node of an earlier version took part"
    versions, objects, copied, superseded = (
        f"{totals[name]:,} ({totals[f'{name}_bytes']:,} bytes)"
        for name in ("versions", "objects", "copied", "superseded")
    )
    return (
        f"cross-check: versions at the source {versions}, of them current objects {objects}; "
        f"copied {copied}, replaced or deleted by clients here {superseded}"
    )


def pause(bucket: Bucket, endpoint: Endpoint = None, console: ConsoleOption = None) -> None:
    """Pause the copying on every node. Clients are served as before."""
    ask("POST", _path(bucket, "/pause"), {"paused": True}, endpoint=endpoint, console=console)
    typer.echo(f"{bucket}: paused")


def resume(bucket: Bucket, endpoint: Endpoint = None, console: ConsoleOption = None) -> None:
    """Let it go on."""
    ask("POST", _path(bucket, "/pause"), {"paused": False}, endpoint=endpoint, console=console)
    typer.echo(f"{bucket}: goes on")


# ---- rounds that are followed --------------------------------------------------------------------------
def switch(bucket: Bucket, endpoint: Endpoint = None, console: ConsoleOption = None) -> None:
    """Follow the source a last time, once nobody writes there.

    What is new there comes, and what was deleted there is deleted here.
    """
    report = _round(bucket, "switch", endpoint, console)
    raise typer.Exit(1 if report["failed"] else 0)


def verify(
    bucket: Bucket,
    content: Annotated[
        bool, typer.Option("--content", help="Read all data on both sides, too.")
    ] = False,
    accept_loss: AcceptLoss = None,
    source: Annotated[
        str,
        typer.Option(
            metavar="NAME[/BUCKET]", help="The source of a bucket whose migration has ended."
        ),
    ] = "",
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Compare the settings and every version on both sides. Exit code 1 if there is a difference."""
    target, _, name = source.partition("/")
    options = {"accept_losses": _loss_names(accept_loss), "target": target, "source_bucket": name}
    report = _round(bucket, "content" if content else "verify", endpoint, console, options)
    raise typer.Exit(1 if report["different"] or report["failed"] else 0)


def repair(
    bucket: Bucket,
    prefix: Annotated[str, typer.Option(help="Repair only the keys with this prefix.")] = "",
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Copy the versions that `verify` found missing, and correct the copies that differ from the source.

    After `finish`, this also restores versions that clients have deleted here.
    """
    report = _round(bucket, "repair", endpoint, console, {"prefix": prefix})
    raise typer.Exit(1 if report["failed"] else 0)


def back(
    bucket: Bucket,
    accept_loss: AcceptLoss = None,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """Apply to the source what applications did here, so that they can return to it, and pause the copying.

    Exit code 1 if a change could not be applied.
    """
    report = _round(bucket, "back", endpoint, console, {"accept_losses": _loss_names(accept_loss)})
    raise typer.Exit(1 if report["failed"] else 0)


def _round(
    bucket: str,
    task: str,
    endpoint: str | None,
    console: str | None,
    options: dict[str, Any] | None = None,
) -> dict[str, Any]:
    """Requests the task and waits for its report. The task continues if this command is interrupted."""
    row = ask("POST", _path(bucket, f"/tasks/{task}"), options, endpoint=endpoint, console=console)
    before = row["reports"].get(task) if task in row.get("wanted", ()) else None

    def is_pending() -> bool:
        """A run that began before this request ends first, and its report is not the answer."""
        is_running = row["task"] == task and row["state"] in ("working", "waiting")
        return task in row.get("wanted", ()) or is_running or row["reports"].get(task) == before

    terminal, clock = Console(stderr=True), SystemClock()
    well_at, pause_s = clock.monotonic(), _FIRST_POLL_S
    with terminal.status("", spinner="line") as line:
        while is_pending():
            line.update(escape(f"{row['task']}: {', '.join(_progress(row))} {row['waits']}"))
            asyncio.run(clock.sleep(pause_s))
            pause_s = min(pause_s * 1.5, MIGRATION_POLL_S)
            row = ask("GET", _path(bucket), endpoint=endpoint, console=console)
            if row["state"] == "paused" and is_pending():
                raise RequestFailed(f"{bucket} was paused; `holdfast migrate resume` continues")
            if not row["waits"]:
                well_at = clock.monotonic()
            elif clock.monotonic() - well_at > MIGRATION_PATIENCE_S:
                raise RequestFailed(f"{bucket} waits: {row['waits']}; it goes on when that ends")
    report: dict[str, Any] = row["reports"][task]
    _show_reports(bucket, {task: report}, screen())
    return report


# ---- the end -------------------------------------------------------------------------------------------
def finish(
    bucket: Bucket,
    force: Annotated[
        bool, typer.Option("--force", help="Also where it is not proven to be whole.")
    ] = False,
    endpoint: Endpoint = None,
    console: ConsoleOption = None,
) -> None:
    """End the migration: the bucket is one like any other, and the source is asked no more.

    There is no way back after this.
    """
    ask("POST", _path(bucket, "/finish"), {"force": force}, endpoint=endpoint, console=console)
    typer.echo(f"{bucket}: the cluster clears away what is left of the migration")
