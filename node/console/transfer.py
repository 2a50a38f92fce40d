"""Uploads and downloads of a browser: plain bytes in, plain bytes out, never more than a little in memory."""

from __future__ import annotations

import asyncio
import re
from mimetypes import guess_type
from urllib.parse import quote

from fastapi import Request
from fastapi.responses import Response

from node import limits
from node.errors import CodedError, DeadlineExceeded, HoldfastError
from node.http.asgi import Receive, Scope, Send
from node.model.objects import ObjectReader


class BrokenDownload(HoldfastError):
    """An object ended early on its way out: the connection must break, too."""


def transfer_s(size_bytes: int) -> float:
    """How long the slowest client we serve may take over so many bytes."""
    return limits.TRANSFER_BASE_S + size_bytes / limits.MIN_CLIENT_BYTES_PER_S


def announced_size(request: Request) -> int:
    """The upload's size; it must be known before the first byte."""
    text = request.headers.get("content-length", "")
    if not (text.isascii() and text.isdigit()) or len(text) > 18:
        raise CodedError("MissingContentLength", "an upload needs a Content-Length header")
    size = int(text)
    if size > limits.MAX_PUT_BYTES:
        raise CodedError("RequestTooLarge", "an object that comes in one piece has at most 5 TiB")
    return size


def disposition(name: str) -> str:
    """As a file of this name, whatever is in it."""
    ascii_name = "".join(c if (c.isascii() and c.isalnum()) or c in "._- " else "_" for c in name)
    return f"attachment; filename=\"{ascii_name}\"; filename*=UTF-8''{quote(name, safe='')}"


# What a page may show of an object. The browser runs nothing of it: it is in a sandbox without an origin.
_SHOWN = re.compile(
    r"(image/(png|jpeg|gif|webp|avif|bmp|svg\+xml|x-icon)|(audio|video)/[a-z0-9.+-]+|text/plain)",
    re.IGNORECASE,
)
_SANDBOX = b"sandbox; default-src 'none'; style-src 'unsafe-inline'; media-src 'self'"


def shown_type(stored: str, name: str) -> str:
    """The type as which an object is shown: its own, or that of its name; text where it is neither picture nor film."""
    for found in (stored.partition(";")[0].strip(), guess_type(name)[0] or ""):
        if _SHOWN.fullmatch(found) and found != "text/plain":
            return found
    return "text/plain; charset=utf-8"


class Download(Response):
    """Sends an open object: as a file, or `shown` in a page. Nothing is sent before its first bytes are there."""

    def __init__(self, reading: ObjectReader, name: str, *, shown: bool = False) -> None:
        super().__init__()
        self._reading = reading
        self._length = reading.end - reading.start
        size = reading.record.size
        self._status = 200 if self._length == size else 206
        self._head = [
            (b"content-length", str(self._length).encode()),
            (b"accept-ranges", b"bytes"),
        ]
        if self._status == 206:
            place = f"bytes {reading.start}-{reading.end - 1}/{size}"
            self._head.append((b"content-range", place.encode()))
        if shown:
            kind = shown_type(reading.record.headers.get("content-type", ""), name)
            self._head += [(b"content-type", kind.encode()), (b"content-security-policy", _SANDBOX)]
        else:
            self._head += [
                # Never shown by the browser, whatever the object says it is.
                (b"content-type", b"application/octet-stream"),
                (b"content-disposition", disposition(name).encode("ascii")),
            ]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            async with asyncio.timeout(transfer_s(self._length)) as bound:
                await self._send(send)
        except TimeoutError:
            if not bound.expired():
                raise
            raise DeadlineExceeded("the client took the object too slowly") from None
        finally:
            await self._reading.close()

    async def _send(self, send: Send) -> None:
        start = {"type": "http.response.start", "status": self._status, "headers": self._head}
        left, started = self._length, False
        async for chunk in self._reading.chunks():
            if not started:
                await send(start)
                started = True
            left -= len(chunk)
            if left < 0:
                raise BrokenDownload("the object gave more bytes than it has")
            await send({"type": "http.response.body", "body": bytes(chunk), "more_body": True})
        if left:
            raise BrokenDownload(f"the object gave {left} bytes too few")
        if not started:
            await send(start)
        await send({"type": "http.response.body", "body": b"", "more_body": False})
