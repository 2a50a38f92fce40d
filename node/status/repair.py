"""Converts node status reports to the admin API's models of redundancy scans, scrubs, rebuilds and lifecycle."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from node.admin_api import models
from node.status.reports import NodeReport, RebuildReport, ScanReport


def redundancy_scan(node: str, facts: ScanReport) -> models.RedundancyScan:
    """Returns the model of a node's redundancy scan. The expected keys and the time left are upper bounds."""
    total: dict[int, int] = {}
    for each in facts.sets:
        for shards, objects in each.by_shards.items():
            total[shards] = total.get(shards, 0) + objects
    rate = facts.keys / facts.seconds if facts.seconds > 0 else 0.0
    left = max(facts.expected - facts.keys, 0)
    return models.RedundancyScan(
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
            models.SetRedundancy(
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


def newest_scan(facts: Mapping[str, NodeReport]) -> models.RedundancyScan | None:
    """Returns the newest finished or running redundancy scan of any node, or None."""
    known = [
        redundancy_scan(node, each.census)
        for node, each in facts.items()
        if each.census.finished_s or each.census.seconds >= 0
    ]
    return max(known, key=lambda each: (each.finished_s or 0.0, each.running), default=None)


def scrub(facts: Mapping[str, NodeReport]) -> models.Scrub:
    """Returns the scrub progress of every drive of these nodes."""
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


def lifecycle(facts: Iterable[NodeReport]) -> models.Lifecycle:
    """Returns the combined lifecycle progress of the nodes. Only one of them runs the job at a time."""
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


def rebuild(node: str, facts: RebuildReport) -> models.DriveRebuild:
    rate = facts.keys / facts.seconds if facts.seconds > 0 else 0.0
    left = max(facts.expected - facts.keys, 0)
    return models.DriveRebuild(
        node=node,
        path=facts.path,
        keys=facts.keys,
        expected=facts.expected,
        rate_per_s=rate,
        eta_s=left / rate if rate > 0 and not facts.problem else None,
        problem=facts.problem,
    )
