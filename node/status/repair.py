"""Repair, a census, the filling of drives and lifecycle rules as the console and the command line show them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from node.admin_api import models
from node.status.facts import CensusFacts, FillFacts, NodeFacts


def census(node: str, facts: CensusFacts) -> models.Census:
    """As it is shown; `expected` of a walk is an upper bound, and so is the time left."""
    total: dict[int, int] = {}
    for each in facts.sets:
        for shards, objects in each.by_shards.items():
            total[shards] = total.get(shards, 0) + objects
    rate = facts.keys / facts.seconds if facts.seconds > 0 else 0.0
    left = max(facts.expected - facts.keys, 0)
    return models.Census(
        node=node,
        running=facts.seconds >= 0,
        problem=facts.problem,
        counted=facts.keys,
        expected=facts.expected,
        rate_per_s=rate,
        eta_s=left / rate if rate > 0 else None,
        objects=sum(each.objects for each in facts.sets),
        by_shards=_in_order(total),
        complete=all(each.every_drive for each in facts.sets),
        whole=bool(facts.sets) and all(each.whole for each in facts.sets),
        tombstones=sum(each.tombstones for each in facts.sets),
        finished_s=facts.finished_s or None,
        sets=tuple(
            models.SetCensus(
                index=each.index,
                n=each.n,
                k=each.k,
                objects=each.objects,
                by_shards=_in_order(each.by_shards),
                unreadable=each.unreadable,
                tombstones=each.tombstones,
                tombstones_short=each.tombstones_short,
                complete=each.every_drive,
                whole=each.whole,
                silent=each.silent,
                unasked=_in_order(each.unasked),
            )
            for each in facts.sets
        ),
    )


def _in_order(by_shards: Mapping[int, int]) -> dict[str, int]:
    return {str(shards): by_shards[shards] for shards in sorted(by_shards) if by_shards[shards]}


def newest_census(facts: Mapping[str, NodeFacts]) -> models.Census | None:
    """The last census of any of these nodes, or one that is under way; None: there never was one."""
    known = [
        census(node, each.census)
        for node, each in facts.items()
        if each.census.finished_s or each.census.seconds >= 0
    ]
    return max(known, key=lambda each: (each.finished_s or 0.0, each.running), default=None)


def scrub(facts: Mapping[str, NodeFacts]) -> models.Scrub:
    """Of the drives of these nodes."""
    return models.Scrub(
        drives=tuple(
            models.ScrubbedDrive(
                drive=f"{node}{drive.path}",
                online=drive.state == "online",
                running=drive.scrubbing,
                keys=drive.scrub_keys,
                expected=drive.keys,
                size_bytes=drive.scrub_bytes,
                faults=drive.scrub_faults,
                finished_s=drive.scrubbed_s or None,
            )
            for node, each in facts.items()
            for drive in each.drives
        )
    )


def lifecycle(facts: Iterable[NodeFacts]) -> models.Lifecycle:
    """Of all of these nodes; one of them works at a time."""
    each = [one.lifecycle for one in facts]
    return models.Lifecycle(
        bucket=max((one.bucket for one in each), default=""),
        expired=sum(one.expired for one in each),
        protected=sum(one.protected for one in each),
        finished_s=max((one.finished_s for one in each), default=0.0) or None,
        problem=max((one.problem for one in each), default=""),
        cold_objects=max((one.cold_objects for one in each), default=0),
        cold_bytes=max((one.cold_bytes for one in each), default=0),
    )


def fill(node: str, facts: FillFacts) -> models.Fill:
    rate = facts.keys / facts.seconds if facts.seconds > 0 else 0.0
    left = max(facts.expected - facts.keys, 0)
    return models.Fill(
        node=node,
        path=facts.path,
        keys=facts.keys,
        expected=facts.expected,
        rate_per_s=rate,
        eta_s=left / rate if rate > 0 and not facts.problem else None,
        problem=facts.problem,
    )
