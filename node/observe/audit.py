"""What a request did, for the audit log: who, from where, what, result. Never a secret.

Where the log is on, node.app.audited gives each request a `Deed`, and the API layers write into it what only they know.
No query string, header or body gets here as a whole, for signatures and secrets are in them.

A client chooses much of a line, and a syslog server splits a long message into several. So a line is printable ASCII
and has at most AUDIT_LINE_BYTES; `shortened` names each field that had to be shortened, with its original length.
"""

from __future__ import annotations

import contextlib
import contextvars
import json
from typing import TYPE_CHECKING, Any

import msgspec

from node.limits import AUDIT_LINE_BYTES

AUDIT_PATH_CHARACTERS = 3200  # a bucket name and the longest key, fully percent-encoded
AUDIT_FIELD_CHARACTERS = 1024  # of every other text in a line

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
            deed.on = {name: str(given[name]) for name in _ON_WHOM if given.get(name)}


def ended(request_id: str, status: int, *, error: str = "", sent_bytes: int = 0) -> None:
    """How it was answered."""
    if (deed := present.get()) is not None:
        deed.id, deed.status, deed.error, deed.sent_bytes = request_id, status, error, sent_bytes


def is_one(deed: Deed) -> bool:
    """Whether an API layer had to do with it, however it ended: pages of health and metrics get no line."""
    return bool(deed.id or deed.who or deed.action)


def line_of(deed: Deed) -> bytes:
    """JSON, with the end of the line."""
    with contextlib.suppress(UnicodeEncodeError):  # a lone surrogate
        line = msgspec.json.encode(deed)
        if len(line) <= AUDIT_FIELD_CHARACTERS and line.isascii() and b"\x7f" not in line:
            return line + b"\n"  # nearly every line, without the cost of `_bounded`
    return _bounded(msgspec.to_builtins(deed)) + b"\n"


def within_limit(line: bytes) -> bytes:
    """Bounds a line of an outbox, where an older version may have left one of any length."""
    if len(line) <= AUDIT_LINE_BYTES and b"\x7f" not in line:
        return line
    try:
        record = msgspec.to_builtins(msgspec.json.decode(line, type=Deed))
    except (msgspec.DecodeError, UnicodeDecodeError):
        record = {"unreadable": line.decode("latin-1")}
    return _bounded(record)


def _bounded(record: dict[str, Any]) -> bytes:
    """Applies the limit of each field, then shortens the longest ones until the line fits."""
    texts = {name: value for name, value in record.items() if isinstance(value, str)}
    texts |= {f"on.{name}": value for name, value in record.get("on", {}).items()}
    kept = dict.fromkeys(texts, AUDIT_FIELD_CHARACTERS) | {"path": AUDIT_PATH_CHARACTERS}
    while True:
        for name, text in texts.items():
            if len(text) > kept[name]:
                place = record["on"] if name.startswith("on.") else record
                place[name.removeprefix("on.")] = text[: kept[name]] + "..."
                record.setdefault("shortened", {})[name] = len(text)
        line = json.dumps(record, separators=(",", ":")).encode()
        if len(line) <= AUDIT_LINE_BYTES:
            return line
        sizes = {name: len(json.dumps(text[: kept[name]])) for name, text in texts.items()}
        if sum(sizes.values()) - sizes.get("path", 0) > AUDIT_FIELD_CHARACTERS:
            sizes.pop("path", None)  # the object's name matters most, so the others give way first
        longest = max(sizes, key=sizes.__getitem__)
        kept[longest] = min(kept[longest], len(texts[longest])) * 3 // 4
