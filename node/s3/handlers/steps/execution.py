"""Authorizes and runs an operation's handler, for both HTTP and in-process requests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

from node.errors import NoSuchKey, NoSuchVersion
from node.s3.authorization.context import condition_context
from node.s3.handlers.steps.object_records import authorize_not_found
from node.s3.types import Operation, Request

T = TypeVar("T")


async def authorize(request: Request, operation: Operation) -> None:
    """Raises AuthError unless the authenticated caller has the operation's permission."""
    assert request.caller is not None, "authentication comes first"
    if request.caller.is_root:  # root bypasses policies
        return
    request.context = condition_context(request)
    if operation.conditions is not None:
        request.context |= operation.conditions(request)
    if operation.authorizes_itself:
        return
    action = operation.action
    if operation.version_action and "versionId" in request.query:
        action = operation.version_action
    await request.allow(action, request.bucket, request.key or None)


async def perform(request: Request, handler: Callable[[Request], Awaitable[T]]) -> T:
    """Runs an authorized handler. Only a caller who may list the key learns that it or its version is missing."""
    assert request.operation is not None
    try:
        return await handler(request)
    except (NoSuchKey, NoSuchVersion):
        if "x-amz-copy-source" not in request.operation.headers:  # copies check their source
            await authorize_not_found(request)
        raise
