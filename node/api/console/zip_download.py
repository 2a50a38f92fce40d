"""Streams many objects as one zip file, reading one object at a time with little buffering."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from zipfile import ZIP_STORED, ZipFile, ZipInfo

from fastapi.responses import Response

from iam.errors import AuthError
from node.api.admin.errors import translate_error
from node.api.console.object_transfer import format_content_disposition, make_file_name
from node.api.http.asgi import Receive, Scope, Send
from node.api.s3.pipeline import transfer_timeout_s
from node.base import limits
from node.base.errors import ClientError, CodedError, DeadlineExceeded
from node.base.model.objects import ObjectReader
from node.services.identity.revocation import Check

Open = Callable[[str], Awaitable[tuple[ObjectReader, Check]]]

_NAMED = 5  # unreadable objects that an error names; the others are counted


class _ZipOutputBuffer:
    """Buffers the output of ZipFile until it is sent."""

    def __init__(self) -> None:
        self._data = bytearray()

    def write(self, data: bytes, /) -> int:
        self._data += data
        return len(data)

    def flush(self) -> None:
        """Does nothing. ZipFile requires this method and `close`."""

    def close(self) -> None: ...

    def drain(self) -> bytes:
        data = bytes(self._data)
        self._data.clear()
        return data


class ZipDownload(Response):
    """A response that streams objects as a zip file. `keys` maps object keys to their paths in the archive.

    A read error aborts the connection, so that a partial archive is never mistaken for a complete one.
    """

    def __init__(self, name: str, keys: dict[str, str], open_object: Open) -> None:
        super().__init__()
        self._keys = keys
        self._open = open_object
        self._check: Check | None = None
        self._head = [
            (b"content-type", b"application/zip"),
            (b"content-disposition", format_content_disposition(name).encode("ascii")),
        ]

    async def check_current_object(self, deadline: float) -> None:
        if self._check is not None:
            await self._check(deadline)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            async with asyncio.timeout(limits.OPEN_TIMEOUT_S) as timeout:
                await self._stream_archive(send, timeout)
        except TimeoutError:
            if not timeout.expired():
                raise
            raise DeadlineExceeded("the client read the archive too slowly") from None

    async def _stream_archive(self, send: Send, timeout: asyncio.Timeout) -> None:
        started = False
        async with aclosing(self._generate_chunks(timeout)) as chunks:
            async for data in chunks:
                if not started:
                    await send(
                        {"type": "http.response.start", "status": 200, "headers": self._head}
                    )
                    started = True
                await send({"type": "http.response.body", "body": data, "more_body": True})
        await send({"type": "http.response.body", "body": b"", "more_body": False})

    async def _generate_chunks(self, timeout: asyncio.Timeout) -> AsyncGenerator[bytes]:
        """Yields the archive's bytes, resetting the timeout for each object according to its size."""
        out = _ZipOutputBuffer()
        with ZipFile(out, "w", ZIP_STORED) as archive:
            for key, name in self._keys.items():
                reader, self._check = await self._open(key)
                now = asyncio.get_running_loop().time()
                timeout.reschedule(now + transfer_timeout_s(reader.record.size))
                try:
                    when = time.gmtime(max(reader.record.mtime_ns / 1e9, 315_532_800))
                    info = ZipInfo(name, when[:6])
                    info.file_size = reader.record.size  # enables ZIP64 for large objects
                    with archive.open(info, "w") as entry:
                        async for chunk in reader.chunks():
                            entry.write(chunk)
                            yield out.drain()
                finally:
                    await reader.close()
        yield out.drain()


async def check_objects_readable(keys: list[str], open_object: Open) -> None:
    """Raises an error that names the objects which the caller cannot read.

    A browser shows no reason for a download that breaks, so the page asks this before it starts one.
    """
    code, problems = "", []
    for key in keys:
        try:
            reader, _ = await open_object(key)
            await reader.close()
        except (AuthError, ClientError) as error:
            fault = translate_error(error)
            assert fault is not None, "both kinds of error have a translation"
            await asyncio.sleep(0)  # a denial awaits nothing, and there may be thousands
            code = code or fault.code
            problems.append(f"{key} ({fault.message})")
    if problems:
        more = f", and {len(problems) - _NAMED:,} more" if len(problems) > _NAMED else ""
        named = ", ".join(problems[:_NAMED])
        raise CodedError(code, f"Nothing was downloaded. You cannot read {named}{more}.")


def assign_archive_paths(keys: list[str], prefix: str) -> dict[str, str]:
    """Maps each key to a unique path relative to `prefix` that cannot escape the extraction directory."""
    found: dict[str, str] = {}
    taken: set[str] = set()
    for key in keys:
        parts = make_file_name(key.removeprefix(prefix)).replace("\\", "_").split("/")
        path = "/".join("_" if part in (".", "..") else part for part in parts if part) or "_"
        name, number = path, 2
        while name in taken:
            name, number = f"{path} ({number})", number + 1
        taken.add(name)
        found[key] = name
    return found
