"""The faults of the simulation. Each nemesis injects one fault, waits, and removes it.

Permanent damage (wipe, rollback, corruption) happens at most once per run, on one node, and only while the cluster
is healthy. All other faults combine freely: a power-off loses only unsynced data and must never break a guarantee.
"""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import Awaitable, Callable
from random import Random
from typing import TYPE_CHECKING

from locks.messages import ForceRelease, encode
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import peek_operation_name
from tests.sim.filesystem import SimDisk
from tests.sim.loop import SimProcess
from tests.small_layouts import SMALL_LAYOUTS, Layout

if TYPE_CHECKING:
    from tests.sim.drive import SimDrive
    from tests.sim.world import SimulatedCluster

Nemesis = Callable[["FaultInjector"], Awaitable[None]]


class FaultInjector:
    """The state and random generator that the nemeses of one run share."""

    def __init__(self, world: SimulatedCluster, rng: Random) -> None:
        self.world = world
        self.rng = rng
        self.destroyed = False

    async def pause(self, low_s: float, high_s: float) -> None:
        await asyncio.sleep(self.rng.uniform(low_s, high_s))

    def node(self) -> int:
        return self.rng.choice(list(self.world.boxes))

    def others(self, number: int) -> list[int]:
        return [n for n in self.world.boxes if n != number]

    def name(self, number: int) -> str:
        return self.world.boxes[number].name

    def note(self, kind: str, what: str) -> None:
        self.world.faults[kind] += 1
        self.world.note("nemesis", f"{kind}: {what}")

    def cut_power(self, number: int) -> None:
        if self.world.boxes[number].powered:
            self.world.power_off(number)

    def restore_power(self, number: int) -> None:
        if not self.world.boxes[number].powered:
            self.world.power_on(number)

    def clear(self) -> None:
        """Removes all remaining faults."""
        world = self.world
        world.on_drive_op = lambda number, drive, frame: None
        world.network.on_message = lambda source, target: None
        world.network.clog.clear()
        world.network.cut.clear()
        world.network.flush()
        for number, box in world.boxes.items():
            world.thaw(number)
            self.restore_power(number)
            box.wall_offset_s = 0.0
            for drive in box.drives:
                _restore(drive)


def _restore(drive: SimDrive) -> None:
    drive.slowness = 1.0
    drive.disk.full = False
    drive.disk.before = lambda operation, path: None
    if drive.process is not None and drive.process.proc.frozen:
        drive.process.proc.thaw()


async def power_off_one_node(faults: FaultInjector) -> None:
    number = faults.node()
    faults.cut_power(number)
    await faults.pause(0.2, 15)
    faults.restore_power(number)


async def power_off_two_nodes(faults: FaultInjector) -> None:
    first, second = faults.rng.sample(list(faults.world.boxes), 2)
    faults.cut_power(first)
    await faults.pause(0, 3)
    faults.cut_power(second)
    await faults.pause(0.5, 10)
    faults.restore_power(first)
    await faults.pause(0, 5)
    faults.restore_power(second)


async def rolling_power_off(faults: FaultInjector) -> None:
    for number in faults.rng.sample(list(faults.world.boxes), len(faults.world.boxes)):
        faults.cut_power(number)
        await faults.pause(0.2, 5)
        faults.restore_power(number)
        await faults.pause(0, 8)


async def power_off_all_nodes(faults: FaultInjector) -> None:
    numbers = faults.rng.sample(list(faults.world.boxes), len(faults.world.boxes))
    for number in numbers:
        faults.cut_power(number)
        await faults.pause(0, 0.002)
    await faults.pause(0.1, 3)
    for number in faults.rng.sample(numbers, len(numbers)):
        faults.restore_power(number)
        await faults.pause(0, 2)


async def power_off_at_step(faults: FaultInjector) -> None:
    """Cuts the power before a node's k-th next drive operation or message."""
    number, left = faults.node(), faults.rng.randrange(1, 300)
    count_drive_ops = faults.rng.random() < 0.5
    name, world = faults.name(number), faults.world

    def step() -> None:
        nonlocal left
        left -= 1
        if left == 0:
            faults.cut_power(number)

    if count_drive_ops:
        world.on_drive_op = lambda n, drive, frame: step() if n == number else None
    else:
        world.network.on_message = lambda source, target: step() if source == name else None
    await faults.pause(2, 8)
    world.on_drive_op = lambda n, drive, frame: None
    world.network.on_message = lambda source, target: None
    await faults.pause(0.1, 4)
    faults.restore_power(number)


async def kill_node(faults: FaultInjector) -> None:
    faults.world.kill(faults.node(), faults.rng.uniform(0.2, 3))
    await faults.pause(1, 4)


async def kill_workers(faults: FaultInjector) -> None:
    for _ in range(faults.rng.randrange(1, 6)):
        faults.world.kill_worker(faults.node())
        await faults.pause(0, 2)


async def freeze_node(faults: FaultInjector) -> None:
    number = faults.node()
    faults.world.freeze(number)
    await faults.pause(0.5, 16)
    faults.world.thaw(number)


async def freeze_lock_holder(faults: FaultInjector) -> None:
    """Freezes a node in the middle of a commit, while its lease expires and other writers continue."""
    number, world = faults.node(), faults.world
    armed = True

    def freeze(n: int, _drive: SimDrive, frame: bytes) -> None:
        nonlocal armed
        if armed and n == number and peek_operation_name(frame[16:]) == drive_ops.Commit.__name__:
            armed = False
            world.freeze(number)
            # Long enough for others to proceed, and sometimes short enough for its links to survive.
            short = faults.rng.random() < 0.6
            for_s = faults.rng.uniform(1.5, 2.6) if short else faults.rng.uniform(3, 15)
            world.proc.after(for_s, world.thaw, number)

    world.on_drive_op = freeze
    await faults.pause(5, 18)
    world.on_drive_op = lambda n, drive, frame: None
    world.thaw(number)


async def force_release_locks(faults: FaultInjector) -> None:
    """Keeps force-releasing all locks while links lag, so that writers collide at the drives.

    Safety must rest on the drives' base check and fence, never on a lock.
    """
    world, network = faults.world, faults.world.network
    faults.note("locks released", "all object locks")
    lag_s = faults.rng.choice((0.0, 0.01, 0.05))
    for a in world.names:
        for b in world.names:
            if a != b and faults.rng.random() < 0.5:
                network.clog[a, b] = faults.rng.uniform(0, lag_s)
    until = world.now + faults.rng.uniform(4, 10)
    while world.now < until:
        for box in world.boxes.values():
            if box.serving and box.proc is not None:
                box.proc.soon(release_locks, world, box.number)
        await asyncio.sleep(0.004)
    network.clog.clear()


async def delay_commits(faults: FaultInjector) -> None:
    """Delays one node's messages to some others, while no lock keeps competing writers out."""
    world, network = faults.world, faults.world.network
    number = faults.node()
    late = faults.rng.sample(faults.others(number), faults.rng.randrange(1, len(world.boxes)))
    faults.note("late commits", f"{faults.name(number)} to {' '.join(map(faults.name, late))}")
    until = world.now + faults.rng.uniform(3, 8)
    while world.now < until:
        delay_s = faults.rng.uniform(0.1, 1.5)
        for other in late:
            network.clog[faults.name(number), faults.name(other)] = delay_s
        for box in world.boxes.values():
            if box.serving and box.proc is not None:
                box.proc.soon(release_locks, world, box.number)
        await asyncio.sleep(0.02)
    network.clog.clear()


def release_locks(world: SimulatedCluster, number: int) -> None:
    """Force-releases all object locks on one node's lock server."""
    locks = world.engine(number).locks
    for entry in locks.table.snapshot(world.now):
        if entry.resource.startswith("object:bucket/"):
            locks.handle_one_way_request(encode(ForceRelease(entry.resource)))


async def jump_clock(faults: FaultInjector) -> None:
    number = faults.node()
    jump_s = faults.rng.choice((-86400.0, -3600.0, -30.0, 30.0, 3600.0, 86400.0))
    faults.note("clock jump", f"{faults.name(number)} by {jump_s:.0f} s")
    faults.world.boxes[number].wall_offset_s += jump_s
    if faults.rng.random() < 0.5:
        faults.cut_power(number)
        await faults.pause(0.1, 3)
        faults.restore_power(number)
    await faults.pause(3, 12)
    faults.world.boxes[number].wall_offset_s = 0.0


def _between(
    faults: FaultInjector, number: int, other: int, *, both: bool = True
) -> list[tuple[str, str]]:
    a, b = faults.name(number), faults.name(other)
    return [(a, b), (b, a)] if both else [(a, b)]


async def isolate_node(faults: FaultInjector) -> None:
    await _isolate(faults, 0.5, 14)


async def isolate_past_lease(faults: FaultInjector) -> None:
    """Isolates a node for longer than any lease."""
    await _isolate(faults, 12, 18)


async def _isolate(faults: FaultInjector, low_s: float, high_s: float) -> None:
    number = faults.node()
    pairs = [pair for other in faults.others(number) for pair in _between(faults, number, other)]
    faults.note("isolation", faults.name(number))
    for pair in pairs:
        faults.world.network.block(*pair)
    await faults.pause(low_s, high_s)
    for pair in pairs:
        faults.world.network.unblock(*pair)


async def partition_one_way(faults: FaultInjector) -> None:
    """Blocks some links in one direction."""
    pairs: list[tuple[str, str]] = []
    for _ in range(faults.rng.randrange(1, 5)):
        first, second = faults.rng.sample(list(faults.world.boxes), 2)
        pairs += _between(faults, first, second, both=False)
    faults.note("one-way cut", " ".join(f"{a}>{b}" for a, b in pairs))
    for pair in pairs:
        faults.world.network.block(*pair)
    await faults.pause(0.5, 12)
    for pair in pairs:
        faults.world.network.unblock(*pair)


async def delay_links(faults: FaultInjector) -> None:
    first, second = faults.rng.sample(list(faults.world.boxes), 2)
    delay_s = faults.rng.choice((0.02, 0.2, 0.9, 4.0))
    faults.note("clog", f"{faults.name(first)} {faults.name(second)} {delay_s} s")
    for pair in _between(faults, first, second, both=faults.rng.random() < 0.5):
        faults.world.network.clog[pair] = delay_s
    await faults.pause(1, 12)
    faults.world.network.clog.clear()


async def break_connections(faults: FaultInjector) -> None:
    for _ in range(faults.rng.randrange(3, 12)):
        first, second = faults.rng.sample(list(faults.world.boxes), 2)
        faults.world.faults["connections"] += faults.world.network.drop_connections(
            faults.name(first), faults.name(second)
        )
        await faults.pause(0, 1)


async def staggered_isolation(faults: FaultInjector) -> None:
    """Isolates nodes one after the other, and reconnects them in another order."""
    chosen = faults.rng.sample(
        list(faults.world.boxes), faults.rng.randrange(2, len(faults.world.boxes) + 1)
    )
    faults.note("swizzle", " ".join(map(faults.name, chosen)))
    network = faults.world.network
    for number in chosen:
        for other in faults.others(number):
            for pair in _between(faults, number, other):
                network.block(*pair)
        await faults.pause(0, 2)
    for number in faults.rng.sample(chosen, len(chosen)):
        for other in faults.others(number):
            for pair in _between(faults, number, other):
                network.unblock(*pair)
        await faults.pause(0, 2)


def _drive(faults: FaultInjector) -> SimDrive:
    return faults.rng.choice(faults.world.boxes[faults.node()].drives)


async def slow_drive(faults: FaultInjector) -> None:
    drive, factor = _drive(faults), faults.rng.choice((30.0, 300.0, 2000.0))
    faults.note("slow drive", f"{drive.path} {factor:.0f} times")
    drive.slowness = factor
    await faults.pause(2, 12)
    drive.slowness = 1.0


async def hung_drive(faults: FaultInjector) -> None:
    drive = _drive(faults)
    proc: SimProcess | None = drive.process.proc if drive.process is not None else None
    if proc is None or not proc.running:
        return
    faults.note("hung drive", drive.path)
    proc.freeze()
    await faults.pause(1, 12)
    if proc.alive:
        proc.thaw()


async def failing_drive(faults: FaultInjector) -> None:
    """Fails a drive's syncs, writes or reads for a while. The drive is failed until a check succeeds."""
    drive = _drive(faults)
    only = faults.rng.choice(("fsync", "write", "read"))
    faults.note("failing drive", f"{drive.path} {only}")

    def fail(operation: str, path: str) -> None:
        if operation == only:
            raise OSError(errno.EIO, os.strerror(errno.EIO), path)

    drive.disk.before = fail
    await faults.pause(0.2, 6)
    drive.disk.before = lambda operation, path: None


async def full_drive(faults: FaultInjector) -> None:
    """Fills one drive or all drives of a node."""
    drives = faults.world.boxes[faults.node()].drives
    chosen = drives if faults.rng.random() < 0.3 else [faults.rng.choice(drives)]
    faults.note("full drive", " ".join(drive.path for drive in chosen))
    for drive in chosen:
        drive.disk.full = True
    await faults.pause(1, 12)
    for drive in chosen:
        drive.disk.full = False


async def wiped_drive(faults: FaultInjector) -> None:
    """Replaces a drive with an empty one while its node is off."""
    if faults.destroyed or faults.world.problems():
        return
    number = faults.node()
    drive = faults.rng.choice(faults.world.boxes[number].drives)
    faults.destroyed = True
    faults.cut_power(number)
    await faults.pause(0.1, 4)
    faults.note("wiped drive", drive.path)
    drive.wipe()
    faults.restore_power(number)
    await faults.pause(3, 10)


async def roll_back_drives(faults: FaultInjector) -> None:
    """Rolls back one drive or all drives of a node by some seconds."""
    if faults.destroyed or faults.world.problems():
        return
    number = faults.node()
    drives = faults.world.boxes[number].drives
    chosen = drives if faults.rng.random() < 0.3 else [faults.rng.choice(drives)]
    faults.destroyed = True
    images = [drive.snapshot() for drive in chosen]
    await faults.pause(1, 8)
    faults.cut_power(number)
    await faults.pause(0.1, 4)
    faults.note("older copy", " ".join(drive.path for drive in chosen))
    for drive, image in zip(chosen, images, strict=True):
        drive.roll_back(image)
    faults.restore_power(number)
    await faults.pause(3, 10)


async def bit_rot(faults: FaultInjector) -> None:
    """Flips bits in one drive's shard files and inline shards."""
    if faults.destroyed or faults.world.problems():
        return
    drive = _drive(faults)
    faults.destroyed = True
    count = rot_files(drive.disk, faults.rng) + sum(log.rot(faults.rng) for log in drive.logs)
    faults.note("bit rot", f"{drive.path}: {count} places")
    await faults.pause(1, 5)


def rot_files(disk: SimDisk, rng: Random) -> int:
    """Flips one bit in about half of a disk's shard files and segments. Returns their number."""
    count = 0
    for path, inode in disk.files():
        if path.startswith("slots/"):
            path = path.split("/", 2)[-1]
        if path.startswith(("shards/", "segments/")) and inode.data and rng.random() < 0.5:
            place, bit = rng.randrange(len(inode.data)), 1 << rng.randrange(8)
            inode.data[place] ^= bit
            if place < len(inode.durable):
                durable = bytearray(inode.durable)
                durable[place] = inode.data[place]
                inode.durable = bytes(durable)
            count += 1
    return count


NEMESES: dict[str, tuple[Nemesis, int]] = {
    "one node off": (power_off_one_node, 4),
    "two nodes off": (power_off_two_nodes, 3),
    "rolling": (rolling_power_off, 2),
    "all nodes off": (power_off_all_nodes, 3),
    "off at a step": (power_off_at_step, 6),
    "killed": (kill_node, 2),
    "frozen": (freeze_node, 3),
    "frozen lock holder": (freeze_lock_holder, 4),
    "locks released": (force_release_locks, 3),
    "clock jump": (jump_clock, 2),
    "isolated": (isolate_node, 3),
    "isolated for long": (isolate_past_lease, 1),
    "one way": (partition_one_way, 4),
    "clogged": (delay_links, 3),
    "broken connections": (break_connections, 2),
    "swizzle": (staggered_isolation, 2),
    "slow drive": (slow_drive, 2),
    "hung drive": (hung_drive, 2),
    "failing drive": (failing_drive, 2),
    "full drive": (full_drive, 1),
    "wiped drive": (wiped_drive, 1),
    "older copy": (roll_back_drives, 1),
    "bit rot": (bit_rot, 1),
    "late commits": (delay_commits, 2),
}
WORKER_NEMESES: dict[str, tuple[Nemesis, int]] = {"killed workers": (kill_workers, 12)}
# Only peers detect an older copy of a drive.
_NEED_PEERS = {"two nodes off", "isolated", "isolated for long", "one way", "clogged", "swizzle"}
_NEED_PEERS |= {"broken connections", "late commits", "older copy"}


def is_applicable(name: str, layout: Layout) -> bool:
    if name in _NEED_PEERS and layout.nodes == 1:
        return False
    # A small layout loses all its parity after the storm, so no damage may remain undetected until then.
    if name == "bit rot":
        return layout not in SMALL_LAYOUTS
    return name != "wiped drive" or layout.parity > 0
