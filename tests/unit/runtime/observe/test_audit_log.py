"""Tests audit log delivery when the disk is full, the target is unresponsive or the power fails."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from node.app.audit import AuditMiddleware
from node.base.config.settings import InvalidConfig, load_settings
from node.base.errors import Unavailable
from node.base.limits import AUDIT_BATCH_BYTES, AUDIT_LINE_BYTES, AUDIT_WAITING_BYTES
from node.runtime.observe import audit as present
from node.runtime.observe.audit_log import AuditFile, AuditLog, AuditOutbox, create_syslog_sender
from node.runtime.system.system_resources import SystemClock
from tests.fakes.waiting import until


class Recorder:
    """Implements the audit observer and `Log`."""

    def __init__(self) -> None:
        self.dropped, self.events = 0, list[str]()

    def count_dropped_lines(self, n: int) -> None:
        self.dropped += n

    def set_backlog_bytes(self, size_bytes: int) -> None:
        pass

    def warning(self, event: str, **fields: object) -> None:
        self.events.append(event)

    info = warning


def audit(place: Any, send: Any = None, *, refuses: bool = False) -> tuple[AuditLog, Recorder]:
    recorder = Recorder()
    log = AuditLog(
        place, send, refuses=refuses, clock=SystemClock(), observer=recorder, log=recorder
    )
    return log, recorder


async def test_log_file_can_be_rotated(tmp_path: Path) -> None:
    path = tmp_path / "audit.jsonl"
    log, _ = audit(AuditFile(path))
    running = asyncio.ensure_future(log.run())
    log.append(b"1\n")
    await until(path.exists)
    path.rename(tmp_path / "old")
    log.append(b"2\n")
    await until(path.exists)
    running.cancel()
    log.append(b"3\n")
    await log.stop()
    assert (tmp_path / "old").read_bytes() + path.read_bytes() == b"1\n2\n3\n"


async def test_queued_lines_survive_restart_and_arrive_in_order(tmp_path: Path) -> None:
    log, recorder = audit(AuditOutbox(tmp_path), unreachable)
    running = asyncio.ensure_future(log.run())
    log.append(b"1\n")
    await until(lambda: recorder.events)
    log.append(b"2\n")
    running.cancel()
    await log.stop()
    assert recorder.events == ["audit log blocked"] and not recorder.dropped
    newest = tmp_path / max(os.listdir(tmp_path))
    newest.write_bytes(newest.read_bytes() + b"half a li")  # a write torn by a power failure

    taken: list[bytes] = []

    async def take(lines: bytes) -> None:
        taken.append(lines)

    log, _ = audit(AuditOutbox(tmp_path), take)
    log.append(b"3\n")
    running = asyncio.ensure_future(log.run())
    await until(lambda: b"3" in b"".join(taken))
    running.cancel()
    await log.stop()
    assert b"".join(taken).split() == [b"1", b"2", b"3"]


async def unreachable(_lines: bytes) -> None:
    raise Unavailable("connection refused")


async def test_a_timeout_is_logged_with_a_reason(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("node.runtime.observe.audit_log.AUDIT_SEND_TIMEOUT_S", 0.0)
    outbox, logged = AuditOutbox(tmp_path), []
    outbox.append(b"1\n")
    log, recorder = audit(outbox, lambda _lines: asyncio.Event().wait())
    recorder.warning = lambda _event, **fields: logged.extend(fields.values())
    running = asyncio.ensure_future(log.run())
    await until(lambda: logged)
    running.cancel()
    await log.stop()
    assert "cannot deliver lines: timed out" in logged


def test_outbox_is_bounded_and_frees_space_after_delivery(tmp_path: Path) -> None:
    outbox = AuditOutbox(tmp_path, max_bytes=3 * AUDIT_BATCH_BYTES)
    piece = b"x" * (AUDIT_BATCH_BYTES - 1) + b"\n"
    for _ in range(3):
        outbox.append(piece)
    with pytest.raises(OSError, match="full"):
        outbox.append(b"1\n")
    assert AuditOutbox(tmp_path, max_bytes=1).waiting_bytes == 3 * AUDIT_BATCH_BYTES
    assert outbox.read_oldest_segment() == piece
    outbox.delete_oldest_segment()
    outbox.append(b"1\n")


async def test_unwritable_file_buffers_lines_up_to_a_limit(tmp_path: Path) -> None:
    log, recorder = audit(AuditFile(tmp_path / "missing/audit.jsonl"))
    running = asyncio.ensure_future(log.run())
    line = b"x" * (AUDIT_WAITING_BYTES // 4)
    for _ in range(4):
        log.append(line)
    await until(lambda: recorder.events)
    assert log.is_full
    log.append(b"one too many")
    assert recorder.dropped == 1
    (tmp_path / "missing").mkdir()
    await until(lambda: not log.is_full)
    running.cancel()
    await log.stop()
    assert (tmp_path / "missing/audit.jsonl").read_bytes() == 4 * line
    assert recorder.events == ["audit log blocked", "audit log resumed"]


async def test_syslog_messages_are_length_prefixed(tmp_path: Path) -> None:
    got = asyncio.get_running_loop().create_future()

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        got.set_result(await reader.read())
        writer.close()

    server = await asyncio.start_server(listen, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    await create_syslog_sender(f"syslog://127.0.0.1:{port}")(b'{"a":1}\n{"b":2}\n')
    data, found = await got, []
    while data:
        length, _, rest = data.partition(b" ")
        found.append(rest[: int(length)])
        data = rest[int(length) :]
    server.close()
    assert [json.loads(each.split(b" - ")[-1]) for each in found] == [{"a": 1}, {"b": 2}]
    assert all(each.startswith(b"<110>1 ") for each in found)


def test_remote_target_requires_an_outbox() -> None:
    variables = {
        "HOLDFAST_VOLUMES": "/data/disk1",
        "HOLDFAST_ROOT_USER": "admin",
        "HOLDFAST_ROOT_PASSWORD": "long-enough",
        "HOLDFAST_AUDIT": "https://me:password@example.com/log",
    }
    with pytest.raises(InvalidConfig, match="HOLDFAST_AUDIT_OUTBOX is not set"):
        load_settings({}, variables)
    settings = load_settings({}, {**variables, "HOLDFAST_AUDIT_OUTBOX": "/var/lib/holdfast/audit"})
    assert "me:password" not in str(settings)
    for wrong in ("audit.jsonl", "syslog://", "ftp://host/"):
        with pytest.raises(InvalidConfig, match="HOLDFAST_AUDIT"):
            load_settings({}, {**variables, "HOLDFAST_AUDIT": wrong})


class Log:
    """Implements the part of `AuditLog` that the middleware uses."""

    refuses = True

    def __init__(self) -> None:
        self.is_full, self.lines = False, list[Any]()

    def append(self, line: bytes) -> None:
        self.lines.append(json.loads(line))


async def test_disconnected_request_is_logged_and_full_log_rejects_requests() -> None:
    class App:
        own_paths = frozenset({"/health/live"})
        answered = 0

        async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
            self.answered += 1
            if scope["path"] == "/":
                present.record_caller("arn:aws:iam::1:user/alice", "ALICE")
                present.record_action("iam:CreateUser", {"UserName": "bob", "Password": "hidden"})
                raise ConnectionError

    async def ask(path: str) -> list[Any]:
        sent: list[Any] = []

        async def send(message: Any) -> None:
            sent.append(message)

        scope = {"type": "http", "method": "POST", "path": path, "raw_path": path.encode()}
        scope |= {
            "headers": [],
            "query_string": b"secret=1",
            "client": ("10.0.0.1", 5),
            "scheme": "http",
        }
        with contextlib.suppress(ConnectionError):
            await audited(scope, None, send)  # type: ignore[arg-type]
        return sent

    log, app = Log(), App()
    settings = SimpleNamespace(node="node1:9002", trusted_proxies=())
    audited = AuditMiddleware(app, log, SystemClock(), settings)  # type: ignore[arg-type]
    await ask("/")
    await ask("/health/live")
    (line,) = log.lines
    assert (line["who"], line["on"]) == ("arn:aws:iam::1:user/alice", {"UserName": "bob"})
    assert "secret" not in str(line) and "hidden" not in str(line)
    log.is_full = True
    assert (await ask("/"))[0]["status"] == 503 and app.answered == 2
    assert not await ask("/health/live") and app.answered == 3


@given(
    st.lists(
        st.tuples(st.text(st.characters(), max_size=3), st.integers(0, 4000)),
        min_size=4,
        max_size=4,
    )
)
@example([("\ud800", 9000), ("\x7f", 9000), ("\U0001f600", 9000), ("\n", 9000)])
def test_long_line_is_truncated_and_names_the_truncated_fields(
    parts: list[tuple[str, int]],
) -> None:
    path, agent, action, user = (text * count for text, count in parts)
    entry = present.AuditRecord(
        "t", "n", "c", "GET", path, agent, action=action, on={"UserName": user}
    )
    line = present.encode_line(entry).removesuffix(b"\n")
    assert len(line) <= AUDIT_LINE_BYTES and line.decode("ascii").isprintable()
    record = json.loads(line)
    record["on.UserName"] = record["on"]["UserName"]
    for name, text in {"path": path, "agent": agent, "action": action, "on.UserName": user}.items():
        if name in record.get("shortened", {}):
            assert record["shortened"][name] == len(text) and record[name].endswith("...")
        else:
            assert json.dumps(record.get(name, "")) == json.dumps(text)


@pytest.mark.parametrize("fault", ["receiver", "full disk", "hung disk"])
async def test_a_lasting_failure_is_a_problem_until_it_ends(tmp_path, monkeypatch, fault):
    outbox, is_repaired, attempts = AuditOutbox(tmp_path), threading.Event(), []
    store = outbox.append

    def append(data):
        attempts.append(data)
        if fault == "hung disk":
            is_repaired.wait(30)
        elif fault == "full disk" and not is_repaired.is_set():
            raise OSError("no space")
        store(data)

    async def send(lines):
        if not is_repaired.is_set():
            await unreachable(lines)

    for name in ("AUDIT_SYNC_S", "AUDIT_BACKOFF_S", "MAX_AUDIT_BACKOFF_S"):
        monkeypatch.setattr(f"node.runtime.observe.audit_log.{name}", 0.01)
    outbox.append = append
    log, recorder = audit(outbox, send)
    running = asyncio.ensure_future(log.run())
    log.append(b"1\n")
    await until(lambda: recorder.events or (attempts and fault == "hung disk"))
    assert not log.describe_problem()
    monkeypatch.setattr("node.runtime.observe.audit_log.LASTING_S", 0.1)
    await until(
        lambda: (
            ("cannot deliver" if fault == "receiver" else "cannot store") in log.describe_problem()
        )
    )
    is_repaired.set()
    await until(lambda: not log.describe_problem())
    running.cancel()
    await log.stop()
