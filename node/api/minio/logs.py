"""Implements `mc admin logs`: the last log lines of all nodes, and then each new line."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any

import msgspec

from node.api.minio.streams import RecordStream
from node.api.minio.types import MinioAdminRequest, invalid_argument_error
from node.base import limits
from node.runtime.observe.ring_buffers import RecordPage

_DEFAULT_LAST = 10
_APPLICATION, _SERVER = "application", "minio"  # lines about a client's request, and all others
_HEAD_FIELDS = ("timestamp", "level", "logger", "event", "node")


async def follow_logs(call: MinioAdminRequest) -> RecordStream[bytes]:
    call.require_cluster_permission("admin:GetLogs")
    view, clock = call.services.view, call.services.clock
    last = _parse_last(call.get_parameter("limit"))
    kind = call.get_parameter("logType").lower() or "all"
    if kind not in ("all", _APPLICATION, _SERVER):
        raise invalid_argument_error("the log type must be all, application or minio")
    nodes = _select_nodes(view.list_node_names(), call.get_parameter("node"))
    cluster_id = view.cluster_status().cluster_id

    async def fetch(node: str, after: int | None, deadline: float) -> RecordPage[bytes]:
        return await call.services.monitoring.follow_log(node, after, deadline=deadline)

    def render(node: str, line: bytes) -> Any:
        entry = _render_line(cluster_id, node, msgspec.json.decode(line))
        return entry if kind in ("all", entry["errKind"].lower()) else None

    def render_notice(node: str, text: str) -> Any:
        now = datetime.fromtimestamp(clock.now(), UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        fields = {"timestamp": now, "level": "warning", "logger": "holdfast.madmin", "event": text}
        return _render_line(cluster_id, node, fields)

    stream = RecordStream(nodes, fetch, render, render_notice, clock)
    recent = await stream.open()
    # Only the lines that are sent are rendered, because a large cluster returns many thousands.
    recent.sort(key=lambda each: _timestamp_decoder.decode(each[1]).timestamp)
    newest: list[Any] = []
    while recent and len(newest) < last:
        if entry := render(*recent.pop()):
            newest.append(entry)
    stream.first_lines += reversed(newest)
    return stream


class _Timestamp(msgspec.Struct):
    timestamp: str = ""


_timestamp_decoder = msgspec.json.Decoder(_Timestamp)


def _parse_last(text: str) -> int:
    if not re.fullmatch(r"[0-9]{0,9}", text) or int(text or 0) > limits.ADMIN_PAGE:
        raise invalid_argument_error(f"--last must be between 1 and {limits.ADMIN_PAGE}")
    return int(text or 0) or _DEFAULT_LAST


def _select_nodes(names: Sequence[str], wanted: str) -> Sequence[str]:
    """Returns the nodes that `wanted` names, with or without a port. An empty name selects all."""
    found = [name for name in names if wanted in ("", name, name.rpartition(":")[0])]
    if not found:
        raise invalid_argument_error(
            f"there is no node {wanted[:100]!r}; the nodes are {', '.join(names)}"
        )
    return found


def _render_line(cluster_id: str, node: str, fields: dict[str, Any]) -> dict[str, Any]:
    time, level, logger, event = (str(fields.get(name, "")) for name in _HEAD_FIELDS[:4])
    rest = {name: value for name, value in fields.items() if name not in _HEAD_FIELDS}
    words = [time, level, logger, event if event.isprintable() else json.dumps(event)]
    words += (f"{name}={_format_value(value)}" for name, value in rest.items())
    return {
        "deploymentid": cluster_id,  # `mc` skips entries without one
        "level": level.upper(),
        "errKind": (_APPLICATION if "request_id" in fields else _SERVER).upper(),
        "time": time,
        "requestID": str(fields.get("request_id", "")),
        "message": event,
        "ConsoleMsg": " ".join(words),
        "node": node,
    }


def _format_value(value: Any) -> str:
    """Formats a value as one word, in which a client's text cannot start a line or control the terminal."""
    is_word = isinstance(value, str) and value and " " not in value and value.isprintable()
    return str(value) if is_word else json.dumps(value)
