"""A real systemd, booted in a container that has only this machine's /usr, read-only, and shares its loopback."""

from __future__ import annotations

import contextlib
import os
import shutil
from pathlib import Path

import pytest

from chaos.environments import list_process_tree
from tests.servers.process import Servers, find_system_program


class Systemd:
    def __init__(self, servers: Servers, root: Path) -> None:
        """Boots `root`, which holds the files that the test needs outside /usr."""
        if os.geteuid() != 0:
            pytest.skip("a container requires root")
        self.servers = servers
        for name in ("usr", "etc/systemd/system"):
            (root / name).mkdir(parents=True, exist_ok=True)
        shutil.copy("/etc/os-release", root / "etc")
        (root / "etc/machine-id").touch()  # not a first boot, which would enable every service
        command = [
            find_system_program("systemd-nspawn"),
            *(f"--directory={root}", "--bind-ro=/usr", "--register=no", "--link-journal=no"),
            *(() if Path("/run/systemd/system").exists() else ("--keep-unit",)),
            *("--resolv-conf=off", "--boot", "systemd.unit=sysinit.target"),
        ]
        for name in ("bin", "sbin", "lib", "lib64"):
            (root / name).symlink_to(f"usr/{name}")
        self.process = servers.start("systemd", command)
        servers.wait("systemd", self.process, self._find_init)
        booted = "systemctl is-active sysinit.target || true"
        servers.wait("systemd", self.process, lambda: self.run(booted) == "active")

    def _find_init(self) -> int | None:
        for pid in list_process_tree(self.process.pid)[1:2]:
            with contextlib.suppress(OSError):
                if Path(f"/proc/{pid}/comm").read_text() == "systemd\n":
                    return pid
        return None

    def run(self, script: str) -> str:
        enter = ("nsenter", f"--target={self._find_init()}", "--mount", "--pid", "--root", "--wd")
        return self.servers.run(
            [*enter, "sh", "-ec", script], PATH="/usr/sbin:/usr/bin"
        ).stdout.strip()
