"""Crash scenarios for identity changes, repair, in-doubt resolution, tombstone collection and rebuild."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Hashable

from node.base.errors import OutcomeUnknown, Unavailable
from node.base.limits import COLLECT_AFTER_S, COLLECT_GRACE_S, COLLECT_STRAY_S
from node.base.protocol import drive_ops
from node.base.protocol import record as records
from node.base.protocol.drive_ops import DriveFault
from node.services.repair.queue.drain import MIN_PAGE_ENTRIES
from node.services.repair.work_assignment import TAKEOVER_DELAY_S
from node.storage_engine.catalog import row_format
from tests.crash.cluster import COORDINATOR, OTHER, READ_PEER, CrashCluster, retry_unavailable
from tests.crash.scenario import (
    KEY,
    LARGE_NEW,
    LARGE_OLD,
    SMALL_NEW,
    SMALL_OLD,
    Scenario,
    Step,
    observe_object,
    prepare_bucket,
)
from tests.fakes.memory_drive import MemoryDisk
from tests.unit.services.identity.identity_cluster import change, create_user
from tests.unit.services.identity.scenarios import add_users


async def _users(world: CrashCluster) -> None:
    await world.on(1, lambda o, d: create_user(world.node(1).engine.identity, "first", deadline=d))


async def _create_user(world: CrashCluster) -> None:
    identity = world.node(COORDINATOR).engine.identity
    await world.on(COORDINATOR, lambda o, d: create_user(identity, "second", deadline=d))


_MANY = tuple(f"user{number:06}" for number in range(120))


def _add_many_users(at: int, numbers: range) -> Step:
    """Returns a change that by itself fills the head of the identity log."""

    async def add(world: CrashCluster) -> None:
        identity = world.node(at).engine.identity
        await world.on(at, lambda o, d: change(identity, add_users, numbers, deadline=d))

    return add


async def _fill_the_identity_log(world: CrashCluster) -> None:
    """Leaves a full head and an obsolete segment, so that the next change writes one segment and deletes one."""
    await _users(world)
    for numbers in (range(60), range(60, 120)):
        await _add_many_users(1, numbers)(world)
    head = world.node(1).engine.identity.replica.snapshot.head
    assert head.next_changes and head.deleted < head.first


async def _users_seen(world: CrashCluster, at: int) -> Hashable:
    async def users() -> Hashable:
        identity = world.node(at).engine.identity
        directory = await world.on(at, lambda o, d: identity.get_directory(deadline=d))
        return tuple(sorted(user.name for user in directory.users))

    seen: Hashable = await retry_unavailable(users)
    return seen


async def _lose_a_shard(world: CrashCluster) -> None:
    """Deletes a shard file of the other node and queues its repair."""
    await world.bucket()
    key = world.notes["key"] = KEY
    await world.put(key, LARGE_OLD, at=4)
    await asyncio.sleep(2)
    drive = world.node(OTHER).drives[0]
    drive.disk.files.clear()
    topology = world.topology(world.names[0])
    slot = next(
        index
        for index, place in enumerate(topology.sets[0].slots)
        if place.drive_id == drive.disk.drive_id
    )
    node = world.node(3)
    view = node.engine.cluster.views[0]
    encoded = records.catalog_key("bucket", key)
    found = await world.on(
        3, lambda o, d: node.engine.data_path.lookup.find(view, encoded, deadline=d)
    )
    entry = drive_ops.EnqueueRepair(encoded, found.record.epoch, (slot,))
    await world.on(
        3,
        lambda o, d: node.engine.data_path.repairer.run_one_op_per_slot(
            view, dict.fromkeys(range(view.n), entry), d
        ),
    )
    await asyncio.sleep(TAKEOVER_DELAY_S)  # the coordinator ranks second


MISSED_KEYS = [f"missed{number}" for number in range(MIN_PAGE_ENTRIES + 2)]


async def _miss_two_pages(world: CrashCluster) -> None:
    """Writes small objects that a drive of the other node misses."""
    await world.bucket()
    world.notes["key"] = MISSED_KEYS[-1]
    disk = world.node(OTHER).drives[0].disk
    disk.refuse = lambda op: DriveFault.IO if isinstance(op, drive_ops.Commit) else None
    for key in MISSED_KEYS:
        await world.put(key, SMALL_OLD, at=4)
    disk.refuse = lambda op: None
    await asyncio.sleep(TAKEOVER_DELAY_S + 2)


async def _repair(world: CrashCluster) -> None:
    node = world.node(COORDINATOR)
    await world.on(COORDINATOR, lambda o, d: node.maintenance.repairs.run_once())


async def _repaired_seen(world: CrashCluster, at: int) -> Hashable:
    return await observe_object(world, at, world.notes["key"])


def _half_written(data: bytes, reached: int, nodes: tuple[int, ...]) -> Step:
    """Returns a step that leaves an in-doubt write on `reached` drives of these nodes."""

    async def prepare(world: CrashCluster) -> None:
        await prepare_bucket(SMALL_OLD)(world)
        await asyncio.sleep(5)
        disks = [disk for disks in world.disks.values() for disk in disks]
        chosen = [disk for node in nodes for disk in world.disks[world.names[node - 1]]][:reached]
        for disk in disks:
            disk.refuse = lambda op, refuses=disk not in chosen: (
                DriveFault.IO if isinstance(op, drive_ops.Commit) and refuses else None
            )
        world.lose = lambda sender, target, what: what == "COMMIT answer"
        try:
            await world.put(KEY, data, at=4)
        except OutcomeUnknown:
            pass
        else:
            raise AssertionError("the outcome must be unknown")
        world.lose = lambda sender, target, what: False
        for disk in disks:
            disk.refuse = lambda op: None

    return prepare


async def _read(world: CrashCluster) -> str:
    """Returns the name of the state that a read sees, which must then persist."""
    seen = await retry_unavailable(lambda: world.get(KEY, at=COORDINATOR))
    return "old" if seen == SMALL_OLD else "new"


async def _resolve(world: CrashCluster) -> str:
    """Runs the coordinator's resolver job until its drives have no in-doubt writes."""
    node = world.node(COORDINATOR)
    for _ in range(30):
        await world.on(COORDINATOR, lambda o, d: node.maintenance.resolver.run_once())
        await asyncio.sleep(2.0)
        if not any(drive.catalog.in_doubt for drive in node.drives):
            break
    return await _read(world)


REBUILT_KEYS = {"large": LARGE_OLD, "small": SMALL_OLD, "tiny": b"tiny"}


async def _replace_two_drives(world: CrashCluster) -> None:
    await world.bucket()
    for key, data in REBUILT_KEYS.items():
        await world.put(key, data, at=4)
    await world.put("gone", SMALL_OLD, at=4)
    await world.delete("gone", at=3)
    await asyncio.sleep(2)
    world.power_off(COORDINATOR)
    await world.detect_failures()
    world.disks[world.names[COORDINATOR - 1]][2] = MemoryDisk(bytes(range(16)), replaced=True)
    await world.replace(COORDINATOR, 1)


async def _rebuild(world: CrashCluster) -> None:
    node = world.node(COORDINATOR)
    for _ in range(15):  # a failed run is retried
        await world.on(COORDINATOR, lambda o, d: node.maintenance.rebuilder.run_once())
        if not world.rebuilding():
            return
        await asyncio.sleep(3.0)
    raise AssertionError(f"the drive is not rebuilt: {node.maintenance.rebuilder.rebuilds}")


async def _rebuilt_seen(world: CrashCluster, at: int) -> Hashable:
    seen = [await observe_object(world, at, key) for key in (*REBUILT_KEYS, "gone")]
    return tuple(seen)


_REBUILT = (*REBUILT_KEYS.values(), None)


async def _delete_and_wait(world: CrashCluster) -> None:
    """Prepares a tombstone whose grace period has just ended."""
    await world.bucket()
    key = world.notes["key"] = "deleted"
    await world.put(key, SMALL_OLD, at=4)
    await world.delete(key, at=3)
    await asyncio.sleep(COLLECT_AFTER_S + 10.0)
    await _collect(world)
    await asyncio.sleep(COLLECT_GRACE_S + 1.0)
    maintenance = world.node(COORDINATOR).maintenance
    assert maintenance.collector.is_coordinator(maintenance.engine.cluster.views[0])


async def _collect(world: CrashCluster, at: int = COORDINATOR) -> None:
    with contextlib.suppress(Unavailable):  # the job's next run resumes
        await world.on(at, lambda o, d: world.node(at).maintenance.collector.run_once())


async def _collected(world: CrashCluster) -> None:
    """Checks that the tombstone finally leaves every drive and that the key can be written again."""
    row = row_format.REGISTER + records.catalog_key("bucket", world.notes["key"])

    def held() -> bool:
        return any(disk.engine.get(row) for disks in world.disks.values() for disk in disks)

    if held():  # some drives have collected it, so the responsible node no longer sees it
        await asyncio.sleep(COLLECT_STRAY_S)
    for _ in range(3):
        if not held():
            break
        for number in world.online():
            await _collect(world, number)
        await asyncio.sleep(COLLECT_GRACE_S + 1.0)
    assert not held(), "the tombstone stays"
    await world.put(world.notes["key"], SMALL_NEW, at=OTHER)
    assert await observe_object(world, 3, world.notes["key"]) == SMALL_NEW


MAINTENANCE_SCENARIOS = [
    Scenario(
        name="identity",
        prepare=_users,
        act=_create_user,
        observe=_users_seen,
        states={"old": ("first",), "new": ("first", "second")},
        options={"with_identity": True},
    ),
    Scenario(
        name="identity-conversion",
        prepare=_users,
        act=_add_many_users(COORDINATOR, range(60)),
        observe=_users_seen,
        states={"old": ("first",), "new": ("first", *_MANY[:60])},
        options={"with_identity": True},
    ),
    Scenario(
        name="identity-compaction",
        prepare=_fill_the_identity_log,
        act=_create_user,
        observe=_users_seen,
        states={"old": ("first", *_MANY), "new": ("first", "second", *_MANY)},
        options={"with_identity": True},
    ),
    Scenario(
        name="repair",
        prepare=_lose_a_shard,
        act=_repair,
        observe=_repaired_seen,
        states={"old": LARGE_OLD, "new": LARGE_OLD},
    ),
    Scenario(
        name="repair-pages",
        prepare=_miss_two_pages,
        act=_repair,
        observe=_repaired_seen,
        states={"old": SMALL_OLD, "new": SMALL_OLD},
    ),
    Scenario(
        name="resolve-forward",
        prepare=_half_written(LARGE_NEW, 8, (READ_PEER, OTHER)),
        act=_read,
        observe=observe_object,
        states={"old": SMALL_OLD, "new": LARGE_NEW},
    ),
    Scenario(
        name="resolve-back",
        prepare=_half_written(SMALL_NEW, 3, (READ_PEER,)),
        other=READ_PEER,
        act=_read,
        observe=observe_object,
        states={"old": SMALL_OLD, "new": SMALL_NEW},
    ),
    Scenario(
        name="resolve-by-job",
        prepare=_half_written(LARGE_NEW, 8, (COORDINATOR, 4)),
        act=_resolve,
        observe=observe_object,
        states={"old": SMALL_OLD, "new": LARGE_NEW},
    ),
    Scenario(
        name="collect",
        prepare=_delete_and_wait,
        act=_collect,
        observe=_repaired_seen,
        states={"old": None, "new": None},
        last=_collected,
    ),
    Scenario(
        name="rebuild",
        prepare=_replace_two_drives,
        act=_rebuild,
        observe=_rebuilt_seen,
        states={"old": _REBUILT, "new": _REBUILT},
    ),
]
