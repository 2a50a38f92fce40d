"""Escapes the characters with which text from a user could control a terminal, forge a line or disguise a name.

node/api/console/static/escaping.js does the same in the browser.
"""

from __future__ import annotations

import re
from collections.abc import Callable

# DEL and the C1 controls, bidirectional controls, line and paragraph separators, and lone surrogates.
_ABOVE_C0 = r"\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff"
# The rest of Unicode's default ignorable code points, except _JOINERS, and the annotation controls.
_INVISIBLE = (
    r"\xad\u034f\u115f\u1160\u17b4\u17b5\u200b\u2060-\u2065\u206a-\u206f\u3164\ufeff\uffa0\ufff0-\ufffb"
    r"\U0001bca0-\U0001bca3\U0001d173-\U0001d17a\U000e0000-\U000e00ff\U000e01f0-\U000e0fff"
)
# ZWNJ, ZWJ and variation selectors. Persian, Indic scripts and emoji need them, but never between ASCII characters.
_JOINERS = r"\u180b-\u180f\u200c\u200d\ufe00-\ufe0f\U000e0100-\U000e01ef"
_JOINABLE = rf"[^\x00-\x7f{_ABOVE_C0}{_INVISIBLE}{_JOINERS}]"
_FLAG = r"\U0001f3f4[\U000e0061-\U000e007a]{5}\U000e007f"  # such as Scotland's, spelled in tag characters
_HIDDEN = re.compile(
    rf"({_FLAG})|[\x00-\x1f{_ABOVE_C0}{_INVISIBLE}]|(?<!{_JOINABLE})[{_JOINERS}](?!{_JOINABLE})"
)
_IN_DOCUMENT = re.compile(rf"[\x00-\x09\x0b-\x1f{_ABOVE_C0}]")


def replace_hidden(text: str, replacement: Callable[[str], str]) -> str:
    """Replaces each control character, and each invisible character that is not part of ordinary writing."""
    return _HIDDEN.sub(lambda found: found[1] or replacement(found[0]), text)


def escape_line(text: str) -> str:
    """Returns the text as one line, with control and invisible characters in Python's notation."""
    return replace_hidden(text, lambda character: ascii(character)[1:-1])


def escape_document(text: str) -> str:
    """Returns JSON or TOML with the same meaning. Their encoders leave some control characters in strings."""
    return _IN_DOCUMENT.sub(lambda found: f"\\u{ord(found[0]):04x}", text)
