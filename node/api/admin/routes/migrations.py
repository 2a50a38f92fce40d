"""Admin API routes for migrating buckets from other S3 endpoints."""

from __future__ import annotations

from fastapi import APIRouter, Request

from node.api.admin import models
from node.api.admin.access_control import AccessControl, Requester
from node.api.admin.models.migrations import MigrationTaskOptions
from node.api.admin.routes.identity_copy import add_identity_copy_routes
from node.api.admin.services import RouteServices, get_request_deadline


def add_migration_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    add_identity_copy_routes(router, services, access)
    may_read = access.require_action("GetMigration")
    may_start = access.require_action("StartMigration")
    may_finish = access.require_action("FinishMigration")

    async def authorize_options(request: Request, wanted: models.NewMigration) -> Requester:
        if wanted.objects_only:  # it writes to any account's bucket, whatever the bucket's policy
            return await access.make_permission_dependency("RestoreBackup")(request)
        return await access.authenticate(request)

    @router.get("/migrations", dependencies=may_read)
    async def list_migrations(request: Request) -> models.Migrations:
        """Lists all migrations with their progress."""
        found = await services.migrations.list_migrations(deadline=get_request_deadline(request))
        return models.Migrations(migrations=found)

    @router.get("/migrations/sources/{target}", dependencies=may_start)
    async def list_source_buckets(target: str) -> models.SourceBuckets:
        """Lists the buckets at a configured remote target."""
        return models.SourceBuckets(buckets=await services.migrations.list_source_buckets(target))

    @router.post("/migrations/sources/{target}/live", dependencies=may_start)
    async def continue_live(request: Request, target: str) -> models.Migrations:
        """Continues a takeover as a live migration from the MinIO that runs on the same drives."""
        deadline = get_request_deadline(request)
        found = await services.migrations.continue_live(target, deadline=deadline)
        return models.Migrations(migrations=found)

    @router.post("/migrations/plan", dependencies=may_start)
    async def plan_migration(request: Request, wanted: models.NewMigration) -> models.MigrationPlan:
        """Returns which settings a migration would copy or lose, without changing anything."""
        requester = await authorize_options(request, wanted)
        return await services.migrations.plan(
            request.scope, requester.caller, wanted, deadline=get_request_deadline(request)
        )

    @router.post("/migrations", status_code=201, dependencies=may_start)
    async def start_migration(request: Request, wanted: models.NewMigration) -> models.Migration:
        """Creates the bucket and starts copying from the source. Clients can use the bucket immediately."""
        requester = await authorize_options(request, wanted)
        return await services.migrations.start(
            request.scope, requester.caller, wanted, deadline=get_request_deadline(request)
        )

    @router.get("/migrations/{bucket}", dependencies=may_read)
    async def get_migration(request: Request, bucket: str) -> models.Migration:
        """Returns a migration's progress and the results of its last tasks."""
        return await services.migrations.get_migration(
            bucket, deadline=get_request_deadline(request)
        )

    @router.get("/migrations/{bucket}/losses", dependencies=may_read)
    async def list_losses(request: Request, bucket: str, after: str = "") -> models.TakeoverLosses:
        """Lists the objects, identities and settings that a takeover does not carry over."""
        requester = await access.authenticate(request)
        return await services.migrations.list_losses(
            request.scope, requester.caller, bucket, after, deadline=get_request_deadline(request)
        )

    @router.post("/migrations/{bucket}/pause", dependencies=may_start)
    async def pause_migration(
        request: Request, bucket: str, wanted: models.PauseRepairRequest
    ) -> models.Migration:
        """Pauses or resumes a migration on all nodes. The setting survives restarts."""
        return await services.migrations.set_paused(
            bucket, wanted.paused, deadline=get_request_deadline(request)
        )

    @router.post("/migrations/{bucket}/tasks/{task}", dependencies=may_start)
    async def start_task(
        request: Request, bucket: str, task: str, wanted: MigrationTaskOptions | None = None
    ) -> models.Migration:
        """Starts a task without waiting for it: copy, switch, verify, content, repair, back or reclaim."""
        if task == "reclaim":  # like finishing, it cannot be undone
            await access.make_permission_dependency("FinishMigration")(request)
        requester = await access.authenticate(request)
        options, deadline = wanted or MigrationTaskOptions(), get_request_deadline(request)
        return await services.migrations.request_task(
            request.scope, requester.caller, bucket, task, options, deadline=deadline
        )

    @router.post("/migrations/{bucket}/finish", dependencies=may_finish)
    async def finish_migration(
        request: Request, bucket: str, wanted: models.FinishMigrationRequest
    ) -> models.Migration:
        """Finishes a migration. The bucket becomes an ordinary one and no longer reads from the source."""
        return await services.migrations.finish(
            bucket, wanted.force, wanted.accept_losses, deadline=get_request_deadline(request)
        )
