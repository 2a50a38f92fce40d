"""JSON models for a node's recent log lines and S3 requests."""

from __future__ import annotations

from typing import Literal

from pydantic import ConfigDict

from node.api.admin.models.base import ApiModel

LogLevel = Literal["debug", "info", "warning", "error"]


class LogLine(ApiModel):
    """A structured log line. It may have additional fields."""

    model_config = ConfigDict(extra="allow")

    timestamp: str = ""
    level: str = ""
    logger: str = ""
    event: str = ""


class RecentLogLines(ApiModel):
    """A node's recent log lines, oldest first. Pass `next_after` as `after` to get newer ones."""

    node: str
    lines: tuple[LogLine, ...]
    next_after: int


class TracedRequest(ApiModel):
    """A finished S3 request. `status` is 0 if the client disconnected first. `code` is the error code, if any."""

    finished_s: float
    request_id: str
    operation: str
    bucket: str
    status: int
    code: str
    seconds: float
    client: str


class RecentRequests(ApiModel):
    """A node's recent S3 requests, oldest first. Pass `next_after` as `after` to get newer ones."""

    node: str
    requests: tuple[TracedRequest, ...]
    next_after: int
