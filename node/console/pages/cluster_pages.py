"""Console pages for cluster health, alerts, metrics, logs, locks, migration and replication."""

from __future__ import annotations

import asyncio
from typing import Any

from fastapi import Request
from fastapi.responses import Response

from node.admin_api import models, runbooks
from node.admin_api.routes.router import active_alerts, cluster_status
from node.admin_api.services import Services, request_deadline
from node.console import health_summary
from node.console.pages.rendering import MenuEntry, PageRouter, Pages, format_utc_time
from node.errors import CodedError, HoldfastError
from node.model.replication import REPLICATION

NAVIGATION = (
    MenuEntry(group="Cluster", title="Health", path="/cluster", icon="cluster", action="admin:GetCluster"),
    MenuEntry(group="Cluster", title="Alerts", path="/alerts", icon="bell", action="admin:GetCluster"),
    MenuEntry(group="Cluster", title="Metrics", path="/load", icon="chart", action="admin:GetCluster"),
    MenuEntry(group="Cluster", title="Logs", path="/logs", icon="log", action="admin:GetLogs"),
    MenuEntry(group="Cluster", title="Migration", path="/migrations", icon="move", action="admin:GetMigration"),
    MenuEntry(group="Cluster", title="Locks", path="/locks", icon="lock", action="admin:ListLocks"),
)  # fmt: skip
_REPLICATED = 20  # buckets shown; each needs its own status query


def add_pages(router: PageRouter, pages: Pages) -> None:
    _add_health(router, pages)
    _add_alerts(router, pages)
    _add_metrics_and_logs(router, pages)
    _add_migrations(router, pages)
    _add_locks(router, pages)


def _add_health(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    async def rendered(request: Request, template: str) -> Response:
        requester = await access.admin("GetCluster")(request)
        status = cluster_status(services)

        def may(action: str) -> bool:
            return access.may(request, requester, f"admin:{action}")

        return pages.render(
            request,
            template,
            requester,
            status=status,
            alerts=services.view.alerts(),
            summary=health_summary.summarize(status),
            stale_s=health_summary.STALE_S,
            may=may,
            as_of=format_utc_time(services.clock.now()),
        )

    @router.page("/cluster")
    async def cluster(request: Request) -> Response:
        return await rendered(request, "cluster.html")

    @router.page("/cluster/part")
    async def part(request: Request) -> Response:
        """Renders the fragment that the page reloads every two seconds."""
        return await rendered(request, "_cluster.html")


def _add_alerts(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    async def rendered(request: Request, template: str) -> Response:
        requester = await access.admin("GetCluster")(request)
        found = active_alerts(services)
        nodes = len(services.view.cluster().nodes)
        return pages.render(
            request,
            template,
            requester,
            found=found,
            nodes=nodes,
            render_markdown=runbooks.render_markdown,
        )

    @router.page("/alerts")
    async def alerts(request: Request) -> Response:
        return await rendered(request, "alerts.html")

    @router.page("/alerts/part")
    async def part(request: Request) -> Response:
        return await rendered(request, "_alerts.html")

    @router.page("/manual/{page}")
    async def manual(request: Request, page: str) -> Response:
        """Renders a page of the bundled manual."""
        requester = await access.admin("GetCluster")(request)
        text = runbooks.render_manual_page(page)
        if text is None:
            raise CodedError("NoSuchPage", "Manual page not found.")
        return pages.render(request, "manual.html", requester, text=text, title=page.capitalize())


def _add_metrics_and_logs(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    def nodes() -> tuple[models.Node, ...]:
        return services.view.cluster().nodes

    @router.page("/load")
    async def load(request: Request, node: str = "", hours: bool = False) -> Response:
        """Renders the metrics page. Its script draws the charts from /admin/v1/history."""
        requester = await access.admin("GetCluster")(request)
        return pages.render(
            request, "load.html", requester, nodes=nodes(), chosen=node, hours=hours
        )

    @router.page("/logs")
    async def logs(request: Request, view: str = "log") -> Response:
        """Renders the log viewer. Its script polls every node for new log lines or requests."""
        requests = view == "requests"
        requester = await access.admin("GetTrace" if requests else "GetLogs")(request)
        return pages.render(request, "logs.html", requester, nodes=nodes(), requests=requests)


# ---- migration and replication -------------------------------------------------------------------------
async def _replicated(services: Services, deadline: float) -> tuple[list[Any], int]:
    """Returns the status of the first replicated buckets, and the number of buckets omitted."""
    every = await services.store.list_buckets(deadline=deadline)
    names = sorted(info.name for info in every if REPLICATION in info.settings)
    shown = names[:_REPLICATED]
    found = await asyncio.gather(
        *(services.view.replication(name, deadline=deadline) for name in shown),
        return_exceptions=True,
    )
    statuses = []
    for name, each in zip(shown, found, strict=True):
        if isinstance(each, HoldfastError):
            each = models.Replication(bucket=name, problem=str(each))
        if isinstance(each, BaseException):
            raise each
        statuses.append(each)
    return statuses, len(names) - len(shown)


def _add_migrations(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    async def rendered(request: Request, template: str) -> Response:
        requester = await access.admin("GetMigration")(request)
        deadline = request_deadline(request)
        sees = access.may(request, requester, "admin:GetReplication")
        replicated, more = await _replicated(services, deadline) if sees else ([], 0)
        return pages.render(
            request,
            template,
            requester,
            migrations=await services.migrations.migrations(deadline=deadline),
            replicated=replicated,
            more=more,
            may_steer=access.may(request, requester, "admin:StartMigration"),
            may_finish=access.may(request, requester, "admin:FinishMigration"),
            may_resync=access.may(request, requester, "admin:StartResync"),
        )

    @router.page("/migrations")
    async def migrations(request: Request) -> Response:
        return await rendered(request, "migrations.html")

    @router.page("/migrations/part")
    async def part(request: Request) -> Response:
        return await rendered(request, "_migrations.html")


def _add_locks(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    async def rendered(request: Request, template: str) -> Response:
        requester = await access.admin("ListLocks")(request)
        may_release = access.may(request, requester, "admin:ReleaseLock")
        locks = services.view.locks()
        return pages.render(request, template, requester, locks=locks, may_release=may_release)

    @router.page("/locks")
    async def locks(request: Request) -> Response:
        return await rendered(request, "locks.html")

    @router.page("/locks/part")
    async def part(request: Request) -> Response:
        return await rendered(request, "_locks.html")
