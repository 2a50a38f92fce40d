"""Console pages for cluster health, layout, alerts, metrics, logs, jobs, locks, migration, replication and standby."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from fastapi import Request
from fastapi.responses import Response
from starlette.concurrency import run_in_threadpool

from node.api.admin import models, runbooks
from node.api.admin.routes.router import get_cluster_status, list_active_alerts
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.console import health_summary, layout_advice
from node.api.console.offered_actions import find_offered
from node.api.console.pages.rendering import MenuEntry, PageRenderer, PageRouter, format_utc_time
from node.base import limits
from node.base.errors import ClientError, CodedError, HoldfastError
from node.base.model.replication import REPLICATION
from node.base.model.single_node import omit_single_node

NAVIGATION = (
    MenuEntry(group="Cluster", title="Health", path="/cluster", icon="cluster", action="admin:GetCluster"),
    MenuEntry(group="Cluster", title="Layout", path="/layout", icon="settings", action="admin:GetCluster"),
    MenuEntry(group="Cluster", title="Alerts", path="/alerts", icon="bell", action="admin:GetCluster"),
    MenuEntry(group="Cluster", title="Metrics", path="/load", icon="chart", action="admin:GetCluster"),
    MenuEntry(group="Cluster", title="Logs", path="/logs", icon="log", action="admin:GetLogs"),
    MenuEntry(group="Cluster", title="Jobs", path="/jobs", icon="refresh", action="admin:ListJobs"),
    MenuEntry(group="Cluster", title="Migration", path="/migrations", icon="move", action="admin:GetMigration"),
    MenuEntry(group="Cluster", title="Standby", path="/cluster/standby", icon="copy", action="admin:GetCluster"),
    MenuEntry(group="Cluster", title="Locks", path="/locks", icon="lock", action="admin:ListLocks"),
)  # fmt: skip
_REPLICATED = 20  # buckets shown; each needs its own status query
_UNSENT = 100  # writes shown
_IMAGE_POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; sandbox"  # an SVG has its own styles
)

May = Callable[[str], bool]  # whether the user is allowed an admin action
Values = dict[str, object]  # template variables
LoadValues = Callable[[RouteServices, Request, May], Awaitable[Values]]


def add_pages(router: PageRouter, pages: PageRenderer) -> None:
    _add_auto_refresh_page(router, pages, "cluster", "GetCluster", _load_health_page)
    _add_auto_refresh_page(
        router, pages, "layout", "GetCluster", _load_layout_page, template_name="cluster_layout"
    )
    _add_auto_refresh_page(router, pages, "alerts", "GetCluster", _load_alerts_page)
    _add_auto_refresh_page(router, pages, "jobs", "ListJobs", _load_jobs_page)
    _add_auto_refresh_page(router, pages, "migrations", "GetMigration", _load_migrations_page)
    _add_auto_refresh_page(
        router, pages, "cluster/standby", "GetCluster", _load_standby_page, template_name="standby"
    )
    _add_auto_refresh_page(router, pages, "locks", "ListLocks", _load_locks_page)
    access, services = pages.access, pages.services

    @router.page_route("/manual/{page:path}")
    async def manual(request: Request, page: str) -> Response:
        """Renders a page or sends a picture of the bundled manual, which every user may read."""
        requester = await access.authenticate(request)
        if image := runbooks.find_image(page):
            headers = {"content-security-policy": _IMAGE_POLICY}
            return Response(image[0], media_type=image[1], headers=headers)
        # A long reference page would stall the event loop.
        base = services.settings.console_base_path
        found = await run_in_threadpool(runbooks.render_manual_page, page, base)
        if found is None:
            raise CodedError("NoSuchPage", "Manual page not found.")
        title, text = found
        return pages.render(request, "manual.html", requester, text=text, title=title)

    @router.page_route("/unreadable")
    async def unreadable(request: Request, after: str = "") -> Response:
        requester = await access.make_permission_dependency("ListUnreadable")(request)
        found = await services.admin.repair.list_unreadable(
            after, deadline=get_request_deadline(request)
        )
        return pages.render(request, "unreadable.html", requester, found=found, after=after)

    @router.page_route("/uploads")
    async def uploads(request: Request, after: str = "") -> Response:
        requester = await access.make_permission_dependency("ListUploads")(request)
        found = await services.view.list_uploads(after, deadline=get_request_deadline(request))
        abortable = {
            each.upload_id
            for each in found.uploads
            if await find_offered(
                request, services, requester, ["AbortMultipartUpload"], each.bucket, each.key
            )
        }
        return pages.render(
            request, "uploads.html", requester, found=found, after=after, abortable=abortable
        )

    @router.page_route("/load")
    async def metrics(request: Request, node: str = "", hours: bool = False) -> Response:
        """Renders the metrics page. Its script draws the charts from /admin/v1/history."""
        requester = await access.make_permission_dependency("GetCluster")(request)
        nodes = services.view.cluster_status().nodes
        return pages.render(request, "load.html", requester, nodes=nodes, chosen=node, hours=hours)

    @router.page_route("/logs")
    async def logs(request: Request, view: str = "log") -> Response:
        """Renders the log viewer. Its script polls every node for new log lines or requests."""
        requests = view == "requests"
        requester = await access.make_permission_dependency("GetTrace" if requests else "GetLogs")(
            request
        )
        nodes = services.view.cluster_status().nodes
        has_tabs = all(
            access.is_allowed(request, requester, each)
            for each in ("admin:GetLogs", "admin:GetTrace")
        )
        return pages.render(
            request, "logs.html", requester, nodes=nodes, requests=requests, has_tabs=has_tabs
        )


def _add_auto_refresh_page(
    router: PageRouter,
    pages: PageRenderer,
    name: str,
    action: str,
    load_values: LoadValues,
    template_name: str = "",
) -> None:
    """Adds the page /NAME, and the fragment /NAME/part that it reloads every two seconds.

    Both require the admin action `action`. Their templates can test other admin actions with `may`, and print the
    names of nodes and drives with `plain`.
    """

    async def render(request: Request, template: str) -> Response:
        requester = await pages.access.make_permission_dependency(action)(request)

        def may(other: str) -> bool:
            return pages.access.is_allowed(request, requester, f"admin:{other}")

        values = await load_values(pages.services, request, may)
        return pages.render(
            request,
            template,
            requester,
            may=may,
            plain=_make_name_omitter(pages.services),
            **values,
        )

    @router.page_route(f"/{name}")
    async def page(request: Request) -> Response:
        return await render(request, f"{template_name or name}.html")

    @router.page_route(f"/{name}/part")
    async def fragment(request: Request) -> Response:
        return await render(request, f"_{template_name or name}.html")


def _make_name_omitter(services: RouteServices) -> Callable[[str], str]:
    """Returns a function that removes the internal name of a single node from a text."""
    return partial(omit_single_node, nodes=services.view.list_node_names())


async def _load_health_page(services: RouteServices, request: Request, may: May) -> Values:
    status = await get_cluster_status(services)
    return {
        "status": status,
        "alerts": services.view.list_alerts(),
        "summary": health_summary.summarize_health(status),
        "stale_s": health_summary.STALE_S,
        "nearly_full": health_summary.NEARLY_FULL,
        "in_doubt_s": limits.RESOLVE_AFTER_S,
        "as_of": format_utc_time(services.clock.now()),
    }


async def _load_layout_page(services: RouteServices, request: Request, may: May) -> Values:
    buttons = layout_advice.list_buttons(may)
    values: Values = {
        "buttons": buttons,
        "refer_to_buttons": partial(layout_advice.refer_to_buttons, buttons=buttons),
        "nearly_full": health_summary.NEARLY_FULL,
    }
    try:
        found = await services.admin.drives.get_layout(deadline=get_request_deadline(request))
    except ClientError as error:  # the upgrade is not finalized
        return values | {"found": None, "problem": str(error)}
    return values | {"found": found}


async def _load_alerts_page(services: RouteServices, request: Request, may: May) -> Values:
    status = services.view.cluster_status()
    return {
        "found": list_active_alerts(services),
        "nodes": len(status.nodes),
        "notification": health_summary.answer_notification(status),
        "render_markdown": runbooks.render_markdown,
    }


async def _load_jobs_page(services: RouteServices, request: Request, may: May) -> Values:
    return {"found": await services.admin.jobs.list_jobs(deadline=get_request_deadline(request))}


async def _load_standby_page(services: RouteServices, request: Request, may: May) -> Values:
    standby, deadline = services.admin.standby, get_request_deadline(request)
    found, unsent = await standby.read_standby(deadline=deadline), models.UnsentWrites()
    if found.own_unsent and may("ListUnsent"):
        unsent = await standby.list_unsent("", _UNSENT, deadline=deadline)
    return {"found": found, "unsent": unsent.entries}


async def _load_locks_page(services: RouteServices, request: Request, may: May) -> Values:
    return {"locks": services.admin.locks.list_locks(), "may_release": may("ReleaseLock")}


async def _load_migrations_page(services: RouteServices, request: Request, may: May) -> Values:
    deadline = get_request_deadline(request)
    replicated, more = (
        await _fetch_replication_statuses(services, deadline)
        if may("GetReplication")
        else ([], False)
    )
    migrations = await services.migrations.list_migrations(deadline=deadline)
    return {"migrations": migrations, "replicated": replicated, "more": more}


async def _fetch_replication_statuses(
    services: RouteServices, deadline: float
) -> tuple[list[models.ReplicationStatus], bool]:
    """Returns the status of the first replicated buckets, and whether there are more."""
    page = await services.store.list_bucket_page(
        "", _REPLICATED, setting=REPLICATION, deadline=deadline
    )
    shown = [info.name for info in page.buckets]
    found = await asyncio.gather(
        *(services.admin.replication.replication_status(name, deadline=deadline) for name in shown),
        return_exceptions=True,
    )
    statuses = []
    for name, each in zip(shown, found, strict=True):
        if isinstance(each, HoldfastError):
            each = models.ReplicationStatus(bucket=name, problem=str(each))
        if isinstance(each, BaseException):
            raise each
        statuses.append(each)
    return statuses, page.next_after is not None
