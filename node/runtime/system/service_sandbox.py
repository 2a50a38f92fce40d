"""Explains why a folder that works in the operator's shell is read-only or invisible in a systemd service."""

from __future__ import annotations

import os
from pathlib import Path

_HIDDEN_BY = {
    "/home": "ProtectHome",
    "/root": "ProtectHome",
    "/tmp": "PrivateTmp",
    "/var/tmp": "PrivateTmp",
}


def explain_sandbox(path: str | Path, *, is_read_only: bool) -> str:
    """Returns a sentence to append to the error, or "" if no sandbox can be the cause."""
    if "INVOCATION_ID" not in os.environ:  # systemd sets it for each service
        return ""
    real = Path(os.path.realpath(path))
    lines = [f"`{name}=no`" for top, name in _HIDDEN_BY.items() if real.is_relative_to(top)]
    if not (lines or is_read_only):
        return ""
    quoted = str(real).replace("%", "%%")
    lines.append(f'`ReadWritePaths="-{quoted}"`')
    return (
        ". If it works outside the service, the systemd unit blocks it: run `systemctl edit holdfast`, "
        f"add {' and '.join(lines)} under [Service], and restart the node"
    )
