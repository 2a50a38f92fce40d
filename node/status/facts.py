"""What the nodes tell each other of themselves, for whoever shows the cluster, and the orders that they pass on.

Peers are asked in the background, 2 s each at most, and what they said is kept with its age; so a page never waits
for a machine without power. They are asked every PEER_FACTS_S while somebody looks or anything is to be repaired;
else only every PEER_FACTS_QUIET_S, since it is a sixth of what an idle cluster does.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from typing import TYPE_CHECKING

import msgspec

from node.drives.gate import DriveState, LocalDrive
from node.errors import ClientError, DriveFailed, Unavailable
from node.limits import ADMIN_PAGE, BOOTSTRAP_TIMEOUT_S, PEER_FACTS_QUIET_S
from node.object_jobs.lifecycle import LifecycleStatus
from node.observe.alerts import Alert
from node.observe.history import HistoryPage
from node.observe.log import LEVELS, recent
from node.observe.recent import TracedRequest
from node.peer_api.inbound import PeerContext
from node.protocol import drive_ops
from node.protocol.drive_ops import DriveFault
from node.quorum.fan_out import FanOut
from node.repair.redundancy_scan import RedundancyScanner
from node.rpc.methods import Method
from node.status import departure, diagnosis
from node.status.departure import AskStanding, Leave
from node.status.diagnosis import Diagnose

if TYPE_CHECKING:
    from node.status.parts import Node


class DriveFacts(msgspec.Struct, array_like=True, frozen=True):
    """What a node says of one of its drives."""

    index: int
    path: str
    drive_id: str
    state: str
    total_bytes: int = 0
    free_bytes: int = 0
    scrubbed_s: float = 0.0  # wall clock of the last full pass, or of the taking in; 0: not known
    scrubbing: bool = False
    scrub_faults: int = 0  # of the pass under way, or of the last one
    full: bool = False
    scrub_keys: int = 0  # that were read in that pass
    scrub_bytes: int = 0
    keys: int = 0  # an estimate of all that it has
    problem: str = ""  # why it does not serve


class FillFacts(msgspec.Struct, array_like=True, frozen=True):
    """A replaced drive of a node that is being filled."""

    path: str
    keys: int
    expected: int
    seconds: float
    problem: str = ""


class SetCounts(msgspec.Struct, array_like=True, frozen=True):
    """A set in the last census of a node: see node.repair.redundancy_scan.SetRedundancy."""

    index: int
    n: int
    k: int
    objects: int
    tombstones: int
    tombstones_short: int
    unreadable: int
    by_shards: dict[int, int]
    every_drive: bool
    whole: bool
    silent: tuple[str, ...] = ()  # drives that did not answer some question
    unasked: dict[int, int] = {}


class CensusFacts(msgspec.Struct, array_like=True, frozen=True):
    """`finished_s` 0: none yet. `seconds` below 0: none is under way; `keys` of `expected` are counted."""

    finished_s: float = 0.0
    sets: tuple[SetCounts, ...] = ()
    keys: int = 0
    expected: int = 0
    seconds: float = -1.0
    problem: str = ""


class MoveFacts(msgspec.Struct, array_like=True, frozen=True):
    """What a node has moved to other pools since the placement changed: see node.object_jobs.rebalance.MoveStatus."""

    moved: int = 0
    moved_bytes: int = 0
    keys_left: int = 0
    rate: float = 0.0
    problem: str = ""


class LifecycleFacts(msgspec.Struct, array_like=True, frozen=True):
    """What a node did of the buckets' lifecycle rules: see node.object_jobs.lifecycle.LifecycleStatus."""

    bucket: str = ""
    expired: int = 0
    protected: int = 0
    finished_s: float = 0.0
    problem: str = ""
    cold_objects: int = 0
    cold_bytes: int = 0


class NodeFacts(msgspec.Struct, array_like=True, frozen=True):
    """The answer to INFO. Fields are only ever appended."""

    drives: tuple[DriveFacts, ...]
    queue: int = 0
    oldest_s: float = 0.0
    undecided: int = 0
    repaired: int = 0
    paused: bool = False
    fills: tuple[FillFacts, ...] = ()
    census: CensusFacts = CensusFacts()
    undecided_oldest_s: float = 0.0
    move: MoveFacts = MoveFacts()
    lifecycle: LifecycleFacts = LifecycleFacts()
    replication_problem: str = (
        ""  # why versions for other endpoints wait; of the node that sends them
    )
    inventory_problem: str = ""  # why reports wait; of the node that writes them
    alerts: tuple[Alert, ...] = ()
    clock_s: float = 0.0  # its wall clock; 0: a version that does not say
    pending_alerts: tuple[Alert, ...] = ()


class Pause(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """ADMIN: pause or resume repair; answered by NodeFacts."""

    paused: bool


class Accept(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """ADMIN: take in an empty drive, with `rebuild` a damaged one; answered by NodeFacts."""

    path: str
    rebuild: bool = False


class ReadLog(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """ADMIN: the last log lines; answered by LogPage. `after`: see node.observe.recent.Ring; `level`: the lowest."""

    after: int | None = None
    level: str = "debug"


class ReadTrace(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """ADMIN: the last requests, with `failed` or `slow` only those that were; answered by TracePage."""

    after: int | None = None
    failed: bool = False
    slow: bool = False


class ScrubNow(msgspec.Struct, array_like=True, frozen=True, tag=7):
    """ADMIN: read everything on the node's drives now; answered by NodeFacts."""


class ReadHistory(msgspec.Struct, array_like=True, frozen=True, tag=9):
    """ADMIN: what the node did in the last minutes, with `coarse` in the last hours; answered by HistoryPage."""

    coarse: bool = False


class LogPage(msgspec.Struct, array_like=True, frozen=True):
    lines: tuple[bytes, ...]
    next_after: int


class TracePage(msgspec.Struct, array_like=True, frozen=True):
    requests: tuple[TracedRequest, ...]
    next_after: int


class _Levelled(msgspec.Struct):
    level: str = ""


_encode = msgspec.msgpack.encode
_facts = msgspec.msgpack.Decoder(NodeFacts)
_levelled = msgspec.json.Decoder(_Levelled)
Order = (
    Pause | Accept | ReadLog | ReadTrace | ReadHistory | AskStanding | Leave | ScrubNow | Diagnose
)
_order = msgspec.msgpack.Decoder(Order)


class Facts:
    """What this node and the others say. `heard`: by peer, when (monotonic) and what."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.heard: dict[str, tuple[float, NodeFacts]] = {}
        self._repaired: list[tuple[float, int]] = []  # samples for the rate
        self._asked_at = self._looked_at = -PEER_FACTS_QUIET_S

    # ---- what peers say and ask -----------------------------------------------------------------
    async def poll(self, deadline: float) -> None:
        """A job: asks every living peer for its facts, if that is worth while."""
        node = self._node
        if not self.is_due():
            return
        self._asked_at = node.clock.monotonic()
        await self._ask(Method.INFO, b"", deadline)
        now = node.clock.monotonic()
        self._repaired.append((now, sum(f.repaired for f in self.living().values())))
        del self._repaired[:-30]

    def is_due(self) -> bool:
        """Whether it is worth while to ask the peers now."""
        now = self._node.clock.monotonic()
        if now - self._looked_at < PEER_FACTS_QUIET_S or now - self._asked_at >= PEER_FACTS_QUIET_S:
            return True
        facts = self.living()
        return len(facts) <= len(self._node.membership.alive()) or any(
            f.queue or f.undecided or f.fills or f.move.moved for f in facts.values()
        )

    def on_info(self, _context: PeerContext, _payload: bytes) -> bytes:
        return _encode(self.own())

    async def on_admin(self, context: PeerContext, payload: bytes) -> bytes:
        try:
            order = _order.decode(payload)
        except msgspec.MsgspecError as error:
            raise ClientError(f"no order that is known here: {error}") from error
        if isinstance(order, ReadLog):
            return _encode(self.log(order))
        if isinstance(order, ReadTrace):
            return _encode(self.trace(order))
        if isinstance(order, Diagnose):
            return _encode(diagnosis.answer(self._node))
        if isinstance(order, ReadHistory):
            return _encode(self.history(order))
        if isinstance(order, AskStanding | Leave):
            return _encode(await departure.answer(self._node, order, deadline=context.deadline))
        engine = self._node.engine
        if engine is None or (isinstance(order, Pause) and not engine.started):
            raise Unavailable("the node is waiting for its cluster")
        if isinstance(order, Pause):
            engine.pause.heard(order.paused)
        elif isinstance(order, ScrubNow):
            engine.scrubber.request()
        else:
            await self.accept(order.path, rebuild=order.rebuild)
        return _encode(self.own())

    # ---- its last log lines and requests ----------------------------------------------------------
    def log(self, order: ReadLog) -> LogPage:
        """Of this node; there also while it waits for its cluster."""
        lowest = LEVELS.get(order.level, 0)
        first = self._first_number()

        def wanted(line: bytes) -> bool:
            return LEVELS.get(_levelled.decode(line).level, lowest) >= lowest

        after = None if order.after is None else order.after - first
        lines, at = recent.page(after, wanted, ADMIN_PAGE)
        return LogPage(lines, first + at)

    def trace(self, order: ReadTrace) -> TracePage:
        """Of this node."""
        first = self._first_number()
        every = not (order.failed or order.slow)

        def wanted(request: TracedRequest) -> bool:
            return every or (order.failed and request.failed) or (order.slow and request.slow)

        after = None if order.after is None else order.after - first
        requests, at = self._node.trace.page(after, wanted, ADMIN_PAGE)
        return TracePage(requests, first + at)

    def history(self, order: ReadHistory) -> HistoryPage:
        """Of this node."""
        return self._node.history.page(coarse=order.coarse)

    def _first_number(self) -> int:
        """Later starts count on from higher numbers, so that whoever follows a node follows it over restarts."""
        return self._node.incarnation * 1000

    # ---- what this node says ------------------------------------------------------------------------
    def _own_drive(self, drive: LocalDrive) -> DriveFacts:
        usage = drive.usage
        engine = self._node.engine
        stuck = engine.renewer.stuck.get(drive.path, "") if engine else ""
        problem = ". ".join(filter(None, (drive.detail, stuck)))
        state = drive.state
        if state is DriveState.UNFORMATTED and drive.index not in self._node.forming.left_empty:
            state = DriveState.STARTING  # it is being made a new drive
        if usage is None:
            return DriveFacts(
                drive.index,
                drive.path,
                drive.drive_id.hex(),
                state.name.lower(),
                problem=problem,
            )
        # The scrubber's own word is newer than the last drive check.
        scrub = engine.scrubber.states.get(drive.drive_id, usage.scrub) if engine else usage.scrub
        return DriveFacts(
            drive.index,
            drive.path,
            drive.drive_id.hex(),
            state.name.lower(),
            usage.total_bytes,
            usage.free_bytes,
            scrub.finished_s,
            scrub.started_s > 0,
            scrub.faults,
            usage.full,
            scrub.keys,
            scrub.size_bytes,
            usage.keys_estimate,
            problem,
        )

    def own(self) -> NodeFacts:
        node = self._node
        drives = tuple(self._own_drive(drive) for drive in node.gate.local_drives())
        engine = node.engine
        if engine is None:
            return NodeFacts(drives)
        status, resolver = engine.repairs.status, engine.resolver.status
        moving = engine.mover.status
        now = node.clock.monotonic()
        # Drive checks are seconds old; what a round of repair began with may be most of a minute old.
        depths = [d.usage.repair_queue for d in node.gate.local_drives() if d.usage is not None]
        return NodeFacts(
            drives,
            max(depths, default=status.queue),
            status.oldest_s,
            resolver.undecided,
            status.repaired,
            engine.pause.paused,
            tuple(
                FillFacts(walk.drive, walk.keys, walk.expected, now - walk.began, walk.problem)
                for walk in engine.rebuilder.walks.values()
            ),
            census_facts(engine.census, now),
            resolver.oldest_s,
            MoveFacts(
                moving.moved, moving.moved_bytes, moving.keys_left, moving.rate, moving.problem
            ),
            lifecycle_facts(engine.lifecycle.status),
            engine.replication.status.problem,
            engine.inventories.problem,
            node.alerts.active,
            node.clock.now(),
            node.alerts.pending,
        )

    def filling(self) -> bool:
        """Whether a drive of this node, or of a living one, is being filled, as far as this node has heard."""
        if self._node.gate.filling():
            return True
        alive = self._node.membership.alive()
        return any(facts.fills for peer, (_, facts) in self.heard.items() if peer in alive)

    async def order(self, peer: str, order: Order, *, deadline: float) -> bytes:
        """One node; -> its encoded answer; raises what it answers."""
        return await self._node.peers.call(peer, Method.ADMIN, _encode(order), deadline=deadline)

    async def tell(self, order: Order, *, deadline: float) -> None:
        """Every living peer, and what they answer is known at once. Who keeps silent is not waited for."""
        await self._ask(Method.ADMIN, _encode(order), deadline, self._node.membership.is_quiet)

    async def _ask(
        self,
        method: Method,
        payload: bytes,
        deadline: float,
        silent: Callable[[str], bool] = lambda _peer: False,
    ) -> None:
        """`silent`: whose answers are not waited for."""
        node = self._node
        fan_out: FanOut[str, bytes] = FanOut()
        for peer in node.membership.alive():
            fan_out.add(peer, node.peers.call(peer, method, payload, deadline=deadline))
        await fan_out.all_but(silent)
        now = node.clock.monotonic()
        for peer, answer in fan_out.results.items():
            self.heard[peer] = (now, _facts.decode(answer))

    def looked(self) -> None:
        """Somebody looks at the cluster: peers are asked often for a while."""
        self._looked_at = self._node.clock.monotonic()

    def living(self) -> dict[str, NodeFacts]:
        """Of this node and of every living one that was heard."""
        alive = self._node.membership.alive()
        heard = {peer: facts for peer, (_, facts) in self.heard.items() if peer in alive}
        return {self._node.settings.node: self.own(), **heard}

    def time_elsewhere(self) -> float:
        """The wall clock as most other nodes have it; this node's own where none was heard."""
        now, alive = self._node.clock.monotonic(), self._node.membership.alive()
        clocks = [
            facts.clock_s + now - at
            for peer, (at, facts) in self.heard.items()
            if peer in alive and facts.clock_s
        ]
        return statistics.median(clocks) if clocks else self._node.clock.now()

    def rate(self, repaired: int) -> float:
        if not self._repaired:
            return 0.0
        began, before = self._repaired[0]
        seconds = self._node.clock.monotonic() - began
        return max(repaired - before, 0) / seconds if seconds > 0 else 0.0

    async def accept(self, path: str, *, rebuild: bool) -> None:
        paths = self._node.settings.local_paths
        if path not in paths:
            raise ClientError(f"this node has no drive {path}; it has {', '.join(paths)}")
        index = paths.index(path)
        if rebuild:
            node = self._node
            deadline = node.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
            try:
                await node.gate.ask_at(index, drive_ops.Retire(), deadline=deadline)
            except DriveFailed as error:
                raise ClientError(f"{path} cannot be rebuilt: {error}") from error
        elif await self._believe(index):
            return
        await self._node.forming.accept(index)

    async def _believe(self, index: int) -> bool:
        """Takes a drive as it is that has forgotten something; -> whether it is one."""
        node = self._node
        drive = node.gate.local_drives()[index]
        if drive.fault != DriveFault.FORGETFUL or node.engine is None:
            return False
        known = node.engine.vouching.of_drive(drive.drive_id)
        deadline = node.clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        try:
            await node.gate.ask_at(index, drive_ops.Believe(known), deadline=deadline)
        except DriveFailed as error:
            raise ClientError(f"{drive.path} cannot be taken as it is: {error}") from error
        node.gate.look(drive.drive_id)
        return True


def census_facts(taker: RedundancyScanner, now: float) -> CensusFacts:
    """Of this node; `now` is monotonic."""
    last, walk = taker.last, taker.walk
    sets: tuple[SetCounts, ...] = ()
    if last is not None:
        sets = tuple(
            SetCounts(
                each.index,
                each.n,
                each.k,
                each.objects,
                each.tombstones,
                each.tombstones_short,
                each.unreadable,
                dict(each.by_shards),
                each.every_drive,
                each.whole,
                tuple(sorted(each.silent)),
                {shards: objects for shards, objects in each.unasked.items() if objects},
            )
            for each in last.sets
        )
    finished_s = last.finished_s if last is not None else 0.0
    if walk is None:
        return CensusFacts(
            finished_s, sets, seconds=0.0 if taker.running else -1.0, problem=taker.problem
        )
    return CensusFacts(finished_s, sets, walk.keys, walk.expected, now - walk.began, taker.problem)


def lifecycle_facts(status: LifecycleStatus) -> LifecycleFacts:
    """Of this node."""
    return LifecycleFacts(
        status.bucket,
        status.expired,
        status.protected,
        status.finished_s,
        status.problem,
        status.cold_objects,
        status.cold_bytes,
    )
