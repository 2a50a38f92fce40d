"""Streaming parser for a multipart/form-data upload: the fields first, then the file in chunks.

As in S3, fields after the file, such as a submit button, are read and ignored.
"""

from __future__ import annotations

import asyncio

from python_multipart.exceptions import FormParserError
from python_multipart.multipart import MultipartParser, parse_options_header

from node.base import limits
from node.base.errors import CodedError
from node.base.model.objects import Body

_BLOCK_BYTES = 64 * limits.KIB
_MAX_PARTS = 256
_MAX_BYTES_BEFORE_FILE = 128 * limits.KIB  # with the preamble, boundaries and headers
_BYTES_PER_TURN = 256 * limits.KIB  # of the event loop


class FormParser:
    """Parses a multipart/form-data body. Read the fields, then the file until it ends, then call `finish`."""

    def __init__(self, body: Body, content_type: str, *, block_bytes: int = _BLOCK_BYTES) -> None:
        kind, options = parse_options_header(content_type)
        if kind != b"multipart/form-data" or not options.get(b"boundary"):
            raise CodedError(
                "PreconditionFailed",
                "Bucket POST must be of the enclosure-type multipart/form-data",
            )
        self.filename = ""
        self._body = body
        self._first_boundary = b"\n--" + options[b"boundary"]
        self._preamble = b"\n"  # empty once the first boundary has arrived
        self._left = body.size
        self._block = memoryview(bytearray(block_bytes))
        self._fields: dict[str, str] = {}
        self._fields_bytes = 0
        self._parts = 0
        self._name = ""
        self._header = b""
        self._value = b""
        self._disposition = b""
        self._text = bytearray()
        self._file = bytearray()
        self._in_file = False
        self._file_begun = False
        self._file_ended = False
        self._ended = False
        try:
            self._parser = MultipartParser(
                options[b"boundary"],
                {
                    "on_part_begin": self._on_part_begin,
                    "on_header_field": self._on_header_field,
                    "on_header_value": self._on_header_value,
                    "on_header_end": self._on_header_end,
                    "on_headers_finished": self._on_headers_finished,
                    "on_part_data": self._on_part_data,
                    "on_part_end": self._on_part_end,
                    "on_end": self._on_end,
                },
            )
        except FormParserError:
            raise _malformed_form_error() from None

    async def read_fields(self) -> dict[str, str]:
        """Returns the fields that precede the file, with lower-case names."""
        while not self._file_begun:
            if self._body.size - self._left >= _MAX_BYTES_BEFORE_FILE:
                raise _fields_too_large_error()
            if not await self._parse_next_block():
                raise CodedError(
                    "InvalidArgument", "POST requires exactly one file upload per request."
                )
        return self._fields

    async def buffer_file(self, size: int) -> bool:
        """Reads ahead, and returns whether the file has at least `size` more bytes."""
        while len(self._file) < size and not self._file_ended:
            if not await self._parse_next_block():
                raise _malformed_form_error()
        return len(self._file) >= size

    async def read_file_chunk(self, max_bytes: int) -> bytes:
        """Returns the next `max_bytes` bytes of the file, or fewer at its end."""
        await self.buffer_file(max_bytes)
        chunk = bytes(memoryview(self._file)[:max_bytes])
        del self._file[:max_bytes]
        return chunk

    async def finish(self) -> None:
        """Reads the rest of the body. Raises if the form is truncated, so that it is not stored."""
        while await self._parse_next_block():
            pass
        if not self._ended:
            raise _malformed_form_error()
        await self._body.finish_and_verify()

    async def _parse_next_block(self) -> bool:
        """Parses one more block. Returns False at the end of the body."""
        if not self._left:
            return False
        view = self._block[: self._left]
        await self._body.readinto(view)
        self._left -= len(view)
        try:
            self._parser.write(self._skip_preamble(bytes(view)))
        except FormParserError:
            raise _malformed_form_error() from None
        if (self._body.size - self._left) % _BYTES_PER_TURN == 0:
            await asyncio.sleep(0)  # reads never wait for a client that outruns the parser
        return True

    def _skip_preamble(self, block: bytes) -> bytes:
        """Drops what precedes the first boundary. The library's result would depend on where a block ends."""
        if not self._preamble:
            return block
        text = self._preamble[-len(self._first_boundary) :] + block
        start = text.find(self._first_boundary)
        if start < 0 and not self._left:
            raise _malformed_form_error()
        self._preamble = text if start < 0 else b""
        return b"" if start < 0 else text[start + 1 :]

    # ---- parser callbacks ------------------------------------------------------------------------
    def _on_part_begin(self) -> None:
        self._parts += 1
        if self._parts > _MAX_PARTS:
            raise _malformed_form_error()
        self._disposition = self._header = self._value = b""
        self._text.clear()

    def _on_header_field(self, data: bytes, start: int, end: int) -> None:
        self._header += data[start:end]

    def _on_header_value(self, data: bytes, start: int, end: int) -> None:
        self._value += data[start:end]

    def _on_header_end(self) -> None:
        if self._header.lower() == b"content-disposition":
            self._disposition = self._value
        self._header = self._value = b""

    def _on_headers_finished(self) -> None:
        _, options = parse_options_header(self._disposition)
        self._name = _decode_text(options.get(b"name", b"")).lower()
        if self._name == "file" and not self._file_begun:
            self._in_file = self._file_begun = True
            self.filename = _decode_text(options.get(b"filename", b""))
        elif not self._file_begun:
            self._count_field_bytes(len(self._name))

    def _count_field_bytes(self, count: int) -> None:
        self._fields_bytes += count
        if self._fields_bytes > limits.MAX_FORM_FIELDS_BYTES:
            raise _fields_too_large_error()

    def _on_part_data(self, data: bytes, start: int, end: int) -> None:
        if self._in_file:
            self._file += data[start:end]
        elif not self._file_begun:
            self._count_field_bytes(end - start)
            self._text += data[start:end]

    def _on_part_end(self) -> None:
        if self._in_file:
            self._in_file, self._file_ended = False, True
        elif not self._file_begun:
            if not self._name or self._name in self._fields:
                raise _malformed_form_error()
            self._fields[self._name] = _decode_text(bytes(self._text))

    def _on_end(self) -> None:
        self._ended = True


def _decode_text(data: bytes) -> str:
    try:
        return data.decode("utf-8")
    except UnicodeDecodeError:
        raise _malformed_form_error() from None


def _fields_too_large_error() -> CodedError:
    return CodedError(
        "MaxPostPreDataLengthExceededError",
        "Your POST request fields preceding the upload file were too large.",
    )


def _malformed_form_error() -> CodedError:
    return CodedError(
        "MalformedPOSTRequest",
        "The body of your POST request is not well-formed multipart/form-data.",
    )
