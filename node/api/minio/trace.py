"""Implements `mc admin trace`: the S3 requests of all nodes as they finish.

The server applies `--errors` and `--response-duration`; `mc` applies the other filters itself.
"""

from __future__ import annotations

import re
from datetime import UTC, datetime
from typing import Any

from node.api.minio.streams import RecordStream
from node.api.minio.types import MinioAdminRequest, invalid_argument_error
from node.runtime.observe.ring_buffers import RecordPage, RequestDetails, TracedRequest

_S3_CALL = 4  # the record types of the protocol
_SYSTEM_CALL = 1  # `mc` prints this type without HTTP fields, which suits a notice
_ONLY_S3 = "Holdfast traces only S3 calls; `holdfast jobs` shows background work"
_UNITS_S = {"ns": 1e-9, "us": 1e-6, "µs": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0, "h": 3600.0}
_DURATION_PART = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,18})?)(ns|us|µs|ms|s|m|h)")
# `--funcname` filters by MinIO's names, which differ from AWS's for these operations.
_MINIO_NAMES = {
    "CreateBucket": "PutBucket",
    "ListObjects": "ListObjectsV1",
    "DeleteObjects": "DeleteMultipleObjects",
    "CreateMultipartUpload": "NewMultipartUpload",
    "UploadPart": "PutObjectPart",
    "UploadPartCopy": "CopyObjectPart",
    "ListParts": "ListObjectParts",
    "PostObject": "PostPolicyBucket",
}


async def trace_requests(call: MinioAdminRequest) -> RecordStream[TracedRequest]:
    call.require_cluster_permission("admin:GetTrace")
    wants_s3 = "true" in (call.get_parameter("s3"), call.get_parameter("all"))
    only_errors = call.get_parameter("err") == "true"
    threshold_s = _parse_duration_s(call.get_parameter("threshold"))
    view, clock = call.services.view, call.services.clock

    async def fetch(node: str, after: int | None, deadline: float) -> RecordPage[TracedRequest]:
        return await call.services.monitoring.follow_requests(node, after, deadline=deadline)

    def render(node: str, request: TracedRequest) -> Any:
        is_wanted = request.seconds >= threshold_s and (request.failed or not only_errors)
        return _render_request(node, request) if is_wanted else None

    def render_notice(node: str, text: str) -> Any:
        return {
            "type": _SYSTEM_CALL,
            "nodename": node,
            "funcname": "holdfast.Notice",
            "time": _to_datetime(clock.now()),
            "error": text,
        }

    nodes = view.list_node_names() if wants_s3 else ()
    stream = RecordStream(nodes, fetch, render, render_notice, clock)
    if not wants_s3:  # `mc` would not show the message of an error response to this call
        stream.first_lines.append(render_notice(view.cluster_status().node, _ONLY_S3))
    await stream.open()
    return stream


def _parse_duration_s(text: str) -> float:
    """Parses a duration in Go's syntax, such as `1m30s`."""
    if len(text) > 100 or _DURATION_PART.sub("", text) not in ("", "0"):
        raise invalid_argument_error("the threshold must be a duration such as 5ms")
    return sum(float(number) * _UNITS_S[unit] for number, unit in _DURATION_PART.findall(text))


def _render_request(node: str, request: TracedRequest) -> dict[str, Any]:
    # A node has no details if it has not yet learned of this trace.
    bucket = request.bucket if request.bucket.isprintable() else ""
    details = request.details or RequestDetails("", f"/{bucket}", "", (), (), 0, 0, 0.0)
    began, duration_ns = _to_datetime(request.finished_s - request.seconds), _to_ns(request.seconds)
    return {
        "type": _S3_CALL,
        "nodename": node,
        "funcname": f"s3.{_MINIO_NAMES.get(request.operation, request.operation)}",
        "time": began,
        "path": details.path,
        "dur": duration_ns,
        "bytes": details.received_bytes + details.sent_bytes,
        "http": {
            "request": {
                "time": began,
                "proto": "HTTP/1.1",
                "method": details.method,
                "path": details.path,
                "rawquery": details.query,
                "headers": _render_headers(details.request_headers),
                "client": request.client,
            },
            "response": {
                "time": _to_datetime(request.finished_s),
                "headers": _render_headers(details.response_headers),
                "statuscode": request.status or 499,  # nginx's code for a client that disconnected
                # Bodies are not recorded, but the error code is what a reader looks for in one.
                "body": f"<Code>{request.code}</Code>".encode() if request.failed else b"",
            },
            "stats": {
                "inputbytes": details.received_bytes,
                "outputbytes": details.sent_bytes,
                "latency": duration_ns,
                "timetofirstbyte": _to_ns(details.first_byte_s),
            },
        },
    }


def _render_headers(headers: tuple[tuple[str, str], ...]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for name, value in headers:
        found.setdefault("-".join(map(str.capitalize, name.split("-"))), []).append(value)
    return found


def _to_datetime(seconds: float) -> datetime:
    return datetime.fromtimestamp(seconds, UTC)


def _to_ns(seconds: float) -> int:
    return round(seconds * 1e9)
