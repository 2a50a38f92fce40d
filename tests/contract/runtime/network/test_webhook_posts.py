"""Tests what a webhook's server receives, directly, after a redirect and through a proxy."""

from __future__ import annotations

import threading
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from node.base.errors import Unavailable
from node.runtime.network.http_client import HttpClient
from node.runtime.network.post_addresses import parse_post_address


class Site(ThreadingHTTPServer):
    """Redirects the paths in `moved`, and accepts the others with a web page."""

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.moved, self.received, self.content_type = {}, [], "text/html"


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        status, location = self.server.moved.get(self.path, (200, ""))
        if status == 200:
            self.server.received.append((self.path, self.headers["authorization"], body))
        head = f"HTTP/1.0 {status} -\r\nlocation: {location}\r\ncontent-length: 2\r\n"
        self.wfile.write(f"{head}content-type: {self.server.content_type}\r\n\r\nok".encode())


@pytest.fixture
def serve():
    sites = []

    def start():
        sites.append(Site())
        threading.Thread(target=sites[-1].serve_forever, args=(0.01,), daemon=True).start()
        return sites[-1]

    yield start
    for site in sites:
        site.shutdown()
        site.server_close()


@pytest.fixture(params=["fast", "httpx"])
def post(request, monkeypatch):
    if request.param == "httpx":  # as with a proxy, which these addresses bypass
        monkeypatch.setenv("http_proxy", "http://127.0.0.1:9")
        monkeypatch.setenv("no_proxy", "*")
    return HttpClient().post_json


async def test_the_url_is_encoded_and_its_credentials_become_a_header(serve, post):
    site = serve()
    assert (
        await post(site.url.replace("//", "//ann:p%40ss@") + "/ü?a=b#c", b"{}", "Bearer t") == 200
    )
    assert await post(site.url + "?a=b", b"{}", "Bearer t") == 200
    basic = "Basic " + b64encode(b"ann:p@ss").decode()
    assert site.received == [("/%C3%BC?a=b", basic, b"{}"), ("/?a=b", "Bearer t", b"{}")]
    with pytest.raises(Unavailable, match=r"^has an invalid address$"):
        await post("http://ann:secret@127.0.0.1:port/", b"{}")


@pytest.mark.parametrize("status", [307, 308])
async def test_a_redirect_keeps_the_credentials_only_within_the_origin(serve, post, status):
    site, other = serve(), serve()
    other.content_type = "application/json"
    site.moved = {"/events": (status, "/events/"), "/far": (status, other.url + "/new")}
    for path in site.moved:
        assert await post(site.url + path, b"{}", "Bearer t") == 200
    assert await post(site.url.replace("//", "//ann:secret@") + "/far", b"{}") == 200
    assert site.received == [("/events/", "Bearer t", b"{}")]
    assert other.received == [("/new", None, b"{}")] * 2


@pytest.mark.parametrize(
    ("status", "location"),
    [
        (302, "/events/"),
        (307, "/events"),
        (307, ""),
        (307, "http://[broken"),
        (307, "ftp://127.0.0.1/"),
        (307, "http://localhost:{port}/events/"),
    ],
)
async def test_other_redirects_fail(serve, post, status, location):
    site = serve()
    site.moved = {"/events": (status, location.format(port=site.server_port))}
    assert await post(site.url + "/events", b"{}") == status and not site.received


def test_a_redirect_may_add_tls_but_not_remove_it():
    assert parse_post_address("http://hook.invalid/").follow("https://hook.invalid/")
    assert not parse_post_address("https://hook.invalid/").follow("http://hook.invalid/")
