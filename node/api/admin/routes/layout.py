"""Admin API routes that show and change the layout."""

from __future__ import annotations

from fastapi import APIRouter, Request

from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.services import RouteServices, get_request_deadline
from node.runtime.observe import audit


def add_layout_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    admin, requires = services.admin, access.require_action

    async def change(request: Request, wanted: models.LayoutChange) -> models.LayoutPlan:
        audit.record_targets(
            wanted.model_dump(exclude_defaults=True) | {"dry_run": not wanted.confirm}
        )
        return await admin.drives.change_layout(wanted, deadline=get_request_deadline(request))

    @router.get("/layout", dependencies=requires("GetCluster"))
    async def get_layout(request: Request) -> models.Layout:
        """Returns the nodes and drives, the capacity and what limits it, and the progress of a change."""
        return await admin.drives.get_layout(deadline=get_request_deadline(request))

    @router.post("/layout/code", dependencies=requires("SetLayout"))
    async def set_code(request: Request, wanted: models.SetCodeRequest) -> models.LayoutPlan:
        """Spreads the objects over all drives, with this erasure code.

        Like every layout change, it only returns a plan. Repeat it with the plan's `id` as `confirm` to apply it,
        and with `weaker` if the plan is. It fails with 409 PlanChanged if the members, code, tolerance or warnings
        would now differ, the capacity would be 5 % lower, or much more data would move.
        """
        return await change(request, wanted)

    @router.post("/layout/cancel", dependencies=requires("SetLayout"))
    async def cancel_change(
        request: Request, wanted: models.CancelChangeRequest
    ) -> models.LayoutPlan:
        """Cancels the running change, and moves its objects back."""
        return await change(request, wanted)

    @router.post("/layout/drives/add", dependencies=requires("AddDrive"))
    async def add_drives(request: Request, wanted: models.AddDrivesRequest) -> models.LayoutPlan:
        """Adds empty directories as drives. Objects move to them if that adds capacity or tolerance."""
        return await change(request, wanted)

    @router.post("/layout/drives/remove", dependencies=requires("RemoveDrive"))
    async def remove_drive(
        request: Request, wanted: models.RemoveDriveRequest
    ) -> models.LayoutPlan:
        """Removes a drive after its data has moved, or immediately if it is `lost`."""
        return await change(request, wanted)

    @router.post("/layout/nodes/remove", dependencies=requires("RemoveNode"))
    async def remove_nodes(
        request: Request, wanted: models.RemoveNodesRequest
    ) -> models.LayoutPlan:
        """Removes nodes after their data has moved, or immediately if they are `lost`."""
        return await change(request, wanted)
