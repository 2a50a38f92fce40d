"""Runs `holdfast` as if the machine had more cores, with 2 GiB for each.

    python -m tests.servers.large_machine CORES QUIET_S serve

Workers retire after QUIET_S, or after the usual time if that is 0.
"""

from __future__ import annotations

import sys

from node.app.workers import demand
from node.base.config import cgroup_limits
from node.cli import main

if __name__ == "__main__":
    cores, quiet_s = int(sys.argv.pop(1)), int(sys.argv.pop(1))
    cgroup_limits.available_cores = lambda: cores
    cgroup_limits.available_memory_bytes = lambda: cores << 31
    demand.QUIET_SAMPLES = quiet_s or demand.QUIET_SAMPLES
    main()
