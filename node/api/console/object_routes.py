"""Defines the console's /api routes for buckets and objects, which run with the user's S3 permissions.

Keys are passed as query parameters, because browsers normalize URL paths.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated

from fastapi import APIRouter, Form, Query, Request
from fastapi.responses import Response
from pydantic import BaseModel, ConfigDict, Field, Json

from iam.errors import AuthError
from iam.model import owner_display_name
from node.api.admin import models
from node.api.admin.access_control import AccessControl, Requester
from node.api.admin.routes.buckets import (
    describe_bucket,
    describe_buckets_with_usage,
    list_visible_buckets,
)
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.console.object_transfer import (
    ObjectDownload,
    RevocableDownload,
    require_content_length,
)
from node.api.console.zip_download import ZipDownload, assign_archive_paths, check_objects_readable
from node.api.s3.handlers.moving import CopyOrder
from node.api.s3.pipeline import transfer_timeout_s
from node.base import limits
from node.base.errors import CodedError
from node.base.model.listings import ListRequest
from node.base.model.objects import MetadataEdit, ObjectReader
from node.services.identity.revocation import Check, while_authorized

Key = Annotated[str, Query(min_length=1)]


class ZipSelection(BaseModel):
    """The objects and folders to download as a zip file. Paths in the archive are relative to `prefix`."""

    prefix: str = ""
    keys: list[str] = []
    folders: list[str] = []


class CopyRequest(BaseModel):
    """The new name of an object. `overwrite` answers the error ObjectExists, and `accept_public` WouldBePublic."""

    model_config = ConfigDict(extra="forbid")

    bucket: str
    key: str = Field(min_length=1)
    move: bool = False
    overwrite: bool = False
    accept_public: bool = False


def add_bucket_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    data = services.data

    @router.get("/buckets")
    async def list_buckets(request: Request, after: str = "") -> models.BucketList:
        return await list_visible_buckets(
            request, services, await access.authenticate(request), after
        )

    @router.post("/buckets", status_code=201)
    async def create_bucket(request: Request, new: models.NewBucket) -> models.Bucket:
        requester = await access.authenticate(request)
        made = await data.create_bucket(
            request.scope, requester.caller, new.name, deadline=get_request_deadline(request)
        )
        return models.Bucket(
            name=made.name, created_s=made.created_s, owner=owner_display_name(made.owner)
        )

    @router.get("/buckets/{bucket}")
    async def get_bucket(request: Request, bucket: str, usage: bool = False) -> models.Bucket:
        """Returns the bucket's quota and whether it is public. With `usage`, also its objects and size."""
        requester, deadline = await access.authenticate(request), get_request_deadline(request)
        info = await data.head_bucket(request.scope, requester.caller, bucket, deadline=deadline)
        if usage:
            return (await describe_buckets_with_usage(services, [info], deadline))[0]
        others = services.describe_other_stores()
        return await describe_bucket(services, info, None, others, deadline)

    @router.post("/buckets/{bucket}/check-master-key", status_code=204)
    async def check_master_key(request: Request, bucket: str, key: Key) -> None:
        """Fails if uploads could not be encrypted under the master key. Stores nothing."""
        requester = await access.authenticate(request)
        await data.check_master_key_usable(
            request.scope, requester.caller, bucket, key, deadline=get_request_deadline(request)
        )

    @router.delete("/buckets/{bucket}", status_code=204)
    async def delete_bucket(request: Request, bucket: str) -> None:
        """Deletes an empty bucket."""
        requester = await access.authenticate(request)
        await data.delete_bucket(
            request.scope, requester.caller, bucket, deadline=get_request_deadline(request)
        )


async def list_objects_page(
    request: Request,
    services: RouteServices,
    requester: Requester,
    bucket: str,
    prefix: str,
    after: str,
    delimiter: str,
) -> models.ObjectListing:
    page = await services.data.list_objects(
        request.scope,
        requester.caller,
        bucket,
        ListRequest(prefix=prefix, delimiter=delimiter, after=after, limit=limits.CONSOLE_PAGE),
        deadline=get_request_deadline(request),
    )
    return models.ObjectListing(
        prefixes=page.common_prefixes,
        objects=tuple(
            models.ListedObject(key=o.key, size=o.size, etag=o.etag, modified_s=o.mtime_ns / 1e9)
            for o in page.objects
        ),
        next_after=page.next_after,
    )


def add_object_routes(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    data, clock = services.data, services.clock

    def logout_check(request: Request, requester: Requester) -> Check:
        return partial(access.check_not_logged_out, request, requester)

    @router.get("/buckets/{bucket}/objects")
    async def list_objects(
        request: Request, bucket: str, prefix: str = "", after: str = "", delimiter: str = "/"
    ) -> models.ObjectListing:
        requester = await access.authenticate(request)
        return await list_objects_page(
            request, services, requester, bucket, prefix, after, delimiter
        )

    @router.get("/buckets/{bucket}/object", response_class=Response)
    async def download(
        request: Request, bucket: str, key: Key, version: str = "", show: bool = False
    ) -> Response:
        """Downloads an object, or returns it inline with `show`. A read error aborts the connection."""
        requester = await access.authenticate(request)
        reading, check = await data.get_object(
            request.scope,
            requester.caller,
            bucket,
            key,
            version=version,
            byte_range=request.headers.get("range", ""),
            deadline=clock.monotonic() + limits.OPEN_TIMEOUT_S,
        )
        response = ObjectDownload(
            reading, key.rstrip("/").rpartition("/")[2] or "object", shown=show
        )
        return RevocableDownload(response, clock, logout_check(request, requester), check)

    @router.put("/buckets/{bucket}/object", status_code=201)
    async def upload(
        request: Request, bucket: str, key: Key, upload_id: str = "", part: int = 0
    ) -> models.UploadResult:
        """Streams the request body into an object or a part of a multipart upload."""
        requester = await access.authenticate(request)
        size = require_content_length(request)
        async with while_authorized(clock, logout_check(request, requester)):
            etag = await data.put_object(
                request.scope,
                requester.caller,
                bucket,
                key,
                request.receive,
                upload_id=upload_id,
                part=part,
                deadline=clock.monotonic() + transfer_timeout_s(size),
            )
        return models.UploadResult(key=key, size=size, etag=etag)

    @router.delete("/buckets/{bucket}/object", status_code=204)
    async def delete_object(request: Request, bucket: str, key: Key, version: str = "") -> None:
        requester = await access.authenticate(request)
        deadline = get_request_deadline(request)
        await data.delete_object(
            request.scope, requester.caller, bucket, key, version=version, deadline=deadline
        )

    @router.post("/buckets/{bucket}/rewrite", status_code=204)
    async def rewrite(
        request: Request, bucket: str, key: Key, wanted: models.RewriteObjectRequest
    ) -> None:
        """Restores a version or edits metadata, and keeps all other properties of the object."""
        requester = await access.authenticate(request)
        edit = MetadataEdit(
            content_type=wanted.content_type,
            metadata=wanted.metadata,
            removed=wanted.removed_metadata,
        )
        await data.copy_onto_itself(
            request.scope,
            requester.caller,
            bucket,
            key,
            edit,
            version=wanted.version,
            accept_standard_class=wanted.accept_standard_class,
            deadline=get_request_deadline(request),
        )

    @router.post("/buckets/{bucket}/copy", status_code=204)
    async def copy_or_move(request: Request, bucket: str, key: Key, wanted: CopyRequest) -> None:
        """Copies or moves an object with its headers, metadata, tags and encryption. Repeating it is safe."""
        requester = await access.authenticate(request)
        order = CopyOrder(**wanted.model_dump())
        await data.copy_or_move(
            request.scope,
            requester.caller,
            bucket,
            key,
            order,
            deadline=get_request_deadline(request),
        )

    @router.post("/buckets/{bucket}/zip", response_class=Response)
    async def download_zip(
        request: Request,
        bucket: str,
        chosen: Annotated[Json[ZipSelection], Form()],
        csrf: Annotated[str, Form()] = "",
        check: Annotated[bool, Form()] = False,
    ) -> Response:
        """Downloads objects and folders as a zip file. With `check`, only verifies that all of them are readable.

        The request is a form, so that the browser saves the response. The selection is JSON, because forms alter
        line breaks in keys.
        """
        requester = await access.authenticate(request, csrf=csrf)
        keys = list(chosen.keys)
        for folder in chosen.folders:
            after: str | None = ""
            while after is not None and len(keys) <= limits.ZIP_FILES:
                try:
                    page = await list_objects_page(
                        request, services, requester, bucket, folder, after, ""
                    )
                except AuthError as error:
                    problem = f"The folder {folder} cannot be listed: {error.message}"
                    raise AuthError(error.code, problem) from error
                keys += [each.key for each in page.objects if not each.key.endswith("/")]
                after = page.next_after
        if not 0 < len(keys) <= limits.ZIP_FILES:
            raise CodedError(
                "InvalidRequest",
                f"A zip file must contain 1 to {limits.ZIP_FILES:,} objects. Change the selection.",
            )

        async def open_object(key: str) -> tuple[ObjectReader, Check]:
            deadline = clock.monotonic() + limits.OPEN_TIMEOUT_S
            return await data.get_object(
                request.scope, requester.caller, bucket, key, deadline=deadline
            )

        if check:
            await check_objects_readable(keys, open_object)
            return Response(status_code=204)
        name = chosen.prefix.rstrip("/").rpartition("/")[2] or bucket
        archive = ZipDownload(f"{name}.zip", assign_archive_paths(keys, chosen.prefix), open_object)
        return RevocableDownload(
            archive, clock, logout_check(request, requester), archive.check_current_object
        )
