"""An HTTP client that controls every byte that it sends."""

from __future__ import annotations

import socket
from urllib.parse import parse_qsl

from iam import sigv4
from tests.fakes.s3_server import ROOT, ROOT_SECRET, S3TestServer


class Answer:
    def __init__(self, status: int, headers: dict[str, str], body: bytes) -> None:
        self.status = status
        self.headers = headers
        self.body = body

    @property
    def code(self) -> str:
        text = self.body.decode()
        return text.partition("<Code>")[2].partition("</Code>")[0]


class Wire:
    """An S3 client on raw sockets that can send invalid requests."""

    def __init__(self, world: S3TestServer) -> None:
        self.world = world

    def connect(self) -> socket.socket:
        return socket.create_connection(("127.0.0.1", self.world.port), timeout=10)

    def signed(
        self, method: str, target: str, headers: dict[str, str] | None = None
    ) -> list[tuple[str, str]]:
        path, _, query = target.partition("?")
        plain = {"host": "127.0.0.1", **(headers or {})}
        payload = plain.pop("x-amz-content-sha256", "UNSIGNED-PAYLOAD")
        added = sigv4.sign_headers(
            method,
            path,
            parse_qsl(query, keep_blank_values=True),
            plain,
            ROOT,
            ROOT_SECRET,
            "us-east-1",
            self.world.clock.now(),
            payload,
        )
        return list({**plain, **added}.items())

    def ask(
        self,
        method: str,
        target: str,
        body: bytes = b"",
        headers: dict[str, str] | None = None,
        *,
        sign_it: bool = True,
        length: int | None = None,
    ) -> Answer:
        given = dict(headers or {})
        lines = self.signed(method, target, given) if sign_it else [("host", "h"), *given.items()]
        if "transfer-encoding" not in given and (body or length is not None or method == "PUT"):
            lines.append(("content-length", str(len(body) if length is None else length)))
        head = f"{method} {target} HTTP/1.1\r\n"
        head += "".join(f"{name}: {value}\r\n" for name, value in lines) + "\r\n"
        return self.raw(head.encode("latin-1") + body, method, end=length is not None)

    def raw(self, data: bytes, method: str = "GET", *, end: bool = False) -> Answer:
        with self.connect() as connection:
            connection.sendall(data)
            if end:
                connection.shutdown(socket.SHUT_WR)
            return read_answer(connection, method)


def read_answer(connection: socket.socket, method: str = "GET") -> Answer:
    data = b""
    while b"\r\n\r\n" not in data:
        more = connection.recv(65536)
        if not more:
            raise ConnectionError(f"no answer, only {data!r}")
        data += more
    head, _, body = data.partition(b"\r\n\r\n")
    first, *lines = head.decode("latin-1").split("\r\n")
    headers = {}
    for line in lines:
        name, _, value = line.partition(": ")
        headers[name.lower()] = value
    status = int(first.split()[1])
    if status == 100:
        return Answer(100, headers, body)
    want = 0 if method == "HEAD" else int(headers.get("content-length", 0))
    while len(body) < want:
        more = connection.recv(65536)
        if not more:
            break
        body += more
    return Answer(status, headers, body)
