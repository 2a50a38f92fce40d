"""Describes a stored migration in the models of the admin API."""

from __future__ import annotations

import msgspec

from node.api.admin import models
from node.api.admin.models.migrations import MigrationTotals
from node.migration import job as jobs
from node.migration.job import MigrationJob, TaskReport


def to_api_migration(job: MigrationJob, unverified_reason: str) -> models.Migration:
    versions_per_s, bytes_per_s = jobs.recent_throughput(job)
    return models.Migration(
        bucket=job.bucket,
        source=job.source_path,
        begun_s=job.begun_s,
        state=_to_api_state(job),
        task=job.task,
        wanted=job.wanted,
        whole=job.whole,
        waits=job.waits,
        stalled=jobs.describe_stall(job),
        unproven=unverified_reason,
        accepted=job.accepted,
        recheck=job.recheck,
        takeover=job.is_takeover,
        versions=job.tally.versions,
        size_bytes=job.tally.size_bytes,
        expected_versions=job.ahead.versions,
        expected_bytes=job.ahead.size_bytes,
        counted=job.ahead.after is None,
        versions_per_s=versions_per_s,
        bytes_per_s=bytes_per_s,
        left_s=jobs.estimated_remaining_s(job),
        nodes=tuple(sorted({key_range.node for key_range in job.ranges} - {""})),
        reports={name: _to_api_report(one) for name, one in job.reports.items()},
    )


def _to_api_state(job: MigrationJob) -> models.MigrationState:
    if job.ends:
        return "ending"
    if job.paused:
        return "paused"
    if job.waits:
        return "waiting"
    return "resting" if job.is_between_tasks and not job.wanted else "working"


def _to_api_report(report: TaskReport) -> models.MigrationReport:
    return models.MigrationReport(
        begun_s=report.begun_s,
        finished_s=report.finished_s,
        named=report.named,
        unnamed=report.unnamed,
        totals=None
        if report.totals is None
        else MigrationTotals(**msgspec.structs.asdict(report.totals)),
        **msgspec.structs.asdict(report.tally),
    )
