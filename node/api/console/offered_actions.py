"""Finds out which S3 operations the console offers to a user.

The S3 authorizer answers, and it decides again when the user acts. An operation is hidden only if it would be refused
whatever its details, so one that depends on a condition or on a key below the folder is offered.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from typing import Annotated

from fastapi import APIRouter, Query, Request
from pydantic import BaseModel

from node.api.admin.access_control import AccessControl, Requester
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.s3.handlers.steps.gated_changes import READ_METHODS
from node.api.s3.operations.table import OPERATIONS
from node.api.s3.types import ResourceLevel
from node.base import limits
from node.base.errors import CodedError

_OPERATIONS = {
    row.name: row
    for row in OPERATIONS
    if row.level in (ResourceLevel.BUCKET, ResourceLevel.OBJECT) and not row.authorizes_itself
}
_MAX_OPERATIONS = 40
_MAX_EXAMPLES = 100  # with more resource patterns, the answer counts as unknown
_ANY_NAME = "any-name"
_S3_ARN = "arn:aws:s3:::"


class Offered(BaseModel):
    operations: list[str]


def is_standby(services: RouteServices) -> bool:
    status = services.view.standby_status()
    return status is not None and status.role == "standby"


async def find_offered(
    request: Request,
    services: RouteServices,
    requester: Requester,
    operations: Iterable[str],
    bucket: str,
    key: str = "",
    *,
    below: bool = False,
) -> set[str]:
    """Returns those of `operations` to offer for an object, or with `below` for the folder `key`.

    For CreateBucket, `bucket` is "".
    """
    rows = [_OPERATIONS[name] for name in operations]
    if is_standby(services):
        rows = [row for row in rows if row.method in READ_METHODS]
    caller, data, deadline = requester.caller, services.data, get_request_deadline(request)
    if caller.is_root:
        return {row.name for row in rows}
    paths = {f"{bucket}/{key}"}
    if below or not bucket:
        start = f"{bucket}/{key}" if bucket else ""
        policies = await data.list_policy_documents(caller, bucket, deadline=deadline)
        paths = {start + _ANY_NAME, *_make_example_paths(policies, start, caller.principal.name)}

    async def is_offered(operation: str, level: ResourceLevel) -> bool:
        names = {path.partition("/")[::2] for path in paths}
        if level is ResourceLevel.BUCKET:
            names = {(name, "") for name, _ in names}
        if len(names) > _MAX_EXAMPLES:
            return True
        for name in sorted(names):
            if await data.might_allow(request.scope, caller, operation, *name, deadline=deadline):
                return True
        return False

    return {row.name for row in rows if await is_offered(row.name, row.level)}


def _make_example_paths(policies: Iterable[str], start: str, user: str) -> Iterator[str]:
    """Yields, for each resource pattern that reaches below `start`, a BUCKET/KEY there that it may match."""
    for pattern in {each for text in policies for each in _list_resources(json.loads(text))}:
        # Nearly all variables stand for the user's name. With another, the action appears inside the user's folder.
        pattern = re.sub(r"\$\{[^}]*\}", lambda _: user, pattern).replace("?", "x")
        head, star, tail = pattern.partition("*")
        if head.startswith(start):
            yield pattern.replace("*", _ANY_NAME)[: limits.MAX_KEY_BYTES]
        elif star and start.startswith(head):
            yield (start + (star + tail).replace("*", _ANY_NAME))[: limits.MAX_KEY_BYTES]


def _list_resources(value: object) -> Iterator[str]:
    if isinstance(value, str) and value.startswith(_S3_ARN):
        yield value.removeprefix(_S3_ARN)
    elif isinstance(value, list | dict):
        for each in value.values() if isinstance(value, dict) else value:
            yield from _list_resources(each)


def add_permissions_route(
    router: APIRouter, services: RouteServices, access: AccessControl
) -> None:
    @router.get("/permissions")
    async def list_offered_operations(
        request: Request,
        bucket: Annotated[str, Query(min_length=3, pattern="^[^/]+$")],
        operation: Annotated[list[str], Query(max_length=_MAX_OPERATIONS)],
        key: str = "",
        prefix: str = "",
    ) -> Offered:
        """Returns the S3 operations that the user may be allowed on the object `key`, or else below `prefix`."""
        requester = await access.authenticate(request)
        if unknown := set(operation) - _OPERATIONS.keys():
            raise CodedError("InvalidRequest", f"{min(unknown)[:100]} is not an S3 operation.")
        found = await find_offered(
            request, services, requester, operation, bucket, key or prefix, below=not key
        )
        return Offered(operations=sorted(found))
