"""Stores the state of the virtual test hosts on disk, and manages their lock, logs and helper processes.

All processes that use a laboratory share its `state.json`. Each public operation takes the lock, reloads the state,
acts and saves the state.
"""

from __future__ import annotations

import contextlib
import dataclasses
import fcntl
import functools
import json
import os
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Concatenate, Protocol

from .linux_helpers import LabError, process_start_time, wait_until

HERE = Path(__file__).resolve().parent
SUBNET = "10.231.0"


def lab_base_dir() -> Path:
    """Returns the directory for images and logs. POWER_LAB_DIR overrides the default."""
    return Path(os.environ.get("POWER_LAB_DIR") or Path(tempfile.gettempdir()) / "holdfast-lab")


@dataclasses.dataclass(slots=True, kw_only=True)
class LabState:
    """The contents of `state.json`. Node numbers are strings where they are JSON keys."""

    nodes: int = 4
    drives: int = 4
    drive_mb: int = 256
    command: list[str] = dataclasses.field(default_factory=list)
    env: dict[str, str] = dataclasses.field(default_factory=dict)
    cwd: str | None = None
    power: dict[str, bool] = dataclasses.field(default_factory=dict)
    hung: dict[str, str] = dataclasses.field(default_factory=dict)
    unplugged: list[int] = dataclasses.field(default_factory=list)
    partitions: list[list[str]] = dataclasses.field(default_factory=list)
    slow: dict[str, dict[str, float]] = dataclasses.field(default_factory=dict)
    addresses: dict[str, str] = dataclasses.field(default_factory=dict)  # those that changed
    dns_faults: dict[str, dict[str, float]] = dataclasses.field(default_factory=dict)
    helpers: dict[str, dict[str, Any]] = dataclasses.field(default_factory=dict)
    loops: dict[str, str] = dataclasses.field(default_factory=dict)
    faults: dict[str, dict[str, Any]] = dataclasses.field(default_factory=dict)
    generation: dict[str, int] = dataclasses.field(default_factory=dict)


class HasLabContext(Protocol):
    @property
    def context(self) -> LabContext: ...


def with_locked_state[S: HasLabContext, **P, R](
    method: Callable[Concatenate[S, P], R],
) -> Callable[Concatenate[S, P], R]:
    """Decorates a method so that it runs under the inter-process lock and saves the state afterwards."""

    @functools.wraps(method)
    def wrapper(self: S, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with self.context.locked():
            try:
                return method(self, *args, **kwargs)
            finally:
                self.context.save()

    return wrapper


class LabContext:
    """The working directory and saved state of one set of virtual hosts, with the lock that protects them."""

    def __init__(self, name: str, state: LabState) -> None:
        self.name, self.dir, self.state = name, lab_base_dir() / name, state
        self.children: list[subprocess.Popen[Any]] = []
        self._depth = 0
        self._file = -1
        self._mutex = threading.RLock()

    # -- names

    @property
    def nodes(self) -> range:
        return range(1, self.state.nodes + 1)

    @property
    def drives(self) -> range:
        return range(1, self.state.drives + 1)

    def ip(self, host: int | str) -> str:
        first = f"{SUBNET}.100" if host == "client" else f"{SUBNET}.{10 + int(host)}"
        return self.state.addresses.get(str(host), first)

    @staticmethod
    def host_name(host: int | str) -> str:
        if host in ("client", "fabric"):
            return str(host)
        return f"node{int(str(host).removeprefix('node'))}"

    def netns_name(self, host: int | str) -> str:
        return f"hflab-{self.name}-{self.host_name(host)}"

    def list_netns(self) -> list[str]:
        """Returns the existing namespaces of this laboratory, including those that another process created."""
        there = os.listdir("/run/netns") if os.path.isdir("/run/netns") else []
        found = []
        for name in there:
            host = name.removeprefix(f"hflab-{self.name}-")
            known = host in ("client", "fabric") or host.removeprefix("node").isdigit()
            if host != name and known:
                found.append(name)
        return sorted(found)

    def log_path(self, host: int | str) -> Path:
        return self.dir / "logs" / f"{self.host_name(host)}.log"

    def require_power_state(self, node: int, power: bool = True) -> None:
        if node not in self.nodes:
            raise LabError(f"there is no node {node}")
        if self.is_powered(node) != power:
            raise LabError(f"node {node} is powered {'off' if power else 'on'}")

    def is_powered(self, node: int) -> bool:
        return bool(self.state.power.get(str(node)))

    # -- state and lock

    def load(self) -> bool:
        """Loads the saved state. Returns False if there is none."""
        try:
            self.state = LabState(**json.loads((self.dir / "state.json").read_text()))
        except OSError, ValueError:
            return False
        return True

    def save(self) -> None:
        if (self.dir / "run").is_dir():  # absent once the lab is down
            tmp = self.dir / "state.tmp"
            tmp.write_text(json.dumps(dataclasses.asdict(self.state), indent=1))
            tmp.rename(self.dir / "state.json")

    @contextlib.contextmanager
    def locked(self) -> Iterator[None]:
        with self._mutex:
            if self._depth == 0:
                self.dir.mkdir(parents=True, exist_ok=True)
                self._file = os.open(self.dir / "lock", os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC)
                fcntl.flock(self._file, fcntl.LOCK_EX)
                self.load()
            self._depth += 1
            try:
                yield
            finally:
                self._depth -= 1
                if self._depth == 0:
                    os.close(self._file)

    def log_event(self, host: int | str, text: str) -> None:
        """Appends a line to the host's log, so that faults appear in order with the host's own output."""
        with open(self.log_path(host), "a") as log:
            log.write(f"=== lab {time.time():.3f} {self.host_name(host)}: {text}\n")

    # -- helper processes (drive servers, relays), recorded with pid and start time

    def reap_children(self) -> None:
        self.children = [child for child in self.children if child.poll() is None]

    def start_helper_process(
        self, key: str, script: str, argv: list[str], netns: str | None = None, **kwargs: Any
    ) -> subprocess.Popen[Any]:
        prefix = ["ip", "netns", "exec", netns] if netns else []
        program = [sys.executable, "-I", "-S", str(HERE / script), *argv]
        with open(self.dir / "logs" / "helpers.log", "a") as log:
            child = subprocess.Popen(
                [*prefix, *program], start_new_session=True, stderr=log, **kwargs
            )
        self.children.append(child)
        self.state.helpers[key] = {"pid": child.pid, "start": process_start_time(child.pid)}
        self.save()
        return child

    def kill_helper_process(self, key: str) -> None:
        helper = self.state.helpers.pop(key, None)
        if helper and process_start_time(helper["pid"]) == helper["start"]:
            os.kill(helper["pid"], signal.SIGKILL)

            def gone() -> bool:
                self.reap_children()
                return process_start_time(helper["pid"]) is None

            wait_until(gone, 5, f"{key} to exit")
