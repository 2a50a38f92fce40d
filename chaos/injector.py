"""Injects a scenario's faults on schedule and reverts each of them, even after an error."""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import signal
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from chaos.environments import (
    ClusterEnvironment,
    LabEnvironment,
    LoopbackEnvironment,
    find_drive_process,
    find_worker_processes,
)
from chaos.faults import Fault, FaultKind
from chaos.lab import LabError
from chaos.lab.dns import DnsFault
from chaos.running_clusters import ComposeCluster, RunningDevCluster

MIB = 1 << 20
type Action[E] = Callable[[E, Fault], object]
type Actions[E] = Mapping[
    FaultKind, tuple[Action[E], Action[E]]
]  # how to inject and to revert each fault


def _build_per_node_action[E](act: Callable[[E, int], object]) -> Action[E]:
    return lambda world, fault: [act(world, node) for node in fault.nodes]


def _build_per_drive_action[E](act: Callable[[E, int, int, Fault], object]) -> Action[E]:
    return lambda world, f: [act(world, node, drive, f) for node in f.nodes for drive in f.drives]


def _signal_drive_process(world: ClusterEnvironment, node: int, drive: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):  # the node may have killed an unresponsive one
        os.kill(find_drive_process(world.pids(node), world.drive_path(node, drive)), number)


def _remount_writable(world: LabEnvironment, node: int, drive: int, _fault: Fault) -> None:
    """Kills the drive process so that it releases the aborted file system, then remounts. The node restarts it."""
    _signal_drive_process(world, node, drive, signal.SIGKILL)
    world.lab.drives.clear_faults(node, drive)


def _kill_random_worker(world: ClusterEnvironment, node: int) -> None:
    there = find_worker_processes(world.pids(node))
    if not there:
        raise LabError(f"node {node} has no workers: start it with HOLDFAST_WORKERS=2 or more")
    with contextlib.suppress(ProcessLookupError):
        os.kill(random.choice(there), signal.SIGKILL)


def _snapshot_path(drive: Path) -> Path:
    """Returns the directory for a drive's snapshot, outside the laboratory's file systems."""
    return Path(tempfile.gettempdir()) / f"holdfast-older-{drive.parent.name}-{drive.name}"


def _replace_directory_contents(source: Path, target: Path) -> None:
    target.mkdir(exist_ok=True)
    for entry in target.iterdir():
        if entry.is_dir() and entry.name != "lost+found":
            shutil.rmtree(entry)
        elif not entry.is_dir():
            entry.unlink()
    shutil.copytree(source, target, dirs_exist_ok=True, ignore=shutil.ignore_patterns("lost+found"))


@contextlib.contextmanager
def _kill_temporarily(world: LabEnvironment | LoopbackEnvironment, node: int) -> Iterator[None]:
    """Kills a node, waits for its processes to exit, and restarts it afterwards. The page cache is kept."""
    (world.lab.kill if isinstance(world, LabEnvironment) else world.kill_and_wait)(node)
    yield
    (world.lab.start if isinstance(world, LabEnvironment) else world.poweron)(node)


def _snapshot_drives(world: LabEnvironment | LoopbackEnvironment, fault: Fault) -> None:
    for node in fault.nodes:
        with _kill_temporarily(world, node):
            for path in (world.drive_path(node, drive) for drive in fault.drives):
                _replace_directory_contents(path, _snapshot_path(path))


def _restore_drive_snapshots(world: LabEnvironment | LoopbackEnvironment, fault: Fault) -> None:
    for node in fault.nodes:
        with _kill_temporarily(world, node):
            for path in (world.drive_path(node, drive) for drive in fault.drives):
                _replace_directory_contents(_snapshot_path(path), path)
                shutil.rmtree(_snapshot_path(path))


def _drop_outgoing_packets(world: LabEnvironment, node: int) -> None:
    others = ",".join(str(other) for other in world.nodes if other != node)
    world.lab.fabric.partition(f"{node}>{others}")


def _power_on_with_new_addresses(world: LabEnvironment, fault: Fault) -> None:
    world.lab.change_addresses(*fault.nodes)
    for node in fault.nodes:
        world.poweron(node)


def _build_dns_actions(kind: DnsFault) -> tuple[Action[LabEnvironment], Action[LabEnvironment]]:
    return (
        lambda w, f: [w.lab.dns.add_fault(kind, n, f.delay_ms) for n in f.nodes],
        _build_per_node_action(lambda w, n: w.lab.dns.remove_fault(kind, n)),
    )


_DEV: Actions[ClusterEnvironment] = {
    FaultKind.KILL: (
        lambda w, f: w.poweroff(*f.nodes),
        _build_per_node_action(lambda w, n: w.poweron(n)),
    ),
    FaultKind.FREEZE: (
        _build_per_node_action(lambda w, n: w.send_signal(n, signal.SIGSTOP)),
        _build_per_node_action(lambda w, n: w.send_signal(n, signal.SIGCONT)),
    ),
    FaultKind.DRIVE_STOP: (
        _build_per_drive_action(lambda w, n, d, _: _signal_drive_process(w, n, d, signal.SIGSTOP)),
        _build_per_drive_action(lambda w, n, d, _: _signal_drive_process(w, n, d, signal.SIGCONT)),
    ),
}
_COMPOSE: Actions[ComposeCluster] = {
    FaultKind.KILL: _DEV[FaultKind.KILL],
    FaultKind.FREEZE: (
        _build_per_node_action(lambda w, n: w.pause(n)),
        _build_per_node_action(lambda w, n: w.unpause(n)),
    ),
}
# For both environments that start their own cluster.
_COMMON: Actions[LabEnvironment | LoopbackEnvironment] = {
    **_DEV,
    FaultKind.POWER_OFF: _DEV[FaultKind.KILL],
    FaultKind.DRIVE_OLDER: (_snapshot_drives, _restore_drive_snapshots),
    FaultKind.KILL_WORKER: (_build_per_node_action(_kill_random_worker), lambda _w, _f: None),
}
_LOOPBACK: Actions[LoopbackEnvironment] = {
    **_COMMON,
    FaultKind.KILL: (
        _build_per_node_action(lambda w, n: w.kill_and_wait(n)),
        _build_per_node_action(lambda w, n: w.poweron(n)),
    ),
}
_DRIVE_OK: Action[LabEnvironment] = _build_per_drive_action(
    lambda w, n, d, _: w.lab.drives.clear_faults(n, d)
)
_LAB: Actions[LabEnvironment] = {
    **_COMMON,
    FaultKind.KILL: (
        _build_per_node_action(lambda w, n: w.lab.kill(n)),
        _build_per_node_action(lambda w, n: w.lab.start(n)),
    ),
    FaultKind.FREEZE: (
        _build_per_node_action(lambda w, n: w.lab.hang(n)),
        _build_per_node_action(lambda w, n: w.lab.resume(n)),
    ),
    FaultKind.FREEZE_HOST: (
        _build_per_node_action(lambda w, n: w.lab.hang(n, host=True)),
        _build_per_node_action(lambda w, n: w.lab.resume(n)),
    ),
    FaultKind.UNPLUG: (
        _build_per_node_action(lambda w, n: w.lab.fabric.unplug(n)),
        _build_per_node_action(lambda w, n: w.lab.fabric.plug(n)),
    ),
    FaultKind.MUTE: (
        _build_per_node_action(_drop_outgoing_packets),
        lambda w, _: w.lab.fabric.clear_partitions(),
    ),
    FaultKind.SLOW_LINK: (
        lambda w, f: [
            w.lab.fabric.degrade_link(n, delay=f.delay_ms, loss=f.loss_percent, rate=f.mbit_per_s)
            for n in f.nodes
        ],
        _build_per_node_action(lambda w, n: w.lab.fabric.restore_link(n)),
    ),
    FaultKind.STARVE_CPU: (
        lambda w, f: w.lab.cpu_limit.apply(f.nodes, f.cpu_percent),
        lambda w, _: w.lab.cpu_limit.remove(),
    ),
    FaultKind.NEW_ADDRESS: (lambda w, f: w.poweroff(*f.nodes), _power_on_with_new_addresses),
    FaultKind.DNS_DOWN: _build_dns_actions("down"),
    FaultKind.DNS_SLOW: _build_dns_actions("slow"),
    FaultKind.DNS_DROP_NAME: _build_dns_actions("drop-name"),
    FaultKind.DNS_DELETE_NAME: _build_dns_actions("delete-name"),
    FaultKind.DRIVE_HANG: (
        _build_per_drive_action(lambda w, n, d, _: w.lab.drives.hang(n, d)),
        _DRIVE_OK,
    ),
    FaultKind.DRIVE_FAIL: (
        _build_per_drive_action(lambda w, n, d, _: w.lab.drives.fail_io(n, d)),
        _DRIVE_OK,
    ),
    FaultKind.DRIVE_SLOW: (
        _build_per_drive_action(lambda w, n, d, f: w.lab.drives.delay_io(n, d, ms=f.delay_ms)),
        _DRIVE_OK,
    ),
    FaultKind.DRIVE_THROTTLE: (
        _build_per_drive_action(lambda w, n, d, f: w.lab.drives.throttle(n, d, f.mb_per_s, f.iops)),
        _DRIVE_OK,
    ),
    FaultKind.DRIVE_HDD: (
        _build_per_drive_action(
            lambda w, n, d, f: w.lab.drives.emulate_hard_disk(
                n, d, f.seek_ms, f.mb_per_s, f.flush_ms
            )
        ),
        _DRIVE_OK,
    ),
    FaultKind.DRIVE_FREEZE: (
        _build_per_drive_action(lambda w, n, d, _: w.lab.drives.freeze(n, d)),
        _build_per_drive_action(lambda w, n, d, _: w.lab.drives.thaw(n, d)),
    ),
    FaultKind.DRIVE_FULL: (
        _build_per_drive_action(
            lambda w, n, d, _: w.lab.drives.fill_with_filler_file(n, d, leave=4 * MIB)
        ),
        _build_per_drive_action(lambda w, n, d, _: w.lab.drives.remove_filler_file(n, d)),
    ),
    FaultKind.DRIVE_READONLY: (
        _build_per_drive_action(lambda w, n, d, _: w.lab.drives.make_read_only(n, d)),
        _build_per_drive_action(_remount_writable),
    ),
    FaultKind.DRIVE_REPLACE: (
        _build_per_drive_action(lambda w, n, d, _: w.lab.drives.replace(n, d)),
        lambda _w, _f: None,
    ),
}
ACTIONS: Mapping[type[ClusterEnvironment], Actions[Any]] = {
    RunningDevCluster: _DEV,
    ComposeCluster: _COMPOSE,
    LoopbackEnvironment: _LOOPBACK,
    LabEnvironment: _LAB,
}


def find_unsupported_faults(
    world: type[ClusterEnvironment], faults: Sequence[Fault]
) -> list[FaultKind]:
    return sorted({fault.kind for fault in faults} - ACTIONS[world].keys())


@dataclass(slots=True, kw_only=True)
class InjectedFault:
    """A fault that has been injected. Times are monotonic seconds."""

    fault: Fault
    began: float
    ended: float | None = None


class FaultInjector:
    """Injects faults on schedule from a thread. `finish` reverts those that are still active."""

    def __init__(self, world: ClusterEnvironment, faults: Sequence[Fault]) -> None:
        self._world, self._acts = world, ACTIONS[type(world)]
        self._faults = faults
        self.injected: dict[int, InjectedFault] = {}  # by index in the scenario
        self.all_ended = threading.Event()  # set once every fault has ended
        self._error: Exception | None = None
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run_schedule, daemon=True, name="nemesis")

    def start(self) -> None:
        self._thread.start()

    def finish(self) -> None:
        """Reverts the active faults. Raises LabError if any fault could not be injected or reverted."""
        self._stop.set()
        self._thread.join()
        for number, done in self.injected.items():
            if done.ended is None:
                try:
                    self._revert_fault(number)
                except (OSError, LabError) as error:  # the other faults must still be reverted
                    self._error = self._error or error
        self.all_ended.set()
        if self._error is not None:
            raise LabError(f"cannot inject or revert a fault: {self._error}") from self._error

    def fault_intervals(self, end: float) -> list[tuple[float, float]]:
        """Returns the start and end of each fault, using `end` for those that are still active."""
        return [(done.began, done.ended or end) for done in self.injected.values()]

    def _run_schedule(self) -> None:
        began = time.monotonic()
        numbered = list(enumerate(self._faults))
        moments = [(fault.at, number, self._inject_fault) for number, fault in numbered]
        moments += [
            (f.at + f.seconds, number, self._revert_fault) for number, f in numbered if f.seconds
        ]
        try:
            for due, number, act in sorted(moments, key=lambda moment: moment[:2]):
                if self._stop.wait(max(0.0, began + due - time.monotonic())):
                    return
                act(number)
        except Exception as error:  # finish() raises it after reverting every fault
            self._error = error

    def _inject_fault(self, number: int) -> None:
        fault = self._faults[number]
        self.injected[number] = InjectedFault(fault=fault, began=time.monotonic())
        self._acts[fault.kind][0](self._world, fault)

    def _revert_fault(self, number: int) -> None:
        done = self.injected[number]
        self._acts[done.fault.kind][1](self._world, done.fault)
        done.ended = time.monotonic()
        if len(self.injected) == len(self._faults) and all(d.ended for d in self.injected.values()):
            self.all_ended.set()
