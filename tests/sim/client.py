"""The simulation's S3 client. It sends signed requests through ASGI and reports failures as a network would."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

from iam.signer import encode_pairs, sign_headers
from node.api.http.asgi import ABORT

if TYPE_CHECKING:
    from tests.sim.world import SimulatedCluster

REGION = "us-east-1"
S3_PORT = 9000
_CHUNK = 256 * 1024


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    """A response. `status` is 0 if there was none, and `error` then gives the reason."""

    status: int
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    error: str = ""

    @property
    def code(self) -> str:
        """The S3 error code in the body."""
        begin = self.body.find(b"<Code>")
        if begin < 0:
            return ""
        return self.body[begin + 6 : self.body.index(b"</Code>")].decode()

    @property
    def reason(self) -> str:
        """The status with the server's error code and message, or why there was no response."""
        message = self.body.partition(b"<Message>")[2].partition(b"</Message>")[0]
        return self.error or f"{self.status} {self.code}: {message.decode(errors='replace')}"


class _Exchange:
    """The ASGI channel of one request and its response."""

    def __init__(self, body: bytes, bytes_per_s: float | None = None) -> None:
        self.body = body
        self.pause_s = 0.0002 if bytes_per_s is None else _CHUNK / bytes_per_s
        self.sent = 0
        self.status = 0
        self.headers: dict[str, str] = {}
        self.parts: list[bytes] = []
        self.complete = False
        self.broken = False

    async def receive(self) -> dict[str, Any]:
        if self.sent > len(self.body) or (self.sent and self.sent == len(self.body)):
            # A client that waits for its response sends nothing more.
            await asyncio.get_running_loop().create_future()
        data = self.body[self.sent : self.sent + _CHUNK]
        self.sent += len(data) or 1
        await asyncio.sleep(self.pause_s)
        return {
            "type": "http.request",
            "body": data,
            "more_body": self.sent < len(self.body),
        }

    async def send(self, message: Mapping[str, Any]) -> None:
        if message["type"] == "http.response.start":
            self.status = message["status"]
            self.headers = {
                name.decode("latin-1").lower(): value.decode("latin-1")
                for name, value in message["headers"]
            }
        else:
            self.parts.append(bytes(message.get("body", b"")))
            self.complete = not message.get("more_body", False)

    def abort(self) -> None:
        self.broken = True


class _Trickle(_Exchange):
    """An exchange whose client sends one byte per second."""

    async def receive(self) -> dict[str, Any]:
        await asyncio.sleep(1.0)
        self.sent += 1
        return {"type": "http.request", "body": self.body[:1], "more_body": True}


class Client:
    """Sends requests with one access key and a correct clock."""

    def __init__(self, world: SimulatedCluster, access_key: str, secret: str) -> None:
        self._world = world
        self._access_key, self.secret = access_key, secret
        self.requests = 0
        self._hashed_body, self._digest = None, ""  # loads send the same large body many times

    async def request(
        self,
        number: int,
        method: str,
        path: str,
        *,
        query: Sequence[tuple[str, str]] = (),
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        timeout_s: float = 90.0,
        port: int = S3_PORT,
        trickles: bool = False,
        bytes_per_s: float | None = None,
        service: str = "s3",
    ) -> Response:
        """Sends a request to node `number`.

        The body is sent at `bytes_per_s`, or at one byte per second with `trickles`. An empty `service` means
        unsigned.
        """
        self.requests += 1
        box = self._world.boxes[number]
        await asyncio.sleep(self._world.rng.uniform(0.0001, 0.001))
        served = box.served(port)
        if not box.powered:
            await asyncio.sleep(min(timeout_s, 3.0))  # a connect timeout
            return Response(status=0, error="unreachable")
        if served is None:
            return Response(status=0, error="refused")
        proc, app = served
        exchange = _Trickle(body) if trickles else _Exchange(body, bytes_per_s)
        scope = self.build_scope(method, path, query, headers or {}, body, box.name, service)
        scope["extensions"] = {ABORT: exchange.abort}
        task = proc.spawn(app(scope, exchange.receive, exchange.send), "request")
        try:
            async with asyncio.timeout(timeout_s):
                while not task.done() and proc.alive and not exchange.complete:
                    await asyncio.wait([task], timeout=0.25)
        except TimeoutError:
            task.cancel()
            return Response(status=0, error="timeout")
        if not proc.alive and not exchange.complete:
            # After a power-off the client waits for its timeout; a killed process resets the connection.
            if not box.powered:
                await asyncio.sleep(1.0)
            return Response(status=0, error="broken")
        if not task.done():
            await asyncio.wait([task], timeout=1.0)
        if task.done() and not task.cancelled() and task.exception() is not None:
            return Response(status=0, error=f"broken: {task.exception()!r}")
        if exchange.broken or not exchange.complete:
            return Response(status=0, error="broken")
        return Response(
            status=exchange.status, headers=exchange.headers, body=b"".join(exchange.parts)
        )

    def build_scope(
        self,
        method: str,
        path: str,
        query: Sequence[tuple[str, str]],
        headers: Mapping[str, str],
        body: bytes,
        host: str,
        service: str,
    ) -> dict[str, Any]:
        raw = quote(path, safe="/~-._")
        named = {"host": host.replace("9002", str(S3_PORT)), **headers}
        if body or method in ("PUT", "POST"):
            named["content-length"] = str(len(body))
        now_s = self._world.true_wall_s()
        if body is not self._hashed_body:
            self._hashed_body, self._digest = body, hashlib.sha256(body).hexdigest()
        digest = self._digest
        key, secret = self._access_key, self.secret
        region = "" if path.startswith("/minio/admin/") else REGION  # as `mc admin` signs
        signed = service and sign_headers(
            method, raw, query, named, key, secret, region, now_s, digest, service=service
        )
        return {
            "type": "http",
            "asgi": {"version": "3.0"},
            "http_version": "1.1",
            "method": method,
            "scheme": "http",
            "path": path,
            "raw_path": raw.encode("ascii"),
            "query_string": encode_pairs(query).encode("ascii"),
            "headers": [
                (name.encode("latin-1"), value.encode("latin-1"))
                for name, value in {**named, **(signed or {})}.items()
            ],
            "client": ("10.0.0.9", 40000),
            "server": (host, S3_PORT),
        }
