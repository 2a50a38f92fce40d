"""Authorizes and runs an operation's handler, for both HTTP and in-process requests."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from node.api.s3.authorization.bucket_links import check_link
from node.api.s3.authorization.condition_keys import set_condition_keys
from node.api.s3.handlers.steps.events import require_event_room
from node.api.s3.handlers.steps.gated_changes import READ_METHODS, run_change
from node.api.s3.types import Operation, Request
from node.base.errors import NoSuchKey, NoSuchVersion
from node.base.model.buckets import BUCKET_ID


async def authorize_operation(request: Request, operation: Operation) -> None:
    assert request.caller is not None, "authentication comes first"
    if request.caller.is_root:  # root bypasses policies
        return
    set_condition_keys(request)
    if operation.authorizes_itself:
        return
    action = operation.action
    if operation.version_action and "versionId" in request.query:
        action = operation.version_action
    await request.authorize(action, request.bucket, request.key or None)


async def run_handler[T](request: Request, handler: Callable[[Request], Awaitable[T]]) -> T:
    """Runs an authorized handler. Only a caller who may list the key learns that it or its version is missing."""
    assert request.operation is not None
    if BUCKET_ID in request.query and request.key:
        await check_link(request)
    try:
        if request.method in READ_METHODS:
            return await handler(request)
        if request.services.event_targets and request.key:
            await require_event_room(request, request.key, request.query.get("versionId", ""))
        if (gate := request.services.write_gate) is None:
            return await handler(request)
        return await run_change(request, handler, gate)
    except NoSuchKey, NoSuchVersion:
        if "x-amz-copy-source" not in request.operation.headers:  # copies check their source
            authorizer = request.services.authorizer
            await authorizer.authorize_missing_key(request, request.bucket, request.key)
        raise
