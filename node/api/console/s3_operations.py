"""The /api route that runs any S3 bucket or object operation by name.

The console's forms send S3's own XML documents, so the S3 layer does all validation and authorization.
"""

from __future__ import annotations

from email.errors import CharsetError, HeaderParseError
from email.header import decode_header, make_header

from fastapi import APIRouter, Request
from fastapi.responses import JSONResponse, Response

from node.api.admin.access_control import AccessControl
from node.api.admin.services import RouteServices, get_request_deadline

_HEADERS = frozenset(
    {"content-disposition", "content-language", "cache-control", "expires", "if-none-match"}
)
# Settings that S3 returns as headers, and resets if the next PUT does not repeat them.
_RETURNED = ("x-amz-transition-default-minimum-object-size",)
_SIGNING = frozenset({"x-amz-date", "x-amz-content-sha256", "x-amz-security-token"})


def add_s3_operation_route(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    @router.post("/buckets/{bucket}/operations/{operation}", response_class=Response)
    async def perform(request: Request, bucket: str, operation: str, key: str = "") -> Response:
        """Runs an S3 operation, such as PutBucketCors, with the request's query, headers and body.

        HEAD operations return their response headers as JSON.
        """
        requester = await access.authenticate(request)
        sent = request.headers.items()
        reply = await services.data.run_operation(
            request.scope,
            requester.caller,
            operation,
            bucket,
            key,
            query={name: value for name, value in request.query_params.items() if name != "key"},
            headers={name: value for name, value in sent if _should_forward_header(name)},
            document=await request.body(),
            deadline=get_request_deadline(request),
        )
        headers = {
            name.decode().lower(): _decode_header_value(value) for name, value in reply.headers
        }
        if operation.startswith("Head"):
            return JSONResponse(headers)
        return Response(
            reply.body,
            headers={name: headers[name] for name in _RETURNED if name in headers},
            media_type=headers.get("content-type", "application/xml"),
        )


def _should_forward_header(header: str) -> bool:
    return header in _HEADERS or (header.startswith("x-amz-") and header not in _SIGNING)


def _decode_header_value(value: bytes) -> str:
    """Decodes a header value, including RFC 2047 encoded words in metadata."""
    text = value.decode("latin-1")
    try:
        return str(make_header(decode_header(text))) if "=?" in text else text
    except HeaderParseError, CharsetError, LookupError, UnicodeError:  # not valid RFC 2047
        return text
