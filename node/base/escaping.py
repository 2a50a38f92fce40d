"""Escapes the characters with which text from a user could control a terminal or forge a line of output."""

from __future__ import annotations

import re

# DEL and the C1 controls, bidirectional controls, line and paragraph separators, and lone surrogates.
_ABOVE_C0 = r"\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
_IN_LINE = re.compile(rf"[\x00-\x1f{_ABOVE_C0}]")
_IN_DOCUMENT = re.compile(rf"[\x00-\x09\x0b-\x1f{_ABOVE_C0}]")


def escape_line(text: str) -> str:
    """Returns the text as one line, with control characters in Python's notation."""
    return _IN_LINE.sub(lambda found: ascii(found[0])[1:-1], text)


def escape_document(text: str) -> str:
    """Returns JSON or TOML with the same meaning. Their encoders leave some control characters in strings."""
    return _IN_DOCUMENT.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
