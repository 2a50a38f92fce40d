"""Alerts reach real SMTP and HTTP servers through Apprise, and their URLs stay secret."""

from __future__ import annotations

import asyncio
import email
import email.policy
import json
import re
import ssl
import subprocess
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from aiosmtpd.controller import Controller
from aiosmtpd.smtp import AuthResult

from node.app.alerting.delivery import send_message
from node.app.alerting.messages import Message
from node.base.config.options import Secret
from node.cli.client import AdminClient, load_client_config
from tests.servers.certificates import Certificates
from tests.servers.holdfast import PROGRAM, ROOT_SETTINGS, Holdfast
from tests.servers.hung import HungServer
from tests.servers.process import Servers, free_port, until

SECRET = "sesame-4711"


class Inbox:
    def __init__(self) -> None:
        self.mails: list[Any] = []
        self.posts: list[dict[str, str]] = []
        self.tls: ssl.SSLContext | None = None  # of the webhook
        self.smtp_port, self.http_port = free_port(), free_port()
        self.mail_url = f"mailto://ann:{SECRET}@127.0.0.1:{self.smtp_port}?from=nas@example.com&to=ann@example.com"
        self.hook_url = f"json://127.0.0.1:{self.http_port}/{SECRET}"

    async def handle_DATA(self, _server: Any, _session: Any, envelope: Any) -> str:
        self.mails.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"


@pytest.fixture
def inbox() -> Iterator[Inbox]:
    found = Inbox()

    class Webhook(BaseHTTPRequestHandler):
        def setup(self) -> None:
            if found.tls:
                self.request = found.tls.wrap_socket(self.request, server_side=True)
            super().setup()

        def finish(self) -> None:
            super().finish()
            self.request.close()

        def log_message(self, *_: Any) -> None:
            """The request log would become part of a command's output."""

        def do_POST(self) -> None:
            body = json.loads(self.rfile.read(int(self.headers["content-length"])))
            if self.path != f"/{SECRET}":
                self.send_error(404, self.path)
                return
            found.posts.append(body)
            self.send_response(200)
            self.end_headers()

    def authenticate(*given: Any) -> AuthResult:
        return AuthResult(success=given[-1].password == SECRET.encode(), handled=False)

    smtp = Controller(
        found, "127.0.0.1", found.smtp_port, server_hostname="localhost", ready_timeout=60,
        authenticator=authenticate, auth_require_tls=False,
    )  # fmt: skip
    smtp.start()
    with ThreadingHTTPServer(("127.0.0.1", found.http_port), Webhook) as http:
        threading.Thread(target=http.serve_forever, daemon=True).start()
        yield found
        http.shutdown()
    smtp.stop()


def test_the_test_command_reports_each_target_and_reveals_no_secret(inbox: Inbox) -> None:
    expected = {
        inbox.mail_url: "sent",
        inbox.hook_url: "sent",
        inbox.mail_url.replace(SECRET, f"{SECRET}x"): "password",
        f"{inbox.hook_url}/moved": "404",
        f"json://ann:{SECRET}@127.0.0.1:{free_port()}": "connection refused",
        f"nothing://[{SECRET}": "does not accept",
    }
    with Servers() as servers:
        node = Holdfast(servers, "data", HOLDFAST_ALERT_URLS="\r\n".join(expected))
        output = node.command("alerts", "test", code=1)
        for line, result in zip(output.splitlines()[:-1], expected.values(), strict=True):
            assert result in line
        assert [mail["To"] for mail in inbox.mails] == ["ann@example.com"]
        assert [post["type"] for post in inbox.posts] == ["info"]
        actions = node.command("status", "--check", code=1)
        assert re.findall(r"target (\d)", actions) == ["3", "4", "5", "6"]
        admin = AdminClient(load_client_config(ROOT_SETTINGS, endpoint=node.url))
        name = admin.request("GET", "/admin/v1/cluster")["node"]
        bundle = admin.request("GET", "/admin/v1/nodes/diagnosis", query=[("node", name)])
        shown = f"{output}{actions}{node.log()}{bundle}{admin.request('GET', '/admin/v1/config')}"
        assert "HOLDFAST_ALERT_URLS" in shown and SECRET not in shown


def test_a_refused_start_is_reported_once_and_as_text(inbox: Inbox, tmp_path: Path) -> None:
    drive = tmp_path / "<b>Füße"
    (drive / "catalog").mkdir(parents=True)
    (drive / "catalog/CURRENT").touch()  # a drive that has lost format.json
    with Servers() as servers:
        for _ in range(2):
            command = [PROGRAM, "serve", drive]
            servers.run(command, code=2, HOLDFAST_ALERT_URLS=inbox.mail_url, TMPDIR=tmp_path)
    (mail,) = inbox.mails
    text = mail.get_content()
    assert "critical" in mail["Subject"] and "NodeNotServing" in text and "Remedy" in text
    assert mail.get_content_type() == "text/plain" and str(drive) in text
    assert {each.name for each in drive.rglob("*")} == {"catalog", "CURRENT"}


@pytest.mark.parametrize("variable", ["SSL_CERT_FILE", "SSL_CERT_DIR", None])
def test_https_targets_use_the_trust_store_of_the_node(
    inbox, tmp_path, monkeypatch, variable
) -> None:
    files, inbox.tls = Certificates(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    inbox.tls.load_cert_chain(files.crt, files.key)
    subprocess.run(["openssl", "rehash", tmp_path], check=True)
    if variable:
        monkeypatch.setenv(variable, files.ca if variable == "SSL_CERT_FILE" else str(tmp_path))
    url = Secret(inbox.hook_url.replace("json", "jsons"))
    error = asyncio.run(send_message(url, Message("title", "body", "info")))
    if variable:
        assert not error and len(inbox.posts) == 1
    else:
        assert "HOLDFAST_TRUSTED_CAS" in error and not inbox.posts


async def test_a_delivery_to_a_hung_server_ends() -> None:
    with HungServer() as hung:
        url = Secret(f"{hung.url.replace('http', 'json')}?rto=3600")
        assert await send_message(url, Message("title", "body", "info"), 2.0) == "timed out"
        for connection in hung.connections:
            connection.settimeout(30)
            while connection.recv(4096):  # until the killed process closes it
                pass


@pytest.mark.full
@pytest.mark.timeout(400)
def test_a_mirror_reports_an_unmounted_drive(inbox: Inbox, tmp_path: Path) -> None:
    with Servers() as servers:
        urls = f"{inbox.mail_url} {inbox.hook_url}"
        node = Holdfast(servers, "disk{1...2}", HOLDFAST_ALERT_URLS=urls, TMPDIR=tmp_path)
        node.stop()
        (servers.dir / "disk2").rename(servers.dir / "unmounted")
        servers.start(node.name, [PROGRAM, "serve", node.path], **node.env)
        until("the alert", lambda: inbox.mails and "FIRING DriveOffline" in str(inbox.posts), 300)
        assert (servers.dir / "disk1/catalog/alerts.state").exists()
        assert not (servers.dir / "disk2").exists()
