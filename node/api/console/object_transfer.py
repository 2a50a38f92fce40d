"""Streams object downloads to the browser and validates the size of uploads."""

from __future__ import annotations

import asyncio
import re
from mimetypes import guess_type
from urllib.parse import quote

from fastapi import Request
from fastapi.responses import Response

from node.api.http.asgi import Receive, Scope, Send
from node.api.s3.pipeline import transfer_timeout_s
from node.base import limits
from node.base.errors import CodedError, DeadlineExceeded, HoldfastError
from node.base.escaping import replace_hidden
from node.base.model.objects import ObjectReader
from node.runtime.interfaces import Clock
from node.services.identity.revocation import Check, while_authorized


class DownloadSizeMismatch(HoldfastError):
    """The object's data did not match its size, so the connection must be aborted."""


def require_content_length(request: Request) -> int:
    text = request.headers.get("content-length", "")
    if not (text.isascii() and text.isdigit()) or len(text) > 18:
        raise CodedError("MissingContentLength", "An upload requires a Content-Length header.")
    size = int(text)
    if size > limits.MAX_PUT_BYTES:
        raise CodedError("RequestTooLarge", "A single upload is limited to 5 TiB.")
    return size


def make_file_name(name: str) -> str:
    """Replaces the characters with which a saved file could hide its extension in a file manager."""
    return replace_hidden(name, lambda each: each if each in "\t\n\r" else "_")


def format_content_disposition(name: str) -> str:
    """Returns a Content-Disposition value that saves the response under `name`, which may be any text."""
    name = make_file_name(name)
    ascii_name = "".join(c if (c.isascii() and c.isalnum()) or c in "._- " else "_" for c in name)
    return f"attachment; filename=\"{ascii_name}\"; filename*=UTF-8''{quote(name, safe='')}"


# Content types allowed in a preview. A sandbox without an origin keeps the browser from running them.
_PREVIEW_TYPES = re.compile(
    r"(image/(png|jpeg|gif|webp|avif|bmp|svg\+xml|x-icon)|(audio|video)/[a-z0-9.+-]+|text/plain)",
    re.IGNORECASE,
)
_SANDBOX = b"sandbox; default-src 'none'; style-src 'unsafe-inline'; media-src 'self'"


def choose_preview_type(stored: str, name: str) -> str:
    """Returns the preview's content type: a media type from the metadata or the file name, else plain text."""
    for found in (stored.partition(";")[0].strip(), guess_type(name)[0] or ""):
        if _PREVIEW_TYPES.fullmatch(found) and found != "text/plain":
            return found
    return "text/plain; charset=utf-8"


class RevocableDownload(Response):
    """Sends a download until one of `checks` fails, which aborts the connection."""

    def __init__(self, download: Response, clock: Clock, *checks: Check) -> None:
        super().__init__()
        self._download = download
        self._clock = clock
        self._checks = checks

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with while_authorized(self._clock, *self._checks):
            await self._download(scope, receive, send)


class ObjectDownload(Response):
    """Streams an object as an attachment, or as a preview. Headers are sent only once data has been read."""

    def __init__(self, reader: ObjectReader, name: str, *, shown: bool = False) -> None:
        super().__init__()
        self._reader = reader
        self._length = reader.end - reader.start
        size = reader.record.size
        self._status = 200 if self._length == size else 206
        self._head = [(b"content-length", str(self._length).encode()), (b"accept-ranges", b"bytes")]
        if self._status == 206:
            place = f"bytes {reader.start}-{reader.end - 1}/{size}"
            self._head.append((b"content-range", place.encode()))
        if shown:
            kind = choose_preview_type(reader.record.headers.get("content-type", ""), name)
            self._head += [(b"content-type", kind.encode()), (b"content-security-policy", _SANDBOX)]
        else:
            self._head += [
                # Prevents the browser from rendering it, whatever its stored type.
                (b"content-type", b"application/octet-stream"),
                (b"content-disposition", format_content_disposition(name).encode("ascii")),
            ]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            async with asyncio.timeout(transfer_timeout_s(self._length)) as timeout:
                await self._stream_object(send)
        except TimeoutError:
            if not timeout.expired():
                raise
            raise DeadlineExceeded("the client read the object too slowly") from None
        finally:
            await self._reader.close()

    async def _stream_object(self, send: Send) -> None:
        start = {"type": "http.response.start", "status": self._status, "headers": self._head}
        left, started = self._length, False
        async for chunk in self._reader.chunks():
            if not started:
                await send(start)
                started = True
            left -= len(chunk)
            if left < 0:
                raise DownloadSizeMismatch("read more bytes than the object's size")
            await send({"type": "http.response.body", "body": bytes(chunk), "more_body": True})
        if left:
            raise DownloadSizeMismatch(f"the object's data ended {left} bytes early")
        if not started:
            await send(start)
        await send({"type": "http.response.body", "body": b"", "more_body": False})
