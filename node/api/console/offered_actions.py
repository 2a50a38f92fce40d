"""Finds out which S3 operations the console offers to a user.

The S3 authorizer answers, and it decides again when the user acts. An operation is hidden only if it would be refused
whatever its details, so one that depends on a condition or on a key below the folder is offered.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Annotated

from fastapi import APIRouter, Query, Request
from pydantic import BaseModel

from node.api.admin.access_control import AccessControl, Requester
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.s3.handlers.steps.gated_changes import READ_METHODS
from node.api.s3.operations.table import OPERATIONS
from node.api.s3.types import Operation, ResourceLevel
from node.base import limits
from node.base.errors import CodedError
from node.services.identity.callers import ANONYMOUS_CALLER

_OPERATIONS = {
    row.name: row
    for row in OPERATIONS
    if row.level in (ResourceLevel.BUCKET, ResourceLevel.OBJECT) and not row.authorizes_itself
}
_DELETE = _OPERATIONS["DeleteObject"]
_OPERATIONS["DeleteObjectVersion"] = replace(_DELETE, action=_DELETE.version_action)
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
    except_buckets: Collection[str] = (),
) -> set[str]:
    """Returns those of `operations` to offer for an object, or with `below` for the folder `key`.

    The bucket "" stands for any bucket but `except_buckets`, as far as the user's own policies tell.
    """
    rows = {name: _OPERATIONS[name] for name in operations}
    if is_standby(services):
        rows = {name: row for name, row in rows.items() if row.method in READ_METHODS}
    caller, data, deadline = requester.caller, services.data, get_request_deadline(request)
    if caller.is_root:
        return set(rows)
    paths = {f"{bucket}/{key}"}
    if below or not bucket:
        # Only whole folder names, or a user could spell out the names in the bucket policy letter by letter.
        start = f"{bucket}/{key[: key.rfind('/') + 1]}" if bucket else ""
        policies = await data.list_policy_documents(caller, bucket, deadline=deadline)
        paths = {start + _ANY_NAME, *_make_example_paths(policies, start, caller.principal.name)}

    might_allow = partial(data.might_allow, own_policies_only=not bucket, deadline=deadline)

    async def is_offered(row: Operation) -> bool:
        is_object = row.level is ResourceLevel.OBJECT
        split = (path.partition("/") for path in paths)
        names = {(name, (rest or _ANY_NAME) if is_object else "") for name, _, rest in split}
        if len(names) > _MAX_EXAMPLES:
            return True
        for name in sorted(names):
            if name[0] not in except_buckets and await might_allow(
                request.scope, caller, row, *name
            ):
                return True
        return False

    return {name for name, row in rows.items() if await is_offered(row)}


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
        anonymous: bool = False,
    ) -> Offered:
        """Returns the S3 operations that the user may be allowed on the object `key`, or else below `prefix`.

        With `anonymous`, it answers for a request without credentials, to a user who may read the bucket policy.
        """
        requester = await access.authenticate(request)
        if anonymous:
            deadline = get_request_deadline(request)
            await services.data.authorize(
                request.scope, requester.caller, "GetBucketPolicy", bucket, deadline=deadline
            )
            requester = Requester(ANONYMOUS_CALLER, "")
        if unknown := set(operation) - _OPERATIONS.keys():
            raise CodedError("InvalidRequest", f"{min(unknown)[:100]} is not an S3 operation.")
        found = await find_offered(
            request, services, requester, operation, bucket, key or prefix, below=not key
        )
        return Offered(operations=sorted(found))
