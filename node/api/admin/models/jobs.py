"""JSON models for background jobs."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from node.api.admin.models.base import ApiModel
from node.services.jobs.catalog import MAX_SHARE, MIN_SHARE

JobState = Literal["idle", "running", "blocked", "paused"]


class JobRun(ApiModel):
    """A job's work on one `subject`, such as a drive or a bucket, as reported by the node that coordinates it.

    `total` and `eta_s` are estimates. The rates are those of the last minute.
    """

    node: str
    subject: str = ""
    done: int = 0
    total: int | None = None
    size_bytes: int = 0
    rate_per_s: float = 0.0
    bytes_per_s: float = 0.0
    eta_s: float | None = None
    blocked: str = ""


class Job(ApiModel):
    """A background job. `share` is the percentage of time that it may work however busy the clients are.

    `effective_share` is higher for repair jobs while little redundancy is left. `unit` is what `runs` count. A job
    that is not `adjustable` cannot be paused, and its share is fixed.
    """

    name: str
    description: str
    priority: Literal["high", "normal", "low"]
    state: JobState
    share: int
    effective_share: int
    unit: str
    adjustable: bool = True
    runs: tuple[JobRun, ...] = ()


class Jobs(ApiModel):
    """All background jobs. `client_load` is the part of the capacity, from 0 to 1, that clients need.

    `unreported` lists the nodes whose runs are missing, because they are offline or starting.
    """

    jobs: tuple[Job, ...]
    client_load: float
    unreported: tuple[str, ...] = ()


class UpdateJobRequest(ApiModel):
    """Pauses or resumes a job, or sets its share. An omitted member stays unchanged."""

    paused: bool | None = None
    share: int | None = Field(default=None, ge=MIN_SHARE, le=MAX_SHARE)
