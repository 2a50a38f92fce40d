"""Structured logging: one JSON object per line, with timestamp, level, logger, event, node and request_id.

A terminal gets the same lines as readable text. Each line is written to the stream in one call. Write errors
are ignored, because a full log disk must not stop a storage node. The values of keys that name a secret are hidden at
any depth.
"""

from __future__ import annotations

import contextvars
import logging
import re
import sys
from collections.abc import Mapping, MutableMapping
from datetime import datetime
from typing import Any, Protocol, TextIO, cast

import msgspec
import structlog

from node.base.escaping import escape_document
from node.base.limits import LOG_VALUE_CHARACTERS, MIB, RECENT_LOG_LINES
from node.runtime.observe.ring_buffers import LogBuffer

RECENT_LOG_BYTES = 2 * MIB  # size limit of the in-memory log

LEVELS: dict[str, int] = {
    "debug": logging.DEBUG,
    "info": logging.INFO,
    "warning": logging.WARNING,
    "error": logging.ERROR,
}
HIDDEN = "[hidden]"
_SECRET_WORDS = (
    "password", "passwd", "secret", "authorization", "signature", "token", "credential", "cookie",
    "private_key",
)  # fmt: skip
_MAX_DEPTH = 6
_BARE_WORD = re.compile(r"[\w./:@+-]+")

Event = MutableMapping[str, Any]


# ID of the current request, or "" outside of one. Tasks that the request starts inherit it.
request_id: contextvars.ContextVar[str] = contextvars.ContextVar("request_id", default="")


# This process's latest log lines, which are kept even if the stream fails.
recent = LogBuffer(RECENT_LOG_LINES, RECENT_LOG_BYTES)


class Log(Protocol):
    """The part of a structlog logger that the node uses."""

    def debug(self, event: str, **fields: object) -> object: ...

    def info(self, event: str, **fields: object) -> object: ...

    def warning(self, event: str, **fields: object) -> object: ...

    def error(self, event: str, **fields: object) -> object: ...

    def exception(self, event: str, **fields: object) -> object: ...


def get_logger(name: str) -> Log:
    return cast(Log, structlog.get_logger(name))


def report_dropped_lines(count: int) -> None:
    get_logger("holdfast.log").error(
        "log lines dropped", count=count, reason="standard error was not read in time"
    )


def is_text_format(log_format: str, stream: TextIO) -> bool:
    return log_format == "text" or (log_format == "auto" and stream.isatty())


def configure(
    level: str = "info", stream: TextIO | None = None, *, node: str = "", log_format: str = "json"
) -> None:
    if level not in LEVELS:
        raise ValueError(f"log level {level!r} must be one of {', '.join(LEVELS)}")
    out = stream if stream is not None else sys.stderr
    as_text = is_text_format(log_format, out)

    def name_source(lines: Any, __: str, event: Event) -> Event:
        event["logger"] = lines.name
        if node:
            event.setdefault("node", node)
        if request := request_id.get():
            event.setdefault("request_id", request)
        return event

    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True, key="timestamp"),
            name_source,
            structlog.processors.format_exc_info,
            hide_secrets,
            _render_json,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(LEVELS[level]),
        logger_factory=lambda *names: _LogSink(out, as_text, *names),
        cache_logger_on_first_use=False,
    )
    _redirect_stdlib_logging(LEVELS[level])


def hide_secrets(_: Any, __: str, event: Event) -> Event:
    for key in event:
        event[key] = HIDDEN if _is_secret_key(key) else _redact_nested(event[key], _MAX_DEPTH)
    return event


def _is_secret_key(key: object) -> bool:
    if not isinstance(key, str):
        return False
    name = key.lower().replace("-", "_")
    return any(word in name for word in _SECRET_WORDS)


def _redact_nested(value: Any, depth: int) -> Any:
    if depth == 0:
        return "..."
    if isinstance(value, Mapping):
        return {  # JSON requires string keys
            str(k): HIDDEN if _is_secret_key(k) else _redact_nested(v, depth - 1)
            for k, v in value.items()
        }
    if isinstance(value, list | tuple):
        return [_redact_nested(v, depth - 1) for v in value]
    if value is None or isinstance(value, bool | int | float):
        return value
    # Use repr for other objects: serializing a dataclass field by field would expose what its repr hides.
    text = value if isinstance(value, str) else repr(value)
    half = LOG_VALUE_CHARACTERS // 2
    return text if len(text) <= 2 * half else f"{text[:half]} ... {text[-half:]}"


_FIRST_KEYS = ("timestamp", "level", "logger", "event", "node", "request_id")


def _render_json(_: Any, __: str, event: Event) -> str:
    ordered = {key: event.pop(key) for key in _FIRST_KEYS if key in event}
    ordered.update(event)
    return msgspec.json.encode(ordered).decode()


def _convert_to_text(line: str) -> str:
    """Returns a JSON line as local time, level, event and fields. Control characters are escaped."""
    event = msgspec.json.decode(line)
    time = datetime.fromisoformat(event["timestamp"]).astimezone()
    traceback = event.pop("exception", None)
    fields = (
        f"{key}={value if isinstance(value, str) and _BARE_WORD.fullmatch(value) else repr(value)}"
        for key, value in event.items()
        if key not in _FIRST_KEYS or key == "request_id"
    )
    head = " ".join([f"{time:%H:%M:%S} {event['level']:<7} {event['event']}", *fields])
    rest = (f"    {text}" for text in traceback.split("\n")) if isinstance(traceback, str) else ()
    return "\n".join(map(_escape_control_characters, (head, *rest)))


def _escape_control_characters(text: str) -> str:
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


class _LogSink:
    """The structlog sink, which writes each line to the stream and to `recent`."""

    def __init__(self, stream: TextIO, as_text: bool, name: str = "holdfast") -> None:
        self._stream = stream
        self._as_text = as_text
        self.name = name

    def msg(self, message: str) -> None:
        recent.add(message.encode(errors="replace"))
        try:
            self._stream.write(
                (_convert_to_text(message) if self._as_text else escape_document(message)) + "\n"
            )
            self._stream.flush()
        except OSError, ValueError:
            pass  # there is nowhere to report this

    log = debug = info = warning = warn = error = critical = exception = fatal = msg


class _StdlibLogHandler(logging.Handler):
    """Forwards the standard library log records of other libraries to structlog."""

    def emit(self, record: logging.LogRecord) -> None:
        extra: dict[str, Any] = {}
        if record.exc_info and record.exc_info[0] is not None:
            extra["exc_info"] = record.exc_info
        level = "error" if record.levelno >= logging.ERROR else record.levelname.lower()
        write = getattr(get_logger(record.name), level if level in LEVELS else "info")
        write(record.getMessage(), **extra)


def _redirect_stdlib_logging(level: int) -> None:
    root = logging.getLogger()
    for handler in [h for h in root.handlers if isinstance(h, _StdlibLogHandler)]:
        root.removeHandler(handler)
    root.addHandler(_StdlibLogHandler())
    # Below WARNING, libraries log every connection and request.
    root.setLevel(max(level, logging.WARNING))
