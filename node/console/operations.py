"""Any operation on a bucket or an object, by its name.

Forms and documents of the pages are S3's own documents: what S3 checks is checked, what it refuses is refused.
"""

from __future__ import annotations

from email.errors import CharsetError, HeaderParseError
from email.header import decode_header, make_header

from fastapi import APIRouter, Request
from fastapi.responses import JSONResponse, Response

from node.admin_api.access import Access
from node.admin_api.services import Services, deadline_of

_HEADERS = frozenset({"content-disposition", "content-language", "cache-control", "expires"})
# Settings that S3 returns beside a document, and resets if the next PUT does not repeat them.
_RETURNED = ("x-amz-transition-default-minimum-object-size",)
_SIGNING = frozenset({"x-amz-date", "x-amz-content-sha256", "x-amz-security-token"})


def add_operations(router: APIRouter, services: Services, access: Access) -> None:
    @router.post("/buckets/{bucket}/operations/{operation}", response_class=Response)
    async def perform(request: Request, bucket: str, operation: str, key: str = "") -> Response:
        """An operation of S3 by its name, as PutBucketCors, with its query, its headers and its document.

        Those that answer by headers alone, as HeadObject, answer with these as JSON.
        """
        visitor = await access.visitor(request)
        reply = await services.data.perform(
            request.scope,
            visitor.caller,
            operation,
            bucket,
            key,
            query={name: value for name, value in request.query_params.items() if name != "key"},
            headers={name: value for name, value in request.headers.items() if _belongs(name)},
            document=await request.body(),
            deadline=deadline_of(request),
        )
        headers = {name.decode().lower(): _readable(value) for name, value in reply.headers}
        if operation.startswith("Head"):
            return JSONResponse(headers)
        return Response(
            reply.body,
            headers={name: headers[name] for name in _RETURNED if name in headers},
            media_type=headers.get("content-type", "application/xml"),
        )


def _belongs(header: str) -> bool:
    """Whether a header of the page's request is for the operation."""
    return header in _HEADERS or (header.startswith("x-amz-") and header not in _SIGNING)


def _readable(value: bytes) -> str:
    """What beyond ASCII is encoded in metadata, as RFC 2047 has it, is text again."""
    text = value.decode("latin-1")
    try:
        return str(make_header(decode_header(text))) if "=?" in text else text
    except (HeaderParseError, CharsetError, LookupError, UnicodeError):  # it only looks encoded
        return text
