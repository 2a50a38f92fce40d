"""Describes the difference between two layouts as a plan that an operator can confirm."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from hashlib import blake2b

import msgspec

from erasure.survival import ClusterTolerance
from node.api.admin import models
from node.api.console.health_summary import format_count
from node.base.config.sizes import format_size
from node.base.errors import ClientError, CodedError
from node.cluster.drives.format_file import DriveFormat, LayoutEdit
from node.cluster.drives.layout_edits import set_drive_states
from node.cluster.drives.members import MemberState
from node.cluster.layout.advice import list_missing_room, suggest_code
from node.cluster.layout.assessment import Facts, assess, estimate_bytes_to_move, format_code

_CAPACITY_BITS = 10
_OUTDATED = "the layout has changed since the plan was made, so it was not applied: plan it again"
_STATE_STEPS = {
    MemberState.ACTIVE: "keep {}",
    MemberState.LEAVING: "remove {} once it holds no data",
    MemberState.LOST: "give up {} for good",
    MemberState.DRAINED: "empty {}",
    MemberState.REMOVED: "remove {}",
}


def round_capacities(facts: Facts) -> Facts:
    """Free space varies slightly, which must not change the spares that a plan chooses before it is confirmed."""

    def round_down(size: int) -> int:
        shift = max(size.bit_length() - _CAPACITY_BITS, 0)
        return size >> shift << shift

    return {d: replace(f, capacity_bytes=round_down(f.capacity_bytes)) for d, f in facts.items()}


def summarize(layout: DriveFormat, facts: Facts) -> models.LayoutSummary:
    found, limits = assess(layout, facts), []
    if drive := found.limiting_drive:
        size = format_size(facts[drive.id].capacity_bytes)
        limits.append(f"{drive} has room for {size} of shards, and fills first")
    slots, weights = layout.slots_by_drive, layout.final_weights
    freed = {n for n, pool in enumerate(layout.pools) if pool.is_retiring and not weights[n]}
    spares = sum(
        d.state in (MemberState.ACTIVE, MemberState.DRAINED)
        and (d.id not in slots or slots[d.id][0] in freed)
        for d in layout.drives
    )
    if spares:
        limits.append("spare drives add no capacity; `holdfast layout set K+M` needs K+M of them")
    return models.LayoutSummary(
        codes=found.codes,
        capacity_bytes=found.usable_bytes,
        tolerance=models.Tolerance(
            **asdict(found.tolerance), description=_describe_tolerance(found.tolerance)
        ),
        spare_drives=spares,
        limits=tuple(limits),
    )


def list_advice(layout: DriveFormat, facts: Facts) -> tuple[str, ...]:
    if (best := suggest_code(layout, facts)) is None:
        return ()
    size = format_size(best.usable_bytes)
    tolerance = _describe_tolerance(best.tolerance)
    return (f"`holdfast layout set {best.codes[0]}` gives {size}, and tolerates {tolerance}",)


def _describe_tolerance(tolerance: ClusterTolerance) -> str:
    def describe(nodes: int, drives: int) -> str:
        text = format_count(drives, "failed drive") if drives else "no failure"
        return f"{text} or {format_count(nodes, 'node')}" if nodes else text

    reads = describe(tolerance.read_nodes, tolerance.read_drives)
    writes = describe(tolerance.write_nodes, tolerance.write_drives)
    return reads if reads == writes else f"{reads} for reads, {writes} for writes"


def build_plan(
    before: DriveFormat, after: DriveFormat, facts: Facts, warnings: Sequence[str] = ()
) -> models.LayoutPlan:
    """The plan's id covers both layouts, the `warnings` and whether it is weaker."""
    given_up = find_drives_given_up(before, after)
    # Vacant slots can be filled again, and must not hide that new sets are weaker for good.
    now, then = (
        assess(set_drive_states(each, each.drives_by_id, MemberState.ACTIVE), facts).tolerance
        for each in (before, after)
    )
    is_cancelled = before.coming_weights is not None and after.coming_weights is None
    online = [
        f"{before.drives_by_id[d]} is online, and objects lack its shards until they are rebuilt"
        for d in sorted(given_up & facts.keys())
    ]
    weaker = bool(online) or (then.is_less_than(now) and not is_cancelled)
    content = (_extract_structure(before), _extract_structure(after), warnings, weaker)
    return models.LayoutPlan(
        id=blake2b(msgspec.msgpack.encode(content), digest_size=12).hexdigest(),
        revision=before.revision,
        steps=(*_list_member_steps(before, after, given_up), *_list_set_steps(before, after)),
        before=summarize(before, facts),
        after=summarize(after, facts),
        bytes_to_move=estimate_bytes_to_move(before, after, facts),
        weaker=weaker,
        warnings=(
            *warnings,
            *online,
            *_list_write_outages(before, given_up, facts),
            *list_missing_room(after, omit_lost_drives(after, facts)),
        ),
        advice=list_advice(after, facts),
    )


def _list_write_outages(layout: DriveFormat, given_up: set[str], facts: Facts) -> Iterator[str]:
    remaining = omit_lost_drives(layout, facts).keys() - given_up
    for number, row in sorted({layout.slots_by_drive[d][:2] for d in given_up}):
        pool = layout.pools[number]
        if len(remaining.intersection(pool.sets[row])) < pool.geometry.write_quorum:
            yield "too few drives remain for writes, which fail until a spare has been rebuilt"
            return


def require_confirmation(plan: models.LayoutPlan, wanted: models.LayoutChange) -> None:
    if wanted.confirm != plan.id:
        raise CodedError("PlanChanged", _OUTDATED)
    if plan.weaker and not wanted.weaker:
        raise ClientError("the change lowers the fault tolerance: accept that with --weaker")


def restrict_edit(edit: LayoutEdit, before: DriveFormat, after: DriveFormat) -> LayoutEdit:
    """Returns an edit that has the planned result or none, even if another change is agreed first."""
    planned = _extract_structure(before), _extract_structure(after)

    def restricted(newest: DriveFormat) -> DriveFormat:
        if _extract_structure(newest) == planned[1]:
            return newest
        changed = edit(newest)
        old, new = _extract_structure(newest), _extract_structure(changed)
        if old != new and (old, new) != planned:
            raise CodedError("PlanChanged", _OUTDATED)
        return changed

    return restricted


def omit_lost_drives(layout: DriveFormat, facts: Facts) -> Facts:
    usable = (d.id for d in layout.drives if d.state is not MemberState.LOST)
    return {d: facts[d] for d in usable if d in facts}


def _extract_structure(layout: DriveFormat) -> object:
    """Returns what a confirmation refers to. It omits addresses, voters, exact weights and the order of slots."""
    pools = zip(layout.pools, layout.final_weights, strict=True)
    return (
        [(node.id, node.state) for node in layout.members],
        [(drive.id, drive.node, drive.path, drive.state) for drive in layout.drives],
        [(p.parity, sorted(p.drive_ids), p.is_retiring, weight > 0) for p, weight in pools],
    )


def find_drives_given_up(before: DriveFormat, after: DriveFormat) -> set[str]:
    """Returns the drives that stop serving their slots before their data has moved."""

    def find_serving(layout: DriveFormat) -> set[str]:
        lost = {drive.id for drive in layout.drives if drive.state is MemberState.LOST}
        return layout.slots_by_drive.keys() - lost

    return find_serving(before) - find_serving(after)


def _list_member_steps(
    before: DriveFormat, after: DriveFormat, given_up: set[str]
) -> Iterator[str]:
    changed = {n.id: n for n in after.members if n.state is not before.nodes_by_id[n.id].state}
    for node in changed.values():
        moved = "" if node.address == node.id else f" (at {node.address})"
        yield _STATE_STEPS[node.state].format(f"node {node.id}{moved}")
    for drive in before.drives:
        new = after.drives_by_id.get(drive.id)
        state = new.state if new else MemberState.REMOVED
        if state is not drive.state and drive.node not in changed:
            yield _STATE_STEPS[MemberState.LOST if drive.id in given_up else state].format(drive)
    yield from (f"add {d} as a spare" for d in after.drives if d.id not in before.drives_by_id)


def _list_set_steps(before: DriveFormat, after: DriveFormat) -> Iterator[str]:
    index = 0
    for number, pool in enumerate(after.pools):
        for row, ids in enumerate(pool.sets):
            name = f"erasure set {index} ({format_code(pool.geometry)})"
            index += 1
            if number >= len(before.pools):
                drives = ", ".join(sorted(str(after.drives_by_id[d]) for d in ids))
                yield f"make {name} from {drives}"
                continue
            for old, new in zip(before.pools[number].sets[row], ids, strict=True):
                if old != new:
                    yield f"rebuild {before.drives_by_id[old]} on {after.drives_by_id[new]}"
            was_kept, is_kept = before.final_weights[number], after.final_weights[number]
            if is_kept and not was_kept:
                yield f"keep {name}"
            elif was_kept and not is_kept:
                yield f"empty {name}; its remaining drives become spares"
