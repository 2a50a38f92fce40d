"""Builds the IAM condition keys of an S3 request."""

from __future__ import annotations

import math
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from iam.conditions import parse_date
from iam.minio.requests import COPY_SOURCE, MAIN_ACTION, OPERATION
from iam.sigv4 import AuthKind
from node.api.s3.messages import codec
from node.api.s3.messages import headers as wire
from node.api.s3.types import Request
from node.base.errors import CodedError

# Condition keys taken from headers of the same name.
_HEADER_KEYS = (
    "x-amz-acl",
    "x-amz-grant-full-control",
    "x-amz-grant-read",
    "x-amz-grant-read-acp",
    "x-amz-grant-write",
    "x-amz-grant-write-acp",
    "x-amz-object-ownership",
    "x-amz-content-sha256",
    "x-amz-metadata-directive",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-customer-algorithm",
    "if-match",
    "if-none-match",
)
_COPY_SOURCE = "x-amz-copy-source"
_LOCK = ("mode", "retain-until-date", "legal-hold")
_DAY_S = 86_400
_AUTH_TYPES = {
    AuthKind.HEADER: "REST-HEADER",
    AuthKind.PRESIGNED: "REST-QUERY-STRING",
    AuthKind.POST_POLICY: "POST",
}
_QUERY_KEYS = (
    ("prefix", "s3:prefix"),
    ("delimiter", "s3:delimiter"),
    ("max-keys", "s3:max-keys"),
    ("versionId", "s3:VersionId"),
)


def build_condition_keys(request: Request) -> dict[str, Any]:
    """Returns the request's condition keys. The identity service adds those that describe the caller."""
    now_s = request.services.clock.now()
    headers = request.headers
    context: dict[str, Any] = {
        "aws:SourceIp": request.client_ip,
        "aws:SecureTransport": "true" if request.scheme == "https" else "false",
        "aws:EpochTime": str(int(now_s)),
        "aws:CurrentTime": codec.format_iso_date(int(now_s) * 1_000_000_000),
        "aws:RequestedRegion": request.services.region,
    }
    if request.operation is not None:
        context |= {OPERATION: request.operation.name, MAIN_ACTION: request.operation.action}
    if "user-agent" in headers:
        context["aws:UserAgent"] = headers["user-agent"]
    if "referer" in headers:
        context["aws:Referer"] = headers["referer"]
    for name in _HEADER_KEYS:
        if name in headers:
            context[f"s3:{name}"] = headers[name]
    if _COPY_SOURCE in headers:
        context[f"s3:{_COPY_SOURCE}"] = _normalize_copy_source(headers[_COPY_SOURCE])
        context[COPY_SOURCE] = headers[_COPY_SOURCE]
    mode, until, hold = (headers.get(f"x-amz-object-lock-{name}", "") for name in _LOCK)
    if mode or until or hold:
        context.update(object_lock_condition_keys(mode, until, hold, now_s))
    if request.tls_version:
        context["s3:TlsVersion"] = request.tls_version
    if request.query:
        for name, key in _QUERY_KEYS:
            if name in request.query:
                context[key] = request.query[name]
    if headers.get("x-amz-tagging"):
        context.update(tag_condition_keys(wire.parse_tagging_header(headers["x-amz-tagging"])))
    context.update(_signature_condition_keys(request, now_s))
    return context


def _normalize_copy_source(text: str) -> str:
    """Normalizes a copy source to BUCKET/KEY, so that a condition on it covers all its versions."""
    try:
        bucket, key, _ = wire.parse_copy_source(text)
    except CodedError:  # the handler reports the error
        return text
    return f"{bucket}/{key}"


def object_lock_condition_keys(mode: str, until: str, hold: str, now_s: float) -> dict[str, str]:
    """Returns the condition keys for the retention and legal hold that a request sets. "" means not set."""
    names = (f"s3:object-lock-{name}" for name in _LOCK)
    found = dict(zip(names, (mode, until, hold), strict=True))
    with suppress(ValueError, OverflowError):  # the handler reports the error
        # Round up, so that a period does not lose a day while the request is in transit.
        days = math.ceil((parse_date(until.strip()) - now_s) / _DAY_S)
        found["s3:object-lock-remaining-retention-days"] = str(days)
    return {name: value for name, value in found.items() if value}


def tag_condition_keys(tags: Mapping[str, str]) -> dict[str, Any]:
    named = {f"s3:RequestObjectTag/{name}": value for name, value in tags.items()}
    return {"s3:RequestObjectTagKeys": list(tags), **named}


def _signature_condition_keys(request: Request, now_s: float) -> Mapping[str, str]:
    if request.auth is None or request.auth.auth.kind not in _AUTH_TYPES:
        return {}
    claim = request.auth.auth
    version = "AWS" if claim.is_sigv2 else "AWS4-HMAC-SHA256"
    found = {"s3:signatureversion": version, "s3:authType": _AUTH_TYPES[claim.kind]}
    when = codec.parse_http_date(claim.amz_date) if claim.kind is AuthKind.PRESIGNED else None
    if when is not None:
        found["s3:signatureAge"] = str(max(0, int((now_s - when) * 1000)))
    return found
