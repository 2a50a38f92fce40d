"""Answers CORS preflight (OPTIONS) requests, which carry no credentials, and adds CORS headers to other responses."""

from __future__ import annotations

from iam.sigv4 import RequestParts
from node.api.http.asgi import Headers
from node.api.s3 import cors
from node.api.s3.messages.codec import encode_header
from node.api.s3.types import Reply, Request
from node.base.errors import CodedError, NoSuchBucket

_NEEDS_MINIO_MODE = (
    "Without CORS rules, origins are allowed only with HOLDFAST_COMPATIBILITY=minio."
)


async def build_cors_headers(request: Request) -> Headers:
    """Returns the CORS headers for the response to a request with an Origin header."""
    services, origin = request.services, request.headers["origin"]
    if not cors.presigned_url_allows_origin(request.query, origin) and await _uses_default_cors(
        request
    ):
        return cors.default_headers(services.cors_origins, origin)
    return await services.authorizer.cors_headers(request) if request.bucket else []


async def _uses_default_cors(request: Request) -> bool:
    """Returns whether HOLDFAST_CORS_ORIGINS decides, which it does in MinIO mode unless the bucket has rules."""
    if not request.services.minio_compatible or not request.bucket:
        return request.services.minio_compatible
    try:
        return not (await request.services.authorizer.load_access_rules(request)).cors_rules
    except NoSuchBucket:  # the script may be about to create it
        return True


def _answer_without_rules(
    request: Request, origin: str, method: str, requested: list[str]
) -> Reply:
    headers = cors.default_headers(request.services.cors_origins, origin)
    if not headers:
        raise CodedError(
            "AccessForbidden", "CORSResponse: The origin is not in HOLDFAST_CORS_ORIGINS."
        )
    headers.append(encode_header(b"Access-Control-Allow-Methods", method))
    if requested:
        headers.append(encode_header(b"Access-Control-Allow-Headers", ",".join(requested)))
    headers.append((b"Vary", b"Access-Control-Request-Headers, Access-Control-Request-Method"))
    return Reply(status=204, headers=headers)


async def handle_preflight(request: Request) -> Reply:
    headers = request.headers
    origin, method = headers.get("origin"), headers.get("access-control-request-method")
    if not origin:
        raise CodedError("BadRequest", "Insufficient information. Origin request header needed.")
    if not method:
        raise CodedError("BadRequest", "Invalid Access-Control-Request-Method: null")
    requested = cors.parse_requested_headers(headers)
    if cors.presigned_url_allows_origin(request.query, origin):
        await _verify_presigned_url(request, method)
        return Reply(headers=cors.PRESIGNED_RULE.response_headers(origin, requested))
    if await _uses_default_cors(request):
        return _answer_without_rules(request, origin, method, requested)
    if not request.bucket:
        raise CodedError("AccessForbidden", f"CORSResponse: {_NEEDS_MINIO_MODE}")
    rules = await request.services.authorizer.load_access_rules(request)
    if not rules.cors_rules:
        raise CodedError(
            "AccessForbidden",
            f"CORSResponse: CORS is not enabled for this bucket. {_NEEDS_MINIO_MODE}",
        )
    rule = cors.find_matching_rule(rules.cors_rules, origin, method, requested)
    if rule is None:
        raise CodedError(
            "AccessForbidden",
            "CORSResponse: This CORS request is not allowed. This is usually because the evalution of "
            "Origin, request method / Access-Control-Request-Method or Access-Control-Request-Headers "
            "are not whitelisted by the resource's CORS spec.",
        )
    return Reply(headers=rule.response_headers(origin, requested))


async def _verify_presigned_url(request: Request, method: str) -> None:
    """Verifies the presigned URL for the request that will follow the preflight. Raises AuthError."""
    bucket = request.bucket if request.virtual_host else ""
    parts = RequestParts(method, request.raw_path, request.raw_query, request.header_list, bucket)
    await request.services.identity.authenticate(parts, deadline=request.deadline)
