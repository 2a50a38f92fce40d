"""Admin API routes that link a standby to its primary, report on it and promote it."""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Query, Request

from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.services import RouteServices, get_request_deadline
from node.base.errors import CodedError
from node.base.limits import ADMIN_PAGE
from node.runtime.observe import audit


def add_standby_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    standby, requires = services.admin.standby, access.require_action

    @router.get("/standby", dependencies=requires("GetCluster"))
    async def get_standby(request: Request) -> models.Standby:
        """Returns this store's role, the standby's lag, its last verification, and what it does not cover."""
        return await standby.read_standby(deadline=get_request_deadline(request))

    @router.post("/standby/invite", dependencies=requires("InviteStandby"))
    async def invite_standby(
        request: Request, own: models.StandbyAddresses
    ) -> models.StandbyInvitation:
        """Returns a token with which one store can copy all data and secrets. Only root may call it."""
        return await standby.invite_standby(own.urls, deadline=get_request_deadline(request))

    @router.post("/standby/follow", dependencies=requires("FollowPrimary"))
    async def follow_primary(request: Request, given: models.FollowRequest) -> models.Standby:
        """Makes this empty store the standby of the store that made the token. Only root may call it."""
        return await standby.follow_primary(given, deadline=get_request_deadline(request))

    @router.post("/standby/verify", dependencies=requires("VerifyStandby"))
    async def verify_standby(request: Request) -> models.Standby:
        """Requests a comparison. It has ended once `verification.started_s` reaches this response's `now_s`."""
        return await standby.verify_standby(deadline=get_request_deadline(request))

    @router.post("/standby/promote/plan", dependencies=requires("PromoteStandby"))
    async def plan_promotion(request: Request) -> models.PromotionPlan:
        """Returns whether a planned switch is possible, and changes nothing. Only root may call it."""
        return await standby.plan_promotion(deadline=get_request_deadline(request))

    @router.post("/standby/promote", dependencies=requires("PromoteStandby"))
    async def promote_standby(request: Request, wanted: models.PromoteRequest) -> models.Standby:
        """Makes this standby the primary. Only root may call it."""
        audit.record_targets({"failover": wanted.failover})
        deadline = get_request_deadline(request)
        return await standby.promote_standby(failover=wanted.failover, deadline=deadline)

    @router.put("/standby/address", dependencies=requires("SetStandbyAddress"))
    async def set_standby_address(
        request: Request, other: models.StandbyAddresses
    ) -> models.Standby:
        """Sets the endpoints at which this store reaches the other one. Only root may call it."""
        if not other.urls:
            raise CodedError("InvalidArgument", "Name at least one URL.")
        return await standby.set_peer_urls(other.urls, deadline=get_request_deadline(request))

    @router.delete("/standby", status_code=204, dependencies=requires("RemoveStandby"))
    async def remove_standby(request: Request) -> None:
        """Ends a primary's link or withdraws its invitation, and deletes no data. Only root may call it."""
        await standby.remove_standby(deadline=get_request_deadline(request))

    @router.get("/standby/unsent", dependencies=requires("ListUnsent"))
    async def list_unsent(
        request: Request,
        after: str = "",
        limit: Annotated[int, Query(ge=1, le=ADMIN_PAGE)] = ADMIN_PAGE,
    ) -> models.UnsentWrites:
        """Returns a page of the writes that this store had not sent before a failover. Only root may call it."""
        return await standby.list_unsent(after, limit, deadline=get_request_deadline(request))

    @router.delete("/standby/unsent", dependencies=requires("DiscardUnsent"))
    async def discard_unsent(request: Request) -> models.DiscardResult:
        """Deletes some unsent writes for good. Repeat it while `more` is set. Only root may call it."""
        more = await standby.discard_unsent(deadline=get_request_deadline(request))
        return models.DiscardResult(more=more)
