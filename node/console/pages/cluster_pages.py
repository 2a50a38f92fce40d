"""The pages of the cluster: its condition, what is wrong, its load, its records, locks, migration and replication."""

from __future__ import annotations

import asyncio
from typing import Any

from fastapi import Request
from fastapi.responses import Response

from node.admin_api import models, runbooks
from node.admin_api.routes.router import active_alerts, cluster_facts
from node.admin_api.services import Services, deadline_of
from node.console import verdict
from node.console.pages.frame import Link, PageRouter, Pages, clock_time
from node.errors import CodedError, HoldfastError
from node.model.replication import REPLICATION

NAVIGATION = (
    Link(group="Cluster", title="Condition", path="/cluster", icon="cluster", action="admin:GetCluster"),
    Link(group="Cluster", title="Alerts", path="/alerts", icon="bell", action="admin:GetCluster"),
    Link(group="Cluster", title="Load", path="/load", icon="chart", action="admin:GetCluster"),
    Link(group="Cluster", title="Logs", path="/logs", icon="log", action="admin:GetLogs"),
    Link(group="Cluster", title="Migration", path="/migrations", icon="move", action="admin:GetMigration"),
    Link(group="Cluster", title="Locks", path="/locks", icon="lock", action="admin:ListLocks"),
)  # fmt: skip
_REPLICATED = 20  # buckets of one page: each is asked for


def add_pages(router: PageRouter, pages: Pages) -> None:
    _add_condition(router, pages)
    _add_alerts(router, pages)
    _add_records(router, pages)
    _add_migrations(router, pages)
    _add_locks(router, pages)


def _add_condition(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    async def rendered(request: Request, template: str) -> Response:
        visitor = await access.admin("GetCluster")(request)
        facts = cluster_facts(services)

        def may(action: str) -> bool:
            return access.may(request, visitor, f"admin:{action}")

        return pages.render(
            request,
            template,
            visitor,
            facts=facts,
            alerts=services.view.alerts(),
            verdict=verdict.judge(facts),
            stale_s=verdict.STALE_S,
            may=may,
            as_of=clock_time(services.clock.now()),
        )

    @router.page("/cluster")
    async def cluster(request: Request) -> Response:
        return await rendered(request, "cluster.html")

    @router.page("/cluster/part")
    async def part(request: Request) -> Response:
        """What the page exchanges every two seconds."""
        return await rendered(request, "_cluster.html")


def _add_alerts(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    async def rendered(request: Request, template: str) -> Response:
        visitor = await access.admin("GetCluster")(request)
        found = active_alerts(services)
        nodes = len(services.view.cluster().nodes)
        return pages.render(
            request, template, visitor, found=found, nodes=nodes, shown=runbooks.shown
        )

    @router.page("/alerts")
    async def alerts(request: Request) -> Response:
        return await rendered(request, "alerts.html")

    @router.page("/alerts/part")
    async def part(request: Request) -> Response:
        return await rendered(request, "_alerts.html")

    @router.page("/manual/{page}")
    async def manual(request: Request, page: str) -> Response:
        """The manual, as it came with the program."""
        visitor = await access.admin("GetCluster")(request)
        text = runbooks.page(page)
        if text is None:
            raise CodedError("NoSuchPage", "The manual has no such page.")
        return pages.render(request, "manual.html", visitor, text=text, title=page.capitalize())


def _add_records(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    def nodes() -> tuple[models.Node, ...]:
        return services.view.cluster().nodes

    @router.page("/load")
    async def load(request: Request, node: str = "", hours: bool = False) -> Response:
        """Charts of the last half hour, or of twelve hours; their figures come from /admin/v1/history."""
        visitor = await access.admin("GetCluster")(request)
        return pages.render(request, "load.html", visitor, nodes=nodes(), chosen=node, hours=hours)

    @router.page("/logs")
    async def logs(request: Request, view: str = "log") -> Response:
        """The last lines and requests of all nodes; a script asks each of them for what is new."""
        requests = view == "requests"
        visitor = await access.admin("GetTrace" if requests else "GetLogs")(request)
        return pages.render(request, "logs.html", visitor, nodes=nodes(), requests=requests)


# ---- migration and replication -------------------------------------------------------------------------
async def _replicated(services: Services, deadline: float) -> tuple[list[Any], int]:
    """What is known of buckets that are replicated, and of how many more nothing is shown."""
    every = await services.store.list_buckets(deadline=deadline)
    names = sorted(info.name for info in every if REPLICATION in info.settings)
    shown = names[:_REPLICATED]
    found = await asyncio.gather(
        *(services.view.replication(name, deadline=deadline) for name in shown),
        return_exceptions=True,
    )
    told = []
    for name, each in zip(shown, found, strict=True):
        if isinstance(each, HoldfastError):
            each = models.Replication(bucket=name, problem=str(each))
        if isinstance(each, BaseException):
            raise each
        told.append(each)
    return told, len(names) - len(shown)


def _add_migrations(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    async def rendered(request: Request, template: str) -> Response:
        visitor = await access.admin("GetMigration")(request)
        deadline = deadline_of(request)
        sees = access.may(request, visitor, "admin:GetReplication")
        replicated, more = await _replicated(services, deadline) if sees else ([], 0)
        return pages.render(
            request,
            template,
            visitor,
            migrations=await services.migrations.migrations(deadline=deadline),
            replicated=replicated,
            more=more,
            may_steer=access.may(request, visitor, "admin:StartMigration"),
            may_finish=access.may(request, visitor, "admin:FinishMigration"),
            may_resync=access.may(request, visitor, "admin:StartResync"),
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
        visitor = await access.admin("ListLocks")(request)
        may_release = access.may(request, visitor, "admin:ReleaseLock")
        locks = services.view.locks()
        return pages.render(request, template, visitor, locks=locks, may_release=may_release)

    @router.page("/locks")
    async def locks(request: Request) -> Response:
        return await rendered(request, "locks.html")

    @router.page("/locks/part")
    async def part(request: Request) -> Response:
        return await rendered(request, "_locks.html")
