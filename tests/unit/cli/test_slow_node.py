"""Commands against a node whose admin API is still loading."""

import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from node.base.config.options import Secret
from node.cli.client import AdminClient, ClientConfig, RequestFailed
from node.cli.layout import progress
from tests.fakes.layout_models import make_layout


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        node = self.server
        if self.path == "/health/live":
            self.send_response_only(node.live_status)
        else:
            node.requests.append(self.command)
            if len(node.requests) <= node.unanswered:
                self.rfile.read()  # until the client gives up
                return
            self.send_response_only(204)
        self.end_headers()

    def do_POST(self):
        self.do_GET()


@pytest.fixture
def node(monkeypatch):
    monkeypatch.setattr("node.cli.client.TIMEOUT_S", 1.0)
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as node:
        threading.Thread(target=node.serve_forever, args=(0.05,)).start()
        url = f"http://127.0.0.1:{node.server_port}"
        config = ClientConfig(s3=url, console=url, user="u", password=Secret("p"), region="r")
        node.config, node.client, node.requests = config, AdminClient(config), []
        yield node
        node.shutdown()


def test_a_read_is_repeated_while_the_node_is_alive(node):
    node.live_status, node.unanswered = 200, 1
    assert node.client.request("GET", "/admin/v1/layout") is None


@pytest.mark.parametrize(
    ("method", "live_status", "attempts"), [("GET", 200, 3), ("GET", 503, 1), ("POST", 200, 1)]
)
def test_attempts_are_limited_and_a_change_is_sent_once(node, method, live_status, attempts):
    node.live_status, node.unanswered = live_status, 10
    with pytest.raises(RequestFailed, match="timed out"):
        node.client.request(method, "/admin/v1/layout")
    assert node.requests == [method] * attempts


def test_a_layout_watcher_tries_each_node_once_in_a_round(node, monkeypatch):
    node.live_status, node.unanswered = 200, 10
    monkeypatch.setattr(progress, "TIMEOUT_S", 1.0)
    monkeypatch.setattr(progress, "NODE_RESTART_TIMEOUT_S", 0.0)
    layout = make_layout(nodes=()).model_dump()
    monkeypatch.setattr(progress.LayoutWatcher, "_fetch_first", lambda _: layout)
    with pytest.raises(RequestFailed, match="timed out"):
        progress.LayoutWatcher(node.config).wait()
    assert node.requests == ["GET"]
