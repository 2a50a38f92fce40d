"""Text with terminal control sequences, and a check that they were escaped."""

from __future__ import annotations

HOSTILE = "\x1b[2K\x9b1A\x07\r\u202e\u2066\u2028[/red]\nforged"
ESCAPED = r"\x1b[2K\x9b1A\x07\r\u202e\u2066\u2028[/red]\nforged"


def assert_harmless(output):
    assert output.replace("\n", "").isprintable(), output
    assert not any(line.lstrip().startswith("forged") for line in output.split("\n")), output
