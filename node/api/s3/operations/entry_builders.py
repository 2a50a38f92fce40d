"""Functions that build the entries of the S3 operation table."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from node.api.s3.types import BodyKind, Handler, Operation, Request, ResourceLevel

DEFAULT_POLICY = "DEFAULT"
ACL_NOTE = "only if Object Ownership enables ACLs; each user is a separate grantee"
PATHS = {
    ResourceLevel.SERVICE: "/",
    ResourceLevel.BUCKET: "/bucket",
    ResourceLevel.OBJECT: "/bucket/key",
    ResourceLevel.PAGE: "/page",
    ResourceLevel.CONTROL: "/v20180820/tags/ARN",
}
_LEVELS = {path: level for level, path in PATHS.items()}


def define_operation(
    name: str,
    request_line: str,
    handler: Handler,
    action: str | None = None,
    *,
    body: BodyKind = BodyKind.NONE,
    headers: str = "",
    optional: str = "",
    version_action: str = "",
    policy: str = "",
    note: str = "",
    authorizes_itself: bool = False,
    conditions: Callable[[Request], Mapping[str, Any]] | None = None,
    slow: bool = False,
) -> Operation:
    """`request_line` has the method, one of PATHS and the required query. `action` defaults to s3:`name`."""
    method, target = request_line.split()
    path, _, query = target.partition("?")
    return Operation(
        name=name,
        method=method,
        level=_LEVELS[path],
        action=f"s3:{name}" if action is None else action,
        handler=handler,
        policy=policy or name,
        body=body,
        query=tuple(query.split("&")) if query else (),
        headers=tuple(headers.split()),
        optional=frozenset(optional.split()),
        version_action=version_action,
        note=note,
        authorizes_itself=authorizes_itself,
        conditions=conditions,
        slow=slow,
    )


def define_subresource(
    name: str,
    request_line: str,
    handler: Handler,
    action: str | None = None,
    *,
    optional: str = "",
    version_action: str = "",
    note: str = "",
    authorizes_itself: bool = False,
    conditions: Callable[[Request], Mapping[str, Any]] | None = None,
) -> Operation:
    """Returns an entry with the default timeout. A PUT or POST has a document, and an object may have a versionId."""
    return define_operation(
        name,
        request_line,
        handler,
        action,
        body=BodyKind.XML if request_line.startswith(("PUT", "POST")) else BodyKind.NONE,
        optional=f"versionId {optional}" if "/bucket/key" in request_line else optional,
        version_action=version_action,
        policy=DEFAULT_POLICY,
        note=note,
        authorizes_itself=authorizes_itself,
        conditions=conditions,
    )


def define_get_put_delete(
    name: str,
    query: str,
    action: str,
    get: Handler,
    put: Handler,
    delete: Handler | None = None,
    *,
    note: str = "",
) -> tuple[Operation, ...]:
    """Returns the Get, Put and Delete entries of a bucket configuration. Delete requires the Put permission."""
    target = f"/bucket?{query}"
    entries = [
        define_subresource(f"Get{name}", f"GET {target}", get, action % "Get"),
        define_subresource(f"Put{name}", f"PUT {target}", put, action % "Put", note=note),
    ]
    if delete is not None:
        entries.append(
            define_subresource(f"Delete{name}", f"DELETE {target}", delete, action % "Put")
        )
    return tuple(entries)
