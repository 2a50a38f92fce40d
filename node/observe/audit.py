"""What a request did, for the audit log: who, from where, what, result. Never a secret.

Where the log is on, node.app.audited gives each request a `Deed`, and the API layers write into it what only they know.
No query string, header or body gets here as a whole, for signatures and secrets are in them.
"""

from __future__ import annotations

import contextvars
from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Mapping

_ON_WHOM = (
    "UserName", "GroupName", "RoleName", "PolicyName", "PolicyArn", "RoleArn", "AccessKeyId", "AccountName",
)  # fmt: skip


class Deed(msgspec.Struct, omit_defaults=True):
    """One line of the log. `key`: the access key's id. `status` 0: the client was gone before there was one."""

    time: str
    node: str
    client: str
    method: str
    path: str  # as it was sent, without the query
    agent: str = ""
    id: str = ""
    who: str = ""  # an ARN; nothing for anonymous callers and those that were not proved
    key: str = ""
    claimed: bool = False  # `key` is what the request says, and was not proved
    action: str = ""
    on: dict[str, str] = {}
    status: int = 0
    error: str = ""
    received_bytes: int = 0
    sent_bytes: int = 0
    seconds: float = 0.0


present: contextvars.ContextVar[Deed | None] = contextvars.ContextVar("deed", default=None)


def by(arn: str, access_key: str) -> None:
    """Who was proved to send the present request."""
    if (deed := present.get()) is not None:
        deed.who, deed.key = arn, access_key


def does(action: str, given: Mapping[str, object] | None = None) -> None:
    """What it asks for, as policies name it, and on whom."""
    if (deed := present.get()) is not None:
        deed.action = action
        if given:
            deed.on = {name: str(given[name])[:200] for name in _ON_WHOM if given.get(name)}


def ended(request_id: str, status: int, *, error: str = "", sent_bytes: int = 0) -> None:
    """How it was answered."""
    if (deed := present.get()) is not None:
        deed.id, deed.status, deed.error, deed.sent_bytes = request_id, status, error, sent_bytes


def is_one(deed: Deed) -> bool:
    """Whether an API layer had to do with it, however it ended: pages of health and metrics get no line."""
    return bool(deed.id or deed.who or deed.action)


def line_of(deed: Deed) -> bytes:
    """JSON, with the end of the line."""
    return msgspec.json.encode(deed) + b"\n"
