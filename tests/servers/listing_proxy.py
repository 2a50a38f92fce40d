"""A loopback proxy in front of a real S3 server that removes chosen entries from its listings."""

from __future__ import annotations

import http.client
import re
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qsl, urlsplit

from tests.servers.process import Servers

_ENTRY = re.compile(rb"<(Version|DeleteMarker|Contents)>.*?</\1>", re.DOTALL)
_HOP_BY_HOP = ("connection", "content-length", "transfer-encoding", "server", "date")


class ListingProxy:
    """A proxy that omits the entries for which `hides(query, entry)` is true, and replaces the Server header."""

    def __init__(self, servers: Servers, upstream: Any) -> None:
        self.hides: Callable[[dict[str, str], str], bool] = lambda query, entry: False
        proxy = self

        class Handler(BaseHTTPRequestHandler):
            def forward(self) -> None:
                sent = self.rfile.read(int(self.headers.get("content-length", 0)))
                connection = http.client.HTTPConnection("127.0.0.1", upstream.port, timeout=60)
                connection.request(self.command, self.path, sent, dict(self.headers))
                answer = connection.getresponse()
                body = proxy.filtered(self.path, answer.read())
                connection.close()
                self.send_response(answer.status)
                for name, value in answer.getheaders():
                    if name.lower() not in _HOP_BY_HOP:
                        self.send_header(name, value)
                length = (
                    answer.getheader("content-length", "0") if self.command == "HEAD" else len(body)
                )
                self.send_header("content-length", str(length))
                self.end_headers()
                self.wfile.write(body)

            do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

            def log_message(self, *_: Any) -> None:
                """Keeps the test's output clean."""

        class Server(ThreadingHTTPServer):
            request_queue_size = 128

        server = Server(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        servers.callback(server.server_close)
        servers.callback(server.shutdown)
        self.target = upstream.target.replace(f":{upstream.port}", f":{server.server_port}")

    def filtered(self, path: str, body: bytes) -> bytes:
        query = dict(parse_qsl(urlsplit(path).query, keep_blank_values=True))
        if "max-keys" not in query:
            return body
        return _ENTRY.sub(lambda one: b"" if self.hides(query, one[0].decode()) else one[0], body)
