"""Finds the drives and nodes that a cluster took out of service, in the nodes' logs.

Unlike polled metrics, the logs also show a state that lasted only for a moment, and its reason.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any


class OutageWatch:
    """Reads the state changes that the nodes log after its creation."""

    def __init__(self, logs: Iterable[Path]) -> None:
        self._offsets = {path: path.stat().st_size for path in logs}

    def _read_state_changes(self) -> Iterator[dict[str, Any]]:
        for path, offset in self._offsets.items():
            with path.open("rb") as log:
                log.seek(offset)
                for line in log:
                    if line.startswith(b"{") and line.endswith(b"}\n") and b"state changed" in line:
                        yield json.loads(line)

    def list_drives_not_online(self) -> dict[str, str]:
        """Returns the first state other than online, with its reason, by drive ("node1/disk2")."""
        found: dict[str, str] = {}
        for change in self._read_state_changes():
            if "drive" in change and change["now"] != "online":
                name = "/".join(Path(change["drive"]).parts[-2:])
                found.setdefault(name, f"{change['now']} ({change.get('reason', '')})")
        return dict(sorted(found.items()))

    def list_nodes_declared_offline(self) -> list[str]:
        changes = self._read_state_changes()
        return sorted(
            {each["peer"] for each in changes if "peer" in each and each["now"] == "dead"}
        )
