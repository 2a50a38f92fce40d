"""`holdfast heal`: shows and pauses repair, and runs the redundancy scan ("census" in the admin API)."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Annotated

import typer

from node.base.escaping import escape_line
from node.base.limits import RESOLVE_AFTER_S
from node.base.model.quantities import format_count, format_duration
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    Command,
    get_response_list,
    print_json,
)
from node.cli.client import RequestFailed, decode_response
from node.cli.node_names import Shorten, make_name_shortener
from node.cli.scrub import run_scrub
from node.cli.terminal_output import (
    Text,
    make_plain_console,
    make_progress_console,
    make_table,
    make_text,
    print_line,
)

SCAN_POLL_INTERVAL_S = 0.5
SCAN_STALL_TIMEOUT_S = 60.0  # the command gives up on a scan that makes no progress for this long
EXIT_DEGRADED = 1
_RESTORE_ADVICE = (
    "First bring back any offline drives. After a rebuild, `holdfast drive salvage PATH --from OLD` "
    "reads the old drive, or PATH/retired. Upload the remaining objects again from a backup, or "
    "delete them. In a versioned bucket, delete the listed version before you upload. One under "
    "Object Lock stays listed until it can be deleted. `holdfast status` follows within a minute."
)


def _run_subcommand_from_flags(
    api: AdminApi,
    context: typer.Context,
    scan: Annotated[
        bool,
        typer.Option(
            "--scan",
            "--census",
            help="Check that every object has all its shards (a redundancy scan).",
        ),
    ] = False,
    pause: Annotated[bool, typer.Option("--pause", help="Same as `heal pause`.")] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Same as `heal resume`.")] = False,
    as_json: AsJson = False,
) -> None:
    """Check objects for damage, and follow their repair.

    Repair is automatic. Without a command, this shows its progress. `heal --scan` checks quickly that every object has
    all its shards (the pieces on each drive), and `heal scrub` reads all data to find corruption.
    """
    if context.invoked_subcommand is not None:
        return
    if scan + pause + resume > 1:
        raise typer.BadParameter("use only one of --scan, --pause and --resume")
    if scan:
        _run_redundancy_scan(api, as_json)
    elif pause:
        _pause_repair(api, as_json)
    elif resume:
        _resume_repair(api, as_json)
    else:
        _show_repair_status(api, as_json)


def _show_repair_status(api: AdminApi, as_json: AsJson = False) -> None:
    """Show the progress of repair, and the last scan's result."""
    _print_repair_status(api, api.request("GET", "/heal"), as_json)


def _pause_repair(api: AdminApi, as_json: AsJson = False) -> None:
    """Pause repair on every node. It stays paused across restarts until you resume it."""
    _print_repair_status(api, api.request("POST", "/heal", {"paused": True}), as_json)


def _resume_repair(api: AdminApi, as_json: AsJson = False) -> None:
    """Resume repair."""
    _print_repair_status(api, api.request("POST", "/heal", {"paused": False}), as_json)


def _run_redundancy_scan(api: AdminApi, as_json: AsJson = False) -> None:
    """Check that every object has all its shards.

    This is the redundancy scan, the same as `heal --scan`.
    Exits with code 0 if all objects are healthy, and 1 otherwise. The scan runs on a node at low priority and
    continues if you interrupt this command.
    """
    response = _scan_and_wait(api)
    scan = decode_response(responses.RedundancyScan, response)
    if as_json:
        print_json(response)
    else:
        print_redundancy_scan(scan, make_name_shortener(api))
    raise typer.Exit(0 if scan.whole and not scan.originals else EXIT_DEGRADED)


def _list_unreadable_objects(
    api: AdminApi,
    scan: Annotated[bool, typer.Option("--scan", help="Run a redundancy scan first.")] = False,
    as_json: AsJson = False,
) -> None:
    """List the object versions that cannot be read. Exits with code 1 if there are any, or the list is incomplete.

    The list has the known damage, and survives restarts. A redundancy scan finds missing shards, and `holdfast
    heal scrub` finds corrupt data. An entry disappears when its version is repaired or no longer exists.
    """
    if scan:
        _scan_and_wait(api)
    sent = list(api.iter_pages("/heal/unreadable"))
    pages = decode_response(list[responses.UnreadableObjects], sent)
    objects = [each for page in pages for each in page.objects]
    gaps = sorted({gap for page in pages for gap in page.gaps})
    scanned_s = pages[-1].scanned_s
    if as_json:
        rows = [each for page in sent for each in get_response_list(page, "objects")]
        print_json({"objects": rows, "gaps": gaps, "scanned_s": scanned_s})
    else:
        shorten = make_name_shortener(api)
        for each in objects:
            version = each.version or "unknown"
            detail = ": ".join(filter(None, (each.reason, each.remedy)))
            print_line(f"{each.bucket}/{each.key}  version {version}  {shorten(detail)}")
        print_line(_RESTORE_ADVICE if objects else "No unreadable objects are known.", err=True)
        for gap in gaps:
            print_line(f"The list is incomplete: {shorten(gap)}.", err=True)
        if not scanned_s and not scan:
            print_line(
                "No complete scan has run since the last restart. To look for more, add --scan.",
                err=True,
            )
    raise typer.Exit(EXIT_DEGRADED if objects or gaps else 0)


def _give_up_unreadable_objects(
    api: AdminApi,
    yes: Annotated[bool, typer.Option("--yes", help="Confirm the loss.")] = False,
    records: Annotated[
        bool,
        typer.Option(
            "--records",
            help="Instead, replace lost internal records, such as a bucket's settings. "
            "`holdfast heal unreadable` names the effect for each one.",
        ),
    ] = False,
) -> None:
    """Give up unreadable data that blocks a layout change.

    The unreadable versions then move without their data.

    Use it for versions under Object Lock, which cannot be deleted. They keep their metadata and their lock, but can
    never be repaired or read in part again. It applies to the running step, while no drive of their set is offline.
    """
    if not yes:
        lost = "lost internal records" if records else "unreadable versions that are moving"
        raise RequestFailed(
            f"this permanently deletes what is left of the data of {lost}; to confirm, add --yes"
        )
    if records:
        api.request("POST", "/heal/give-up", query=(("records", "true"),))
        print_line("the lost internal records were replaced; `holdfast logs` names each one")
        return
    api.request("POST", "/heal/give-up")
    print_line("unreadable versions now move without their data; `holdfast logs` names each one")


def _scan_and_wait(api: AdminApi) -> object:
    """Starts a scan, and returns the node's JSON once it has finished. Shows a progress bar on a terminal."""
    from rich.progress import (
        BarColumn,
        MofNCompleteColumn,
        Progress,
        TextColumn,
        TimeElapsedColumn,
        TimeRemainingColumn,
    )

    before = api.fetch(responses.RedundancyScan, "POST", "/heal/census")
    stalled_since: float | None = None
    columns = (
        TextColumn("scanning"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("keys (upper bound),"),
        TextColumn("{task.fields[rate]:,.0f}/s,"),
        TimeElapsedColumn(),
        TextColumn("elapsed, remaining at most"),
        TimeRemainingColumn(),
        TextColumn("{task.fields[problem]}", markup=False),
    )
    shown = make_progress_console()
    with Progress(
        *columns, console=shown, transient=True, disable=not shown.is_terminal
    ) as progress:
        task = progress.add_task("census", total=None, rate=0.0, problem="")
        while True:
            response = api.request("GET", "/heal/census/progress")
            scan = decode_response(responses.RedundancyScan, response)
            if not scan.running and scan.finished_s != before.finished_s:
                return response
            problem = scan.problem
            progress.update(
                task,
                completed=scan.counted,
                total=max(scan.expected, scan.counted) or None,
                rate=scan.rate_per_s,
                problem=escape_line(problem),
            )
            if problem and stalled_since is None and not progress.console.is_terminal:
                print_line(f"waiting: {problem}", err=True)
            now = time.monotonic()
            stalled_since = (stalled_since or now) if problem or not scan.running else None
            if stalled_since is not None and now - stalled_since > SCAN_STALL_TIMEOUT_S:
                raise RequestFailed(
                    f"the redundancy scan is not making progress: {problem or 'the node was restarted'}"
                )
            time.sleep(SCAN_POLL_INTERVAL_S)


# ---- output ----
def _print_repair_status(api: AdminApi, response: object, as_json: bool) -> None:
    if as_json:
        print_json(response)
        return
    repair, shorten = decode_response(responses.RepairStatus, response), make_name_shortener(api)
    for line in _describe_repair(repair):
        print_line(shorten(line))
    scan = repair.census
    if scan and scan.whole and (repair.queue or repair.fills):
        print_line("The last redundancy scan is out of date until repair has finished.")
    elif scan:
        print_redundancy_scan(scan, shorten)
    else:
        print_line(
            "To check that every object has its full redundancy, run `holdfast heal --scan`."
        )


def _describe_repair(repair: responses.RepairStatus) -> Iterator[str]:
    queued = f"{format_count(repair.queue, 'write')} queued"
    if repair.paused:
        yield f"Repair is paused, with {queued}. To continue, run `holdfast heal resume`."
    elif repair.problem:
        yield f"Repair is blocked ({repair.problem}), with {queued}."
    elif repair.queue:
        yield f"Repair is running: {queued}, {repair.rate_per_s:,.1f}/s{_format_time_left(repair.eta_s)}."
    elif not repair.fills:
        yield "Nothing is queued for repair."
    for rebuild in repair.fills:
        blocked = f"; blocked: {rebuild.problem}" if rebuild.problem else ""
        yield (
            f"Rebuilding {rebuild.node}{rebuild.path}: {rebuild.keys:,} of at most {rebuild.expected:,} keys, "
            f"{rebuild.rate_per_s:,.0f}/s{_format_time_left(rebuild.eta_s)}{blocked}."
        )
    if repair.undecided and repair.undecided_oldest_s >= RESOLVE_AFTER_S:  # any write is, briefly
        yield f"Interrupted writes whose outcome is still being decided (in doubt): {repair.undecided:,}."
    if repair.repaired:
        yield f"Repaired since the last restart: {format_count(repair.repaired, 'write')}."


def _format_time_left(eta_s: float | None) -> str:
    return "" if eta_s is None else f", about {format_duration(eta_s)} left"


def print_redundancy_scan(scan: responses.RedundancyScan, shorten: Shorten) -> None:
    """Prints a response of GET /admin/v1/heal/census/progress: objects by erasure set and number of shards."""
    if scan.running:
        print_line(
            f"A redundancy scan is in progress on {shorten(scan.node)}: {scan.counted:,} of at most "
            f"{scan.expected:,} keys{_format_time_left(scan.eta_s)}."
        )
    if not scan.finished_s:
        return
    shown = make_table("erasure set", "shards present", "objects", "state")
    for each in scan.sets:
        n, k = each.n, each.k
        for shards in sorted({*map(int, each.by_shards), n}, reverse=True):
            unasked = each.unasked.get(str(shards), 0)
            objects = each.by_shards.get(str(shards), 0) - unasked
            place = (str(each.index), f"{shards}/{n}")
            if unasked:
                shown.add_row(*place, f"{unasked:,}", "healthy on all reachable drives")
            if objects or not unasked:
                shown.add_row(*place, f"{objects:,}", _format_shard_health(shards, n, k))
    make_plain_console().print(shown)
    if scan.objects:
        print_line("The counts include Holdfast's own records, such as bucket settings.")
    age = format_duration(max(time.time() - scan.finished_s, 0.0))
    words = "all objects are healthy" if scan.whole else "some objects are degraded"
    if not scan.objects:
        words = "there are no objects"
    if scan.originals:
        words = f"some objects are degraded, because {scan.originals}"
    if not scan.complete:
        words = "incomplete, because some drives could not be read"
    print_line(shorten(f"The redundancy scan finished {age} ago: {words}."))
    for drive in sorted({drive for each in scan.sets for drive in each.silent}):
        problem, name = scan.drive_problems.get(drive), shorten(drive)
        print_line(f"  out of service: {name} ({problem})" if problem else f"  unreachable: {name}")
    if any(each.unreadable for each in scan.sets):
        print_line("`holdfast heal unreadable` names the unreadable objects.")
    elif not (scan.whole or scan.originals):
        print_line("Repair is automatic once all drives are online. See `holdfast status`.")


def _format_shard_health(shards: int, n: int, k: int) -> Text:
    if shards >= n:
        return make_text("healthy", style="green")
    if shards >= k:
        spare = format_count(shards - k, "spare shard") if shards > k else "no redundancy"
        return make_text(f"degraded, {spare} left", style="yellow")
    return make_text("currently unreadable", style="red")


COMMANDS: dict[str, Command] = {
    "": _run_subcommand_from_flags,
    "status": _show_repair_status,
    "census": _run_redundancy_scan,
    "scrub": run_scrub,
    "unreadable": _list_unreadable_objects,
    "pause": _pause_repair,
    "resume": _resume_repair,
    "give-up": _give_up_unreadable_objects,
}
