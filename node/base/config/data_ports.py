"""Parses and checks HOLDFAST_DATA_PORTS, the ports on which a node's processes serve commits, reads and shards."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class DataPorts:
    """Whether the node has data ports, and their range. The system chooses them if the range is empty."""

    enabled: bool = True
    fixed: range = range(0)

    def port_for(self, index: int) -> int | None:
        """Returns the port to bind for the main process (0) or a worker (from 1). 0 is any, and None is none."""
        if not self.enabled:
            return None
        return self.fixed[index] if self.fixed else 0


def parse_data_ports(text: str) -> DataPorts:
    if text.lower() in ("auto", "off"):
        return DataPorts(enabled=text.lower() == "auto")
    if match := re.fullmatch(r"(\d{1,5})(?:\s*-\s*(\d{1,5}))?", text):
        first, last = int(match[1]), int(match[2] or match[1])
        if 0 < first <= last < 65536:
            return DataPorts(fixed=range(first, last + 1))
    raise ValueError(f"{text!r} is not a port range; use auto, off or a range such as 9003-9035")


def describe_data_port_problems(
    ports: DataPorts, workers: int, other_ports: Mapping[str, int]
) -> list[str]:
    """Checks that each process gets a port. `other_ports` has the node's other ports by variable."""
    needed, fixed = (workers + 1 if workers > 1 else 1), ports.fixed
    problems = [
        f"HOLDFAST_DATA_PORTS includes the port of {variable} ({port}): use different ports"
        for variable, port in other_ports.items()
        if port in fixed[:needed]
    ]
    if 0 < len(fixed) < needed:
        problems.append(
            f"HOLDFAST_DATA_PORTS is too short for the main process and {workers} workers: "
            f"give it {needed} ports, or lower HOLDFAST_WORKERS"
        )
    return problems
