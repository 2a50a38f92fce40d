"""The frame of the console's pages: templates, the menu, errors, and the files that pages load.

A page is a module like node.console.pages.cluster_pages; static/console.js says how one is added.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import Any, Protocol, TypeVar
from urllib.parse import quote, urlencode

import jinja2
from fastapi import APIRouter, Request
from fastapi.responses import HTMLResponse, RedirectResponse, Response

from iam.actions import doubts_of
from node import limits
from node.admin_api.access import Access, Visitor
from node.admin_api.errors import Fault
from node.admin_api.services import Services
from node.console import verdict
from node.console.edge import REQUEST_ID, policy_for
from node.errors import CodedError

_CONSOLE = Path(__file__).parents[1]
_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}


Endpoint = TypeVar("Endpoint", bound=Callable[..., Any])


@dataclass(frozen=True, slots=True, kw_only=True)
class Link:
    """One of the menu's. Who may do `action` sees it; "": everybody. `icon`: of static/icons.svg."""

    group: str
    title: str
    path: str
    icon: str
    action: str = ""


class PageRouter(APIRouter):
    def page(self, path: str) -> Callable[[Endpoint], Endpoint]:
        """A decorator: what it is given answers with the page of this address."""
        return self.api_route(path, methods=["GET", "HEAD"], response_model=None)


class PageModule(Protocol):
    @property
    def NAVIGATION(self) -> Sequence[Link]: ...
    def add_pages(self, router: PageRouter, pages: Pages) -> None: ...


def clock_time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S")


def query(path: str, **values: str) -> str:
    return f"{path}?{urlencode(values, quote_via=quote)}"


@cache
def _compiled_templates() -> jinja2.Environment:
    """Compiles every template while the console loads in its thread, so that no request does it on the event loop."""
    sources = {
        path.name: path.read_text("utf-8") for path in (_CONSOLE / "templates").glob("*.html")
    }
    templates = jinja2.Environment(
        loader=jinja2.DictLoader(sources),
        autoescape=True,
        undefined=jinja2.StrictUndefined,
        auto_reload=False,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    templates.filters |= {
        "duration": verdict.duration,
        "size": verdict.size,
        "time": clock_time,
        "iso": lambda seconds: clock_time(seconds).replace(" ", "T") + "Z",
        "part": lambda text: quote(text, safe=""),
        "doubts": lambda document: doubts_of(json.dumps(document)),
        "pretty": lambda document: json.dumps(document, indent=2, ensure_ascii=False),
    }
    templates.globals |= {"query": query, "admin_page": limits.ADMIN_PAGE}
    for name in sources:
        templates.get_template(name)
    return templates


class Pages:
    """Templates, read before anybody asks for them: later their disk may not answer (node.console.loading).

    `ways_in`: beside access keys, (title, path) of pages that end in Access.begin.
    """

    def __init__(self, services: Services, access: Access, navigation: Sequence[Link]) -> None:
        self.services = services
        self.access = access
        self.ways_in: list[tuple[str, str]] = []
        self._navigation = navigation
        self._templates = _compiled_templates()

    def render(
        self, request: Request, name: str, visitor: Visitor | None, **values: Any
    ) -> HTMLResponse:
        shown = {
            "node": self.services.settings.node,
            "visitor": visitor,
            "csrf": visitor.csrf if visitor else "",
            "menu": self._menu(request, visitor) if visitor else (),
        }
        html = self._templates.get_template(name).render(shown | values)
        policy = policy_for(self.access.s3_url(request))
        return HTMLResponse(html, headers={"content-security-policy": policy})

    def _menu(self, request: Request, visitor: Visitor) -> list[tuple[str, list[Link]]]:
        """What the visitor may use, in its groups."""
        groups: dict[str, list[Link]] = {}
        for link in self._navigation:
            if not link.action or self.access.may(request, visitor, link.action):
                groups.setdefault(link.group, []).append(link)
        return list(groups.items())

    def fault(self, request: Request, fault: Fault) -> HTMLResponse:
        """An error as a page, for a browser that asked for one."""
        request_id = request.scope.get(REQUEST_ID, "")
        response = self.render(request, "fault.html", None, fault=fault, request_id=request_id)
        response.status_code = fault.status
        if fault.retry_after_s:
            response.headers["retry-after"] = str(fault.retry_after_s)
        return response

    # ---- the way in -----------------------------------------------------------------------------------
    async def home(self, request: Request) -> Response:
        visitor = await self.access.visitor(request)
        sees = self.access.may(request, visitor, "admin:GetCluster")
        return RedirectResponse("/cluster" if sees else "/buckets", status_code=303)

    async def login(self, request: Request, next: str = "/") -> Response:
        """`next`: the page of ours that somebody wanted to see."""
        return self.render(
            request, "login.html", None, next=next if is_ours(next) else "/", ways_in=self.ways_in
        )


def is_ours(address: str) -> bool:
    """Whether it is a path of this console, and leads nowhere else."""
    return address.startswith("/") and not address.startswith(("//", "/\\"))


def to_login(request: Request) -> Response:
    """And from there back to what was asked for."""
    wanted = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    target = "/login" if wanted == "/" else query("/login", next=wanted)
    return RedirectResponse(target, status_code=303)


def page_router(pages: Pages, modules: Sequence[PageModule]) -> PageRouter:
    router = PageRouter(include_in_schema=False, default_response_class=HTMLResponse)
    router.page("/")(pages.home)
    router.page("/login")(pages.login)
    for module in modules:
        module.add_pages(router, pages)
    static = _CONSOLE / "static"
    files = {
        path.relative_to(static).as_posix(): (path.read_bytes(), _TYPES[path.suffix])
        for path in static.rglob("*")
        if path.suffix in _TYPES
    }
    marks = {
        name: f'"{hashlib.sha256(data).hexdigest()[:16]}"' for name, (data, _) in files.items()
    }

    @router.get("/static/{name:path}", response_model=None)
    async def static_file(request: Request, name: str) -> Response:
        if name not in files:
            raise CodedError("NoSuchPage", "there is no such file")
        headers = {"cache-control": "no-cache", "etag": marks[name]}
        if request.headers.get("if-none-match") == marks[name]:
            return Response(status_code=304, headers=headers)
        data, kind = files[name]
        return Response(data, media_type=kind, headers=headers)

    return router


def is_page(path: str) -> bool:
    """Whether a person looks at what this path answers."""
    return not path.startswith(("/api/", "/admin/", "/static/", "/cluster/part"))
