"""Checks the invariants that must hold after any power-off. Each checker raises `AssertionError`."""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Mapping

from node.base.protocol.record import RecordKind, decode
from node.storage_engine.catalog import row_format
from tests.crash.cluster import CrashCluster
from tests.crash.drive import CrashDrive
from tests.crash.scenario import Read, ReadsDisagree, Scenario

DEADLINE_SLACK_S = 1.0


class Observations:
    """The states observed so far in a scenario.

    An acknowledged request is visible from its response on. An unacknowledged one may become visible later, but
    then stays visible. After all nodes are back and repair has finished, every node shows the same final state.
    """

    def __init__(self, scenario: Scenario, may_be: Iterable[Hashable], because: str) -> None:
        self._order = list(scenario.states.values())
        self._names: Mapping[str, Hashable] = scenario.states
        self._may_be = list(may_be)
        self._because = because
        self._newest: tuple[str, Hashable] | None = None
        self.final = False

    def add(self, state: Hashable, where: str) -> None:
        assert state in self._may_be, (
            f"{where} shows {self._name(state)}, not one of "
            f"{sorted(self._name(s) for s in self._may_be)}: {self._because}"
        )
        if self._newest is None:
            self._newest = (where, state)
        newest_where, newest = self._newest
        back = self._order.index(state) < self._order.index(newest)
        assert not back and (state == newest or not self.final), (
            f"first seen and then gone: {newest_where} showed {self._name(newest)}, "
            f"{where} shows {self._name(state)}"
        )
        self._newest = (where, state)

    def add_reads(self, reads: Iterable[Read], where: str) -> None:
        """Adds for each read the oldest state that explains it and that is not older than the last one."""
        for explained_by in reads:
            start = self._order.index(self._newest[1]) if self._newest else 0
            states = [s for s in self._order[start:] if s in self._may_be and explained_by(s)]
            assert states, f"{where} shows no state that may follow: {self._because}"
            self.add(states[0], where)

    def _name(self, state: Hashable) -> str:
        for name, known in self._names.items():
            if known == state:
                return name
        if isinstance(state, bytes):
            return f"{len(state)} bytes that were never written ({state[:12].hex()}…)"
        return repr(state)


async def observe_node(
    world: CrashCluster, scenario: Scenario, seen: Observations, number: int, when: str
) -> None:
    where = f"node {number}, {when},"
    try:
        state = await scenario.observe(world, number)
    except ReadsDisagree as error:
        # An unacknowledged write may commit between two reads. All later reads must then show it.
        seen.add_reads(error.reads, f"{error}: {where}")
        state = await scenario.observe(world, number)
    seen.add(state, where)


async def observe_state(
    world: CrashCluster, scenario: Scenario, seen: Observations, when: str, *, final: bool = False
) -> None:
    """Reads the state from every online node. With `final`, the first state observed must never change."""
    for number in world.online():
        await observe_node(world, scenario, seen, number, when)
        seen.final |= final


def check_duration(took_s: float, allowed_s: float) -> None:
    assert took_s <= allowed_s + DEADLINE_SLACK_S, f"the request took {took_s:.1f} s"


def check_locks_released(world: CrashCluster) -> None:
    for node in world.up():
        table = node.engine.locks.table
        held = [entry.resource for entry in table.snapshot(world.clock.monotonic())]
        assert not table.size and not table.waiters, f"{node.name} still locks {held}"


def check_buffers_released(world: CrashCluster) -> None:
    for node in world.up():
        used = node.arena.size_bytes - node.arena.free_bytes
        assert not used, f"{node.name} holds {used} bytes of buffers"


def check_no_leftovers(world: CrashCluster) -> None:
    """Checks that no drive holds in-doubt writes, staged or orphaned files, or queued repairs."""
    found: list[str] = []
    for node in world.up():
        for index, drive in enumerate(node.drives):
            assert isinstance(drive, CrashDrive)
            found += [f"{node.name} drive {index + 1}: {what}" for what in drive.list_leftovers()]
    assert not found, "\n".join(found)


def check_drives_agree(world: CrashCluster) -> None:
    """Checks that all drives hold the same single version of each key, and only the shard files that it references."""
    versions: dict[bytes, dict[tuple[bytes, ...], list[str]]] = {}
    remaining: list[str] = []
    drives = 0
    for node in world.up():
        for index, drive in enumerate(node.drives):
            drives += 1
            named: dict[bytes, int] = {}
            for row, value in drive.disk.engine.scan(
                row_format.REGISTER, row_format.prefix_upper_bound(row_format.REGISTER)
            ):
                entries = row_format.decode_register(row, value).entries
                held = tuple(entry.epoch for entry in entries)
                where = versions.setdefault(row[1:], {})
                where.setdefault(held, []).append(f"{node.name} drive {index + 1}")
                for entry in entries:
                    record = decode(entry.record)
                    for part in record.parts if not record.inline else ():
                        named[part.data_id] = named.get(part.data_id, 0) + 1
            for data_id, count in named.items():
                data = drive.catalog.get_shard_file_row(data_id)
                if not data_id:
                    continue
                if data is None or data.references != count:
                    remaining.append(f"{node.name}: {count} records name {data_id.hex()}: {data}")
            for data_id in drive.disk.files:
                if data_id not in named:
                    remaining.append(f"{node.name}: no record references {data_id.hex()}")
    for key, where in versions.items():
        (held, *others) = where
        if others or len(held) > 1 or (held and len(where[held]) != drives):
            shown = {tuple(e.hex()[:16] for e in h): len(w) for h, w in where.items()}
            remaining.append(f"{key!r} is held as {shown} on {drives} drives")
    assert not remaining, "\n".join(remaining)


def check_no_orphaned_parts(world: CrashCluster) -> None:
    """Checks that finished uploads left no part or upload records."""
    drive = world.up()[0].drives[0]
    found = []
    for row, value in drive.disk.engine.scan(
        row_format.REGISTER, row_format.prefix_upper_bound(row_format.REGISTER)
    ):
        bucket, _, name = row[1:].partition(b"\0")
        if bucket != b".holdfast.sys" or not name.startswith((b"part/", b"multipart/")):
            continue
        entries = row_format.decode_register(row, value).entries
        if entries and decode(entries[-1].record).kind == RecordKind.OBJECT:
            found.append(name)
    assert not found, f"an upload that has ended left {found}"


async def check_redundancy(world: CrashCluster) -> None:
    """Checks with a redundancy scan that every object has all its shards."""
    census = await world.census(world.online()[0])
    lacking = [
        (short.key, sorted(short.holders)) for each in census.sets for short in each.degraded
    ]
    assert census.is_healthy, (
        f"missing shards; keys and their holders: {lacking}, "
        f"objects by shards {dict(census.objects_by_shard_count)}"
    )
