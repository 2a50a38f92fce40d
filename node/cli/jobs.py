"""`holdfast jobs`: shows the progress of background jobs, pauses them and changes their shares."""

from __future__ import annotations

from typing import Annotated

import typer

from node.base.model.quantities import format_duration, format_size
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    add_commands,
    add_connection_options,
    print_json,
    quote_path_segment,
)
from node.cli.client import decode_response
from node.cli.terminal_output import make_plain_console, make_table, print_line

JobName = Annotated[str, typer.Argument(metavar="JOB", help="A name from `holdfast jobs`.")]


def build_jobs_app() -> typer.Typer:
    app = typer.Typer(
        help="Show the progress of background jobs, pause them and change their shares.",
        pretty_exceptions_enable=False,
        invoke_without_command=True,
    )
    app.callback()(add_connection_options(_list_jobs_by_default))
    add_commands(
        app, {"list": _list_jobs, "pause": _pause_job, "resume": _resume_job, "share": _set_share}
    )
    return app


def _list_jobs_by_default(api: AdminApi, context: typer.Context, as_json: AsJson = False) -> None:
    if context.invoked_subcommand is None:
        _list_jobs(api, as_json)
    elif api.endpoint or api.console or as_json:
        raise typer.BadParameter(f"put the options after `{context.invoked_subcommand}`")


def _list_jobs(api: AdminApi, as_json: AsJson = False) -> None:
    """Show each job's state, progress, rate and time left, and what blocks it."""
    response = api.request("GET", "/jobs")
    if as_json:
        print_json(response)
        return
    status, terminal = decode_response(responses.Jobs, response), make_plain_console()
    table = make_table("job", "priority", "share", "state", "on", "progress", "rate", "left")
    for job in status.jobs:
        head = (job.name, job.priority, _format_share(job), job.state)
        rows = [_format_run(run, job.unit) for run in job.runs] or [()]
        for number, row in enumerate(rows):
            table.add_row(*(("",) * len(head) if number else head), *row)
    terminal.print(table)
    for job in status.jobs:
        for run in job.runs:
            if run.blocked:
                terminal.print(f"{job.name} on {_format_place(run)} is blocked: {run.blocked}")
    terminal.print(f"clients need {status.client_load:.0%} of the capacity; jobs get the rest")
    if unreported := status.unreported:
        terminal.print(f"not shown (offline or starting): {', '.join(unreported)}")


def _format_share(job: responses.Job) -> str:
    is_raised = job.effective_share != job.share
    return f"{job.share}%" + (f" (now {job.effective_share}%)" if is_raised else "")


def _format_place(run: responses.JobRun) -> str:
    return f"{run.node} {run.subject}".rstrip()


def _format_run(run: responses.JobRun, unit: str) -> tuple[str, ...]:
    total = "" if run.total is None else f" of {run.total:,}"
    rate = f"{run.rate_per_s:,.{0 if run.rate_per_s >= 10 else 1}f}/s"
    if run.bytes_per_s:
        rate += f", {format_size(run.bytes_per_s)}/s"
    left = format_duration(run.eta_s)
    return _format_place(run), f"{run.done:,}{total} {unit}", rate, left


def _pause_job(api: AdminApi, name: JobName) -> None:
    """Pause a job on every node. It stays paused across restarts until you resume it."""
    _update_job(api, name, {"paused": True})


def _resume_job(api: AdminApi, name: JobName) -> None:
    """Resume a paused job from its stored cursor."""
    _update_job(api, name, {"paused": False})


def _set_share(
    api: AdminApi,
    name: JobName,
    percent: Annotated[str, typer.Argument(help="A whole number from 1 to 100.")],
) -> None:
    """Set the percentage of time that a job may work however busy the clients are."""
    digits = percent.removesuffix("%").strip()
    if not (digits.isascii() and digits.isdigit() and len(digits) <= 3 and 1 <= int(digits) <= 100):
        raise typer.BadParameter(
            "the share is a whole number from 1 to 100; to stop a job, pause it"
        )
    _update_job(api, name, {"share": int(digits)})


def _update_job(api: AdminApi, name: str, change: dict[str, object]) -> None:
    response = api.fetch(responses.Jobs, "POST", f"/jobs/{quote_path_segment(name)}", change)
    for job in response.jobs:
        if job.name == name.lower():
            print_line(f"{job.name}: {job.state}, share {_format_share(job)}")
