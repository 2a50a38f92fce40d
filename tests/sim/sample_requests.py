"""Generates a sample request for every S3 operation and console route.

The requests come from the routing tables, so new operations are covered automatically. Only the request documents
are listed here; an operation without one gets an empty body.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from fastapi.routing import APIRoute
from pydantic import BaseModel

from node.api.console.middleware import select_request_limits_policy
from node.api.s3.operations.table import IMPLEMENTED
from node.api.s3.types import BodyKind, Operation, ResourceLevel
from node.base import limits
from node.runtime.guard.policy import ADMIN, S3_OPERATIONS

S3_PORT, CONSOLE_PORT = 9000, 9001
LARGE_BYTES = 2 * limits.MIB  # large enough for streamed shard files

_PATHS = {
    ResourceLevel.SERVICE: "/",
    ResourceLevel.BUCKET: "/bucket",
    ResourceLevel.OBJECT: "/bucket/small",
}
_OTHER_PATHS = {
    "CreateBucket": "/another",
    "DeleteBucket": "/empty",
    "ForceDeleteBucket": "/empty",
    "ForceDeleteObject": "/bucket/folder",
    "CopyObject": "/bucket/copy",
}
_QUERY = {"partNumber": "1"}
_HEADERS = {
    "GetObjectAttributes": {"x-amz-object-attributes": "ETag,ObjectSize"},
    "ForceDeleteBucket": {"x-minio-force-delete": "true"},
    "ForceDeleteObject": {"x-minio-force-delete": "true"},
}
_DOCUMENTS = {
    "DeleteObjects": "<Delete><Object><Key>small</Key></Object><Object><Key>large</Key></Object></Delete>",
    "CompleteMultipartUpload": (
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        "</CompleteMultipartUpload>"
    ),
}
# Values of path, query and document fields. Other fields get a short text.
_FIELDS: dict[str, Any] = {
    "bucket": "bucket",
    "key": "small",
    "name": "someone",
    "policy": "readonly",
    "document": {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}],
    },
}


@dataclass(frozen=True, slots=True, kw_only=True)
class SampleRequest:
    """A request and its timeout. With `streams`, the response may break off after it has started."""

    name: str
    method: str
    path: str
    timeout_s: float
    port: int = S3_PORT
    query: tuple[tuple[str, str], ...] = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    streams: bool = False


def s3_requests(upload_id: str, etag: str) -> Iterator[SampleRequest]:
    """Yields every implemented operation, with both a small and a large body where it transfers one."""
    for row in IMPLEMENTED:
        yield _s3_ask(row, upload_id, etag, large=False)
        if row.body in (BodyKind.PAYLOAD, BodyKind.STREAM) or "x-amz-copy-source" in row.headers:
            yield _s3_ask(row, upload_id, etag, large=True)


def _s3_ask(row: Operation, upload_id: str, etag: str, *, large: bool) -> SampleRequest:
    values = {**_QUERY, "uploadId": upload_id}
    pairs = (item.partition("=") for item in row.query)
    path = _OTHER_PATHS.get(row.name, _PATHS[row.level])
    body = _DOCUMENTS.get(row.name, "").format(etag=etag).encode()
    timeout_s = S3_OPERATIONS[row.policy]
    if row.body is BodyKind.PAYLOAD:
        body = bytes(LARGE_BYTES if large else 1000)
        timeout_s = min(
            timeout_s, limits.TRANSFER_BASE_S + len(body) / limits.MIN_CLIENT_BYTES_PER_S
        )
    elif row.body is BodyKind.STREAM:
        path = "/bucket/large" if large else path
        timeout_s = limits.OPEN_TIMEOUT_S
    source = "/bucket/large" if large else "/bucket/small"
    return SampleRequest(
        name=f"{row.name}{' large' if large else ''}",
        method=row.method,
        path=path,
        query=tuple((key, value or values.get(key, "")) for key, _, value in pairs),
        headers={**dict.fromkeys(row.headers, source), **_HEADERS.get(row.name, {})},
        body=body,
        timeout_s=timeout_s,
        streams=row.body is BodyKind.STREAM,
    )


def console_requests(app: Any) -> Iterator[SampleRequest]:
    """Yields every console route, including pages and static files."""
    for route in _routes(app):
        for method in sorted(route.methods - {"HEAD"}):
            path = route.path_format
            for parameter in route.dependant.path_params:
                path = path.replace(f"{{{parameter.name}}}", str(_value(parameter.name)))
            document = _document(route) if method != "GET" else None
            headers = {} if document is None else {"content-type": "application/json"}
            yield SampleRequest(
                name=f"{method} {route.path}",
                method=method,
                path=path,
                port=CONSOLE_PORT,
                query=tuple(
                    (parameter.name, str(_value(parameter.name)))
                    for parameter in route.dependant.query_params
                    if parameter.field_info.is_required()
                ),
                headers=headers,
                body=b"" if document is None else json.dumps(document).encode(),
                timeout_s=min(
                    ADMIN[select_request_limits_policy(method, path)].total_s,
                    limits.TRANSFER_BASE_S,
                ),
                streams=select_request_limits_policy(method, path) == "transfer",
            )


def _routes(router: Any) -> Iterator[APIRoute]:
    for route in router.routes:
        if isinstance(route, APIRoute):
            yield route
        elif (included := getattr(route, "original_router", None)) is not None:
            yield from _routes(included)


def _value(name: str) -> Any:
    return _FIELDS.get(name, "something")


def _document(route: APIRoute) -> dict[str, Any] | None:
    for parameter in route.dependant.body_params:
        kind = parameter.field_info.annotation
        if isinstance(kind, type) and issubclass(kind, BaseModel):
            return {
                name: True if found.annotation is bool else _value(name)
                for name, found in kind.model_fields.items()
                if found.is_required()
            }
    return None


def call_iam(world, action):
    form, body = "application/x-www-form-urlencoded", f"Action={action}&UserName=reader".encode()
    return world.client.request(
        1, "POST", "/", headers={"content-type": form}, body=body, service="iam"
    )
