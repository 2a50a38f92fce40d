"""Buckets as the console and the command line show them: what they hold, and what they may hold."""

from __future__ import annotations

from collections.abc import Sequence

from fastapi import APIRouter, Depends, Request

from iam.model import owner_shown
from node import limits
from node.admin_api import models
from node.admin_api.access import Access, Visitor
from node.admin_api.services import Services, deadline_of
from node.buckets.quota import quota_of, set_quota
from node.errors import HoldfastError
from node.model.bucket_import import ImportOptions
from node.model.buckets import BucketInfo, BucketUsage, Quota
from node.model.names import check_bucket_name


async def described(
    services: Services, found: Sequence[BucketInfo], deadline: float
) -> tuple[models.Bucket, ...]:
    """With what they hold, if that is known: the buckets are shown in any case."""
    usage: dict[str, BucketUsage] = {}
    if found:
        try:
            usage = await services.store.usage([each.name for each in found], deadline=deadline)
        except HoldfastError as error:
            services.log.info("nobody knows what buckets hold", error=str(error))
    return tuple(
        [await bucket_of(services, each, usage.get(each.name), deadline) for each in found]
    )


async def seen(request: Request, services: Services, visitor: Visitor) -> models.Buckets:
    """The buckets that the visitor may know of; what each holds, where he may list that."""
    deadline = deadline_of(request)
    found = await services.data.buckets(request.scope, visitor.caller, deadline=deadline)
    looked_into = await described(services, [info for info, looks in found if looks], deadline)
    known = {bucket.name: bucket for bucket in looked_into}
    names = (models.Bucket(name=b.name, created_s=b.created_s, owner="") for b, _ in found)
    return models.Buckets(buckets=tuple(known.get(each.name, each) for each in names))


async def bucket_of(
    services: Services, info: BucketInfo, usage: BucketUsage | None, deadline: float
) -> models.Bucket:
    quota = quota_of(info.settings)
    try:
        public = await services.data.is_public(info, deadline=deadline)
    except HoldfastError:  # one unreadable policy must not hide the list of buckets
        public = None
    return models.Bucket(
        name=info.name,
        created_s=info.created_s,
        owner=owner_shown(info.owner),
        objects=None if usage is None else usage.objects,
        size_bytes=None if usage is None else usage.size_bytes,
        older_versions=None if usage is None else usage.older_versions,
        older_bytes=None if usage is None else usage.older_bytes,
        quota_bytes=quota.size_bytes,
        quota_objects=quota.objects,
        public=public,
    )


def add_bucket_routes(router: APIRouter, services: Services, access: Access) -> None:
    """To the admin API."""
    store = services.store

    @router.get("/buckets", dependencies=[Depends(access.admin("ListBuckets"))])
    async def buckets(request: Request, after: str = "") -> models.Buckets:
        """Buckets of all owners in order of their names; `after` continues behind the last one of a full page."""
        deadline = deadline_of(request)
        found = [each for each in await store.list_buckets(deadline=deadline) if each.name > after]
        page = sorted(found, key=lambda each: each.name)[: limits.ADMIN_PAGE]
        return models.Buckets(buckets=await described(services, page, deadline))

    @router.put("/buckets/{bucket}/quota", dependencies=[Depends(access.admin("SetBucketQuota"))])
    async def limit(request: Request, bucket: str, wanted: models.BucketQuota) -> models.Bucket:
        """What the bucket may hold from now on. What is there stays, also where that is more."""
        check_bucket_name(bucket)
        quota = Quota(size_bytes=wanted.size_bytes, objects=wanted.objects)
        deadline = deadline_of(request)
        changed = await store.configure_bucket(
            bucket, lambda settings: set_quota(settings, quota), deadline=deadline
        )
        return (await described(services, [changed], deadline))[0]

    @router.post("/buckets/import", dependencies=[Depends(access.admin("ListBuckets"))])
    async def take_in(
        request: Request, dry_run: bool = False, partial: bool = False, all_locked: bool = False
    ) -> models.Import:
        """Make buckets with the settings of an archive of MinIO (the body), or give these to those that are here.

        `partial`: also where something has no counterpart here. `all_locked`: trust an archive that marks every bucket
        as versioned and locked.
        """
        visitor = await access.visitor(request)
        archive, deadline = await request.body(), deadline_of(request)
        directory = await services.identity.directory(deadline=deadline)

        async def create_key(name: str) -> None:
            await services.identity.changes.create_master_key(name, deadline=deadline)

        options = ImportOptions(
            quotas=access.may(request, visitor, "admin:SetBucketQuota"),
            master_keys=frozenset(key.name for key in directory.master_keys),
            create_key=create_key if access.may(request, visitor, "kms:CreateKey") else None,
            all_locked=all_locked,
            partial=partial,
        )
        found = await services.data.import_settings(
            request.scope, visitor.caller, archive, options, dry_run=dry_run, deadline=deadline
        )
        return models.Import(done=found.done, lost=found.lost)
