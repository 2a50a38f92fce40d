"""Admin API routes for the trusted time."""

from __future__ import annotations

from fastapi import APIRouter, Request

from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.services import RouteServices, get_request_deadline
from node.runtime.observe import audit


def add_clock_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    @router.get("/clock", dependencies=access.require_action("GetCluster"))
    async def get_clock(request: Request) -> models.ClockStatus:
        """Returns the trusted time, which lifecycle rules and retentions use, and the nodes' clocks."""
        return await services.admin.clock.read_clock(deadline=get_request_deadline(request))

    @router.post("/clock/confirm", dependencies=access.require_action("ConfirmClock"))
    async def confirm_clock(
        request: Request, wanted: models.ConfirmClockRequest
    ) -> models.ClockStatus:
        """Sets the trusted time to the system clock. Objects and retentions that are then due expire."""
        deadline = get_request_deadline(request)
        status = await services.admin.clock.confirm_clock(wanted, deadline=deadline)
        audit.record_targets({"moved_s": round(status.moved_s), "keep_ages": wanted.keep_ages})
        return status
