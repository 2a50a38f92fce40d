"""The pages of buckets and objects."""

from __future__ import annotations

from urllib.parse import quote

from fastapi import Request
from fastapi.responses import RedirectResponse, Response

from iam.errors import AuthError
from node.admin_api.routes.buckets import seen
from node.admin_api.services import deadline_of
from node.console.objects import list_page
from node.console.pages.frame import Link, PageRouter, Pages

NAVIGATION = (Link(group="Storage", title="Buckets", path="/buckets", icon="bucket"),)


def add_pages(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services

    @router.page("/buckets")
    async def buckets(request: Request, name: str = "") -> Response:
        """`name`: of a bucket to go to; who may see a part of one finds it in no list."""
        visitor = await access.visitor(request)
        if name:
            return RedirectResponse(f"/buckets/{quote(name, safe='')}", status_code=303)
        found = await seen(request, services, visitor)
        may_limit = access.may(request, visitor, "admin:SetBucketQuota")
        return pages.render(
            request, "buckets.html", visitor, buckets=found.buckets, may_limit=may_limit
        )

    @router.page("/buckets/{bucket}")
    async def objects(request: Request, bucket: str, prefix: str = "") -> Response:
        visitor = await access.visitor(request)
        try:
            first = await list_page(request, services, visitor, bucket, prefix, "", "/")
        except AuthError as error:
            if error.code != "AccessDenied":
                raise
            # A policy may allow some prefixes only, so the page asks for a folder.
            denied = pages.render(request, "objects.html", visitor, bucket=bucket, first="null")
            denied.status_code = 403
            return denied
        return pages.render(
            request, "objects.html", visitor, bucket=bucket, first=first.model_dump_json()
        )

    @router.page("/buckets/{bucket}/settings")
    async def settings(request: Request, bucket: str) -> Response:
        """Each setting is read, and judged, by its own operation."""
        visitor = await access.visitor(request)
        await services.data.perform(
            request.scope, visitor.caller, "HeadBucket", bucket, deadline=deadline_of(request)
        )
        may_limit = access.may(request, visitor, "admin:SetBucketQuota")
        return pages.render(request, "settings.html", visitor, bucket=bucket, may_limit=may_limit)
