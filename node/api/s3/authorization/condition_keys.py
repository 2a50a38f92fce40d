"""Sets the IAM condition keys of an S3 request. The identity service adds those that describe the caller."""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from typing import Any

from iam.minio.requests import COPY_SOURCE, MAIN_ACTION, OPERATION, STATED_KEYS, pair_keys
from iam.sigv4 import AuthKind
from node.api.s3.authorization import effect_keys, inherited_keys
from node.api.s3.messages import codec
from node.api.s3.messages.header_support import are_all_basic
from node.api.s3.response_fields import parse_version_id
from node.api.s3.types import Request

_AUTH_TYPES = {
    AuthKind.HEADER: "REST-HEADER",
    AuthKind.PRESIGNED: "REST-QUERY-STRING",
    AuthKind.POST_POLICY: "POST",
}
_LISTING_PARAMETERS = ("prefix", "delimiter", "max-keys")
_PAYLOAD_HASH = "x-amz-content-sha256"


def set_condition_keys(request: Request) -> None:
    """Sets the keys that describe the request and its effect. The authorizer adds those of each object."""
    operation, headers = request.operation, request.headers
    assert operation is not None
    now_s = request.services.clock.now()
    request.context = _describe_request(request, now_s)
    is_basic = are_all_basic(headers)
    request.effect_keys = {} if is_basic else effect_keys.build_effect_keys(request, now_s)
    inherited_keys.mark_unread(request)
    if operation.conditions is not None:
        request.effect_keys |= operation.conditions(request)
    if not is_basic or request.effect_keys or request.unread_keys:
        request.context[STATED_KEYS] = pair_keys(effect_keys.literal_keys(headers, now_s))


def as_listing_of(request: Request, key: str) -> Request:
    """Returns a copy of the request for deciding whether the caller may learn that a key is missing."""
    listing = copy(request)
    listing.context = {**request.context, "s3:prefix": key}
    if version := get_requested_version(request):  # MinIO's dialect repeats the request's own check
        listing.context[effect_keys.VERSION_ID] = version
    return listing


def get_requested_version(request: Request) -> str:
    """Returns the version in the query, or "" if there is none or the operation ignores it."""
    applies = request.operation is not None and "versionId" in request.operation.optional
    return parse_version_id(request.query.get("versionId")) if applies else ""


def _describe_request(request: Request, now_s: float) -> dict[str, Any]:
    operation, headers = request.operation, request.headers
    assert operation is not None
    context: dict[str, Any] = {
        "aws:SourceIp": request.client_ip,
        "aws:SecureTransport": "true" if request.scheme == "https" else "false",
        "aws:EpochTime": str(int(now_s)),
        "aws:CurrentTime": codec.format_iso_date(int(now_s) * 1_000_000_000),
        "aws:RequestedRegion": request.services.region,
        OPERATION: operation.name,
        MAIN_ACTION: operation.action,
    }
    if "user-agent" in headers:
        context["aws:UserAgent"] = headers["user-agent"]
    if "referer" in headers:
        context["aws:Referer"] = headers["referer"]
    if _PAYLOAD_HASH in headers and operation.name != "PostObject":  # a form's hash is not verified
        context[f"s3:{_PAYLOAD_HASH}"] = headers[_PAYLOAD_HASH]
    if effect_keys.COPY_SOURCE in operation.headers:
        context[COPY_SOURCE] = headers.get(effect_keys.COPY_SOURCE, "")
    if request.tls_version:
        context["s3:TlsVersion"] = request.tls_version
    if request.query:
        for name in _LISTING_PARAMETERS:
            if name in request.query and name in operation.optional:
                context[f"s3:{name}"] = request.query[name]
    context.update(_describe_signature(request, now_s))
    return context


def _describe_signature(request: Request, now_s: float) -> Mapping[str, str]:
    if request.auth is None or request.auth.auth.kind not in _AUTH_TYPES:
        return {}
    claim = request.auth.auth
    version = "AWS" if claim.is_sigv2 else "AWS4-HMAC-SHA256"
    found = {"s3:signatureversion": version, "s3:authType": _AUTH_TYPES[claim.kind]}
    when = codec.parse_http_date(claim.amz_date) if claim.kind is AuthKind.PRESIGNED else None
    if when is not None:
        found["s3:signatureAge"] = str(max(0, int((now_s - when) * 1000)))
    return found
