"""Builds the ASGI application of the console port: pages, their JSON endpoints and the admin API."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import replace
from importlib.metadata import version
from typing import Any

import structlog
from fastapi import FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse, Response
from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException

from iam.errors import IamError
from node.api.admin.access_control import AccessControl
from node.api.admin.errors import (
    HttpErrorDetails,
    NotLoggedIn,
    describe_invalid_input,
    translate_error,
)
from node.api.admin.gated_changes import confirm_before_response
from node.api.admin.interfaces import BucketAdmin, ClusterAdmin, IdentityAccess, MigrationControl
from node.api.admin.revoked_sessions import RevokedSessions
from node.api.admin.routes import router as api
from node.api.admin.services import TRANSFER, RouteServices
from node.api.console.base_path import add_base_path_to_redirects, remove_base_path
from node.api.console.json_api import build_json_router
from node.api.console.middleware import RequestMiddleware, select_request_limits_policy
from node.api.console.pages import bucket_pages, cluster_pages, identity_pages
from node.api.console.pages.rendering import (
    PageModule,
    PageRenderer,
    build_page_router,
    is_html_page_path,
    redirect_to_login,
)
from node.api.http.asgi import Receive, Scope, Send
from node.api.iam.local_client import LocalIamClient
from node.api.s3.local_client import LocalS3Client
from node.base.config.settings import Settings
from node.base.errors import HoldfastError
from node.base.model.single_node import SINGLE_NODE, omit_single_node
from node.runtime.guard.guard import Guard
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.metrics.requests import RequestMetrics
from node.runtime.system.shielding import shield
from node.services.documents.store import DocumentStore

PAGES: tuple[PageModule, ...] = (bucket_pages, identity_pages, cluster_pages)  # in menu order
_CODES = {401: "NotLoggedIn", 404: "NoSuchPage", 405: "MethodNotAllowed"}
_MESSAGES = {404: "Page not found.", 405: "This page does not support the request method."}


class ConsoleApp(FastAPI):
    """A FastAPI application that sends every HTTP request through `RequestMiddleware` first."""

    def __init__(self, services: RouteServices, guard: Guard, metrics: RequestMetrics) -> None:
        self._base = base = services.settings.console_base_path
        super().__init__(
            title="Holdfast administration",
            version=version("holdfast"),
            openapi_url=None,  # see _serve_openapi_schema
            docs_url=None,  # these pages load third-party scripts
            redoc_url=None,
            servers=[{"url": base}] if base else None,
        )
        self._services = services
        self._schema: asyncio.Future[JSONResponse] | None = None
        self.access = access = AccessControl(services)
        self._middleware = RequestMiddleware(self._serve, guard, services, metrics)
        navigation = [link for module in PAGES for link in module.NAVIGATION]
        pages = PageRenderer(services, access, navigation, base)
        _add_error_handlers(self, pages)
        self.add_route(
            f"{api.PREFIX}/openapi.json", self._serve_openapi_schema, include_in_schema=False
        )
        # MinIO's console returns a page for any path, so some compose files check its health on this port.
        for check in ("live", "ready"):
            self.add_route(f"/minio/health/{check}", _confirm_running, include_in_schema=False)
        # Not include_router: it builds every route a second time, during the first request and on the event loop.
        self.router.routes += api.build_admin_router(services, access).routes
        self.router.routes += build_json_router(services, access).routes
        self.router.routes += build_page_router(pages, PAGES).routes

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            if self._base:
                scope["path"] = remove_base_path(scope["path"], self._base)
                send = add_base_path_to_redirects(send, self._base)
            await self._middleware(scope, receive, send)
        else:
            await super().__call__(scope, receive, send)

    async def _serve(self, scope: Scope, receive: Receive, send: Send) -> None:
        with ExitStack() as cleanup:
            if select_request_limits_policy(scope["method"], scope["path"]) == "transfer":
                scope[TRANSFER] = cleanup
            send = confirm_before_response(scope, send, self._services, cleanup)
            try:
                await super().__call__(scope, receive, send)
            except RuntimeError as error:
                # Starlette wraps an expected error, such as a revocation, if the response has started.
                if isinstance(error.__cause__, HoldfastError | IamError):
                    raise error.__cause__ from None
                raise

    async def _serve_openapi_schema(self, request: Request) -> Response:
        """Builds the document once and in a thread, because anyone can request it and that takes half a second."""
        if self._schema is None:
            self._schema = asyncio.ensure_future(
                run_in_threadpool(lambda: JSONResponse(self.openapi()))
            )
        built = await shield(self._schema)
        return Response(built.body, media_type=built.media_type)


async def _confirm_running(request: Request) -> Response:
    return Response()


def create_console(
    store: Callable[[], BucketAdmin],
    identity: Callable[[], IdentityAccess],
    data: LocalS3Client,
    authorizer: LocalIamClient,
    documents: Callable[[], DocumentStore],
    admin: ClusterAdmin,
    migrations: Callable[[], MigrationControl],
    metrics: RequestMetrics,
    clock: Clock,
    rng: Rng,
    settings: Settings,
    guard: Guard,
    *,
    log: Any = None,
) -> ConsoleApp:
    services = RouteServices(
        get_store=store,
        get_identity=identity,
        data=data,
        authorizer=authorizer,
        revoked_sessions=RevokedSessions(documents, clock),
        admin=admin,
        get_migrations=migrations,
        clock=clock,
        rng=rng,
        settings=settings,
        log=log if log is not None else structlog.get_logger("holdfast.console"),
    )
    return ConsoleApp(services, guard, metrics)


def _add_error_handlers(app: FastAPI, pages: PageRenderer) -> None:
    def respond(request: Request, fault: HttpErrorDetails) -> Response:
        if SINGLE_NODE in fault.message:
            nodes = pages.services.view.list_node_names()
            fault = replace(fault, message=omit_single_node(fault.message, nodes))
        if is_html_page_path(request.url.path):
            return pages.render_error(request, fault)
        headers = {"retry-after": str(fault.retry_after_s)} if fault.retry_after_s else None
        return JSONResponse(fault.json_body, status_code=fault.status, headers=headers)

    async def handle_expected(request: Request, error: Exception) -> Response:
        if isinstance(error, NotLoggedIn) and is_html_page_path(request.url.path):
            return redirect_to_login(request)
        fault = translate_error(error)
        if fault is None:
            raise error
        return respond(request, fault)

    async def handle_invalid(request: Request, error: Exception) -> Response:
        assert isinstance(error, RequestValidationError)
        problems = describe_invalid_input(error.errors())
        return respond(
            request, HttpErrorDetails(status=400, code="InvalidRequest", message=problems)
        )

    async def handle_http_error(request: Request, error: Exception) -> Response:
        assert isinstance(error, HTTPException)
        code = _CODES.get(error.status_code, "InvalidRequest")
        message = _MESSAGES.get(error.status_code, error.detail)
        return respond(
            request, HttpErrorDetails(status=error.status_code, code=code, message=message)
        )

    app.add_exception_handler(HoldfastError, handle_expected)
    app.add_exception_handler(IamError, handle_expected)
    app.add_exception_handler(RequestValidationError, handle_invalid)
    app.add_exception_handler(HTTPException, handle_http_error)
