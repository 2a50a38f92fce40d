"""Text with terminal control sequences, and a check that they were escaped."""

from __future__ import annotations

HOSTILE = "\x1b[2K\x9b1A\x07\r\u202e\u2066\u2028[/red]\nforged"
ESCAPED = r"\x1b[2K\x9b1A\x07\r\u202e\u2066\u2028[/red]\nforged"

# Names that look like others. Each is shown as `ascii` spells it.
HIDDEN = (
    "invoice\u202efdp.exe",
    "a\u2067b\u200f\u061c",
    "a\x01\x7f\x85\t\n",
    "a\u200bb\u2060\ufeff\xad\u3164",
    "a\u200db\u200c.txt\ufe0f",
    "a\u200d\u200db",
    "a\U000e0041\U000e0100b",
)
ORDINARY = (
    "שלום עולם.txt",
    "تقرير 2026.pdf",
    "می\u200cشود و PDF\u200cتون",
    "क्\u200dष",
    "👩\u200d💻 ❤\ufe0f\u200d🔥 1\ufe0f\u20e3 ©\ufe0f",
    "🏴\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",
)


def assert_harmless(output):
    assert output.replace("\n", "").isprintable(), output
    assert not any(line.lstrip().startswith("forged") for line in output.split("\n")), output
