"""The console's application: pages, its JSON, and the admin API, behind one edge."""

from __future__ import annotations

from importlib.metadata import version
from typing import Any

import structlog
from fastapi import APIRouter, FastAPI, Request
from fastapi.exceptions import RequestValidationError
from fastapi.responses import JSONResponse, Response
from starlette.exceptions import HTTPException

from iam.errors import IamError
from node.admin_api.access import Access
from node.admin_api.errors import Fault, NotLoggedIn, translate
from node.admin_api.ports import ClusterView, Judge, Metrics, Migrations, Store
from node.admin_api.revoked_sessions import Endings
from node.admin_api.routes import router as api
from node.admin_api.s3_port import Storage
from node.admin_api.services import Identity, Services, Settings
from node.console.data import data_router
from node.console.edge import Edge
from node.console.links import add_links
from node.console.operations import add_operations
from node.console.pages import bucket_pages, cluster_pages, identity_pages
from node.console.pages.frame import PageModule, Pages, is_page, page_router, to_login
from node.errors import HoldfastError
from node.guard.guard import Guard
from node.http.asgi import Receive, Scope, Send
from node.identity.ports import Documents
from node.runtime.ports import Clock, Rng

PAGES: tuple[PageModule, ...] = (
    bucket_pages,
    identity_pages,
    cluster_pages,
)  # as the menu has them
_CODES = {401: "NotLoggedIn", 404: "NoSuchPage", 405: "MethodNotAllowed"}
_MESSAGES = {404: "There is no such page.", 405: "This page does not take that method."}


class ConsoleApp(FastAPI):
    """FastAPI behind the edge."""

    edge: Edge
    access: Access

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "http":
            await self.edge(scope, receive, send)
        else:
            await super().__call__(scope, receive, send)

    async def inside(self, scope: Scope, receive: Receive, send: Send) -> None:
        await super().__call__(scope, receive, send)


def create_console(
    store: Store,
    identity: Identity,
    data: Storage,
    judge: Judge,
    documents: Documents,
    view: ClusterView,
    migrations: Migrations,
    metrics: Metrics,
    clock: Clock,
    rng: Rng,
    settings: Settings,
    guard: Guard,
    *,
    log: Any = None,
) -> ConsoleApp:
    """The whole console port of one node."""
    services = Services(
        store=store,
        identity=identity,
        data=data,
        judge=judge,
        endings=Endings(documents, clock),
        view=view,
        migrations=migrations,
        clock=clock,
        rng=rng,
        settings=settings,
        log=log if log is not None else structlog.get_logger("holdfast.console"),
    )
    access = Access(services)
    pages = Pages(services, access, [link for module in PAGES for link in module.NAVIGATION])
    app = ConsoleApp(
        title="Holdfast administration",
        version=version("holdfast"),
        openapi_url=None,  # see _add_schema
        docs_url=None,  # their pages load scripts from other hosts
        redoc_url=None,
    )
    app.access = access
    app.edge = Edge(app.inside, guard, clock, rng, metrics, services.log)
    _add_faults(app, pages)
    _add_schema(app)
    # Not include_router: it builds every route a second time, during the first request and on the event loop.
    for router in (
        api.admin_router(services, access),
        data_router(services, access),
        _storage_router(services, access),
        page_router(pages, PAGES),
    ):
        app.router.routes += router.routes
    return app


def _add_schema(app: FastAPI) -> None:
    def schema(request: Request) -> Response:
        """Not a coroutine, so that it runs in a thread: the first call takes half a second."""
        return JSONResponse(app.openapi())

    app.add_route(f"{api.PREFIX}/openapi.json", schema, include_in_schema=False)


def _storage_router(services: Services, access: Access) -> APIRouter:
    router = APIRouter(prefix="/api")
    add_operations(router, services, access)
    add_links(router, services, access)
    return router


def _add_faults(app: FastAPI, pages: Pages) -> None:
    def answer(request: Request, fault: Fault) -> Response:
        if is_page(request.url.path):
            return pages.fault(request, fault)
        headers = {"retry-after": str(fault.retry_after_s)} if fault.retry_after_s else None
        return JSONResponse(fault.told, status_code=fault.status, headers=headers)

    async def foreseen(request: Request, error: Exception) -> Response:
        if isinstance(error, NotLoggedIn) and is_page(request.url.path):
            return to_login(request)
        fault = translate(error)
        if fault is None:
            raise error
        return answer(request, fault)

    async def malformed(request: Request, error: Exception) -> Response:
        assert isinstance(error, RequestValidationError)
        problems = "; ".join(
            f"{'.'.join(str(part) for part in each['loc'])}: {each['msg']}"
            for each in error.errors()[:5]
        )
        if len(error.errors()) > 5:
            problems += f"; and {len(error.errors()) - 5} more"
        return answer(request, Fault(status=400, code="InvalidRequest", message=problems))

    async def unknown(request: Request, error: Exception) -> Response:
        assert isinstance(error, HTTPException)
        code = _CODES.get(error.status_code, "InvalidRequest")
        message = _MESSAGES.get(error.status_code, error.detail)
        return answer(request, Fault(status=error.status_code, code=code, message=message))

    app.add_exception_handler(HoldfastError, foreseen)
    app.add_exception_handler(IamError, foreseen)
    app.add_exception_handler(RequestValidationError, malformed)
    app.add_exception_handler(HTTPException, unknown)
