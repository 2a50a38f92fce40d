"""Buckets and objects under /api, as S3 gives them to the visitor.

A key travels as a query parameter: browsers normalise paths, and keys are not paths.
"""

from __future__ import annotations

from typing import Annotated

from fastapi import APIRouter, Form, Query, Request
from fastapi.responses import Response
from pydantic import BaseModel, Json

from iam.errors import AuthError
from iam.model import owner_shown
from node import limits
from node.admin_api import models
from node.admin_api.access import Access, Visitor
from node.admin_api.routes.buckets import bucket_of, seen
from node.admin_api.services import Services, deadline_of
from node.console.archive import Archive, check_readable, names_in_archive
from node.console.transfer import Download, announced_size, transfer_s
from node.errors import CodedError
from node.model.objects import MetadataEdit, ObjectReader

Key = Annotated[str, Query(min_length=1)]


class Chosen(BaseModel):
    """What an archive is to have; its names begin behind `prefix`."""

    prefix: str = ""
    keys: list[str] = []
    folders: list[str] = []


def add_bucket_routes(router: APIRouter, services: Services, access: Access) -> None:
    data = services.data

    @router.get("/buckets")
    async def buckets(request: Request) -> models.Buckets:
        return await seen(request, services, await access.visitor(request))

    @router.post("/buckets", status_code=201)
    async def create(request: Request, new: models.NewBucket) -> models.Bucket:
        visitor = await access.visitor(request)
        made = await data.create_bucket(
            request.scope, visitor.caller, new.name, deadline=deadline_of(request)
        )
        return models.Bucket(
            name=made.name, created_s=made.created_s, owner=owner_shown(made.owner)
        )

    @router.get("/buckets/{bucket}")
    async def one(request: Request, bucket: str) -> models.Bucket:
        """The bucket's quota and whether it is public, without its usage."""
        visitor, deadline = await access.visitor(request), deadline_of(request)
        info = await data.bucket(request.scope, visitor.caller, bucket, deadline=deadline)
        return await bucket_of(services, info, None, deadline)

    @router.post("/buckets/{bucket}/check-master-key", status_code=204)
    async def check_master_key(request: Request, bucket: str, key: Key) -> None:
        """Fails if uploads could not be encrypted under the master key. Stores nothing."""
        visitor = await access.visitor(request)
        await data.check_master_key(
            request.scope, visitor.caller, bucket, key, deadline=deadline_of(request)
        )

    @router.delete("/buckets/{bucket}", status_code=204)
    async def delete(request: Request, bucket: str) -> None:
        """Only an empty one goes."""
        visitor = await access.visitor(request)
        await data.delete_bucket(
            request.scope, visitor.caller, bucket, deadline=deadline_of(request)
        )


async def list_page(
    request: Request,
    services: Services,
    visitor: Visitor,
    bucket: str,
    prefix: str,
    after: str,
    delimiter: str,
) -> models.Objects:
    """One page of a bucket as its visitor may see it."""
    page = await services.data.objects(
        request.scope,
        visitor.caller,
        bucket,
        prefix=prefix,
        delimiter=delimiter,
        after=after,
        limit=limits.CONSOLE_PAGE,
        deadline=deadline_of(request),
    )
    return models.Objects(
        prefixes=page.common_prefixes,
        objects=tuple(
            models.Object(key=o.key, size=o.size, etag=o.etag, modified_s=o.mtime_ns / 1e9)
            for o in page.objects
        ),
        next_after=page.next_after,
    )


def add_object_routes(router: APIRouter, services: Services, access: Access) -> None:
    data, clock = services.data, services.clock

    @router.get("/buckets/{bucket}/objects")
    async def objects(
        request: Request,
        bucket: str,
        prefix: str = "",
        after: str = "",
        delimiter: str = "/",
    ) -> models.Objects:
        visitor = await access.visitor(request)
        return await list_page(request, services, visitor, bucket, prefix, after, delimiter)

    @router.get("/buckets/{bucket}/object", response_class=Response)
    async def download(
        request: Request, bucket: str, key: Key, version: str = "", show: bool = False
    ) -> Response:
        """The object as a file, or to `show` in a page. A download that breaks breaks the connection, too."""
        visitor = await access.visitor(request)
        reading = await data.get(
            request.scope,
            visitor.caller,
            bucket,
            key,
            version=version,
            byte_range=request.headers.get("range", ""),
            deadline=clock.monotonic() + limits.OPEN_TIMEOUT_S,
        )
        return Download(reading, key.rstrip("/").rpartition("/")[2] or "object", shown=show)

    @router.put("/buckets/{bucket}/object", status_code=201)
    async def upload(
        request: Request, bucket: str, key: Key, upload_id: str = "", part: int = 0
    ) -> models.Stored:
        """The request's body as it is, of any size: an object, or a part of an upload."""
        visitor = await access.visitor(request)
        size = announced_size(request)
        etag = await data.put(
            request.scope,
            visitor.caller,
            bucket,
            key,
            request.receive,
            upload_id=upload_id,
            part=part,
            deadline=clock.monotonic() + transfer_s(size),
        )
        return models.Stored(key=key, size=size, etag=etag)

    @router.delete("/buckets/{bucket}/object", status_code=204)
    async def delete(request: Request, bucket: str, key: Key, version: str = "") -> None:
        visitor = await access.visitor(request)
        await data.delete(
            request.scope,
            visitor.caller,
            bucket,
            key,
            version=version,
            deadline=deadline_of(request),
        )

    @router.post("/buckets/{bucket}/rewrite", status_code=204)
    async def rewrite(request: Request, bucket: str, key: Key, wanted: models.Rewrite) -> None:
        """Restores a version or edits metadata, and keeps all other properties of the object."""
        visitor = await access.visitor(request)
        edit = MetadataEdit(
            content_type=wanted.content_type,
            metadata=wanted.metadata,
            removed=wanted.removed_metadata,
        )
        await data.rewrite(
            request.scope,
            visitor.caller,
            bucket,
            key,
            edit,
            version=wanted.version,
            accept_standard_class=wanted.accept_standard_class,
            deadline=clock.monotonic() + limits.OPEN_TIMEOUT_S,
        )

    @router.post("/buckets/{bucket}/zip", response_class=Response)
    async def archive(
        request: Request,
        bucket: str,
        chosen: Annotated[Json[Chosen], Form()],
        csrf: Annotated[str, Form()] = "",
        check: Annotated[bool, Form()] = False,
    ) -> Response:
        """Objects and whole folders as one file. A form sends this, so that the browser keeps what comes; in JSON,
        since forms change the line ends of a key. `check`: only whether it will come."""
        visitor = await access.visitor(request, csrf=csrf)
        keys = list(chosen.keys)
        for folder in chosen.folders:
            after: str | None = ""
            while after is not None and len(keys) <= limits.ZIP_FILES:
                try:
                    page = await list_page(request, services, visitor, bucket, folder, after, "")
                except AuthError as error:
                    problem = f"The folder {folder} cannot be listed: {error.message}"
                    raise AuthError(error.code, problem) from error
                keys += [each.key for each in page.objects if not each.key.endswith("/")]
                after = page.next_after
        if not 0 < len(keys) <= limits.ZIP_FILES:
            raise CodedError(
                "InvalidRequest", f"an archive has 1 to {limits.ZIP_FILES:,} objects: choose others"
            )

        async def open_object(key: str) -> ObjectReader:
            deadline = clock.monotonic() + limits.OPEN_TIMEOUT_S
            return await data.get(request.scope, visitor.caller, bucket, key, deadline=deadline)

        if check:
            await check_readable(keys, open_object)
            return Response(status_code=204)
        name = chosen.prefix.rstrip("/").rpartition("/")[2] or bucket
        return Archive(f"{name}.zip", names_in_archive(keys, chosen.prefix), open_object)
