"""Signed URLs to S3: for uploads straight from the browser, and to share an object for a while.

They are signed with the credentials of the session, and S3 judges whoever uses them as its holder. With the key, or
with the temporary credentials that the session has, they end, too.
"""

from __future__ import annotations

from typing import Literal
from urllib.parse import quote, urlsplit

from fastapi import APIRouter, Request
from pydantic import BaseModel, ConfigDict, Field

from iam.sigv4 import presign
from node.admin_api.access import Access
from node.admin_api.services import Services, deadline_of
from node.console.transfer import disposition
from node.errors import CodedError

LINK_S = 7 * 86_400  # the longest life of a signed URL

# As node.s3.cors has it: the page that made the URL may use it, whatever the bucket's rules say.
_ORIGIN = "X-Holdfast-Origin"


class NewLink(BaseModel):
    """`upload_id` and `part`: to send one part. `save`: the browser keeps what it gets as a file; `show_pdf`: it
    takes that for nothing but a PDF."""

    model_config = ConfigDict(extra="forbid")

    key: str = Field(min_length=1)
    version: str = ""
    method: Literal["GET", "PUT"] = "GET"
    upload_id: str = ""
    part: int = 0
    save: bool = False
    show_pdf: bool = False
    expires_s: int = Field(default=3600, ge=1, le=LINK_S)


class Link(BaseModel):
    url: str
    expires_s: float  # since 1970


def add_links(router: APIRouter, services: Services, access: Access) -> None:
    @router.post("/buckets/{bucket}/links")
    async def link(request: Request, bucket: str, wanted: NewLink) -> Link:
        """Only who may read an object gets a URL to read it by."""
        visitor = await access.visitor(request)
        s3 = urlsplit(access.s3_url(request))
        if not visitor.secret or not s3.netloc:
            raise CodedError("InvalidRequest", "this takes a session, and a Host header")
        query = [("versionId", wanted.version)] if wanted.version else []
        if wanted.method == "GET":
            await services.data.perform(
                request.scope,
                visitor.caller,
                "HeadObject",
                bucket,
                wanted.key,
                query=dict(query),
                deadline=deadline_of(request),
            )
        if wanted.upload_id:
            query += [("uploadId", wanted.upload_id), ("partNumber", str(wanted.part))]
        if wanted.save:
            name = wanted.key.rstrip("/").rpartition("/")[2] or "object"
            query.append(("response-content-disposition", disposition(name)))
        if wanted.show_pdf:
            query.append(("response-content-type", "application/pdf"))
        if origin := request.headers.get("origin"):
            query.append((_ORIGIN, origin))
        now_s = services.clock.now()
        path = presign(
            wanted.method,
            s3.netloc,
            f"/{bucket}/{quote(wanted.key, safe='/~')}",
            query,
            visitor.caller.access_key,
            visitor.secret,
            services.settings.region,
            now_s,
            wanted.expires_s,
            session_token=visitor.session_token,
        )
        return Link(url=f"{s3.scheme}://{s3.netloc}{path}", expires_s=now_s + wanted.expires_s)
