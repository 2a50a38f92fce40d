"""`holdfast jobs`: shows the progress of background jobs, pauses them and changes their shares."""

from __future__ import annotations

from typing import Annotated

import typer

from node.base.model.quantities import format_duration, format_size
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    print_json,
    quote_path_segment,
)
from node.cli.client import decode_response
from node.cli.node_names import Shorten, make_name_shortener
from node.cli.terminal_output import make_plain_console, make_table, print_line

JobName = Annotated[str, typer.Argument(metavar="JOB", help="A name from `holdfast jobs`.")]


def _list_jobs_by_default(api: AdminApi, context: typer.Context, as_json: AsJson = False) -> None:
    """Show, pause and resume background jobs.

    Jobs such as repair and lifecycle run automatically. Each has a share: the percentage of time that it may work
    however busy the clients are. Without a command, this lists them.
    """
    if context.invoked_subcommand is None:
        _list_jobs(api, as_json)
    elif api.endpoint or api.console or as_json:
        raise typer.BadParameter(f"put the options after `{context.invoked_subcommand}`")


def _list_jobs(api: AdminApi, as_json: AsJson = False) -> None:
    """Show each job's progress, and what blocks it."""
    response = api.request("GET", "/jobs")
    if as_json:
        print_json(response)
        return
    status, terminal = decode_response(responses.Jobs, response), make_plain_console()
    shorten, is_busy = make_name_shortener(api), any(job.runs for job in status.jobs)
    progress = ("working on", "progress", "rate", "time left") if is_busy else ()
    table = make_table("job", "priority", "share of time", "state", *progress)
    for job in status.jobs:
        head = (job.name, job.priority, _format_share(job), job.state)
        rows = [_format_run(run, job.unit, shorten) for run in job.runs] or [()]
        for number, row in enumerate(rows):
            table.add_row(*(("",) * len(head) if number else head), *row)
    terminal.print(table)
    for job in status.jobs:
        for run in job.runs:
            if run.blocked:
                place = _format_place(run, shorten)
                terminal.print(f"{job.name} on {place} is blocked: {shorten(run.blocked)}")
    terminal.print(
        f"Clients keep the store {status.client_load:.0%} busy. Jobs may use the remaining time, "
        "and always get their share."
    )
    if unreported := status.unreported:
        terminal.print(f"Not shown, because offline or starting: {shorten(', '.join(unreported))}")


def _format_share(job: responses.Job) -> str:
    is_raised = job.effective_share != job.share
    return f"{job.share}%" + (f" (now {job.effective_share}%)" if is_raised else "")


def _format_place(run: responses.JobRun, shorten: Shorten) -> str:
    node = shorten(run.node)
    return (run.subject or node) if node != run.node else f"{node} {run.subject}".rstrip()


def _format_run(run: responses.JobRun, unit: str, shorten: Shorten) -> tuple[str, ...]:
    total = "" if run.total is None else f" of {run.total:,}"
    rate = f"{run.rate_per_s:,.{0 if run.rate_per_s >= 10 else 1}f}/s"
    if run.bytes_per_s:
        rate += f", {format_size(run.bytes_per_s)}/s"
    left = format_duration(run.eta_s)
    return _format_place(run, shorten), f"{run.done:,}{total} {unit}", rate, left


def _pause_job(api: AdminApi, name: JobName) -> None:
    """Pause a job on every node. It stays paused across restarts until you resume it."""
    _update_job(api, name, {"paused": True})


def _resume_job(api: AdminApi, name: JobName) -> None:
    """Resume a paused job where it stopped."""
    _update_job(api, name, {"paused": False})


def _set_share(
    api: AdminApi,
    name: JobName,
    percent: Annotated[str, typer.Argument(help="A whole number from 1 to 100.")],
) -> None:
    """Set a job's share of time. It may work for this percentage of time however busy the clients are."""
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
            resume = f" To continue it, run `holdfast jobs resume {job.name}`."
            print_line(
                f"The job {job.name} is {job.state}, and its share of time is {_format_share(job)}."
                + resume * (job.state == "paused")
            )


COMMANDS: dict[str, Command] = {
    "": _list_jobs_by_default,
    "list": _list_jobs,
    "pause": _pause_job,
    "resume": _resume_job,
    "share": _set_share,
}
