"""What nodes remember: log lines and requests."""

from __future__ import annotations

from typing import Literal

from pydantic import ConfigDict

from node.admin_api.models.base import Facts

LogLevel = Literal["debug", "info", "warning", "error"]


class LogLine(Facts):
    """A line as the log has it: what else it says stands beside these members."""

    model_config = ConfigDict(extra="allow")

    timestamp: str = ""
    level: str = ""
    logger: str = ""
    event: str = ""


class Log(Facts):
    """The last lines of a node, the oldest first; `next_after` asks for what comes then."""

    node: str
    lines: tuple[LogLine, ...]
    next_after: int


class TracedRequest(Facts):
    """`status` 0: the client was gone before there was one. `code`: of the error; "": there was none."""

    finished_s: float
    request_id: str
    operation: str
    bucket: str
    status: int
    code: str
    seconds: float
    client: str


class Trace(Facts):
    """The last S3 requests of a node, the oldest first; `next_after` asks for what comes then."""

    node: str
    requests: tuple[TracedRequest, ...]
    next_after: int
