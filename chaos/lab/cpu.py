"""Starves nodes of CPU time with the kernel's bandwidth control, in a control group of the laboratory's own."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from pathlib import Path

from .linux_helpers import LabError, pids_in_netns, wait_until
from .state import LabContext, with_locked_state

CGROUPS = Path("/sys/fs/cgroup")
PERIOD_US = 100_000


def find_cpu_hierarchy() -> Path | None:
    """Returns the root of the hierarchy (cgroup v1 or v2) whose groups can have a CPU quota, if there is one."""
    if (CGROUPS / "cpu" / "cpu.cfs_quota_us").exists():
        return CGROUPS / "cpu"
    with contextlib.suppress(OSError):
        if "cpu" in (CGROUPS / "cgroup.subtree_control").read_text().split():
            return CGROUPS
    return None


def _find_own_group(root: Path) -> Path:
    wanted = "" if root == CGROUPS else "cpu"  # cgroup v2 has a line without controllers
    for line in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        if wanted in controllers.split(",") and (group := root / path.lstrip("/")).is_dir():
            return group
    return root  # in a container, the hierarchy's root may be the own group


def _list_members(group: Path) -> set[int]:
    return {int(pid) for pid in (group / "cgroup.procs").read_text().split()}


def _move_processes(pids: set[int], group: Path) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            (group / "cgroup.procs").write_text(str(pid))


class CpuLimit:
    """One CPU quota that several nodes share. It also covers the processes that they start later."""

    def __init__(self, context: LabContext) -> None:
        self.context = context
        self._name = f"hflab-{context.name}"

    @with_locked_state
    def apply(self, nodes: Sequence[int], percent: float) -> None:
        """Limits the nodes together to `percent` of one core."""
        root = find_cpu_hierarchy()
        if root is None:
            raise LabError(f"no control group with a CPU quota is available under {CGROUPS}")
        group, quota_us = root / self._name, int(PERIOD_US * percent / 100)
        group.mkdir(exist_ok=True)
        if root == CGROUPS:
            (group / "cpu.max").write_text(f"{quota_us} {PERIOD_US}")
        else:
            (group / "cpu.cfs_period_us").write_text(str(PERIOD_US))
            (group / "cpu.cfs_quota_us").write_text(str(quota_us))
        for node in nodes:
            for _ in range(2):  # a process may have forked before it was moved
                _move_processes(set(pids_in_netns(self.context.netns_name(node))), group)
            self.context.log_event(node, f"CPU limited to a share of {percent:g} % of a core")

    @with_locked_state
    def remove(self) -> None:
        """Moves the processes to the caller's control group and removes the laboratory's."""
        root = find_cpu_hierarchy()
        if root is None or not (group := root / self._name).exists():
            return

        def empty_and_remove() -> bool:
            _move_processes(_list_members(group), _find_own_group(root))
            with contextlib.suppress(OSError):  # it still holds a new or an exiting process
                group.rmdir()
            return not group.exists()

        wait_until(empty_and_remove, 10, f"{group} to be removed", step_s=0.02)
