"""A redirect counts as a delivery only if the message arrives: for alerts, events, audit records and replicas."""

from __future__ import annotations

import contextlib
import ssl
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest

from node.app.alerting.delivery import send_message
from node.app.alerting.messages import Message
from node.base.config.declarations import BY_NAME
from node.base.config.options import Secret
from node.base.errors import TargetFailed, Unavailable
from node.runtime.guard.guard import Guard
from node.runtime.network.http_client import HttpClient
from node.runtime.observe.audit_log import create_webhook_sender
from node.runtime.system.system_resources import SystemClock, SystemRng
from node.services.events.webhooks import Webhook
from node.services.remote_s3.client import RemoteTargets
from tests.servers.certificates import Certificates

CODES = (300, 301, 302, 303, 304, 307, 308)
SECRET, TEXT = "sesame4711", "DriveOffline"


@contextlib.contextmanager
def serve(
    status: int, location: str = "", tls: Certificates | None = None
) -> Iterator[SimpleNamespace]:
    """Serves a page at /login and a receiver below /moved. Other paths respond with `status`."""
    site = SimpleNamespace(received=0)

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0))).decode()
            is_moved, is_login = self.path.startswith("/moved"), self.path.startswith("/login")
            code = 200 if is_moved or is_login else status
            site.received += code == 200 and not is_login and TEXT in self.path + body
            self.send_response(code)
            self.send_header("location", location.format(path=self.path, port=server.server_port))
            self.send_header("content-type", "application/json" if is_moved else "text/html")
            self.end_headers()
            self.wfile.write(b"{}" if code == 200 else b"")

        do_GET = do_PUT = do_POST

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tls.crt, tls.key)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        site.host = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield site
        finally:
            server.shutdown()


async def alert(site: SimpleNamespace, target: str = "json") -> str:
    """Sends an alert, and returns why it failed. `target` is a scheme with an optional query."""
    scheme, _, query = target.partition("?")
    url = Secret(f"{scheme}://{site.host}/{SECRET}?{query}".removesuffix("?"))
    error = await send_message(url, Message("title", TEXT, "info"))
    assert SECRET not in error
    return error


@pytest.mark.ci_cases("json-302", "gotify-307")
@pytest.mark.parametrize(
    ("target", "status"),
    [("json", status) for status in CODES]
    + [
        (target, status)
        for target in ("form?method=get", "xml", "gotify", "ntfy?mode=private", "mmost", "apprise")
        for status in (302, 307)
    ],
)
async def test_an_alert_that_ends_at_a_login_page_fails(target: str, status: int) -> None:
    with serve(status, "/login?next={path}") as site:
        assert str(status) in await alert(site, target)


@pytest.mark.ci_cases("json-308")
@pytest.mark.parametrize(
    ("target", "status"), [("json", 307), ("json", 308), ("form?method=get", 301)]
)
async def test_an_alert_follows_a_receiver_that_moved(target: str, status: int) -> None:
    with serve(status, "/moved{path}") as site:
        assert await alert(site, target) == "" and site.received == 1


@pytest.mark.ci_cases("body")
@pytest.mark.parametrize(
    ("target", "status", "location"),
    [
        pytest.param("json", 301, "/moved", id="body"),
        pytest.param("form?method=get", 307, "/moved", id="query"),
        pytest.param("json", 307, "{path}", id="loop"),
        pytest.param("json?redirect=no", 307, "/moved", id="forbidden"),
    ],
)
async def test_a_redirect_that_loses_the_alert_fails(
    target: str, status: int, location: str
) -> None:
    with serve(status, location) as site:
        assert str(status) in await alert(site, target) and not site.received


async def test_an_alert_goes_to_another_host_only_if_its_url_allows_it() -> None:
    with serve(307, "http://localhost:{port}/moved") as site:
        assert "307" in await alert(site) and not site.received
        assert await alert(site, "json?redirect=yes") == "" and site.received == 1


async def test_a_token_in_a_header_does_not_go_to_another_port() -> None:
    with serve(200) as other, serve(307, f"http://{other.host}/moved") as site:
        assert "another port" in await alert(site, "gotify") and not other.received


async def test_a_redirect_may_add_tls_but_not_remove_it(tmp_path, monkeypatch) -> None:
    tls = Certificates(tmp_path)
    monkeypatch.setenv("SSL_CERT_FILE", tls.ca)
    with serve(200, tls=tls) as end, serve(308, f"https://{end.host}{{path}}") as start:
        assert await alert(start) == "" and end.received == 1
    with serve(200) as end, serve(308, f"http://{end.host}{{path}}", tls) as start:
        assert "308" in await alert(start, "jsons") and not end.received


@pytest.mark.parametrize("status", CODES)
async def test_the_other_senders_take_a_login_page_for_a_failed_target(status: int) -> None:
    http, clock = HttpClient(), SystemClock()
    with serve(status, "/login") as site:
        url = f"http://{site.host}/hook"
        event = SimpleNamespace(target="hook", body=b"{}")
        failure = await Webhook(url, http.post_json).deliver(event)
        assert failure and failure.affects_target
        with pytest.raises(Unavailable, match=str(status)):
            await create_webhook_sender(url, http.post_json)(b"{}")
        remotes = BY_NAME["replication_targets"].parse(f"far=http://access:secret-key@{site.host}")
        targets = RemoteTargets(remotes, http.send, Guard(clock, SystemRng()), clock)
        with pytest.raises(TargetFailed, match=str(status)):
            await targets.open_bucket("far", "bucket").send_or_raise("PUT", "key")
