"""The admin API route that invites a new node."""

from __future__ import annotations

from fastapi import APIRouter, Request
from pydantic import Field

from node.api.admin.access_control import AccessControl
from node.api.admin.models.base import ApiModel
from node.api.admin.services import RouteServices, get_request_deadline


class InviteRequest(ApiModel):
    """`address` is the HOST:PORT at which other nodes will reach a single node."""

    address: str = Field(default="", max_length=300)
    minutes: int = Field(default=60, ge=1, le=7 * 24 * 60)


class NodeInvitation(ApiModel):
    """`required_settings` must be set on the new machine, because they cannot be copied."""

    token: str
    command: str
    address: str
    expires_s: int
    required_settings: tuple[str, ...]


def add_invitation_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    @router.post("/nodes/invite", dependencies=access.require_action("InviteNode"))
    async def invite_node(request: Request, given: InviteRequest) -> NodeInvitation:
        """Returns a token with which one machine can join and get the cluster's secrets. Only root may call it."""
        inviter, expires_s = services.admin.inviter, int(services.clock.now()) + 60 * given.minutes
        token, address = await inviter.invite(
            given.address, expires_s, deadline=get_request_deadline(request)
        )
        return NodeInvitation(
            token=token,
            command=f"holdfast serve /data --join {token}",
            address=address,
            expires_s=expires_s,
            required_settings=tuple(inviter.list_required_settings()),
        )
