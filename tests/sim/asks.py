"""One request for each thing that a client, the console or the command line may ask, made from the tables.

A new operation of node/s3/operations/table.py and a new route of the console are asked without being named here:
its row says method, level, query and headers. Only what a document must say stands below; without
one the operation answers what it answers to an empty body.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from fastapi.routing import APIRoute
from pydantic import BaseModel

from node import limits
from node.console.middleware import policy_name
from node.guard.policy import ADMIN, S3_OPERATIONS
from node.s3.operations.table import IMPLEMENTED
from node.s3.types import BodyKind, Level, Operation

S3_PORT, CONSOLE_PORT = 9000, 9001
LARGE_BYTES = 2 * limits.MIB  # its shards are files, and travel in streams

_PATHS = {Level.SERVICE: "/", Level.BUCKET: "/bucket", Level.OBJECT: "/bucket/small"}
_OTHER_PATHS = {
    "CreateBucket": "/another",
    "DeleteBucket": "/empty",
    "CopyObject": "/bucket/copy",
}
_QUERY = {"partNumber": "1"}
_HEADERS = {"GetObjectAttributes": {"x-amz-object-attributes": "ETag,ObjectSize"}}
_DOCUMENTS = {
    "DeleteObjects": "<Delete><Object><Key>small</Key></Object><Object><Key>large</Key></Object></Delete>",
    "CompleteMultipartUpload": (
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
        "</CompleteMultipartUpload>"
    ),
}
# By the name of a path's, a query's or a document's field; what is not here is a short text.
_FIELDS: dict[str, Any] = {
    "bucket": "bucket",
    "key": "small",
    "name": "somebody",
    "policy": "readonly",
    "document": {
        "Version": "2012-10-17",
        "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}],
    },
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Ask:
    """A request, and by when it is answered. `streams`: its answer may break off once it has begun."""

    name: str
    method: str
    path: str
    bound_s: float
    port: int = S3_PORT
    query: tuple[tuple[str, str], ...] = ()
    headers: Mapping[str, str] = field(default_factory=dict)
    body: bytes = b""
    streams: bool = False


def s3_asks(upload_id: str, etag: str) -> Iterator[Ask]:
    """Every operation that is implemented; those that move bodies with a small and with a large one."""
    for row in IMPLEMENTED:
        yield _s3_ask(row, upload_id, etag, large=False)
        if row.body in (BodyKind.PAYLOAD, BodyKind.STREAM) or "x-amz-copy-source" in row.headers:
            yield _s3_ask(row, upload_id, etag, large=True)


def _s3_ask(row: Operation, upload_id: str, etag: str, *, large: bool) -> Ask:
    values = {**_QUERY, "uploadId": upload_id}
    pairs = (item.partition("=") for item in row.query)
    path = _OTHER_PATHS.get(row.name, _PATHS[row.level])
    body = _DOCUMENTS.get(row.name, "").format(etag=etag).encode()
    bound_s = S3_OPERATIONS[row.policy]
    if row.body is BodyKind.PAYLOAD:
        body = bytes(LARGE_BYTES if large else 1000)
        bound_s = min(bound_s, limits.TRANSFER_BASE_S + len(body) / limits.MIN_CLIENT_BYTES_PER_S)
    elif row.body is BodyKind.STREAM:
        path = "/bucket/large" if large else path
        bound_s = limits.OPEN_TIMEOUT_S
    source = "/bucket/large" if large else "/bucket/small"
    return Ask(
        name=f"{row.name}{' large' if large else ''}",
        method=row.method,
        path=path,
        query=tuple((key, value or values.get(key, "")) for key, _, value in pairs),
        headers={**dict.fromkeys(row.headers, source), **_HEADERS.get(row.name, {})},
        body=body,
        bound_s=bound_s,
        streams=row.body is BodyKind.STREAM,
    )


def console_asks(app: Any) -> Iterator[Ask]:
    """Every route of the console's application, pages and static files included."""
    for route in _routes(app):
        for method in sorted(route.methods - {"HEAD"}):
            path = route.path
            for parameter in route.dependant.path_params:
                path = path.replace(f"{{{parameter.name}}}", str(_value(parameter.name)))
            document = _document(route) if method != "GET" else None
            headers = {} if document is None else {"content-type": "application/json"}
            yield Ask(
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
                bound_s=min(ADMIN[policy_name(method, path)].total_s, limits.TRANSFER_BASE_S),
                streams=policy_name(method, path) == "transfer",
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
