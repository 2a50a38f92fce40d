"""Text files that people save: configuration, secrets, policies. The only place that decodes them.

Editors write them as UTF-8 with or without a byte order mark, as UTF-16 with one, and with any line ends; all
of these say the same. What is none of them is refused by name, never guessed: a wrong guess in a password would
only show when nobody can log in.
"""

from __future__ import annotations

import codecs
import re
import sys
from pathlib import Path

from node.limits import MAX_CONFIG_BYTES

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
    """The text, with plain line ends and without a mark; OSError, or ValueError that says what to do."""
    return decode(read_raw(path))


def read_raw(path: Path) -> bytes:
    """The file for `decode`; it may be a pipe, which can be read only once."""
    with path.open("rb") as file:
        return file.read(MAX_CONFIG_BYTES + 1)


def read_input() -> str:
    """The same of what is piped into a command."""
    return decode(sys.stdin.buffer.read(MAX_CONFIG_BYTES + 1))


def decode(data: bytes) -> str:
    """As `read`, of bytes that are there already."""
    if len(data) > MAX_CONFIG_BYTES:
        raise ValueError(f"it is too large: {MAX_CONFIG_BYTES} bytes are the limit")
    encoding = encoding_of(data) or "utf-8"
    try:
        text = data.decode(encoding)
    except UnicodeDecodeError as error:
        raise ValueError(_decode_error(data, encoding, error)) from None
    if "\0" in text:
        raise ValueError(_UNMARKED)
    return re.sub("\r\n?", "\n", text)


def encoding_of(data: bytes) -> str:
    """As its byte order mark says; "" where it has none."""
    return next((name for mark, name in _MARKS if data.startswith(mark)), "")


def _decode_error(data: bytes, encoding: str, error: UnicodeDecodeError) -> str:
    if encoding != "utf-8":
        return (
            f"it begins as {encoding.upper().removesuffix('-SIG')} and does not go on so: {_REMEDY}"
        )
    if b"\0" in data:
        return _UNMARKED
    line = data.count(b"\n", 0, error.start) + 1
    return (
        f'line {line} is not UTF-8 but an older encoding, such as Windows-1252 ("ANSI"): {_REMEDY}'
    )
