"""Converts node status reports to the admin API's models of redundancy scans, scrubs, rebuilds and lifecycle."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from node.api.admin import models
from node.app.status.reports import NodeReport
from node.cluster.drives.format_file import ClusterLayout
from node.services.jobs.progress import ProgressReport


def describe_redundancy_scan(node: str, reports: Mapping[str, NodeReport]) -> models.RedundancyScan:
    """Returns the model of a node's redundancy scan. The expected keys and the time left are upper bounds."""
    report = reports[node]
    reported = report.census
    problems = {
        f"{name}{d.path}": d.problem for name, r in reports.items() for d in r.drives if d.problem
    }
    run = next(iter(report.list_runs("scan")), ProgressReport("scan"))
    total: dict[int, int] = {}
    for each in reported.sets:
        for shards, objects in each.by_shards.items():
            total[shards] = total.get(shards, 0) + objects
    return models.RedundancyScan(
        node=node,
        running=reported.seconds >= 0,
        problem=reported.problem,
        counted=run.done,
        expected=run.total,
        rate_per_s=run.rate_per_s,
        eta_s=run.eta_s,
        objects=sum(each.objects for each in reported.sets),
        by_shards=_format_shard_count_histogram(total),
        complete=all(each.every_drive for each in reported.sets),
        whole=bool(reported.sets) and all(each.whole for each in reported.sets),
        tombstones=sum(each.tombstones for each in reported.sets),
        finished_s=reported.finished_s or None,
        drive_problems={d: problems[d] for s in reported.sets for d in s.silent if d in problems},
        originals=max(each.originals_problem for each in reports.values()),
        sets=tuple(
            models.ErasureSetRedundancy(
                index=each.index,
                n=each.n,
                k=each.k,
                objects=each.objects,
                by_shards=_format_shard_count_histogram(each.by_shards),
                unreadable=each.unreadable,
                tombstones=each.tombstones,
                tombstones_short=each.tombstones_short,
                complete=each.every_drive,
                whole=each.whole,
                silent=each.silent,
                unasked=_format_shard_count_histogram(each.unasked),
            )
            for each in reported.sets
        ),
    )


def _format_shard_count_histogram(by_shards: Mapping[int, int]) -> dict[str, int]:
    return {str(shards): by_shards[shards] for shards in sorted(by_shards) if by_shards[shards]}


def find_newest_redundancy_scan(reported: Mapping[str, NodeReport]) -> models.RedundancyScan | None:
    known = [
        describe_redundancy_scan(node, reported)
        for node, each in reported.items()
        if each.census.finished_s or each.census.seconds >= 0
    ]
    return max(known, key=lambda each: (each.finished_s or 0.0, each.running), default=None)


def describe_scrub(
    reported: Mapping[str, NodeReport], layout: ClusterLayout | None
) -> models.ScrubStatus:
    """Leaves out the spares, which have nothing to scrub."""
    spares = {(drive.node, drive.number) for drive in layout.spares} if layout else set()
    return models.ScrubStatus(
        drives=tuple(
            models.DriveScrubProgress(
                drive=f"{node}{drive.path}",
                online=drive.state == "online",
                running=drive.scrubbing,
                keys=drive.scrub_keys,
                expected=drive.keys,
                size_bytes=drive.scrub_bytes,
                faults=drive.scrub_faults,
                finished_s=drive.scrubbed_s or None,
            )
            for node, each in reported.items()
            for drive in each.drives
            if (node, drive.index) not in spares
        )
    )


def describe_lifecycle(reported: Iterable[NodeReport]) -> models.LifecycleStatus:
    """Returns the combined lifecycle progress of the nodes. Only one of them runs the job at a time."""
    each = [one.lifecycle for one in reported]
    return models.LifecycleStatus(
        bucket=max((one.bucket for one in each), default=""),
        expired=sum(one.expired for one in each),
        protected=sum(one.protected for one in each),
        finished_s=max((one.finished_s for one in each), default=0.0) or None,
        problem=max((one.problem for one in each), default=""),
        cold_objects=max((one.cold_objects for one in each), default=0),
        cold_bytes=max((one.cold_bytes for one in each), default=0),
    )


def describe_rebuild(node: str, run: ProgressReport) -> models.DriveRebuild:
    return models.DriveRebuild(
        node=node,
        path=run.subject,
        keys=run.done,
        expected=run.total,
        rate_per_s=run.rate_per_s,
        eta_s=run.eta_s,
        problem=run.blocked,
    )
