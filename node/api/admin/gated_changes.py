"""Passes the admin requests that change what a standby follows through the write gate.

Routes that only run S3 operations or change identities are gated there. The others require an admin action, which
calls `admit_change` unless the route is listed here.
"""

from __future__ import annotations

from contextlib import ExitStack

from fastapi import Request

from node.api.admin.services import DEADLINE, RouteServices, get_request_deadline
from node.api.http.asgi import Message, Scope, Send
from node.services.standby.write_gate import ChangeRequest

_CHANGE = "holdfast.change"  # ASGI scope key of an admitted ChangeRequest
# These maintain this store, or only read. Each also stands for the paths below it.
_OF_THIS_STORE = tuple(
    f"/admin/v1/{path}/"
    for path in (
        "alerts",
        "backup/buckets",
        "backup/identities",
        "clock",
        "drives",
        "heal",
        "identities/export",
        "jobs",
        "layout",
        "locks",
        "master-keys/usage",
        "nodes",
        "pools",
        "standby",
        "upgrade",
    )
)


def needs_primary(method: str, path: str) -> bool:
    return method not in ("GET", "HEAD") and not f"{path}/".startswith(_OF_THIS_STORE)


async def admit_change(request: Request, services: RouteServices) -> None:
    """Raises unless this store takes changes. Call it after authorization."""
    gate = services.data.services.write_gate
    if gate is not None and _CHANGE not in request.scope:
        await gate.admit(get_request_deadline(request))
        request.scope[_CHANGE] = gate.open_request()


def confirm_before_response(
    scope: Scope, send: Send, services: RouteServices, cleanup: ExitStack
) -> Send:
    """Returns a `send` that raises Unavailable instead of acknowledging a change that the gate does not confirm."""

    async def confirm_and_send(message: Message) -> None:
        change: ChangeRequest | None = scope.get(_CHANGE)
        if (
            change is not None
            and message["type"] == "http.response.start"
            and message["status"] < 400
        ):
            gate = services.data.services.write_gate
            assert gate is not None
            await gate.confirm(change, scope[DEADLINE])
        await send(message)

    cleanup.callback(lambda: _CHANGE in scope and scope[_CHANGE].close())
    return confirm_and_send
