"""`holdfast heal`: shows and pauses repair, and runs the redundancy scan ("census" in the admin API)."""

from __future__ import annotations

import time
from typing import Annotated

import typer
from rich.console import Console
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    TextColumn,
    TimeElapsedColumn,
    TimeRemainingColumn,
)
from rich.text import Text

from node.base.escaping import escape_line
from node.cli import responses
from node.cli.admin_requests import (
    AdminApi,
    AsJson,
    add_commands,
    add_connection_options,
    get_response_list,
    print_json,
)
from node.cli.client import RequestFailed, decode_response
from node.cli.scrub import run_scrub
from node.cli.terminal_output import make_plain_console, make_table, make_text, print_line

SCAN_POLL_INTERVAL_S = 0.5
SCAN_STALL_TIMEOUT_S = 60.0  # the command gives up on a scan that makes no progress for this long
EXIT_DEGRADED = 1
_RESTORE_ADVICE = (
    "First bring back any offline drives. After a rebuild, `holdfast drive salvage PATH --from OLD` "
    "reads the old drive, or PATH/retired. Upload the remaining objects again from a backup, or "
    "delete them. In a versioned bucket, delete the listed version before you upload. One under "
    "Object Lock stays listed until it can be deleted. `holdfast status` follows within a minute."
)


def build_heal_app() -> typer.Typer:
    app = typer.Typer(
        help="Show and control repair, check redundancy and scrub drives.",
        pretty_exceptions_enable=False,
        invoke_without_command=True,
    )
    app.callback()(add_connection_options(_run_subcommand_from_flags))
    add_commands(
        app,
        {
            "status": _show_repair_status,
            "pause": _pause_repair,
            "resume": _resume_repair,
            "census": _run_redundancy_scan,
            "scrub": run_scrub,
            "unreadable": _list_unreadable_objects,
            "give-up": _give_up_unreadable_objects,
        },
    )
    return app


def _run_subcommand_from_flags(
    api: AdminApi,
    context: typer.Context,
    scan: Annotated[
        bool, typer.Option("--scan", "--census", help="Run a redundancy scan, like `heal census`.")
    ] = False,
    pause: Annotated[bool, typer.Option("--pause", help="Same as `heal pause`.")] = False,
    resume: Annotated[bool, typer.Option("--resume", help="Same as `heal resume`.")] = False,
    as_json: AsJson = False,
) -> None:
    """Runs the subcommand that a flag selects, or `status` by default."""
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
    """Show the repair queue, drive rebuilds and the result of the last redundancy scan."""
    _print_repair_status(api.request("GET", "/heal"), as_json)


def _pause_repair(api: AdminApi, as_json: AsJson = False) -> None:
    """Pause repair on every node. It stays paused across restarts until you resume it."""
    _print_repair_status(api.request("POST", "/heal", {"paused": True}), as_json)


def _resume_repair(api: AdminApi, as_json: AsJson = False) -> None:
    """Resume repair."""
    _print_repair_status(api.request("POST", "/heal", {"paused": False}), as_json)


def _run_redundancy_scan(api: AdminApi, as_json: AsJson = False) -> None:
    """Run a redundancy scan, which counts the shards of every object. Same as `heal --scan`.

    Exits with code 0 if all objects are healthy, and 1 otherwise. The scan runs on a node at low priority and
    continues if you interrupt this command.
    """
    response = _scan_and_wait(api)
    scan = decode_response(responses.RedundancyScan, response)
    if as_json:
        print_json(response)
    else:
        print_redundancy_scan(scan, make_plain_console())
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
        for each in objects:
            version = each.version or "unknown"
            detail = ": ".join(filter(None, (each.reason, each.remedy)))
            print_line(f"{each.bucket}/{each.key}  version {version}  {detail}")
        print_line(_RESTORE_ADVICE if objects else "no unreadable objects are known", err=True)
        for gap in gaps:
            print_line(f"the list is incomplete: {gap}", err=True)
        if not scanned_s and not scan:
            print_line("no complete scan since the nodes started: --scan may find more", err=True)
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
    """Let unreadable versions that block a layout change move without their data.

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
    with Progress(*columns, console=make_plain_console(err=True), transient=True) as progress:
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
def _print_repair_status(response: object, as_json: bool) -> None:
    if as_json:
        print_json(response)
        return
    repair = decode_response(responses.RepairStatus, response)
    terminal = make_plain_console()
    terminal.print(_format_repair_queue(repair))
    for rebuild in repair.fills:
        terminal.print(
            f"rebuilding {rebuild.node}{rebuild.path}: {rebuild.keys:,} of at most "
            f"{rebuild.expected:,} keys, "
            f"{rebuild.rate_per_s:,.0f}/s{_format_time_left(rebuild.eta_s)}{_format_blocked_reason(rebuild)}"
        )
    scan = repair.census
    if scan and scan.whole and (repair.queue or repair.fills):
        terminal.print("the last redundancy scan is out of date until repair has finished")
    elif scan:
        print_redundancy_scan(scan, terminal)
    else:
        terminal.print("no redundancy scan yet; run `holdfast heal --scan`")


def _format_repair_queue(repair: responses.RepairStatus) -> str:
    queue = repair.queue
    words = [f"{queue:,} writes queued"]
    if repair.paused:
        words.append("paused")
    elif repair.problem:
        words.append(f"blocked ({repair.problem})")
    elif queue:
        words.append(f"{repair.rate_per_s:,.1f}/s{_format_time_left(repair.eta_s)}")
    words.append(f"{repair.undecided:,} in-doubt writes")
    words.append(f"{repair.repaired:,} repaired since the nodes started")
    return "repair: " + ", ".join(words)


def _format_time_left(eta_s: float | None) -> str:
    return "" if eta_s is None else f", about {eta_s:,.0f} s left"


def _format_blocked_reason(rebuild: responses.DriveRebuild) -> str:
    return f"; blocked: {rebuild.problem}" if rebuild.problem else ""


def print_redundancy_scan(scan: responses.RedundancyScan, terminal: Console) -> None:
    """Prints a response of GET /admin/v1/heal/census/progress: objects by erasure set and number of shards."""
    if scan.running:
        terminal.print(
            f"redundancy scan in progress on {scan.node}: "
            f"{scan.counted:,} of at most {scan.expected:,} "
            f"keys{_format_time_left(scan.eta_s)}"
        )
    if not scan.finished_s:
        return
    shown = make_table("set", "shards", "objects", "")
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
    terminal.print(shown)
    age_s = max(time.time() - scan.finished_s, 0.0)
    words = "all objects are healthy" if scan.whole else "some objects are degraded"
    if not scan.objects:
        words = "there are no objects"
    if scan.originals:
        words = f"some objects are degraded, because {scan.originals}"
    unread = {drive for each in scan.sets for drive in each.silent}
    if not scan.complete:
        words = "incomplete, because some drives could not be read"
    terminal.print(f"redundancy scan finished {age_s:,.0f} s ago: {words}")
    if any(each.unreadable for each in scan.sets):
        terminal.print("`holdfast heal unreadable` names the unreadable objects")
    for drive in sorted(unread):
        problem = scan.drive_problems.get(drive)
        terminal.print(
            f"  out of service: {drive} ({problem})" if problem else f"  unreachable: {drive}"
        )


def _format_shard_health(shards: int, n: int, k: int) -> Text:
    if shards >= n:
        return make_text("healthy", style="green")
    if shards >= k:
        return make_text(f"degraded, spare shards: {shards - k}", style="yellow")
    return make_text("currently unreadable", style="red")
