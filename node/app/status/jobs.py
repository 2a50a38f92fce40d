"""Combines the nodes' reports of their background jobs."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from node.api.admin import models
from node.api.admin.models.jobs import JobState
from node.app.engine import NodeEngine
from node.app.status.reports import NodeReport
from node.services.jobs.catalog import JOB_SPECS, JobSpec
from node.services.jobs.progress import ProgressReport
from node.services.jobs.scheduler import JobScheduler


def describe_jobs(engine: NodeEngine, reports: Mapping[str, NodeReport]) -> models.Jobs:
    runs: dict[str, list[models.JobRun]] = {}
    for node, report in sorted(reports.items()):
        for run in report.jobs or ():
            runs.setdefault(run.job, []).append(_describe_run(node, run))
    scheduler = engine.scheduler
    for name in JOB_SPECS:
        if obstacle := scheduler.find_role_obstacle(name):
            runs[name] = [models.JobRun(node=engine.cluster.me, blocked=str(obstacle))]
    return models.Jobs(
        jobs=tuple(
            _describe_job(scheduler, spec, runs.get(name, [])) for name, spec in JOB_SPECS.items()
        ),
        client_load=scheduler.get_load(),
        unreported=tuple(
            node
            for node in engine.cluster.nodes
            if node not in reports or reports[node].jobs is None
        ),
    )


def _describe_job(scheduler: JobScheduler, spec: JobSpec, runs: list[models.JobRun]) -> models.Job:
    state: JobState = "running" if runs else "idle"
    if scheduler.is_paused(spec.name):
        state = "paused"
        runs = [
            run.model_copy(update={"rate_per_s": 0.0, "bytes_per_s": 0.0, "eta_s": None})
            for run in runs
        ]
    elif any(run.blocked for run in runs):
        state = "blocked"
    priority: Any = spec.priority.name.lower()
    return models.Job(
        name=spec.name,
        description=spec.description,
        priority=priority,
        state=state,
        share=scheduler.controls.get_share(spec.name),
        effective_share=scheduler.get_share(spec.name),
        unit=spec.unit,
        adjustable=spec.adjustable,
        runs=tuple(runs),
    )


def _describe_run(node: str, run: ProgressReport) -> models.JobRun:
    return models.JobRun(
        node=node,
        subject=run.subject,
        done=run.done,
        total=run.total if run.total >= max(run.done, 1) else None,
        size_bytes=run.size_bytes,
        rate_per_s=run.rate_per_s,
        bytes_per_s=run.bytes_per_s,
        eta_s=run.eta_s,
        blocked=run.blocked,
    )
