"""Shared page infrastructure: template rendering, the menu, error pages and static files.

The comment at the top of static/console.js explains how to add a page.
"""

from __future__ import annotations

import hashlib
import json
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cache, partial
from pathlib import Path
from typing import Any, Protocol
from urllib.parse import quote, urlencode

import jinja2
from fastapi import APIRouter, Request
from fastapi.responses import HTMLResponse, RedirectResponse, Response

from iam.actions import policy_text_warnings
from iam.model import PrincipalKind
from node.api.admin.access_control import AccessControl, Requester
from node.api.admin.errors import HttpErrorDetails
from node.api.admin.services import RouteServices
from node.api.console.middleware import REQUEST_ID, build_csp_header
from node.api.console.offered_actions import is_standby
from node.base import limits
from node.base.errors import CodedError
from node.base.escaping import escape_line, replace_hidden
from node.base.model.quantities import format_duration, format_size
from node.base.model.single_node import SINGLE_NODE
from node.services.identity.callers import Caller

_CONSOLE = Path(__file__).parents[1]
_TYPES = {
    ".css": "text/css; charset=utf-8",
    ".js": "text/javascript; charset=utf-8",
    ".svg": "image/svg+xml",
    ".woff2": "font/woff2",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class MenuEntry:
    """A menu entry, shown to users who are allowed `action` (empty: all users). `icon` is an ID in icons.svg."""

    group: str
    title: str
    path: str
    icon: str
    action: str = ""
    on_own_user: bool = (
        False  # the action's resource is the caller's user, which not every caller has
    )


class PageRouter(APIRouter):
    def page_route[Endpoint: Callable[..., Any]](self, path: str) -> Callable[[Endpoint], Endpoint]:
        return self.api_route(path, methods=["GET", "HEAD"], response_model=None)


class PageModule(Protocol):
    """A Python module that adds pages and menu entries to the console."""

    @property
    def NAVIGATION(self) -> Sequence[MenuEntry]: ...
    def add_pages(self, router: PageRouter, pages: PageRenderer) -> None: ...


def is_user(caller: Caller) -> bool:
    """The root user, the owner of an account and a role are no IAM users."""
    return caller.principal.kind in (PrincipalKind.USER, PrincipalKind.SIGNED_IN)


def format_utc_time(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%d %H:%M:%S")


def make_sentence(text: str) -> str:
    """Adds the full stop to a message of the server, and the capital unless it may begin with a name or a path."""
    first = text.partition(" ")[0]
    text = text[:1].upper() + text[1:] if first.isalpha() else text
    return text if text.endswith(".") else f"{text}."


def url_with_query(path: str, **values: str) -> str:
    return f"{path}?{urlencode(values, quote_via=quote)}"


def _escape_hidden(value: object) -> object:
    """Runs on every value that a template prints. Markup, such as the result of `exact` or a macro, is left alone."""
    return (
        escape_line(value) if isinstance(value, str) and not hasattr(value, "__html__") else value
    )


def _format_json(document: object) -> str:
    """Returns JSON for display and editing. Its own escapes show hidden characters without changing its meaning."""
    lines = json.dumps(document, indent=2, ensure_ascii=False).split("\n")
    return "\n".join(replace_hidden(line, lambda each: json.dumps(each)[1:-1]) for line in lines)


@cache
def _compile_templates(base: str) -> jinja2.Environment:
    """Compiles every template while the console loads in its thread, so that no request does it on the event loop."""
    sources = {
        path.name: path.read_text("utf-8") for path in (_CONSOLE / "templates").glob("*.html")
    }
    templates = jinja2.Environment(
        loader=jinja2.DictLoader(sources),
        autoescape=True,
        finalize=_escape_hidden,
        undefined=jinja2.StrictUndefined,
        auto_reload=False,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    exact = templates.filters["escape"]  # for data that a script reads, and for several lines
    templates.filters |= {
        "exact": exact,
        "sentence": make_sentence,
        "duration": format_duration,
        "size": format_size,
        "time": format_utc_time,
        "iso": lambda seconds: format_utc_time(seconds).replace(" ", "T") + "Z",
        "segment": lambda text: quote(text, safe=""),
        "warnings": lambda document: policy_text_warnings(json.dumps(document)),
        "pretty": lambda document: exact(_format_json(document)),
    }
    templates.globals |= {"query": url_with_query, "admin_page": limits.ADMIN_PAGE, "base": base}
    for name in sources:
        templates.get_template(name)
    return templates


class PageRenderer:
    """Renders pages. Templates are loaded up front, because the disk may be unresponsive later.

    `login_options` lists (title, path) of the login methods other than access keys.
    """

    def __init__(
        self,
        services: RouteServices,
        access: AccessControl,
        navigation: Sequence[MenuEntry],
        base: str = "",
    ) -> None:
        self.services = services
        self.access = access
        self.login_options: list[tuple[str, str]] = []
        self._navigation = navigation
        self._templates = _compile_templates(base)

    def render(
        self, request: Request, name: str, requester: Requester | None, **values: Any
    ) -> HTMLResponse:
        s3_url = self.access.get_browser_s3_url(request)
        node = self.services.settings.node
        shown = {
            "now_s": self.services.clock.now(),
            "s3_url": s3_url if requester else "",
            "node": "" if node == SINGLE_NODE else node,
            "requester": requester,
            "csrf": requester.csrf if requester else "",
            "menu": self._build_menu(request, requester) if requester else (),
            "standby": self.services.view.standby_status() if requester else None,
            "read_only": requester is not None and is_standby(self.services),
            "may_replicate": partial(self._may_replicate, request, requester),
        }
        html = self._templates.get_template(name).render(shown | values)
        policy = build_csp_header(s3_url)
        return HTMLResponse(html, headers={"content-security-policy": policy})

    def _may_replicate(self, request: Request, requester: Requester | None) -> bool:
        """Returns whether to suggest `holdfast replication add` for buckets in general."""
        if requester is None or is_standby(self.services):
            return False
        return self.services.authorizer.is_allowed(
            request.scope, requester.caller, "s3:PutReplicationConfiguration", "arn:aws:s3:::*"
        )

    def _build_menu(
        self, request: Request, requester: Requester
    ) -> list[tuple[str, list[MenuEntry]]]:
        groups: dict[str, list[MenuEntry]] = {}
        caller, authorizer = requester.caller, self.services.authorizer
        for link in self._navigation:
            if link.on_own_user and not is_user(caller):
                continue
            resource = caller.principal.arn if link.on_own_user else "*"
            if not link.action or authorizer.is_allowed(
                request.scope, caller, link.action, resource
            ):
                groups.setdefault(link.group, []).append(link)
        return list(groups.items())

    def render_error(self, request: Request, fault: HttpErrorDetails) -> HTMLResponse:
        request_id = request.scope.get(REQUEST_ID, "")
        response = self.render(request, "fault.html", None, fault=fault, request_id=request_id)
        response.status_code = fault.status
        if fault.retry_after_s:
            response.headers["retry-after"] = str(fault.retry_after_s)
        return response

    # ---- home and login -------------------------------------------------------------------------------
    async def redirect_home(self, request: Request) -> Response:
        requester = await self.access.authenticate(request)
        sees = self.access.is_allowed(request, requester, "admin:GetCluster")
        return RedirectResponse("/cluster" if sees else "/buckets", status_code=303)

    async def render_login(self, request: Request, next: str = "/") -> Response:
        """Renders the login page. `next` is the console page to open after login."""
        next = next if is_local_path(next) else "/"
        return self.render(
            request,
            "login.html",
            None,
            next=next,
            login_options=self.login_options,
            has_ldap=self.services.settings.ldap is not None,
        )


def is_local_path(address: str) -> bool:
    """Returns whether `address` is a path on this host, and so a safe redirect target.

    Browsers remove tabs and line breaks from a URL, and read a backslash as a slash.
    """
    return re.fullmatch(r"/(?![/\\])[^\x00-\x1f\x7f]*", address) is not None


def redirect_to_login(request: Request) -> Response:
    """Redirects to the login page, which then returns to the requested page."""
    wanted = request.url.path + (f"?{request.url.query}" if request.url.query else "")
    target = "/login" if wanted == "/" else url_with_query("/login", next=wanted)
    return RedirectResponse(target, status_code=303)


def build_page_router(pages: PageRenderer, modules: Sequence[PageModule]) -> PageRouter:
    router = PageRouter(include_in_schema=False, default_response_class=HTMLResponse)
    router.page_route("/")(pages.redirect_home)
    router.page_route("/login")(pages.render_login)
    for module in modules:
        module.add_pages(router, pages)
    static = _CONSOLE / "static"
    files = {
        path.relative_to(static).as_posix(): (path.read_bytes(), _TYPES[path.suffix])
        for path in static.rglob("*")
        if path.suffix in _TYPES
    }
    etags = {
        name: f'"{hashlib.sha256(data).hexdigest()[:16]}"' for name, (data, _) in files.items()
    }

    @router.get("/static/{name:path}", response_model=None)
    async def static_file(request: Request, name: str) -> Response:
        if name not in files:
            raise CodedError("NoSuchPage", "File not found.")
        headers = {"cache-control": "no-cache", "etag": etags[name]}
        if request.headers.get("if-none-match") == etags[name]:
            return Response(status_code=304, headers=headers)
        data, kind = files[name]
        return Response(data, media_type=kind, headers=headers)

    return router


def is_html_page_path(path: str) -> bool:
    return not path.startswith(("/api/", "/admin/", "/static/", "/cluster/part"))
