"""OpenID's discovery document and keys may have moved. Credentials and TLS must survive that."""

from __future__ import annotations

import ssl
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from node.base.errors import Unavailable
from node.runtime.network.http_client import HttpClient
from node.runtime.network.verification import trust_authorities
from tests.servers.certificates import Certificates


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.received.append((self.path, self.headers["authorization"]))
        status, location = self.server.moved.get(self.path, (200, ""))
        self.wfile.write(f"HTTP/1.0 {status} -\r\nlocation: {location}\r\n\r\n{self.path}".encode())


@pytest.fixture
def serve():
    sites = []

    def start(tls=None):
        sites.append(site := HTTPServer(("127.0.0.1", 0), Handler))
        site.url = f"http{'s' if tls else ''}://127.0.0.1:{site.server_port}"
        site.moved, site.received = {}, []
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tls.crt, tls.key)
            site.socket = context.wrap_socket(site.socket, server_side=True)
        threading.Thread(target=site.serve_forever, args=(0.01,), daemon=True).start()
        return site

    yield start
    trust_authorities(())
    for site in sites:
        site.shutdown()
        site.server_close()


def get(url):
    return HttpClient().get(url, max_bytes=100)


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
async def test_credentials_stay_with_their_origin(serve, status):
    first, other = serve(), serve()
    first.moved = {"/a": (status, "b"), "/b": (status, f"{other.url}/c")}
    other.moved = {"/c": (status, other.url.replace("127.0.0.1", "localhost") + "/d")}
    assert await get(first.url.replace("://", "://user:pass@") + "/a") == b"/d"
    assert first.received == [("/a", "Basic dXNlcjpwYXNz"), ("/b", "Basic dXNlcjpwYXNz")]
    assert other.received == [("/c", None), ("/d", None)]


async def test_a_redirect_may_add_tls_but_not_remove_it(serve, tmp_path):
    tls = Certificates(tmp_path)
    trust_authorities([ssl.PEM_cert_to_DER_cert((tmp_path / "ca.crt").read_text())])
    plain, secure = serve(), serve(tls)
    plain.moved = {"/a": (301, f"{secure.url}/b"), "/c": (301, f"{secure.url}/d")}
    secure.moved = {"/d": (301, f"{plain.url}/e")}
    assert await get(f"{plain.url}/a") == b"/b"
    with pytest.raises(Unavailable, match="lacks TLS"):
        await get(f"{plain.url}/c")
    assert [path for path, _ in plain.received] == ["/a", "/c"]


@pytest.mark.parametrize(
    ("location", "reason", "requests"),
    [("/a", "more than 5 times", 6), ("", "invalid", 1), ("file:///etc/hosts", "invalid", 1)],
)
async def test_a_useless_redirect_is_an_error(serve, location, reason, requests):
    site = serve()
    site.moved = {"/a": (302, location)}
    with pytest.raises(Unavailable, match=reason) as caught:
        await get(site.url.replace("://", "://user:sesame@") + "/a")
    assert len(site.received) == requests and "sesame" not in str(caught.value)
