"""Recognizes MinIO's command line, before any command is loaded."""

from __future__ import annotations

import re
from collections.abc import Sequence

_GO_FLAG = re.compile(r"^-[a-z]{2}")
_GLOBAL_FLAGS_WITH_VALUE = ("--certs-dir", "-S", "--config-dir", "-C")


def normalize_minio_command_line(words: Sequence[str]) -> list[str]:
    """Rewrites MinIO's other spellings of `server`: after `minio` or global flags, and long flags with one hyphen.

    Returns any other command line unchanged.
    """
    rest = [_GO_FLAG.sub(r"-\g<0>", word) for word in words]
    if rest[:1] == ["minio"]:
        del rest[0]
    position = 0
    while position < len(rest) and rest[position].startswith("-"):
        position += 2 if rest[position] in _GLOBAL_FLAGS_WITH_VALUE else 1
    if rest[position : position + 1] != ["server"]:
        return list(words)
    return ["server", *rest[:position], *rest[position + 1 :]]
