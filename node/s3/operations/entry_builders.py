"""Helpers that build entries of the operation table."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from node.s3.handlers.configuration import Configuration
from node.s3.types import BodyKind, Handler, Operation, Request, ResourceLevel

DEFAULT_POLICY = "DEFAULT"
ACL_NOTE = "only if Object Ownership enables ACLs; each user is a separate grantee"


def operation_entry(
    name: str,
    method: str,
    level: ResourceLevel,
    action: str,
    handler: Handler,
    *,
    body: BodyKind = BodyKind.NONE,
    query: str = "",
    headers: str = "",
    optional: str = "",
    version_action: str = "",
    policy: str = "",
    note: str = "",
    authorizes_itself: bool = False,
    conditions: Callable[[Request], Mapping[str, Any]] | None = None,
    slow: bool = False,
) -> Operation:
    return Operation(
        name=name,
        method=method,
        level=level,
        action=action,
        handler=handler,
        policy=policy or name,
        body=body,
        query=tuple(query.split()),
        headers=tuple(headers.split()),
        optional=frozenset(optional.split()),
        version_action=version_action,
        implemented=True,
        note=note,
        authorizes_itself=authorizes_itself,
        conditions=conditions,
        slow=slow,
    )


def subresource_entry(
    name: str,
    method: str,
    action: str,
    handler: Handler,
    query: str,
    note: str = "",
    *,
    optional: str = "",
) -> Operation:
    """Returns the entry for an operation on a bucket subresource."""
    return operation_entry(
        name,
        method,
        ResourceLevel.BUCKET,
        action,
        handler,
        query=query,
        optional=optional,
        body=BodyKind.XML if method == "PUT" else BodyKind.NONE,
        policy=DEFAULT_POLICY,
        note=note,
    )


def configuration_entries(
    name: str, action: str, kept: Configuration, query: str, *, deletes: bool = True, note: str = ""
) -> tuple[Operation, ...]:
    """Returns the Get, Put and Delete entries of a configuration document. Delete requires the Put permission."""
    rows = (
        subresource_entry(f"Get{name}", "GET", action % "Get", kept.get, query),
        subresource_entry(f"Put{name}", "PUT", action % "Put", kept.put, query, note),
    )
    if not deletes:
        return rows
    return (*rows, subresource_entry(f"Delete{name}", "DELETE", action % "Put", kept.delete, query))
