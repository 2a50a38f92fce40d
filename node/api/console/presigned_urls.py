"""Creates presigned S3 URLs for direct browser uploads and for sharing objects, and the URLs of public objects.

A presigned URL is signed with the session's credentials. It has their permissions and stops working when they do.
Root's download URLs use a temporary key instead, because a signature lets its holder test guesses of the secret.
"""

from __future__ import annotations

from typing import Literal
from urllib.parse import quote, urlsplit

from fastapi import APIRouter, Request
from pydantic import BaseModel, ConfigDict, Field

from iam.delegation import get_expiry
from iam.sigv4 import presign
from node.api.admin.access_control import AccessControl
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.console.object_routes import Key
from node.api.console.object_transfer import format_content_disposition
from node.base.errors import CodedError
from node.base.model.buckets import BUCKET_ID
from node.base.model.names import check_bucket_name, quote_key_for_link

MAX_EXPIRY_S = 7 * 86_400  # maximum lifetime of a presigned URL

# Lets the page that created the URL use it regardless of the bucket's CORS rules. See node.api.s3.cors.
_ORIGIN = "X-Holdfast-Origin"
# Keeps a key's leading slashes in MinIO mode. See node.api.s3.key_spellings.
_AS_SPELLED = "X-Holdfast-Exact-Key"


class PresignRequest(BaseModel):
    """Requests a presigned URL. `upload_id` and `part` select a part of a multipart upload.

    `save` makes the browser download the object. `show_pdf` forces the PDF content type.
    """

    model_config = ConfigDict(extra="forbid")

    key: str = Field(min_length=1)
    version: str = ""
    method: Literal["GET", "PUT"] = "GET"
    upload_id: str = ""
    part: int = 0
    save: bool = False
    show_pdf: bool = False
    expires_s: int = Field(default=3600, ge=1, le=MAX_EXPIRY_S)


class PresignedUrl(BaseModel):
    url: str
    expires_s: float  # Unix time


class PublicUrl(BaseModel):
    url: str | None  # None unless the object is public


def add_presign_route(router: APIRouter, services: RouteServices, access: AccessControl) -> None:
    @router.get("/buckets/{bucket}/public-url")
    async def get_public_url(request: Request, bucket: str, key: Key) -> PublicUrl:
        """Returns the plain URL of an object, if a request without credentials may read it."""
        requester, deadline = await access.authenticate(request), get_request_deadline(request)
        await services.data.run_operation(
            request.scope, requester.caller, "HeadObject", bucket, key, deadline=deadline
        )
        s3 = urlsplit(access.get_browser_s3_url(request))
        is_public = await services.data.is_object_public(
            request.scope, s3.scheme, bucket, key, deadline=deadline
        )
        if not is_public or not s3.netloc or key in (".", ".."):
            return PublicUrl(url=None)
        # Browsers and proxies resolve dot segments and merge slashes, unless the slashes are encoded.
        is_plain = {"", ".", ".."}.isdisjoint(key.removesuffix("/").split("/"))
        path = quote(key, safe="/" if is_plain else "")
        return PublicUrl(url=f"{s3.scheme}://{s3.netloc}/{bucket}/{path}")

    @router.post("/buckets/{bucket}/links")
    async def create_presigned_url(
        request: Request, bucket: str, wanted: PresignRequest
    ) -> PresignedUrl:
        """Returns a presigned URL. A GET URL requires permission to read the object."""
        requester = await access.authenticate(request)
        s3 = urlsplit(access.get_browser_s3_url(request))
        if not requester.secret or not s3.netloc:
            raise CodedError(
                "InvalidRequest", "A presigned URL requires a console session and a Host header."
            )
        check_bucket_name(bucket)
        info = await services.store.head_bucket(bucket, deadline=get_request_deadline(request))
        query = [("versionId", wanted.version)] if wanted.version else []
        if wanted.method == "GET":
            await services.data.run_operation(
                request.scope,
                requester.caller,
                "HeadObject",
                bucket,
                wanted.key,
                query=dict(query),
                deadline=get_request_deadline(request),
            )
        query.append((BUCKET_ID, info.incarnation))
        if wanted.upload_id:
            query += [("uploadId", wanted.upload_id), ("partNumber", str(wanted.part))]
        if wanted.key.startswith("/"):
            query.append((_AS_SPELLED, "true"))
        if wanted.save:
            name = wanted.key.rstrip("/").rpartition("/")[2] or "object"
            query.append(("response-content-disposition", format_content_disposition(name)))
        if wanted.show_pdf:
            query.append(("response-content-type", "application/pdf"))
        if origin := request.headers.get("origin"):
            query.append((_ORIGIN, origin))
        caller = requester.caller
        access_key, secret, token = caller.access_key, requester.secret, requester.session_token
        if wanted.method == "GET" and caller.is_root and not token:
            # The key outlives the URL, so that a late visitor is told that the URL has expired.
            session, token = await services.identity.token_service.issue_for_caller(
                caller, wanted.expires_s + MAX_EXPIRY_S, deadline=get_request_deadline(request)
            )
            access_key, secret = session.access_key_id, session.secret
        now_s = services.clock.now()
        valid_s = max(1, int(min(wanted.expires_s, get_expiry(caller.principal) - now_s)))
        path = presign(
            wanted.method,
            s3.netloc,
            f"/{bucket}/{quote_key_for_link(wanted.key)}",
            query,
            access_key,
            secret,
            services.settings.region,
            now_s,
            valid_s,
            session_token=token,
        )
        return PresignedUrl(url=f"{s3.scheme}://{s3.netloc}{path}", expires_s=now_s + valid_s)
