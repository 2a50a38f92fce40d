"""Decodes user-edited text files: configuration, secrets and policies.

Accepts UTF-8 with or without a byte order mark, UTF-16 and UTF-32 with one, and any line endings. Other encodings
are rejected instead of guessed, because a wrong guess in a password would show only as a failed login.
"""

from __future__ import annotations

import codecs
import re
import sys
from pathlib import Path

from node.base.limits import MAX_CONFIG_BYTES

MARK = codecs.BOM_UTF8
# UTF-32 first: its little-endian mark begins with that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32"),
    (codecs.BOM_UTF32_BE, "utf-32"),
    (codecs.BOM_UTF16_LE, "utf-16"),
    (codecs.BOM_UTF16_BE, "utf-16"),
    (MARK, "utf-8-sig"),
)
_REMEDY = "save it as UTF-8"
_UNMARKED = f"it looks like UTF-16 without a byte order mark: {_REMEDY}"


def read(path: Path) -> str:
    """Returns the text with LF line endings and no byte order mark. Raises OSError or ValueError."""
    return decode(read_bounded_bytes(path))


def read_bounded_bytes(path: Path) -> bytes:
    """Returns the bytes for `decode`. The file may be a pipe, which can be read only once."""
    with path.open("rb") as file:
        return file.read(MAX_CONFIG_BYTES + 1)


def read_stdin() -> str:
    """Like `read`, for standard input."""
    return decode(sys.stdin.buffer.read(MAX_CONFIG_BYTES + 1))


def decode(data: bytes) -> str:
    """Like `read`, for bytes in memory."""
    if len(data) > MAX_CONFIG_BYTES:
        raise ValueError(f"it is too large: the limit is {MAX_CONFIG_BYTES} bytes")
    encoding = encoding_from_bom(data) or "utf-8"
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        raise ValueError(_describe_decode_error(data, encoding, error)) from None
    if "\0" in text:
        raise ValueError(_UNMARKED)
    return re.sub("\r\n?", "\n", text)


def encoding_from_bom(data: bytes) -> str:
    """Returns the encoding that the byte order mark indicates, or "" if there is none."""
    return next((name for mark, name in _MARKS if data.startswith(mark)), "")


def _describe_decode_error(data: bytes, encoding: str, error: UnicodeDecodeError) -> str:
    if encoding != "utf-8":
        return (
            f"it has a {encoding.upper().removesuffix('-SIG')} byte order mark but is not "
            f"valid in that encoding: {_REMEDY}"
        )
    if b"\0" in data:
        return _UNMARKED
    line = data.count(b"\n", 0, error.start) + 1
    return (
        f'line {line} is not UTF-8 but an older encoding, such as Windows-1252 ("ANSI"): {_REMEDY}'
    )
