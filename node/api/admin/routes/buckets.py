"""Admin API routes that list buckets with their usage, set quotas and import bucket settings."""

from __future__ import annotations

from collections.abc import Sequence

from fastapi import APIRouter, Request

from iam.model import owner_display_name
from node.api.admin import models
from node.api.admin.access_control import AccessControl, Requester
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.s3.bucket_imports import import_bucket_settings
from node.base import limits
from node.base.errors import HoldfastError
from node.base.model.archives import require_small_archive
from node.base.model.bucket_import import ImportOptions
from node.base.model.buckets import MIGRATION, BucketInfo, BucketUsage, Quota
from node.base.model.copy_coverage import OtherStores, find_copy_gap
from node.base.model.names import check_bucket_name
from node.services.buckets.quota import get_quota, set_quota


async def describe_buckets_with_usage(
    services: RouteServices, found: Sequence[BucketInfo], deadline: float
) -> tuple[models.Bucket, ...]:
    """Returns the buckets with their usage. Buckets are still returned if the usage is unavailable."""
    usage: dict[str, BucketUsage] = {}
    if found:
        try:
            usage = await services.store.get_usage([each.name for each in found], deadline=deadline)
        except HoldfastError as error:
            services.log.info("bucket usage unavailable", error=str(error))
    others = services.describe_other_stores()
    return tuple(
        [await describe_bucket(services, b, usage.get(b.name), others, deadline) for b in found]
    )


async def list_visible_buckets(
    request: Request, services: RouteServices, requester: Requester, after: str
) -> models.BucketList:
    """Returns a page of the buckets visible to the requester, with details for those that they may list."""
    deadline = get_request_deadline(request)
    page = await services.data.list_buckets(
        request.scope, requester.caller, after, deadline=deadline
    )
    buckets = page.buckets
    detailed = await describe_buckets_with_usage(
        services, [info for info, may_read in buckets if may_read], deadline
    )
    known = {bucket.name: bucket for bucket in detailed}
    names = (models.Bucket(name=b.name, created_s=b.created_s, owner="") for b, _ in buckets)
    return models.BucketList(
        buckets=tuple(known.get(each.name, each) for each in names), next_after=page.next_after
    )


async def describe_bucket(
    services: RouteServices,
    info: BucketInfo,
    usage: BucketUsage | None,
    others: OtherStores,
    deadline: float,
) -> models.Bucket:
    quota = get_quota(info.settings)
    try:
        public = await services.data.is_bucket_public(info, deadline=deadline)
    except HoldfastError:  # one unreadable policy must not hide the list of buckets
        public = None
    return models.Bucket(
        name=info.name,
        created_s=info.created_s,
        owner=owner_display_name(info.owner),
        objects=None if usage is None else usage.objects,
        size_bytes=None if usage is None else usage.size_bytes,
        older_versions=None if usage is None else usage.older_versions,
        older_bytes=None if usage is None else usage.older_bytes,
        quota_bytes=quota.size_bytes,
        quota_objects=quota.objects,
        public=public,
        copy_gap=find_copy_gap(info.settings, others) or "",
        migrating=MIGRATION in info.settings,
    )


def add_bucket_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:

    @router.get("/buckets", dependencies=access.require_action("ListBuckets"))
    async def list_buckets(request: Request, after: str = "") -> models.BucketList:
        """Lists the buckets of all owners by name. To get the next page, pass the last name as `after`."""
        deadline = get_request_deadline(request)
        page = await services.store.list_bucket_page(after, limits.ADMIN_PAGE, deadline=deadline)
        buckets = await describe_buckets_with_usage(services, page.buckets, deadline)
        return models.BucketList(buckets=buckets, next_after=page.next_after)

    @router.get("/uploads", dependencies=access.require_action("ListUploads"))
    async def list_uploads(request: Request, after: str = "") -> models.IncompleteUploads:
        """Lists the incomplete multipart uploads of all buckets. S3's AbortMultipartUpload removes one."""
        return await services.view.list_uploads(after, deadline=get_request_deadline(request))

    @router.put("/buckets/{bucket}/quota", dependencies=access.require_action("SetBucketQuota"))
    async def put_quota(request: Request, bucket: str, wanted: models.BucketQuota) -> models.Bucket:
        """Sets a bucket's quota. Existing objects are kept even if they exceed it."""
        check_bucket_name(bucket)
        quota = Quota(size_bytes=wanted.size_bytes, objects=wanted.objects)
        deadline = get_request_deadline(request)
        changed = await services.store.configure_bucket(
            bucket, lambda settings: set_quota(settings, quota), deadline=deadline
        )
        return (await describe_buckets_with_usage(services, [changed], deadline))[0]

    @router.post("/buckets/import", dependencies=access.require_action("ListBuckets"))
    async def import_buckets(
        request: Request, dry_run: bool = False, partial: bool = False, all_locked: bool = False
    ) -> models.ImportResult:
        """Creates or updates buckets with the settings in a MinIO export archive (the body).

        `partial` skips unsupported settings. `all_locked` trusts an archive that marks every bucket as versioned
        and locked.
        """
        requester = await access.authenticate(request)
        archive, deadline = await request.body(), get_request_deadline(request)
        directory = await services.identity.get_directory(deadline=deadline)

        async def create_key(name: str) -> None:
            await services.identity.directory_writer.create_master_key(name, deadline=deadline)

        may_create_key = access.is_allowed(request, requester, "kms:CreateKey")
        options = ImportOptions(
            quotas=access.is_allowed(request, requester, "admin:SetBucketQuota"),
            master_keys=frozenset(key.name for key in directory.master_keys),
            create_key=create_key if may_create_key else None,
            all_locked=all_locked,
            partial=partial,
        )
        if not options.quotas:
            require_small_archive(archive, "admin:SetBucketQuota")
        buckets = await import_bucket_settings(
            services.data.services,
            request.scope,
            requester.caller,
            archive,
            options,
            dry_run=dry_run,
            deadline=deadline,
        )
        return models.ImportResult(done=buckets.done, lost=buckets.lost)
