"""Assembles the console's /api router: login, logout, cluster status, buckets and objects."""

from __future__ import annotations

from fastapi import APIRouter, Request
from fastapi.responses import JSONResponse, Response

from node.api.admin import models
from node.api.admin.access_control import AccessControl
from node.api.admin.routes.router import ERROR_RESPONSES, get_cluster_status
from node.api.admin.services import RouteServices
from node.api.console.object_routes import add_bucket_routes, add_object_routes
from node.api.console.offered_actions import add_permissions_route
from node.api.console.presigned_urls import add_presign_route
from node.api.console.s3_operations import add_s3_operation_route


def build_json_router(services: RouteServices, access: AccessControl) -> APIRouter:
    router = APIRouter(prefix="/api", responses={**ERROR_RESPONSES, 429: ERROR_RESPONSES[400]})
    _add_login_routes(router, access)
    add_bucket_routes(router, services, access)
    add_object_routes(router, services, access)
    add_s3_operation_route(router, services, access)
    add_presign_route(router, services, access)
    add_permissions_route(router, services, access)

    @router.get("/cluster", dependencies=access.require_action("GetCluster"))
    async def get_cluster() -> models.ClusterStatus:
        return await get_cluster_status(services)

    return router


def _add_login_routes(router: APIRouter, access: AccessControl) -> None:
    @router.post("/login", response_model=models.ConsoleSession)
    async def log_in(request: Request, given: models.LoginRequest) -> Response:
        """Starts a session with an access key and its secret. The cookie is valid on every node."""
        caller, token, csrf, expires_s = await access.log_in(request, given)
        answer = models.ConsoleSession(
            name=caller.name, root=caller.is_root, csrf=csrf, expires_s=expires_s
        )
        response = JSONResponse(answer.model_dump())
        access.set_session_cookies(request, response, token)
        return response

    @router.post("/logout", status_code=204)
    async def log_out(request: Request) -> Response:
        """Revokes the session, including any copies of its cookie."""
        await access.log_out(request)
        response = Response(status_code=204)
        access.set_session_cookies(request, response, "")
        return response
