"""The console's own JSON under /api: sessions, the cluster page's facts, buckets and objects."""

from __future__ import annotations

from typing import Any

from fastapi import APIRouter, Depends, Request
from fastapi.responses import JSONResponse, Response

from node.admin_api import models
from node.admin_api.access import Access
from node.admin_api.routes.router import cluster_facts
from node.admin_api.services import Services
from node.console.objects import add_bucket_routes, add_object_routes

_FAULTS: dict[int | str, dict[str, Any]] = {
    status: {"model": models.Fault} for status in (400, 401, 403, 404, 409, 429, 503)
}


def data_router(services: Services, access: Access) -> APIRouter:
    router = APIRouter(prefix="/api", responses=_FAULTS)
    _add_sessions(router, access)
    add_bucket_routes(router, services, access)
    add_object_routes(router, services, access)

    @router.get("/cluster", dependencies=[Depends(access.admin("GetCluster"))])
    async def cluster() -> models.Cluster:
        return cluster_facts(services)

    return router


def _add_sessions(router: APIRouter, access: Access) -> None:
    @router.post("/login", response_model=models.Session)
    async def log_in(request: Request, given: models.Credentials) -> Response:
        """A session by the cluster's credentials; any node accepts the cookie."""
        caller, token, csrf, expires_s = await access.log_in(request, given)
        answer = models.Session(
            name=caller.name, root=caller.is_root, csrf=csrf, expires_s=expires_s
        )
        response = JSONResponse(answer.model_dump())
        access.set_cookie(request, response, token)
        return response

    @router.post("/logout", status_code=204)
    async def log_out(request: Request) -> Response:
        """Ends the session, wherever its cookie was copied to."""
        await access.log_out(request)
        response = Response(status_code=204)
        access.set_cookie(request, response, "")
        return response
