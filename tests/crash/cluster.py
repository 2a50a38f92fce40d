"""Extends the in-process cluster so that it numbers its events and can cut the power at any of them."""

from __future__ import annotations

import asyncio
import random
import zlib
from collections.abc import Callable
from typing import Any

from node.api.peer.identity_broadcast import PeerIdentityBroadcaster
from node.base.errors import Unavailable
from node.base.limits import DRIVE_STAGED_KEEP_S
from node.services.identity.directory_encryption import DirectoryCipher, KeyEncryptionKeys
from node.services.identity.key_usage import KeyUsageTracker
from node.services.identity.local_copies import LocalDirectoryCopies
from node.services.identity.replica import DirectoryReplica
from node.services.identity.service import IdentityService
from tests.crash.drive import CrashDrive
from tests.crash.points import CrashPoint, CrashTiming, Event, EventKind, Unsynced, Victim
from tests.fakes.in_process_cluster import REQUEST_TIMEOUT_S, FakeNode, InProcessCluster

COORDINATOR, OTHER = 2, 1
READ_PEER = 3  # the peer that a read at the coordinator queries first
_KEKS = KeyEncryptionKeys(own=(b"k" * 32,))  # deriving real keys takes 0.2 s each


class EventCounter:
    """Numbers the events of one node, and cuts the power at its crash point."""

    def __init__(self, world: CrashCluster, number: int, point: CrashPoint | None = None) -> None:
        self._world = world
        self.name = world.node(number).name
        self.number = world.names.index(self.name) + 1
        self.cuts_power = True  # otherwise the point only calls `on_cut`
        self.point = point
        self.counting = False
        self.cut = False
        self.events: list[Event] = []
        self._counts = dict.fromkeys(EventKind, 0)
        self._armed = False
        self.on_cut: Callable[[], None] = lambda: None

    def before(self, kind: EventKind, label: str, visible: bool) -> bool:
        """Records an event. Returns False if the power was cut, so the event must not happen."""
        if not self.counting or self.cut:
            return True
        if self._armed:
            return self._cut()
        self._counts[kind] += 1
        k = self._counts[kind]
        unsynced = self._world.unsynced(self.number)
        self.events.append(Event(kind=kind, k=k, label=label, visible=visible, unsynced=unsynced))
        return self._cut() if self._is(kind, CrashTiming.BEFORE) else True

    def after_drive(self) -> None:
        if self.counting and not self.cut and self._is(EventKind.DRIVE, CrashTiming.AFTER):
            self._cut()

    def after_message(self) -> None:
        """Cuts the power as soon as the code that handles the message yields or causes another event."""
        if self.counting and not self.cut and self._is(EventKind.MESSAGE, CrashTiming.AFTER):
            self._armed = True
            asyncio.get_running_loop().call_soon(self._cut)

    def _is(self, kind: EventKind, when: CrashTiming) -> bool:
        point = self.point
        return (
            point is not None
            and (point.kind, point.when) == (kind, when)
            and point.k == self._counts[kind]
            and self.events[-1].kind is kind
        )

    def _cut(self) -> bool:
        if not self.cut:
            self.cut = True
            assert self.point is not None
            if self.cuts_power:
                self._world.cut_power(self.number, self.point)
            self.on_cut()
        return not self.cuts_power


class _DriveWatch:
    """Implements `tests.crash.drive.DriveObserver` by forwarding a drive's operations to its node's counters."""

    def __init__(self, world: CrashCluster, node: FakeNode, index: int) -> None:
        self._world, self._node, self._index = world, node, index

    def before(self, label: str, visible: bool) -> bool:
        for counter in self._world.counters:
            if counter.name == self._node.name and not counter.before(
                EventKind.DRIVE, f"{label} on drive {self._index + 1}", visible
            ):
                return False
        return self._node.process.alive

    def after(self) -> None:
        for counter in self._world.counters:
            if counter.name == self._node.name:
                counter.after_drive()


class CrashNode(FakeNode):
    """A node with observed drives and, if the scenario needs it, an identity service."""

    def start(self) -> None:
        super().start()
        world: Any = self._world
        if not world.with_identity:
            return

        def highest_seen() -> int:
            membership = self.membership
            return max(
                (
                    membership.peer_state(peer).versions.get("identity", 0)
                    for peer in membership.online_peers()
                ),
                default=0,
            )

        replica = DirectoryReplica(
            len(world.names),
            self.engine.data_path.documents,
            LocalDirectoryCopies(self.dispatcher, self.clock),
            PeerIdentityBroadcaster(self.peers, self.membership, lambda: self.engine.topology),
            DirectoryCipher(_KEKS, world.cluster_id, self.rng),
            self.guard,
            self.clock,
            self.rng,
            self.metrics,  # type: ignore[arg-type]
            self.membership.set_heartbeat_value,
            highest_seen,
            can_use_log=lambda: True,
        )
        self.engine.identity = IdentityService(
            "root",
            "password",
            "us-east-1",
            replica,
            _KEKS,
            self.clock,
            self.rng,
            KeyUsageTracker(self.engine.data_path.documents, self.clock),
        )
        self.engine.identity.start()

    def __init__(self, world: CrashCluster, name: str, incarnation: int) -> None:
        super().__init__(world, name, incarnation)
        self._world = world
        for index, drive in enumerate(self.drives):
            assert isinstance(drive, CrashDrive)
            drive.watch = _DriveWatch(world, self, index)
            drive.fate = world.fate_of


class CrashCluster(InProcessCluster):
    drive_type = CrashDrive
    node_type = CrashNode

    def __init__(self, *, with_identity: bool = False, **options: Any) -> None:
        super().__init__(**options)
        self.with_identity = with_identity
        self.counters: list[EventCounter] = []
        self.notes: dict[str, Any] = {}  # state shared by the steps of a scenario
        self.trace: Callable[[str], None] = lambda line: None
        self._fate = (Unsynced.LOST, random.Random(0))
        self.on_send = self._sent
        self.on_receive = self._received

    def node(self, number: int) -> FakeNode:
        """Scenarios name four nodes. In a smaller cluster, the numbers wrap around."""
        return super().node((number - 1) % len(self.names) + 1)

    def fate_of(self) -> tuple[Unsynced, random.Random]:
        return self._fate

    def _sent(self, sender: str, target: str, what: str) -> None:
        if sender == target:
            return
        for counter in self.counters:
            if counter.name == sender and counter.before(
                EventKind.MESSAGE, f"{what} to {target}", True
            ):
                counter.after_message()

    def _received(self, sender: str, target: str, what: str) -> None:
        for counter in self.counters:
            if counter.name == target and counter.before(
                EventKind.MESSAGE, f"{what} from {sender}", False
            ):
                counter.after_message()

    def unsynced(self, number: int) -> int:
        return sum(drive.unsynced for drive in self.crash_drives(number))

    def crash_drives(self, number: int) -> list[CrashDrive]:
        return self.node(number).drives  # type: ignore[return-value]

    def cut_power(self, number: int, point: CrashPoint) -> None:
        self._fate = (point.unsynced, random.Random(zlib.crc32(str(point).encode())))
        victims = range(1, len(self.names) + 1) if point.victim is Victim.ALL else (number,)
        self.trace(f"power off: {', '.join(self.names[n - 1] for n in victims)}")
        for victim in victims:
            if self.node(victim).process.alive:
                self.power_off(victim)

    def offline(self) -> list[int]:
        return [n for n in range(1, len(self.names) + 1) if not self.node(n).process.alive]

    def online(self) -> list[int]:
        return [n for n in range(1, len(self.names) + 1) if self.node(n).process.alive]

    async def power_on_all(self) -> None:
        """Starts all offline nodes concurrently, because lock servers recover together."""
        offline = self.offline()
        if offline:
            self.trace(f"power on: {', '.join(self.names[n - 1] for n in offline)}")
            await asyncio.gather(*(self.power_on(number) for number in offline))

    async def repair_all(self, rounds: int = 60) -> None:
        """Runs resolution, repair and rebuild on every node until no work is left."""
        for _ in range(rounds):
            for node in self.up():
                await self.spawn(node.process, node.maintenance.resolver.run_once())
                await self.spawn(node.process, node.maintenance.repairs.run_once())
                await self.spawn(node.process, node.maintenance.rebuilder.run_once())
            if not any(self.pending()) and not self.rebuilding():
                return
            await asyncio.sleep(2.0)
        errors = {
            node.name: (
                node.maintenance.resolver.status.last_error,
                node.maintenance.repairs.status.last_error,
            )
            for node in self.up()
        }
        raise AssertionError(f"repair does not finish: {self.pending()}, {errors}")

    async def sweep_uploads(self) -> None:
        """Runs the upload sweep on every node, twice because it works in pages."""
        for node in self.up() * 2:
            deadline = self.clock.monotonic() + REQUEST_TIMEOUT_S
            await self.spawn(
                node.process, node.maintenance.upload_sweep.run_once(deadline=deadline)
            )
        await self.repair_all()

    def rebuilding(self) -> bool:
        return any(drive.catalog.rebuilding for node in self.up() for drive in node.drives)

    def expire_all(self) -> None:
        """Expires everything that drives keep only temporarily."""
        later = self.clock.now() + DRIVE_STAGED_KEEP_S + 1.0
        for number in self.online():
            for drive in self.crash_drives(number):
                drive.expire_all(later)


async def retry_unavailable(work: Callable[[], Any], *, timeout_s: float = 40.0) -> Any:
    """Returns the result of `work`, retrying after 503 as a client does."""
    loop = asyncio.get_running_loop()
    until = loop.time() + timeout_s
    while True:
        try:
            return await work()
        except Unavailable:
            if loop.time() > until:
                raise
        await asyncio.sleep(1.0)
