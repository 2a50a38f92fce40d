"""Admin API routes that copy all identities from one Holdfast cluster to another."""

from __future__ import annotations

import base64

from fastapi import APIRouter, Request

from node.api.admin.access_control import AccessControl
from node.api.admin.models.base import ApiModel
from node.api.admin.services import RouteServices, get_request_deadline


class IdentityExport(ApiModel):
    """All identities with their secrets, in base64."""

    data: str


class CopiedIdentities(ApiModel):
    """The number of identities of each kind in all accounts. `accounts` excludes the default account."""

    users: int
    groups: int
    roles: int
    policies: int
    access_keys: int
    accounts: int


def add_identity_copy_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    @router.post("/identities/export", dependencies=access.require_action("ExportIdentities"))
    async def export_identities(request: Request) -> IdentityExport:
        """Returns the identities of all accounts with their secrets. Only root may call it."""
        writer = services.identity.directory_writer
        data = await writer.export_identities(deadline=get_request_deadline(request))
        return IdentityExport(data=base64.b64encode(data).decode())

    @router.post("/identities/copy", dependencies=access.require_action("CopyIdentities"))
    async def copy_identities(request: Request) -> CopiedIdentities:
        """Stores an export (the body, decoded) in a cluster that has no other identities. Only root may call it."""
        directory = await services.identity.directory_writer.copy_identities(
            await request.body(), deadline=get_request_deadline(request)
        )
        accounts = list(directory.directories_by_account.values())
        return CopiedIdentities(
            users=sum(len(each.user_index) for each in accounts),
            groups=sum(len(each.group_index) for each in accounts),
            roles=sum(len(each.role_index) for each in accounts),
            policies=sum(len(each.custom_policy_index) for each in accounts),
            access_keys=len(directory.all_access_key_ids),
            accounts=len(accounts) - 1,
        )
