"""A replication target that acknowledges every request and stores nothing.

    python -m bench.discarding_target PORT

It leaves the machine's CPU to the source, as a target at another site does. It claims to be Holdfast, so that the
source sends the same requests.
"""

from __future__ import annotations

import asyncio
import sys

import httptools
import uvloop

_HEAD = b"HTTP/1.1 200 OK\r\nserver: Holdfast\r\nx-amz-version-id: 1\r\ncontent-length: %d\r\n\r\n"
_UPLOAD = b"<Result><UploadId>1</UploadId></Result>"


class _Connection(asyncio.Protocol):
    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport: asyncio.Transport = transport  # type: ignore[assignment]
        self._parser = httptools.HttpRequestParser(self)

    def data_received(self, data: bytes) -> None:
        self._parser.feed_data(data)

    def on_message_complete(self) -> None:
        body = _UPLOAD if self._parser.get_method() == b"POST" else b""
        self._transport.write(_HEAD % len(body) + body)


async def serve(port: int) -> None:
    loop = asyncio.get_running_loop()
    server = await loop.create_server(_Connection, "127.0.0.1", port, backlog=1024)
    await server.serve_forever()


if __name__ == "__main__":
    uvloop.run(serve(int(sys.argv[1])))
