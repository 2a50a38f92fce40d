"""Creates and removes the virtual hosts of power-loss tests, and controls their power and processes."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

from .cpu import CpuLimit
from .dns import LabDns
from .drives import VirtualDrives
from .linux_helpers import (
    LabError,
    enter_netns,
    has_exited,
    list_mounts_below,
    pids_in_netns,
    process_start_time,
    run_command,
    signal_pids,
    wait_until,
)
from .network import LabNetwork
from .state import HERE, SUBNET, LabContext, LabState, with_locked_state

TOOLS = {
    "ip": "iproute2",
    "nft": "nftables",
    "losetup": "util-linux",
    "mount": "util-linux",
    "mkfs.ext4": "e2fsprogs",
    "e2fsck": "e2fsprogs",
}
ROOT = HERE.parents[1]  # contains the `chaos` package, which the reaper process imports


def find_missing_requirement() -> str | None:
    if sys.platform != "linux":
        return "the laboratory needs Linux"
    if os.geteuid():
        return "the laboratory needs root"
    packages = sorted({package for tool, package in TOOLS.items() if not shutil.which(tool)})
    if packages:
        return f"missing packages: {', '.join(packages)}"
    for device in ("/dev/fuse", "/dev/loop-control", "/dev/net/tun"):
        if not os.path.exists(device):
            return f"{device} is missing"
    probe = f"hflab-probe-{os.getpid()}"
    try:
        run_command("ip", "netns", "add", probe)
    except LabError as error:
        return f"cannot create network namespaces: {error}"
    run_command("ip", "netns", "del", probe, check=False)
    return None


class Lab:
    """A set of virtual hosts, numbered from 1, with their virtual network and drives.

    Leaving the `with` block, `down()` or the exit of the owning process (which a reaper process watches) removes
    processes, mounts, loop devices, namespaces and its control group. The next `up()` with the same name removes
    anything that a crash left. Signals go only to processes in the laboratory's namespaces and to helpers recorded with
    their PID and start time.
    """

    def __init__(
        self,
        command: list[str] | None = None,
        *,
        nodes: int = 4,
        drives: int = 4,
        drive_mb: int = 256,
        name: str = "lab",
        env: dict[str, str] | None = None,
        cwd: str | None = None,
        autostart: bool = True,
        keep: bool = False,
    ) -> None:
        command, env = command or [], env or {}
        state = LabState(
            nodes=nodes, drives=drives, drive_mb=drive_mb, command=command, env=env, cwd=cwd
        )
        self.context = LabContext(name, state)
        self.fabric, self.drives = LabNetwork(self.context), VirtualDrives(self.context)
        self.cpu_limit = CpuLimit(self.context)
        self.dns = LabDns(self.context)
        self.keep, self.autostart = keep, autostart
        self._reaper: subprocess.Popen[bytes] | None = None

    @classmethod
    def attach(cls, name: str = "lab") -> Lab:
        lab = cls(name=name, keep=True)
        if not lab.context.load():
            raise LabError(f"no laboratory named {name!r} is running")
        return lab

    def __enter__(self) -> Lab:
        return self.up()

    def __exit__(self, *_exc: object) -> None:
        if not self.keep:
            self.down()

    # -- life cycle

    def up(self) -> Lab:
        if reason := find_missing_requirement():
            raise LabError(reason)
        wanted = self.context.state
        with self.context.locked():
            self._remove_resources()
            self.context.state = wanted
            try:
                self._create_resources()
                self.context.save()
            except BaseException:
                self._remove_resources()
                raise
        return self

    def _create_resources(self) -> None:
        for sub in ("disks", "fuse", "images", "logs", "run", "home"):
            (self.context.dir / sub).mkdir(parents=True, exist_ok=True)
        for log in (self.context.dir / "logs").glob("*.log"):
            log.unlink()
        if not self.keep:  # the reaper cleans up if this process exits first
            argv = [sys.executable, "-P", "-m", "chaos.lab", "_reaper", self.context.name]
            self._reaper = subprocess.Popen(
                argv, cwd=ROOT, stdin=subprocess.PIPE, start_new_session=True
            )
        # Shared propagation: mounts made and removed later must also reach the private
        # mount namespaces that `ip netns exec` creates.
        disks = str(self.context.dir / "disks")
        run_command("mount", "--bind", disks, disks)
        run_command("mount", "--make-shared", disks)
        self.fabric.build()
        self.dns.start()
        for node in self.context.nodes:
            self.drives.create_node_drives(node)
        self.context.save()
        for node in self.context.nodes:
            self._boot_host(node, run=self.autostart)

    @with_locked_state
    def down(self) -> None:
        self._remove_resources()

    def _remove_resources(self) -> None:
        """Removes all resources of this laboratory name, including those that another process created."""
        context = self.context
        context.load()
        if self._reaper and self._reaper.stdin:
            self._reaper.stdin.write(b"done\n")
            self._reaper.stdin.close()
            self._reaper.wait()
            self._reaper = None
        names = context.list_netns()
        self.drives.thaw_all()
        self._kill_all_processes(names)
        for mount in list_mounts_below(context.dir / "disks"):
            run_command("umount", "-l", mount, check=False)
        for row in run_command(
            "losetup", "-n", "-O", "NAME,BACK-FILE", "-l", check=False
        ).splitlines():
            device, _, backing = row.strip().partition(" ")
            if backing.strip().startswith(f"{context.dir}/"):
                run_command("losetup", "-d", device, check=False)
        for mount in list_mounts_below(context.dir):  # the drive servers' FUSE mounts
            run_command("umount", "-l", mount, check=False)
        for name in names:
            run_command("ip", "netns", "del", name, check=False)
            shutil.rmtree(f"/etc/netns/{name}", ignore_errors=True)
        with contextlib.suppress(OSError):
            os.rmdir("/etc/netns")
        self.cpu_limit.remove()
        for sub in ("disks", "fuse", "images", "run", "home"):
            shutil.rmtree(context.dir / sub, ignore_errors=True)
        (context.dir / "state.json").unlink(missing_ok=True)
        context.state = LabState(nodes=context.state.nodes, drives=context.state.drives)

    def _kill_all_processes(self, names: list[str]) -> None:
        for _ in range(100):
            pids = [pid for name in names for pid in pids_in_netns(name)]
            signal_pids(pids, signal.SIGKILL)
            for helper in self.context.state.helpers.values():  # ends hung drive requests as well
                if process_start_time(helper["pid"]) == helper["start"]:
                    signal_pids([helper["pid"]], signal.SIGKILL)
                    pids.append(helper["pid"])
            self.context.reap_children()
            if not pids:
                return
            time.sleep(0.02)

    # -- access to hosts

    @property
    def nodes(self) -> range:
        return self.context.nodes

    def ip(self, host: int | str) -> str:
        return self.context.ip(host)

    def log_path(self, host: int | str) -> Path:
        return self.context.log_path(host)

    def enter_netns(self, host: int | str) -> contextlib.AbstractContextManager[None]:
        return enter_netns(self.context.netns_name(host))

    def popen(self, host: int | str, argv: list[str], **kwargs: Any) -> subprocess.Popen[Any]:
        """Starts a program on a host. A power-off of that host kills it."""
        if host != "client":
            host = int(str(host).removeprefix("node"))
            self.context.require_power_state(host)
        child = subprocess.Popen(
            ["ip", "netns", "exec", self.context.netns_name(host), *argv], **kwargs
        )
        self.context.children.append(child)
        return child

    def pids(self, node: int | str) -> list[int]:
        return pids_in_netns(self.context.netns_name(node))

    def wait_for_port(self, node: int, port: int, timeout: float = 20) -> None:

        def attempt() -> bool:
            with self.enter_netns("client"), contextlib.suppress(OSError):
                socket.create_connection((self.ip(node), port), timeout=0.5).close()
                return True
            return False

        wait_until(attempt, timeout, f"node{node}:{port} to accept", step_s=0.02)

    def status(self) -> dict[str, Any]:
        state = self.context.state
        nodes = {}
        for n in self.nodes:
            nodes[n] = {
                "ip": self.ip(n),
                "power": self.context.is_powered(n),
                "pids": self.pids(n),
                "hung": state.hung.get(str(n)),
                "unplugged": n in state.unplugged,
                "slow": state.slow.get(str(n)),
                "faults": {k: v for k, v in state.faults.items() if v and k.startswith(f"{n}.")},
            }
        return {
            "name": self.context.name,
            "dir": str(self.context.dir),
            "client": self.ip("client"),
            "partitions": state.partitions,
            "nodes": nodes,
        }

    # -- power and processes

    def _build_env_and_placeholders(self, node: int) -> tuple[dict[str, str], dict[str, str]]:
        home = self.context.dir / "home" / f"node{node}"
        home.mkdir(parents=True, exist_ok=True)
        values = {
            "node": str(node),
            "name": f"node{node}",
            "ip": self.ip(node),
            "dir": str(home),
            "disks": ":".join(str(self.drives.mount_point(node, d)) for d in self.context.drives),
            "nodes": ",".join(f"node{n}={self.ip(n)}" for n in self.nodes),
        }
        # Servers must not inherit HOLDFAST_* settings from the caller's shell.
        env = {k: v for k, v in os.environ.items() if not k.startswith("HOLDFAST_")}
        env |= {k: _substitute_placeholders(v, values) for k, v in self.context.state.env.items()}
        return env, values

    def _launch_node_command(self, node: int) -> None:
        if not self.context.state.command:
            return
        env, values = self._build_env_and_placeholders(node)
        command = [_substitute_placeholders(part, values) for part in self.context.state.command]
        self.context.log_event(node, "start " + " ".join(command))
        with open(self.log_path(node), "a") as log:
            child = subprocess.Popen(
                ["ip", "netns", "exec", self.context.netns_name(node), *command],
                env=env,
                cwd=self.context.state.cwd or values["dir"],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        self.context.children.append(child)

    def _boot_host(self, node: int, run: bool) -> None:
        self.context.log_event(node, "power on")
        self.fabric.add_host(node)
        for drive in self.context.drives:
            self.drives.mount(node, drive)
        self.context.state.power[str(node)] = True
        if run:
            self._launch_node_command(node)

    @with_locked_state
    def poweron(self, node: int) -> None:
        """Creates a new network stack, mounts the drives (replaying their journals) and starts the command."""
        self.context.require_power_state(node, power=False)
        self._boot_host(node, run=True)

    @with_locked_state
    def change_addresses(self, *nodes: int) -> None:
        """Gives the first of these powered-off nodes an unused address, and each other one its predecessor's."""
        for node in nodes:
            self.context.require_power_state(node, power=False)
        used = {self.ip(node) for node in self.nodes}
        unused = next(ip for n in range(101, 255) if (ip := f"{SUBNET}.{n}") not in used)
        for node, address in zip(nodes, [unused, *map(self.ip, nodes[:-1])], strict=True):
            self.context.state.addresses[str(node)] = address
            self.context.log_event(node, f"new address {address}")
        self.dns.publish()

    @with_locked_state
    def start(self, node: int) -> None:
        """Restarts the command on a node that is powered on."""
        self.context.require_power_state(node)
        self._launch_node_command(node)

    @with_locked_state
    def poweroff(self, *nodes: int) -> float:
        """Cuts the power of all `nodes` together. Returns the monotonic time just after their links were cut.

        Peers receive no FIN, RST or ARP, and their sockets stay ESTABLISHED. The package docstring lists the steps.
        """
        for node in nodes:
            self.context.require_power_state(node)
        for node in nodes:
            self.fabric.set_bridge_attached(node, False)  # from here on no frame escapes
        cut = time.monotonic()
        for _ in range(3):  # so that no process sees another exit
            for node in nodes:
                signal_pids(self.pids(node), signal.SIGSTOP)
        for node in nodes:
            self._finish_poweroff(node)
        return cut

    def _finish_poweroff(self, node: int) -> None:
        for drive in self.context.drives:
            self.drives.discard_unsynced_data(node, drive)  # unsynced data is lost
        self._signal_and_wait(node, signal.SIGKILL)
        for drive in self.context.drives:
            self.drives.unmount(node, drive)
        self.fabric.stop_slow_link_relay(node)
        self.fabric.remove_host(node)
        self.context.state.power[str(node)] = False
        self.context.state.hung.pop(str(node), None)
        self.context.log_event(node, "power off")

    def _signal_and_wait(self, node: int, sig: int, timeout_s: float = 10) -> None:
        known = set(self.pids(node))

        def gone() -> bool:
            pids = self.pids(node)
            known.update(pids)
            if sig == signal.SIGKILL:
                signal_pids(pids, sig)  # again: it may just have forked
            self.context.reap_children()
            return not pids and all(has_exited(pid) for pid in known)

        signal_pids(list(known), sig)
        wait_until(gone, timeout_s, f"processes of node {node} to exit")

    @with_locked_state
    def kill(self, node: int) -> None:
        """Sends SIGKILL with the link up. Peers receive FIN or RST, and the page cache is kept."""
        self.context.require_power_state(node)
        self._signal_and_wait(node, signal.SIGKILL)
        self.context.log_event(node, "killed")

    @with_locked_state
    def term(self, node: int, timeout: float = 30) -> None:
        self.context.require_power_state(node)
        self._signal_and_wait(node, signal.SIGTERM, timeout)
        self.context.log_event(node, "terminated")

    @with_locked_state
    def hang(self, node: int, host: bool = False) -> None:
        """Stops all processes of the node. With `host`, its kernel also stops responding."""
        self.context.require_power_state(node)
        if host:
            self.fabric.set_bridge_attached(node, False)
        for _ in range(3):
            signal_pids(self.pids(node), signal.SIGSTOP)
        self.context.state.hung[str(node)] = "host" if host else "processes"
        self.context.log_event(node, f"hang ({self.context.state.hung[str(node)]})")

    @with_locked_state
    def resume(self, node: int) -> None:
        self.context.require_power_state(node)
        hung = self.context.state.hung.pop(str(node), None)
        if hung == "host" and node not in self.context.state.unplugged:
            self.fabric.set_bridge_attached(node, True)
        signal_pids(self.pids(node), signal.SIGCONT)
        self.context.log_event(node, "resume")


def _substitute_placeholders(text: str, values: dict[str, str]) -> str:
    for key, value in values.items():
        text = text.replace("{" + key + "}", value)
    return text
