"""Handler for CORS preflight (OPTIONS) requests, which carry no credentials."""

from __future__ import annotations

from iam.sigv4 import RequestParts
from node.errors import CodedError
from node.s3 import cors
from node.s3.types import Reply, Request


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
    rules = await request.services.authorizer.load_access_rules(request)
    if not rules.cors_rules:
        raise CodedError("AccessForbidden", "CORSResponse: CORS is not enabled for this bucket.")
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
