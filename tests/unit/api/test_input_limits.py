"""Input above a limit is rejected rather than truncated."""

from __future__ import annotations

import json
import tarfile
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from typer.testing import CliRunner

from node.base import limits
from node.base.errors import CodedError
from node.base.model.lifecycle_rules import parse_stored_rules
from node.cli import client
from node.cli.app import app
from tests.fakes.console_server import healthy_status

ROOT = {"HOLDFAST_ROOT_USER": "admin", "HOLDFAST_ROOT_PASSWORD": "long-enough"}
Respond = Callable[[str], tuple[int, bytes]]  # for a path, the Content-Length and the body


@pytest.mark.parametrize("days", ["0" * 19 + "1" + "0" * 30, "0" * 19 + "1" * 5000])
def test_every_digit_of_a_lifecycle_number_is_checked(days: str) -> None:
    rule = f"<Prefix/><Status>Enabled</Status><Expiration><Days>{days}</Days></Expiration>"
    with pytest.raises(CodedError, match="must be a number"):
        parse_stored_rules(f"<LifecycleConfiguration><Rule>{rule}</Rule></LifecycleConfiguration>")


@pytest.fixture
def serve() -> Iterator[Callable[[Respond], str]]:
    responders: list[Respond] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            length, body = responders[-1](self.path)
            self.send_response(200)
            self.send_header("Content-Length", str(length))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()

        def start(respond: Respond) -> str:
            responders.append(respond)
            return f"http://127.0.0.1:{server.server_port}"

        yield start
        server.shutdown()


def test_cli_rejects_oversized_or_truncated_response(
    serve: Callable[[Respond], str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(client, "MAX_ADMIN_RESPONSE_BYTES", 100)

    def read(length: int, sent: int) -> bytes:
        url = serve(lambda _: (length, b"x" * sent))
        access = client.load_client_config(ROOT, endpoint=url, console=url)
        return client.send_signed_request(access, url, "GET", "/")[1]

    assert read(100, 100) == b"x" * 100
    with pytest.raises(client.RequestFailed, match="limit of 100 bytes"):
        read(101, 101)
    with pytest.raises(client.RequestFailed, match="IncompleteRead"):
        read(100, 60)


def test_the_support_archive_has_every_page_of_locks(
    serve: Callable[[Respond], str], tmp_path: Path
) -> None:
    locks = [
        {"resource": f"{number:05}", "holder": "a", "age_s": 1}
        for number in range(limits.ADMIN_PAGE + 1)
    ]

    def respond(path: str) -> tuple[int, bytes]:
        after = parse_qs(urlsplit(path).query).get("after", [""])[0]
        page = [lock for lock in locks if lock["resource"] > after][: limits.ADMIN_PAGE]
        body = json.dumps(healthy_status().model_dump() | {"nodes": [], "locks": page}).encode()
        return len(body), body

    url, file = serve(respond), tmp_path / "support.tar.gz"
    done = CliRunner().invoke(
        app, ["support", str(file), "--endpoint", url, "--console", url], env=ROOT
    )
    assert done.exit_code == 0, done.output
    with tarfile.open(file) as archive:
        (name,) = (name for name in archive.getnames() if name.endswith("locks.json"))
        member = archive.extractfile(name)
        assert member is not None and json.load(member) == {"locks": locks}
