"""Builds the audit record of a request: caller, client address, action and result.

If the audit log is enabled, each request gets an `AuditRecord`, which the API layers fill in. Query strings,
headers and bodies are never copied whole, because they contain signatures and secrets.

Clients control much of a record, and syslog servers split long messages. A line is therefore printable ASCII of at
most AUDIT_LINE_BYTES. Its field `shortened` lists each truncated field with its original length.
"""

from __future__ import annotations

import contextlib
import contextvars
import json
from collections.abc import Mapping
from typing import Any

import msgspec

from node.base.limits import AUDIT_LINE_BYTES

AUDIT_PATH_CHARACTERS = 3200  # a bucket name and the longest key, fully percent-encoded
AUDIT_FIELD_CHARACTERS = 1024  # limit of every other text field

_TARGET_PARAMETERS = (
    "UserName", "GroupName", "RoleName", "PolicyName", "PolicyArn", "RoleArn", "AccessKeyId", "AccountName",
)  # fmt: skip


class AuditRecord(msgspec.Struct, omit_defaults=True):
    """One line of the audit log. `key` is the access key ID. `status` is 0 if the client disconnected first."""

    time: str
    node: str
    client: str
    method: str
    path: str  # as sent, without the query string
    agent: str = ""
    id: str = ""
    who: str = ""  # an ARN; empty for anonymous and unauthenticated callers
    key: str = ""
    claimed: bool = False  # `key` was taken from the request and not authenticated
    action: str = ""
    on: dict[str, str] = {}
    status: int = 0
    error: str = ""
    received_bytes: int = 0
    sent_bytes: int = 0
    seconds: float = 0.0


current_record: contextvars.ContextVar[AuditRecord | None] = contextvars.ContextVar(
    "audit", default=None
)


def record_caller(arn: str, access_key: str) -> None:
    if (entry := current_record.get()) is not None:
        entry.who, entry.key = arn, access_key


def record_action(action: str, parameters: Mapping[str, object] | None = None) -> None:
    """Records the policy action of the current request, and the parameters that name its target."""
    if (entry := current_record.get()) is not None:
        entry.action = action
        if parameters:
            entry.on = {
                name: str(parameters[name]) for name in _TARGET_PARAMETERS if parameters.get(name)
            }


def record_targets(targets: Mapping[str, object]) -> None:
    """Records what the body of the current request changes. The values must hold no secrets."""
    if (entry := current_record.get()) is not None:
        entry.on = {n: v if isinstance(v, str) else json.dumps(v) for n, v in targets.items()}


def record_result(request_id: str, status: int, *, error: str = "", sent_bytes: int = 0) -> None:
    if (entry := current_record.get()) is not None:
        entry.id, entry.status = request_id, status
        entry.error, entry.sent_bytes = error, sent_bytes


def should_log(entry: AuditRecord) -> bool:
    """Returns whether an API layer handled the request. Health checks and metrics scrapes are not logged."""
    return bool(entry.id or entry.who or entry.action)


def encode_line(entry: AuditRecord) -> bytes:
    with contextlib.suppress(UnicodeEncodeError):  # a lone surrogate
        line = msgspec.json.encode(entry)
        if len(line) <= AUDIT_FIELD_CHARACTERS and line.isascii() and b"\x7f" not in line:
            return line + b"\n"  # fast path for nearly every line
    return _encode_truncated(msgspec.to_builtins(entry)) + b"\n"


def truncate_line(line: bytes) -> bytes:
    """Truncates a line from an outbox, where an older version may have left one of any length."""
    if len(line) <= AUDIT_LINE_BYTES and b"\x7f" not in line:
        return line
    try:
        record = msgspec.to_builtins(msgspec.json.decode(line, type=AuditRecord))
    except msgspec.DecodeError, UnicodeDecodeError:
        record = {"unreadable": line.decode("latin-1")}
    return _encode_truncated(record)


def _encode_truncated(record: dict[str, Any]) -> bytes:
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
            # The object name matters most, so other fields are truncated first.
            sizes.pop("path", None)
        longest = max(sizes, key=sizes.__getitem__)
        kept[longest] = min(kept[longest], len(texts[longest])) * 3 // 4
