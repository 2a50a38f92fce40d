"""Admin API routes that add and remove a bucket's replication, and list which buckets have a copy elsewhere.

The changes require no admin action. They run as the caller's own S3 operations, which are authorized as usual.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

from fastapi import APIRouter, Request

from node.api.admin import models, replication_rules
from node.api.admin.access_control import AccessControl
from node.api.admin.gated_changes import admit_change
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.s3.authorization.replication_role import get_role_id
from node.api.s3.handlers.replication import authorize_pass_role
from node.base import limits
from node.base.errors import CodedError
from node.base.model.buckets import MIGRATION, BucketInfo
from node.base.model.copy_coverage import covers_bucket, find_copy_gap, get_enabled_rules
from node.base.model.names import check_bucket_name
from node.base.model.replication import REPLICATION, parse_stored_destinations
from node.base.model.versions import ENABLED, VERSIONING
from node.base.xml_writer import elements
from node.runtime.observe import audit
from node.services.identity.callers import Caller

_VERSIONING_ENABLED = elements(VersioningConfiguration=elements(Status=ENABLED)).encode()


@dataclass(frozen=True)
class _CallersBucket:
    """Runs S3 operations on a bucket as the caller of an admin request."""

    services: RouteServices
    request: Request
    caller: Caller
    name: str

    @property
    def deadline(self) -> float:
        return get_request_deadline(self.request)

    async def read(self) -> BucketInfo:
        return await self.services.store.head_bucket(self.name, deadline=self.deadline)

    async def run(self, operation: str, document: bytes = b"") -> None:
        scope, data = self.request.scope, self.services.data
        await data.run_operation(
            scope, self.caller, operation, self.name, document=document, deadline=self.deadline
        )

    async def authorize(self, operation: str) -> None:
        await self.services.data.authorize(
            self.request.scope, self.caller, operation, self.name, deadline=self.deadline
        )

    async def authorize_new_rules(self) -> BucketInfo:
        """Raises what PutBucketReplication would, if it kept the bucket's role."""
        s3_request = await self.services.data.authorize(
            self.request.scope,
            self.caller,
            "PutBucketReplication",
            self.name,
            deadline=self.deadline,
        )
        info = await self.read()
        role = replication_rules.get_role(info.settings)
        if await authorize_pass_role(s3_request, role) != get_role_id(info.settings):
            # Storing the configuration again would rebind the name, and could lift the role's limits.
            raise CodedError(
                "InvalidRequest",
                f"The role {role[:2048]} was created or deleted after the replication rules of {self.name} were "
                f"stored. Store them again, or run `holdfast replication remove {self.name}` first.",
            )
        return info


def add_replication_setup_routes(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    # A configuration is replaced as a whole, so concurrent edits through this node would lose a rule.
    editing = asyncio.Lock()

    async def open_bucket(request: Request, bucket: str) -> _CallersBucket:
        caller = (await access.authenticate(request)).caller
        audit.record_action("s3:PutReplicationConfiguration")
        return _CallersBucket(services, request, caller, bucket)

    @router.get("/replication", dependencies=access.require_action("GetReplication"))
    async def list_bucket_copies(request: Request, after: str = "") -> models.BucketCopiesList:
        """Lists the buckets of all owners with their destinations, and whether those are a whole copy elsewhere."""
        deadline = get_request_deadline(request)
        page = await services.store.list_bucket_page(after, limits.ADMIN_PAGE, deadline=deadline)
        others, rows = services.describe_other_stores(), []
        for info in page.buckets:
            if REPLICATION in info.settings:
                await asyncio.sleep(0)  # a page may have a thousand configurations to parse
            names = sorted({rule.destination for rule in get_enabled_rules(info.settings)})
            gap = find_copy_gap(info.settings, others) or ""
            rows.append(models.BucketCopies(name=info.name, destinations=tuple(names), gap=gap))
        return models.BucketCopiesList(buckets=tuple(rows), next_after=page.next_after)

    @router.post("/replication/{bucket}/add")
    async def add_replication(
        request: Request, bucket: str, wanted: models.AddReplicationRequest
    ) -> models.ReplicationSetup:
        """Prepares both buckets, stores a rule for all objects, and starts a resync. It can be repeated.

        Requires the permissions of PutBucketReplication, and of PutBucketVersioning unless versioning is enabled.
        """
        source = await open_bucket(request, bucket)
        info = await source.authorize_new_rules()
        if info.settings.get(VERSIONING) != ENABLED:
            await source.authorize("PutBucketVersioning")
        await admit_change(request, services)  # before it changes the remote bucket
        check_bucket_name(remote_bucket := wanted.remote_bucket or bucket)
        destination = f"{wanted.target.partition('/')[0]}/{remote_bucket}"
        setup = await services.admin.replication_targets.prepare_destination(
            info, destination, merge=wanted.merge, dry_run=wanted.dry_run, deadline=source.deadline
        )
        changes = list(setup.changes)
        if wanted.dry_run:
            changes += _describe_local_changes(info, destination)
        elif not (setup.refusals or setup.missing_actions):
            async with editing:
                changes += await _start_replication(source, destination)
        warnings = (*setup.warnings, *_list_local_warnings(info, destination))
        return setup.model_copy(update={"changes": tuple(changes), "warnings": warnings})

    @router.post("/replication/{bucket}/remove")
    async def remove_replication(
        request: Request, bucket: str, wanted: models.RemoveReplicationRequest
    ) -> models.RemovedReplication:
        """Removes replication rules, and leaves the remote copies and versioning as they are.

        Requires the permissions of DeleteBucketReplication, and of PutBucketReplication if other rules remain.
        """
        source = await open_bucket(request, bucket)
        await source.authorize("DeleteBucketReplication")
        async with editing:
            return models.RemovedReplication(destinations=await _remove_rules(source, wanted))


def _has_whole_rule(info: BucketInfo, destination: str) -> bool:
    return covers_bucket(get_enabled_rules(info.settings), destination, with_kms=True)


def _describe_local_changes(info: BucketInfo, destination: str) -> list[str]:
    changes = []
    if info.settings.get(VERSIONING) != ENABLED:
        changes.append(
            f"enable versioning on {info.name}: overwritten, deleted and expired objects then use space until a "
            "lifecycle rule expires noncurrent versions"
        )
    if not _has_whole_rule(info, destination):
        kept = "; the existing rules and their role stay" * (REPLICATION in info.settings)
        changes.append(f"replicate all objects, including those with SSE-KMS{kept}")
    return [*changes, f"send the existing versions that {destination} lacks"]


def _list_local_warnings(info: BucketInfo, destination: str) -> list[str]:
    warnings = []
    if get_role_id(info.settings):
        warnings.append(
            f"only what the role {replication_rules.get_role(info.settings)} may replicate is copied"
        )
    has_rule = any(rule.destination == destination for rule in get_enabled_rules(info.settings))
    if has_rule and not _has_whole_rule(info, destination):
        warnings.append(f"{destination} also gets the objects that the existing rules leave out")
    if not replication_rules.sends_delete_markers(info.settings, destination):
        warnings.append(f"as in an existing rule, deletions are not sent to {destination}")
    if MIGRATION in info.settings:
        warnings.append(
            f"{info.name} is being filled from {info.settings[MIGRATION]}, so its copy is complete only after "
            "`holdfast migrate finish`"
        )
    return warnings


async def _start_replication(source: _CallersBucket, destination: str) -> list[str]:
    """Returns what was changed. The bucket is read again, because preparing the target may have taken a while."""
    info, changes = await source.authorize_new_rules(), []
    if info.settings.get(VERSIONING) != ENABLED:
        await source.run("PutBucketVersioning", _VERSIONING_ENABLED)
        changes.append(f"enabled versioning on {info.name}")
    if not _has_whole_rule(info, destination):
        document = replication_rules.with_rule_for(info.settings, destination)
        await source.run("PutBucketReplication", document)
        changes.append("stored the rules")
    await source.services.admin.replication.start_comparison(
        info.name, send=True, content=False, deadline=source.deadline
    )
    return [*changes, "started sending the existing versions"]


async def _remove_rules(
    source: _CallersBucket, wanted: models.RemoveReplicationRequest
) -> tuple[str, ...]:
    def is_removed(destination: str) -> bool:
        target, _, bucket = destination.partition("/")
        return wanted.target in ("", target) and wanted.remote_bucket in ("", bucket)

    text = (await source.read()).settings.get(REPLICATION)
    destinations = parse_stored_destinations(text) if text else ()
    removed = tuple(filter(is_removed, destinations))
    if destinations and not removed:
        raise CodedError(
            "InvalidRequest",
            f"{source.name} has no such destination. It replicates to: {', '.join(destinations[:20])}.",
        )
    if removed == destinations:
        await source.run("DeleteBucketReplication")
    else:
        info = await source.authorize_new_rules()
        document = replication_rules.without_rules_for(info.settings, is_removed)
        await source.run("PutBucketReplication", document)
    return removed
