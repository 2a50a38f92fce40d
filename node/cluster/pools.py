"""How a cluster grows and shrinks: pools come and go, a node takes the place of another one.

Theory of operation. Every command makes the next revision of the cluster's format (node.drives.format) and
stores it on this node; from there it spreads by itself: heartbeats tell of revisions, and who is behind
asks (node.app.compose). Commands exclude each other by a lock, and look at every node first.

A pool joins in two steps. The first names its nodes, so that they start; the second gives it its share of
the keys, and is made by whichever node sees first that all of them serve (`run_once`; all would make the same one).
From then on objects move (node.object_jobs.rebalance), until that job ends the change (Forming.end_of_move).

The drives of a pool that joins are written before all that, as `forming`. If power fails before the revision
that names them is stored, the cluster is the old one, and `pool add` goes on with the ids that were written.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from msgspec.structs import replace

from erasure.errors import ErasureError
from erasure.geometry import Geometry
from node.cluster.bootstrap import Bootstrap
from node.cluster.format_files import DriveAccess
from node.cluster.lock_server import LOCKS_RECOVERING
from node.cluster.membership import PeerState, Status
from node.cluster.topology import parity_for
from node.config.feature_levels import OLDEST, POOLS
from node.config.settings import ConfiguredPool, Settings
from node.drives.boot import replacements
from node.drives.format import (
    ID_BYTES,
    Format,
    FormatError,
    Pool,
    State,
    decode_format,
    encode_format,
    new_pool,
)
from node.errors import ClientError, HoldfastError, Unavailable
from node.limits import BOOTSTRAP_TIMEOUT_S, POOLS_STEP_S
from node.observe.log import Log
from node.runtime.ports import Clock, Rng

# In heartbeats.
LEVEL = "feature_level"  # a node that does not say it has the oldest
REVISION = "revision"  # of the cluster's format, as far as the node cannot forget it
LISTED = "listed"  # a digest of the node's volume list
CAPACITY = "capacity_gib"  # of its drives together
FREE = "free_gib"  # likewise


class PeerStates(Protocol):
    """Of node.cluster.membership.Membership."""

    def state(self, peer: str) -> PeerState: ...

    def states(self) -> tuple[PeerState, ...]: ...

    def is_unlisted_online(self, node: str) -> bool: ...


class PoolManager:
    """The commands, and the steps that follow from them (`run_once`)."""

    def __init__(
        self,
        *,
        settings: Settings,
        forming: Bootstrap,
        access: DriveAccess,
        members: PeerStates,
        shake_hands: Callable[[str, float], Awaitable[tuple[str, ...]]],
        alone: Callable[[float], AbstractAsyncContextManager[Callable[[], None]]],
        own: Callable[[str], int],
        clock: Clock,
        rng: Rng,
        log: Log,
    ) -> None:
        """`shake_hands(node, deadline)` compares this node with another and exchanges what they know, -> differences;
        `alone(deadline)`: the cluster's lock for such commands, gives a check that it is still held; `own(name)`:
        what this node says in its heartbeats."""
        self._settings = settings
        self._forming = forming
        self._access = access
        self._members = members
        self._shake_hands = shake_hands
        self._alone = alone
        self._own = own
        self._clock = clock
        self._rng = rng
        self._log = log
        self.awaited: tuple[str, ...] = ()  # nodes that hold up the next step of a change, and why

    # ---- commands --------------------------------------------------------------------------------
    async def add(self, parity: int | None, *, deadline: float) -> int:
        """Takes the first listed pool in that is no part of the cluster yet; -> its number, from 0."""
        async with self._alone(deadline) as check_alone:
            cluster = await self._stable_cluster(deadline)
            listed = self._joining(cluster)
            await self._meet(listed.nodes, deadline)
            self._require_lists((*cluster.nodes, *listed.nodes))
            await self._measured((*cluster.nodes, *listed.nodes))
            plan = await self._plan(cluster, listed, parity)
            await self._write_new(plan, listed)
            check_alone()
            await self._make(plan)
        return len(plan.pools) - 1

    async def drain(self, number: int, *, force: bool, deadline: float) -> None:
        """Its objects move to the other pools, and no new ones come. `force`: even where room may be short."""
        async with self._alone(deadline) as check_alone:
            cluster = await self._stable_cluster(deadline)
            _existing(cluster, number)
            if not cluster.weights[number]:
                raise ClientError(f"pool {number + 1} is drained already")
            left = tuple(0 if i == number else w for i, w in enumerate(cluster.weights))
            if not any(left):
                raise ClientError(
                    f"pool {number + 1} is the only one that takes objects: add another one first"
                )
            await self._measured(cluster.nodes)
            if not force:
                self._require_room(cluster, number, left)
            check_alone()
            await self._make(_placed(cluster, left))

    async def remove(self, number: int, *, deadline: float) -> None:
        """An empty pool leaves the cluster; its nodes may be dark already."""
        async with self._alone(deadline) as check_alone:
            known = self._known()
            pool = _existing(known, number)
            cluster = await self._stable_cluster(deadline, leaving=pool.nodes)
            pool = _existing(cluster, number)
            if cluster.weights[number]:
                raise ClientError(
                    f"pool {number + 1} holds objects: run `holdfast pool drain {number + 1}` first"
                )
            pools = list(cluster.pools)
            pools[number] = replace(pool, removed=True)
            check_alone()
            await self._make(_next(cluster, pools=tuple(pools)))

    async def replace(self, old: str, new: str, *, deadline: float) -> None:
        """The node `new`, which every list has in the place of `old`, takes over its slots with empty drives."""
        async with self._alone(deadline) as check_alone:
            known = self._known()
            if old not in known.nodes:
                raise ClientError(f"{old} is no node of the cluster: {', '.join(known.nodes)}")
            if (old, new) not in replacements(self._settings, known):
                raise ClientError(
                    f"this node does not list {new} in the place of {old}: write {new} there in the "
                    "HOLDFAST_VOLUMES of every node, start it, and restart the others one by one"
                )
            if self._members.is_unlisted_online(old):
                raise ClientError(
                    f"{old} is alive: stop it for good before another node replaces it"
                )
            cluster = await self._agreed(deadline, leaving=(old,))
            await self._meet((new,), deadline)
            self._require_lists((*(node for node in cluster.nodes if node != old), new))
            pools = tuple(
                replace(p, nodes=tuple(new if n == old and not p.removed else n for n in p.nodes))
                for p in cluster.pools
            )
            check_alone()
            await self._make(_next(cluster, pools=pools))

    # ---- steps -----------------------------------------------------------------------------------
    def is_due(self) -> bool:
        """Whether a new pool awaits its share, or has just got it."""
        cluster = self._forming.cluster
        return bool(self.awaited) or (cluster is not None and cluster.coming_weights is not None)

    async def run_once(self) -> None:
        """A job: a new pool gets its share as soon as all nodes know it and serve."""
        cluster = self._forming.cluster
        if cluster is None or cluster.coming_weights is None:
            self.awaited = ()
            return
        self.awaited = tuple(self._not_ready(cluster))
        if not self.awaited:
            await self._make(_placed(cluster, cluster.coming_weights))

    def _not_ready(self, cluster: Format) -> Iterable[str]:
        for node in cluster.nodes:
            if self._published(node, REVISION) < cluster.revision:
                yield f"{node} has not heard of it yet"
            elif self._published(node, LOCKS_RECOVERING, 1):
                yield f"{node} is starting"

    # ---- what is asked first -----------------------------------------------------------------------
    def _known(self) -> Format:
        cluster = self._forming.cluster
        if cluster is None:
            raise Unavailable("the node is waiting for its cluster")
        return cluster

    async def _stable_cluster(self, deadline: float, *, leaving: Collection[str] = ()) -> Format:
        """The cluster as all of its nodes agree on it now, with no change under way."""
        cluster = await self._agreed(deadline, leaving=leaving)
        if cluster.is_changing:
            raise ClientError(
                "objects are on the move to their new pools, and one change at a time is enough: "
                "`holdfast pool list` shows how far it is"
            )
        return cluster

    async def _agreed(self, deadline: float, *, leaving: Collection[str]) -> Format:
        """Every node but those `leaving` is asked; what they know is known here then."""
        asked = [node for node in self._known().nodes if node not in leaving]
        await self._meet(asked, deadline)
        self._require_level(asked)
        return self._known()

    def _require_level(self, members: Collection[str]) -> None:
        if old := self.below(POOLS, members):
            raise ClientError(
                f"this needs feature level {POOLS}, which {', '.join(old)} lack: upgrade them first, or "
                "unset their HOLDFAST_FEATURE_LEVEL"
            )

    def below(self, wanted: int, members: Collection[str] = ()) -> tuple[str, ...]:
        """Who lacks a feature level: of the members, and of listed nodes that were ever heard."""
        me = (self._settings.node, self._own(LEVEL))
        peers = [
            (state.name, state.versions.get(LEVEL, OLDEST))
            for state in self._members.states()
            if state.versions or state.name in members
        ]
        return tuple(name for name, level in (me, *peers) if level < wanted)

    async def _meet(self, nodes: Iterable[str], deadline: float) -> None:
        asked = [node for node in nodes if node != self._settings.node]
        answers = await asyncio.gather(
            *(
                self._shake_hands(
                    node, min(deadline, self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S)
                )
                for node in asked
            ),
            return_exceptions=True,
        )
        problems = []
        for node, answer in zip(asked, answers, strict=True):
            if isinstance(answer, HoldfastError):
                problems.append(f"{node} does not answer ({answer})")
            elif isinstance(answer, BaseException):
                raise answer
            elif answer:
                problems.append(f"{node} disagrees: {'; '.join(answer)}")
        if problems:
            raise Unavailable(
                f"every node has to know of it: {'; '.join(problems)}. Start it, or replace it, first"
            )

    def _require_lists(self, nodes: Iterable[str]) -> None:
        other = [node for node in nodes if self._published(node, LISTED) != self._own(LISTED)]
        if other:
            raise ClientError(
                f"{', '.join(other)} have another HOLDFAST_VOLUMES than this node: give every node the same "
                "list and restart them one by one"
            )

    def _published(self, node: str, name: str, default: int = 0) -> int:
        if node == self._settings.node:
            return self._own(name)
        state = self._members.state(node)
        return default if state.status is Status.DEAD else state.versions.get(name, default)

    # ---- a pool that joins ---------------------------------------------------------------------------
    def _joining(self, cluster: Format) -> ConfiguredPool:
        for listed in self._settings.pools:
            if not set(listed.nodes) & set(cluster.nodes):
                return listed
        raise ClientError(
            "every pool that this node lists is part of the cluster: write the new nodes behind a + at the end "
            "of every node's HOLDFAST_VOLUMES, start them, and restart the others one by one"
        )

    async def _plan(self, cluster: Format, listed: ConfiguredPool, parity: int | None) -> Format:
        """The first step, with the new pool in it."""
        pool = new_pool(
            nodes=listed.dealt,
            drives_per_node=listed.drives_per_node,
            parity=parity_for(listed, parity),
            drive_ids=await self._drive_ids(cluster, listed),
        )
        try:
            n = len(pool.sets[0])
            Geometry(k=n - pool.parity, n=n)
        except ErasureError as error:
            raise ClientError(str(error)) from error
        weights = cluster.weights
        if sum(weight > 0 for weight in weights) == 1:  # then no key moves when it changes
            weights = tuple(
                self._weight(p) if w else 0 for p, w in zip(cluster.pools, weights, strict=True)
            )
        return _next(
            cluster,
            pools=(*cluster.pools, pool),
            weights=(*weights, 0),
            coming_weights=(*weights, self._weight(pool)),
        )

    def _require_room(self, cluster: Format, number: int, left: tuple[int, ...]) -> None:
        """ClientError when the pools that are left could not take what lies in this one."""
        leaving = cluster.pools[number]
        held = self._weight(leaving) - self._usable(leaving, FREE)
        others = [pool for pool, weight in zip(cluster.pools, left, strict=True) if weight]
        room = sum(self._usable(pool, FREE) for pool in others)
        if held > room:
            raise ClientError(
                f"pool {number + 1} holds up to {held} GiB and the others have room for {room}: add a pool first, "
                "or use --force if other files take that space"
            )

    async def _measured(self, nodes: Collection[str]) -> None:
        """A node that has just started knows its drives after their first checks."""
        until = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        while unknown := [node for node in nodes if not self._published(node, CAPACITY)]:
            if self._clock.monotonic() >= until:
                raise Unavailable(
                    f"the capacity of {', '.join(unknown)} is not known yet: try again in some seconds"
                )
            await self._clock.sleep(POOLS_STEP_S)

    def _usable(self, pool: Pool, what: str) -> int:
        """GiB of objects, of what the nodes say of their drives."""
        n = len(pool.sets[0])
        return sum(self._published(node, what) for node in pool.nodes) * (n - pool.parity) // n

    def _weight(self, pool: Pool) -> int:
        """GiB that objects may fill."""
        return max(self._usable(pool, CAPACITY), 1)

    async def _drive_ids(self, cluster: Format, listed: ConfiguredPool) -> tuple[bytes, ...]:
        """New ones, or those that an earlier attempt has written."""
        slots = [(node, drive) for node in listed.nodes for drive in range(listed.drives_per_node)]
        deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        answers = await asyncio.gather(
            *(self._access.read(*slot, deadline=deadline) for slot in slots), return_exceptions=True
        )
        written: dict[tuple[str, int], str] = {}
        problems = []
        for (node, drive), answer in zip(slots, answers, strict=True):
            where = f"drive {drive + 1} of {node}"
            if isinstance(answer, HoldfastError):
                problems.append(f"{where} does not answer ({answer})")
            elif isinstance(answer, BaseException):
                raise answer
            elif answer:
                found = _half_formed(answer, cluster)
                if found is None:
                    problems.append(f"{where} belongs to a cluster already: use an empty one")
                else:
                    written |= {slot: found.drive_at(*slot) for slot in slots if found.has(*slot)}
        if problems:
            raise ClientError("; ".join(problems))
        blank = new_pool(
            nodes=listed.dealt,
            drives_per_node=listed.drives_per_node,
            parity=0,
            drive_ids=tuple(self._rng.bytes(ID_BYTES) for _ in slots),
        )
        by_place = {place: slot for slot, place in blank.slots.items()}
        return tuple(
            bytes.fromhex(written.get(by_place[row, position], drive_id))
            for row, ids in enumerate(blank.sets)
            for position, drive_id in enumerate(ids)
        )

    async def _write_new(self, plan: Format, listed: ConfiguredPool) -> None:
        slots = [(node, drive) for node in listed.nodes for drive in range(listed.drives_per_node)]
        deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        answers = await asyncio.gather(
            *(
                self._access.write(
                    *slot, encode_format(plan.seen_from(*slot, State.FORMING)), deadline=deadline
                )
                for slot in slots
            ),
            return_exceptions=True,
        )
        for (node, drive), answer in zip(slots, answers, strict=True):
            if isinstance(answer, HoldfastError):
                raise Unavailable(
                    f"drive {drive + 1} of {node} could not be written ({answer}): nothing has changed, run "
                    "the command again"
                )
            if isinstance(answer, BaseException):
                raise answer

    async def _make(self, step: Format) -> None:
        await self._forming.change(step)
        self._log.info(
            "the cluster has a new shape",
            revision=step.revision,
            weights=step.weights,
        )


def _next(cluster: Format, **changes: object) -> Format:
    return replace(cluster, revision=cluster.revision + 1, **changes)


def _placed(cluster: Format, weights: tuple[int, ...]) -> Format:
    """From now on keys belong where `weights` say, and may still lie where they belonged before."""
    return _next(
        cluster,
        placement=cluster.placement + 1,
        weights=weights,
        former_weights=cluster.weights,
        coming_weights=None,
    )


def _existing(cluster: Format, number: int) -> Pool:
    if not 0 <= number < len(cluster.pools) or cluster.pools[number].removed:
        numbers = [str(i + 1) for i, pool in enumerate(cluster.pools) if not pool.removed]
        raise ClientError(f"there is no pool {number + 1}; there are {', '.join(numbers)}")
    return cluster.pools[number]


def _half_formed(data: bytes, cluster: Format) -> Format | None:
    """What an earlier attempt to add this pool has written to a drive."""
    try:
        found = decode_format(data)
    except FormatError:
        return None
    mine = found.cluster_id == cluster.cluster_id and found.state is State.FORMING
    return found if mine else None
