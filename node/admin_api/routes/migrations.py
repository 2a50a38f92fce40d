"""Buckets that are migrated from other endpoints, in the admin API."""

from __future__ import annotations

from fastapi import APIRouter, Depends, Request

from node.admin_api import models
from node.admin_api.access import Access
from node.admin_api.models.migrations import MigrationTask
from node.admin_api.services import Services, deadline_of


def add_migration_routes(router: APIRouter, services: Services, access: Access) -> None:
    migrations = services.migrations
    looks, starts = access.admin("GetMigration"), access.admin("StartMigration")

    @router.get("/migrations", dependencies=[Depends(looks)])
    async def every(request: Request) -> models.Migrations:
        """All buckets that are migrated, with their progress."""
        return models.Migrations(
            migrations=await migrations.migrations(deadline=deadline_of(request))
        )

    @router.get("/migrations/sources/{target}", dependencies=[Depends(starts)])
    async def there(target: str) -> models.MigrationSources:
        """The buckets at an endpoint that the nodes know by this name."""
        return models.MigrationSources(buckets=await migrations.buckets_there(target))

    @router.post("/migrations/plan", dependencies=[Depends(starts)])
    async def plan(request: Request, wanted: models.NewMigration) -> models.MigrationPlan:
        """What would come along, and what would not. Changes nothing."""
        visitor = await access.visitor(request)
        return await migrations.plan(
            request.scope, visitor.caller, wanted, deadline=deadline_of(request)
        )

    @router.post("/migrations", status_code=201, dependencies=[Depends(starts)])
    async def begin(request: Request, wanted: models.NewMigration) -> models.Migration:
        """Make the bucket, and begin to copy what is there. Clients may use it from now on."""
        visitor = await access.visitor(request)
        return await migrations.begin(
            request.scope, visitor.caller, wanted, deadline=deadline_of(request)
        )

    @router.get("/migrations/{bucket}", dependencies=[Depends(looks)])
    async def one(request: Request, bucket: str) -> models.Migration:
        """How far it is, and what its last rounds found."""
        return await migrations.migration(bucket, deadline=deadline_of(request))

    @router.post("/migrations/{bucket}/pause", dependencies=[Depends(starts)])
    async def pause(request: Request, bucket: str, wanted: models.Pause) -> models.Migration:
        """Pause it on every node, over restarts, or let it go on."""
        return await migrations.pause(bucket, wanted.paused, deadline=deadline_of(request))

    @router.post("/migrations/{bucket}/tasks/{task}", dependencies=[Depends(starts)])
    async def ask(
        request: Request, bucket: str, task: str, wanted: MigrationTask | None = None
    ) -> models.Migration:
        """Request a pass over the bucket: copy, switch, verify, content, repair or back. Does not wait for it."""
        visitor = await access.visitor(request)
        return await migrations.ask(
            request.scope,
            visitor.caller,
            bucket,
            task,
            wanted or MigrationTask(),
            deadline=deadline_of(request),
        )

    @router.post(
        "/migrations/{bucket}/finish", dependencies=[Depends(access.admin("FinishMigration"))]
    )
    async def finish(
        request: Request, bucket: str, wanted: models.MigrationEnd
    ) -> models.Migration:
        """End it: the bucket is one like any other then, and the source is asked no more."""
        return await migrations.finish(bucket, wanted.force, deadline=deadline_of(request))
