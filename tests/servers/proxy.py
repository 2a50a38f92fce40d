"""A loopback proxy in front of an S3 server, which can damage data and hide checksums from the server."""

from __future__ import annotations

import http.server
import threading
from collections.abc import Sequence

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials

from tests.servers.process import Servers, request

_OWN = ("server", "date", "connection", "transfer-encoding")


def flip_bit(data: bytes) -> bytes:
    """Returns the data with one bit changed."""
    middle = len(data) // 2
    return data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]


class FaultyProxy:
    """A fault-injecting S3 proxy. Like a common reverse proxy, it replaces the Server header.

    `flips_uploads`: it changes one bit of each uploaded object or part.
    `drops_checksums`: it removes the digests of an upload and signs it again with `keys`, so that the server behaves
    like one that ignores checksums.
    """

    def __init__(self, servers: Servers, url: str, keys: Sequence[str], region: str) -> None:
        self.flips_uploads = self.drops_checksums = False
        self.downloaded = 0  # bytes of objects
        proxy, signer = self, S3SigV4Auth(Credentials(*keys), "s3", region)

        class Handler(http.server.BaseHTTPRequestHandler):
            def forward(self) -> None:
                body = self.rfile.read(int(self.headers.get("content-length", 0)))
                headers = {name.lower(): value for name, value in self.headers.items()}
                if self.command == "PUT" and body:
                    body = flip_bit(body) if proxy.flips_uploads else body
                    if proxy.drops_checksums:
                        unsigned = AWSRequest("PUT", url + self.path, data=body)
                        signer.add_auth(unsigned)
                        headers = dict(unsigned.headers)
                response = request(self.command, url + self.path, body or None, headers)
                proxy.downloaded += len(response.body) if response.status == 206 else 0
                self.send_response(response.status)
                for name, value in response.headers.items():
                    if name.lower() not in _OWN:
                        self.send_header(name, value)
                self.end_headers()
                self.wfile.write(response.body)

            do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = forward

            def log_message(self, *_: object) -> None:
                pass

        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        servers.callback(server.server_close)
        servers.callback(server.shutdown)
        self.url = f"http://127.0.0.1:{server.server_port}"
