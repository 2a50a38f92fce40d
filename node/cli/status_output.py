"""Prints `holdfast status`: first whether the data is safe and what to do, then the details."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from node.base.model.quantities import format_count, format_duration, format_size
from node.base.model.redundancy import describe_current_redundancy
from node.base.model.store_summary import describe_alert_targets, describe_fill
from node.cli import responses
from node.cli.status_tables import is_single_node, print_drives, print_erasure_sets, print_nodes
from node.cli.terminal_output import Console

_Row = tuple[str, str]  # a label and its text


def print_status(
    status: responses.ClusterStatus,
    console: Console,
    migrations: Iterable[responses.Migration] = (),
) -> None:
    """Prints a response of GET /admin/v1/cluster."""
    _print_rows([*_list_answers(status), *_describe_migrations(migrations)], console)
    _print_problems(status, console)
    console.print()
    is_single = is_single_node(status.nodes)
    if not is_single:
        print_nodes(status.nodes, console)
        console.print()
    print_drives(status.nodes, console, with_problems=status.actions is None)
    console.print()
    if status.sets and not is_single:
        print_erasure_sets(status.sets, console)
        console.print()
    _print_rows(_list_details(status), console)


def _print_rows(rows: Iterable[_Row], console: Console) -> None:
    for label, text in rows:
        console.print(f"{label + ':':<12}{text}")


def _list_answers(status: responses.ClusterStatus) -> Iterator[_Row]:
    yield "Status", _describe_state(status)
    redundancy = describe_current_redundancy(status.sets, nodes=len(status.nodes))
    if count := status.unreadable:
        redundancy = (
            f"{format_count(count, 'object')} cannot be read. As for the others: {redundancy}"
        )
    yield "Data", redundancy
    if status.capacity:
        yield "Space", _describe_space(status.capacity, status.holds)
    if any(each.code == "AlertTargetFailing" for each in status.problems):
        yield "Alerts", "Not all alerts can be delivered: see below."
    else:
        yield "Alerts", describe_alert_targets(status.alert_targets)
    if link := status.standby:
        lag = "" if link.lag_s is None else f" The lag is {format_duration(link.lag_s)}."
        yield "Standby", f"{link.summary}{lag}"


def _describe_migrations(migrations: Iterable[responses.Migration]) -> Iterator[_Row]:
    unfinished = [each for each in migrations if not each.recheck and each.state != "ending"]
    if unfinished:
        paused = sum(each.state == "paused" for each in unfinished)
        buckets = format_count(len(unfinished), "bucket") + f" ({paused} paused)" * bool(paused)
        yield (
            "Migration",
            f"Not finished for {buckets}. Keep the source: objects may exist only there. "
            "See `holdfast migrate status`.",
        )


def _describe_state(status: responses.ClusterStatus) -> str:
    if not status.write_ready:
        if status.capacity and status.capacity.full:
            return "Full: uploads are rejected"
        if status.ready:
            return "Read-only: writes are rejected"
        return "Not ready: requests fail"
    is_standby = status.standby is not None and status.standby.role == "standby"
    state = "ready for reads, as a standby" if is_standby else "ready for reads and writes"
    if list_actions(status):
        return f"Needs attention, but {state}"
    if any(each.severity != "info" for each in status.problems):
        return f"Degraded, but {state}"
    return f"Healthy: {state}"


def _describe_space(capacity: responses.Capacity, usage: responses.ClusterUsage | None) -> str:
    free, protected = capacity.free_bytes, capacity.protected_free_bytes
    if not (free or capacity.full):
        return "not known until enough drives are online"
    stored = usage.size_bytes + (usage.upload_bytes or 0) if usage else None
    text = describe_fill(stored, protected or free)
    if free - protected > free / 100:
        text += f", and {format_size(free - protected)} more" if protected else ""
        text += " with less or no redundancy"
    if (more := capacity.reclaimable_bytes) > free / 100:
        text += f"; {format_size(more)} more once deleted and moved data is freed"
    return text


def _print_problems(status: responses.ClusterStatus, console: Console) -> None:
    actions = list_actions(status)
    _print_rows(
        [("To do", format_count(len(actions), "problem") if actions else "nothing")], console
    )
    for line in actions:
        console.print(f"  ! {line}")
    if others := [each for each in status.problems if not each.needs_action]:
        console.print("For your information:")
    for each in others:
        remedy = f". To end that: {each.remedy}" if each.code == "JobWaiting" else ""
        console.print(f"  - {each.summary}{remedy} [{each.code}]")
    if status.problems:
        console.print("The manual explains each [code]: open /manual/ALERTS in the console.")


def list_actions(status: responses.ClusterStatus) -> list[str]:
    """Returns a line for each problem that needs action. Older nodes send only `actions`, or only `notices`."""
    if status.problems:
        return [
            f"{p.summary}. Remedy: {p.remedy} [{p.code}]" for p in status.problems if p.needs_action
        ]
    if status.actions is None:
        return list(status.notices)
    return [": ".join(filter(None, (each.problem, each.remedy))) for each in status.actions]


def describe_passed_check(status: responses.ClusterStatus) -> str:
    """Returns the result of `status --check` if no problem needs action."""
    codes = ", ".join(dict.fromkeys(each.code for each in status.problems))
    return "no action is needed" + (f", but `holdfast status` lists {codes}" if codes else "")


def _list_details(status: responses.ClusterStatus) -> Iterator[_Row]:
    if usage := status.holds:
        yield "Contents", _format_usage(usage)
    yield "Repair", _format_repair(status.repair)
    if layout := status.layout:
        # They are printed above, except by a node of 0.3.0 that has lost nothing.
        problems = () if layout.lost or status.problems else layout.problems
        yield from (("Layout", line) for line in (*layout.pending, *problems, *layout.notes))
        yield from (("Tip", line) for line in layout.advice)
    lifecycle = status.lifecycle
    if (
        lifecycle.bucket or lifecycle.problem or lifecycle.finished_s
    ):  # otherwise there are no rules
        yield "Lifecycle", _format_lifecycle(lifecycle)
    if status.upgrade.finalized is not None and not _is_complete(status.upgrade):
        yield from (("Upgrade", line) for line in format_upgrade_status(status.upgrade))
    version = f"Holdfast {status.version}" + f", id {status.cluster_id}" * bool(status.cluster_id)
    if is_single_node(status.nodes):
        yield "Store", version
    else:
        yield "Cluster", f"{version}, as seen by {status.node}"


def _format_usage(usage: responses.ClusterUsage) -> str:
    older, older_bytes = usage.older_versions or 0, usage.older_bytes  # older nodes omit them
    parts = [(usage.objects - older, "object", usage.size_bytes - older_bytes)]
    if older:
        parts.append((older, "old version", older_bytes))
    if usage.uploads:
        parts.append((usage.uploads, "incomplete upload", usage.upload_bytes or 0))
    return ", ".join(f"{format_count(n, noun)} ({format_size(size)})" for n, noun, size in parts)


def _format_repair(repair: responses.RepairStatus) -> str:
    """Omits writes that are in doubt. Every write is for a moment, and old ones are listed as a problem."""
    parts = [f"{format_count(len(repair.fills), 'rebuild')} in progress"] if repair.fills else []
    if repair.queue:
        oldest = f", the oldest for {format_duration(repair.oldest_s)}" if repair.oldest_s else ""
        parts.append(f"{format_count(repair.queue, 'write')} queued{oldest}")
    if repair.problem:
        parts.append(f"blocked: {repair.problem}")
    return "; ".join(parts) or "nothing is queued"


def _format_lifecycle(lifecycle: responses.LifecycleStatus) -> str:
    line = f"{lifecycle.expired:,} expired"
    line += (
        f", {lifecycle.protected:,} kept because they are locked or not yet replicated"
        if lifecycle.protected
        else ""
    )
    if cold := lifecycle.cold_objects:
        line += f", {format_count(cold, 'object')} in cold storage ({format_size(lifecycle.cold_bytes)})"
    line += f", scanning {lifecycle.bucket}" if lifecycle.bucket else ""
    return line + (f", blocked: {lifecycle.problem}" if lifecycle.problem else "")


def _is_complete(upgrade: responses.Upgrade) -> bool:
    is_due = upgrade.blockers or upgrade.unconverted_bytes or _has_later_step(upgrade)
    return bool(upgrade.finalized and not is_due)


def _has_later_step(upgrade: responses.Upgrade) -> bool:
    """An older node reports None for the steps that it lacks."""
    return not {upgrade.layout, upgrade.piece_checksums} <= {"started", None}


def format_upgrade_status(upgrade: responses.Upgrade) -> list[str]:
    """Returns a line for each step in a response of GET /admin/v1/upgrade."""
    return [
        _format_segments_step(upgrade),
        *_format_step(
            "The stored layout",
            "which adding and removing drives needs",
            "0.2.0",
            upgrade.layout,
            upgrade.layout_blockers,
        ),
        *_format_step(
            "The shard format with piece checksums",
            "in which short ranges of objects written afterwards read less from the drives",
            "0.3.0",
            upgrade.piece_checksums,
            upgrade.piece_checksum_blockers,
        ),
    ]


def _format_step(
    name: str, benefit: str, last_release: str, state: str | None, reasons: Sequence[str]
) -> Iterator[str]:
    blockers = ", ".join(reasons)
    if state == "starting":
        yield f"{name} is starting" + (f", but {blockers}." if blockers else ".")
    elif state == "off":
        yield (
            f"{name}, {benefit}, is not started. "
            f"When you need no downgrade to {last_release}, run `holdfast upgrade finalize`"
            + (f". It cannot start while {blockers}" if blockers else "")
            + (": upgrade, or unset HOLDFAST_FEATURE_LEVEL" if "feature level" in blockers else "")
            + "."
        )


def _format_segments_step(upgrade: responses.Upgrade) -> str:
    if upgrade.finalized is None:
        return "The state of the upgrade is unknown, because the node is waiting for its cluster."
    if blockers := upgrade.blockers:
        return (
            "The upgrade is not finalized. Every node must first be online and run this version "
            f"without HOLDFAST_FEATURE_LEVEL, but {', '.join(blockers)}."
        )
    if not upgrade.finalized:
        return (
            "The upgrade is not finalized, so you can still downgrade. "
            "When you no longer need that, run `holdfast upgrade finalize`."
        )
    state = "partly finalized" if _has_later_step(upgrade) else "finalized"
    if left := upgrade.unconverted_bytes:
        return (
            f"The upgrade is {state}. The drives are being converted in the background: "
            f"{upgrade.converted_drives} of {upgrade.drives} done, {format_size(left)} left."
        )
    return f"The upgrade is {state}." + " There is nothing to do." * _is_complete(upgrade)
