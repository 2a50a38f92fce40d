"""Admin API routes for background jobs."""

from __future__ import annotations

from fastapi import APIRouter, Request

from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.services import RouteServices, get_request_deadline
from node.base.errors import CodedError
from node.services.jobs.catalog import JOB_SPECS, PAUSED_WITH_REPAIR


def add_job_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    @router.get("/jobs", dependencies=access.require_action("ListJobs"))
    async def list_jobs(request: Request) -> models.Jobs:
        """Returns the state, progress, rate and time left of every background job, and what blocks it."""
        return await services.admin.jobs.list_jobs(deadline=get_request_deadline(request))

    @router.post("/jobs/{name}", dependencies=access.require_action("UpdateJob"))
    async def update_job(
        request: Request, name: str, wanted: models.UpdateJobRequest
    ) -> models.Jobs:
        """Pauses or resumes a job on all nodes, or changes its share. The settings survive restarts."""
        name = name.lower()
        if name not in JOB_SPECS:
            raise CodedError(
                "NoSuchJob", f"there is no job {name}; the jobs are {', '.join(JOB_SPECS)}"
            )
        if wanted.paused is not None and name in PAUSED_WITH_REPAIR:
            # A policy that denies pausing repair must hold for this route too.
            await access.make_permission_dependency("PauseRepair")(request)
        return await services.admin.jobs.update_job(
            name, wanted, deadline=get_request_deadline(request)
        )
