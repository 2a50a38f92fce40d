"""Console pages for the bucket list, the object browser, and each bucket's summary and settings."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from fastapi import Request
from fastapi.responses import RedirectResponse, Response

from iam import bucket_keys
from iam.errors import AuthError
from node.api.admin import models
from node.api.admin.access_control import Requester
from node.api.admin.routes.access_keys import may_create_bucket_key
from node.api.admin.routes.buckets import list_visible_buckets
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.console.object_routes import list_objects_page
from node.api.console.offered_actions import find_offered, is_standby
from node.api.console.pages.rendering import MenuEntry, PageRenderer, PageRouter
from node.base import limits
from node.base.errors import HoldfastError
from node.base.model.buckets import MIGRATION
from node.base.model.copy_coverage import find_copy_gap
from node.base.model.replication import REPLICATION

NAVIGATION = (MenuEntry(group="Storage", title="Buckets", path="/buckets", icon="bucket"),)
_STATUS_TIMEOUT_S = 2.0  # the rest of the summary must still appear
# The operations behind the buttons of the object browser, and those of the summary and the settings.
_OF_TASKS = (
    *("GetBucketPolicy", "PutBucketPolicy", "PutBucketVersioning"),
    *("GetBucketLifecycleConfiguration", "PutBucketLifecycleConfiguration"),
)
_OF_OBJECTS = (
    "GetObject",
    "PutObject",
    "DeleteObject",
    "DeleteObjectVersion",
    "ListObjectVersions",
)
_OF_SETTINGS = (
    *(
        "DeleteBucket",
        "DeleteObject",
        "DeleteObjectVersion",
        "DeleteBucketPolicy",
        "DeleteBucketWebsite",
    ),
    *("PutObjectLockConfiguration", "PutBucketEncryption", "PutBucketTagging", "PutBucketCors"),
    *("PutBucketNotificationConfiguration", "PutBucketReplication", "PutBucketWebsite"),
    *("PutBucketLogging", "PutPublicAccessBlock"),
)


async def _fetch_replication_status(
    services: RouteServices, bucket: str, deadline: float
) -> models.ReplicationStatus:
    deadline = min(deadline, services.clock.monotonic() + _STATUS_TIMEOUT_S)
    try:
        return await services.admin.replication.replication_status(bucket, deadline=deadline)
    except HoldfastError as error:
        return models.ReplicationStatus(bucket=bucket, problem=f"the status is unknown ({error})")


async def _may_create_key(
    request: Request, services: RouteServices, requester: Requester, bucket: str
) -> bool:
    if requester.caller.is_root or is_standby(services):
        return not is_standby(services)
    soon = services.clock.monotonic() + limits.CONSOLE_IDENTITY_TIMEOUT_S
    try:
        allowed = await services.authorizer.authorize(
            request.scope,
            requester.caller,
            "iam:CreateUser",
            {"UserName": bucket_keys.build_user_name(bucket, bytes(4)), "Path": bucket_keys.PATH},
            deadline=min(soon, get_request_deadline(request)),
        )
    except AuthError, HoldfastError:  # without the identities, no key can be created either
        return False
    return may_create_bucket_key(allowed, bucket)


def add_pages(router: PageRouter, pages: PageRenderer) -> None:
    access, services = pages.access, pages.services

    async def describe_actions(
        request: Request, requester: Requester, bucket: str, more: tuple[str, ...], prefix: str = ""
    ) -> dict[str, Any]:
        """Returns the template values that say which actions a bucket's page offers."""
        operations = (*_OF_TASKS, *more)
        offered = await find_offered(
            request, services, requester, operations, bucket, prefix, below=True
        )
        may_limit = access.is_allowed(request, requester, "admin:SetBucketQuota")
        return {
            "bucket": bucket,
            "offered": sorted(offered),
            "may_limit": may_limit and not is_standby(services),
            "may_create_key": await _may_create_key(request, services, requester, bucket),
        }

    @router.page_route("/buckets")
    async def buckets(request: Request, name: str = "", after: str = "") -> Response:
        """Lists buckets, or redirects to `name`. A user limited to a prefix may not find their bucket in the list."""
        requester = await access.authenticate(request)
        if name:
            return RedirectResponse(f"/buckets/{quote(name, safe='')}", status_code=303)
        found = await list_visible_buckets(request, services, requester, after)
        may_limit = access.is_allowed(request, requester, "admin:SetBucketQuota")
        existing = {each.name for each in found.buckets}
        creating = await find_offered(
            request, services, requester, ["CreateBucket"], "", except_buckets=existing
        )
        return pages.render(
            request,
            "buckets.html",
            requester,
            buckets=found.buckets,
            next_after=found.next_after,
            may_limit=may_limit,
            may_create=bool(creating),
        )

    @router.page_route("/buckets/{bucket}")
    async def objects(request: Request, bucket: str, prefix: str = "") -> Response:
        requester = await access.authenticate(request)
        try:
            first = await list_objects_page(request, services, requester, bucket, prefix, "", "/")
        except AuthError as error:
            if error.code != "AccessDenied":
                raise
            # A policy may allow some prefixes only, so the page asks for a folder.
            first = None
        values = await describe_actions(request, requester, bucket, _OF_OBJECTS, prefix)
        writes = ["PutObject"]
        values["may_copy"] = bool(
            await find_offered(request, services, requester, writes, "")
            or await find_offered(request, services, requester, writes, bucket, below=True)
        )
        listing = "null" if first is None else first.model_dump_json()
        page = pages.render(request, "objects.html", requester, first=listing, **values)
        page.status_code = 403 if first is None else 200
        return page

    @router.page_route("/buckets/{bucket}/summary")
    async def summary(request: Request, bucket: str) -> Response:
        """Renders the summary. Its script reads each setting with a separately authorized S3 operation."""
        requester = await access.authenticate(request)
        deadline = get_request_deadline(request)
        status, copy_gap, replication, is_migrating = 200, None, None, False
        try:
            info = await services.data.head_bucket(
                request.scope, requester.caller, bucket, deadline=deadline
            )
        except AuthError as error:
            if error.code != "AccessDenied":
                raise
            status = 403  # a user who may not list the whole bucket may still read some settings
        else:
            copy_gap = find_copy_gap(info.settings, services.describe_other_stores())
            is_migrating = MIGRATION in info.settings
            may_read = access.is_allowed(request, requester, "admin:GetReplication")
            if REPLICATION in info.settings and may_read:
                replication = await _fetch_replication_status(services, bucket, deadline)
        s3 = services.data.services
        page = pages.render(
            request,
            "summary.html",
            requester,
            **await describe_actions(request, requester, bucket, _OF_SETTINGS),
            copy_gap=copy_gap,
            is_migrating=is_migrating,
            replication=replication,
            website_domain=services.settings.website_domain or "",
            cors_origins=s3.cors_origins if s3.minio_compatible else (),
        )
        page.status_code = status
        return page

    @router.page_route("/buckets/{bucket}/settings")
    async def settings(request: Request, bucket: str) -> Response:
        """Renders the settings page. Its script reads each setting with a separately authorized S3 operation."""
        requester = await access.authenticate(request)
        deadline = get_request_deadline(request)
        await services.data.run_operation(
            request.scope, requester.caller, "HeadBucket", bucket, deadline=deadline
        )
        values = await describe_actions(request, requester, bucket, _OF_SETTINGS)
        return pages.render(request, "settings.html", requester, **values)
