"""Reads pages of this node's recent log lines and S3 requests."""

from __future__ import annotations

import msgspec

from node.app.admin.messages import LogPage, ReadLogRequest, ReadTraceRequest, TracePage
from node.app.core import ProcessCore
from node.base.limits import ADMIN_PAGE, TRACE_DETAILS_PAGE, TRACE_DETAILS_S
from node.runtime.observe.log import LEVELS, recent
from node.runtime.observe.ring_buffers import TracedRequest


class _LogLevel(msgspec.Struct):
    level: str = ""


_level_decoder = msgspec.json.Decoder(_LogLevel)


def read_log(core: ProcessCore, admin_request: ReadLogRequest) -> LogPage:
    """Returns this node's recent log lines. They are also available during cluster bootstrap."""
    lowest = LEVELS.get(admin_request.level, 0)
    first = _initial_page_cursor(core)

    def wanted(line: bytes) -> bool:
        return LEVELS.get(_level_decoder.decode(line).level, lowest) >= lowest

    after = None if admin_request.after is None else admin_request.after - first
    lines, at = recent.read_page(after, wanted, ADMIN_PAGE)
    return LogPage(lines, first + at, recent.count_overwritten(after))


def read_request_trace(core: ProcessCore, admin_request: ReadTraceRequest) -> TracePage:
    first = _initial_page_cursor(core)
    every = not (admin_request.failed or admin_request.slow)

    def wanted(request: TracedRequest) -> bool:
        return (
            every
            or (admin_request.failed and request.failed)
            or (admin_request.slow and request.slow)
        )

    after = None if admin_request.after is None else admin_request.after - first
    trace = core.trace
    if admin_request.details:
        trace.detailed_until = core.clock.monotonic() + TRACE_DETAILS_S
        requests, at = trace.read_page(after, wanted, TRACE_DETAILS_PAGE)
    else:
        requests, at = trace.read_page(after, wanted, ADMIN_PAGE)
        requests = tuple(msgspec.structs.replace(each, details=None) for each in requests)
    return TracePage(requests, first + at, trace.count_overwritten(after), trace.dropped)


def _initial_page_cursor(core: ProcessCore) -> int:
    """Returns the first cursor value. It grows with each start, so that a reader can follow across restarts."""
    return core.incarnation * 1000
