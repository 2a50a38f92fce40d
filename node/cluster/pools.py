"""Changes the cluster's topology: adds, drains and removes pools, and replaces nodes.

Each command takes a cluster-wide lock, checks every node, and stores the next revision of the cluster format
(node.drives.format) on this node. Heartbeats announce the revision, and outdated nodes fetch it (node.app.peer_sync).

A pool joins in two steps. The first lists its nodes, so that they start. The second gives it its share of the keys,
and is taken by the first node that sees all of them serving (`run_once`; every node would produce the same
revision). node.object_jobs.rebalance then relocates objects and ends the change (Bootstrap.finish_relocation).

The new drives are written first, in state `forming`. If power fails before the revision that lists them is stored,
the cluster is unchanged, and `pool add` continues with the ids already written.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager

from msgspec.structs import replace

from erasure.errors import ErasureError
from erasure.geometry import Geometry
from node.cluster.bootstrap import Bootstrap
from node.cluster.format_files import DriveAccess
from node.cluster.lock_server import LOCKS_RECOVERING
from node.cluster.membership import Membership, PeerStatus
from node.cluster.topology import parity_for
from node.config.feature_levels import OLDEST, POOLS
from node.config.settings import ConfiguredPool, Settings
from node.drives.format import (
    ID_BYTES,
    Format,
    FormatError,
    Pool,
    PoolState,
    decode_format,
    encode_format,
    new_pool,
)
from node.drives.startup_classification import node_replacements
from node.errors import ClientError, HoldfastError, Unavailable
from node.limits import BOOTSTRAP_TIMEOUT_S, POOLS_STEP_S
from node.observe.log import Log
from node.runtime.interfaces import Clock, Rng

# Heartbeat fields.
LEVEL = "feature_level"  # a node that omits it has the oldest level
REVISION = "revision"  # of the cluster format on the node's drives
LISTED = "listed"  # a digest of the node's volume list
CAPACITY = "capacity_gib"  # total of its drives
FREE = "free_gib"  # likewise


class PoolManager:
    """Adds, drains and removes pools, and replaces nodes. `run_once` completes the addition of a pool."""

    def __init__(
        self,
        *,
        settings: Settings,
        forming: Bootstrap,
        access: DriveAccess,
        members: Membership,
        shake_hands: Callable[[str, float], Awaitable[tuple[str, ...]]],
        alone: Callable[[float], AbstractAsyncContextManager[Callable[[], None]]],
        clock: Clock,
        rng: Rng,
        log: Log,
    ) -> None:
        """`shake_hands(node, deadline)` exchanges formats with a node and returns the differences.

        `alone(deadline)` takes the lock for these commands and yields a check that it is still held.
        """
        self._settings = settings
        self._forming = forming
        self._access = access
        self._members = members
        self._shake_hands = shake_hands
        self._alone = alone
        self._clock = clock
        self._rng = rng
        self._log = log
        self.awaited: tuple[str, ...] = ()  # nodes that block the next step, with reasons

    # ---- commands --------------------------------------------------------------------------------
    async def add(self, parity: int | None, *, deadline: float) -> int:
        """Adds the first listed pool that is not yet part of the cluster. Returns its zero-based number."""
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
        """Starts moving a pool's objects to the other pools. `force` skips the free space check."""
        async with self._alone(deadline) as check_alone:
            cluster = await self._stable_cluster(deadline)
            _existing(cluster, number)
            if not cluster.weights[number]:
                raise ClientError(f"pool {number + 1} is already drained")
            left = tuple(0 if i == number else w for i, w in enumerate(cluster.weights))
            if not any(left):
                raise ClientError(
                    f"pool {number + 1} is the only pool that accepts objects: add another one first"
                )
            await self._measured(cluster.nodes)
            if not force:
                self._require_room(cluster, number, left)
            check_alone()
            await self._make(_placed(cluster, left))

    async def remove(self, number: int, *, deadline: float) -> None:
        """Removes a drained pool. Its nodes may already be offline."""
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
        """Gives the slots of `old` to the node `new`, which has empty drives and replaces it in every volume list."""
        async with self._alone(deadline) as check_alone:
            known = self._known()
            if old not in known.nodes:
                raise ClientError(f"{old} is not a node of the cluster: {', '.join(known.nodes)}")
            if (old, new) not in node_replacements(self._settings, known):
                raise ClientError(
                    f"this node does not list {new} instead of {old}: replace {old} with "
                    f"{new} in HOLDFAST_VOLUMES on every node, start {new}, and restart the "
                    "others one by one"
                )
            if self._members.is_unlisted_online(old):
                raise ClientError(f"{old} is still online: stop it permanently before replacing it")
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
        """Returns whether a new pool is waiting for its share or has just received it."""
        cluster = self._forming.cluster
        return bool(self.awaited) or (cluster is not None and cluster.coming_weights is not None)

    async def run_once(self) -> None:
        """Gives a new pool its share as soon as all nodes know of it and are serving."""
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
                yield f"{node} has not stored the change yet"
            elif self._published(node, LOCKS_RECOVERING, 1):
                yield f"{node} is starting"

    # ---- preconditions ---------------------------------------------------------------------------
    def _known(self) -> Format:
        cluster = self._forming.cluster
        if cluster is None:
            raise Unavailable("the node is waiting for its cluster")
        return cluster

    async def _stable_cluster(self, deadline: float, *, leaving: Collection[str] = ()) -> Format:
        """Returns the format that all nodes agree on. Raises ClientError while another change is in progress."""
        cluster = await self._agreed(deadline, leaving=leaving)
        if cluster.is_changing:
            raise ClientError(
                "objects are being relocated between pools, and only one change can run at a "
                "time: `holdfast pool list` shows the progress"
            )
        return cluster

    async def _agreed(self, deadline: float, *, leaving: Collection[str]) -> Format:
        """Exchanges formats with every node except those `leaving`, and returns the merged result."""
        asked = [node for node in self._known().nodes if node not in leaving]
        await self._meet(asked, deadline)
        self._require_level(asked)
        return self._known()

    def _require_level(self, members: Collection[str]) -> None:
        if old := self.below(POOLS, members):
            raise ClientError(
                f"this needs feature level {POOLS}, which is not supported by "
                f"{', '.join(old)}: upgrade them first, or unset their HOLDFAST_FEATURE_LEVEL"
            )

    def below(self, wanted: int, members: Collection[str] = ()) -> tuple[str, ...]:
        """Returns the nodes below a feature level, among `members` and all listed nodes that were ever seen."""
        me = (self._settings.node, self._members.published(LEVEL))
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
                problems.append(f"{node} does not respond ({answer})")
            elif isinstance(answer, BaseException):
                raise answer
            elif answer:
                problems.append(f"{node} disagrees: {'; '.join(answer)}")
        if problems:
            raise Unavailable(
                f"every node must take part in this change: {'; '.join(problems)}. Start or "
                "replace the node first"
            )

    def _require_lists(self, nodes: Iterable[str]) -> None:
        other = [
            node
            for node in nodes
            if self._published(node, LISTED) != self._members.published(LISTED)
        ]
        if other:
            raise ClientError(
                f"HOLDFAST_VOLUMES differs from this node's on {', '.join(other)}: give every "
                "node the same list and restart them one by one"
            )

    def _published(self, node: str, name: str, default: int = 0) -> int:
        if node == self._settings.node:
            return self._members.published(name)
        state = self._members.state(node)
        return default if state.status is PeerStatus.DEAD else state.versions.get(name, default)

    # ---- adding a pool ---------------------------------------------------------------------------
    def _joining(self, cluster: Format) -> ConfiguredPool:
        for listed in self._settings.pools:
            if not set(listed.nodes) & set(cluster.nodes):
                return listed
        raise ClientError(
            "every listed pool is already part of the cluster: append a + and the new nodes "
            "to HOLDFAST_VOLUMES on every node, start the new nodes, and restart the others "
            "one by one"
        )

    async def _plan(self, cluster: Format, listed: ConfiguredPool, parity: int | None) -> Format:
        """Returns the format of the first step, which includes the new pool with no share."""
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
        if sum(weight > 0 for weight in weights) == 1:  # a sole pool's weight moves no key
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
        """Raises ClientError if the remaining pools have too little free space for this pool's data."""
        leaving = cluster.pools[number]
        held = self._weight(leaving) - self._usable(leaving, FREE)
        others = [pool for pool, weight in zip(cluster.pools, left, strict=True) if weight]
        room = sum(self._usable(pool, FREE) for pool in others)
        if held > room:
            raise ClientError(
                f"pool {number + 1} holds up to {held} GiB and the others have {room} GiB "
                "free: add a pool first, or use --force if other files use that space"
            )

    async def _measured(self, nodes: Collection[str]) -> None:
        """Waits until the nodes report their capacity, which a node knows after its first drive checks."""
        until = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        while unknown := [node for node in nodes if not self._published(node, CAPACITY)]:
            if self._clock.monotonic() >= until:
                raise Unavailable(
                    f"the capacity of {', '.join(unknown)} is not known yet: try again in a few seconds"
                )
            await self._clock.sleep(POOLS_STEP_S)

    def _usable(self, pool: Pool, what: str) -> int:
        """Converts the raw GiB that a pool's nodes report as `what` into GiB of object data."""
        n = len(pool.sets[0])
        return sum(self._published(node, what) for node in pool.nodes) * (n - pool.parity) // n

    def _weight(self, pool: Pool) -> int:
        """Returns the pool's usable capacity in GiB."""
        return max(self._usable(pool, CAPACITY), 1)

    async def _drive_ids(self, cluster: Format, listed: ConfiguredPool) -> tuple[bytes, ...]:
        """Returns new drive ids, or those that an earlier attempt wrote."""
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
                problems.append(f"{where} does not respond ({answer})")
            elif isinstance(answer, BaseException):
                raise answer
            elif answer:
                found = _half_formed(answer, cluster)
                if found is None:
                    problems.append(f"{where} already belongs to a cluster: use an empty drive")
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
                    *slot,
                    encode_format(plan.for_drive(*slot, PoolState.FORMING)),
                    deadline=deadline,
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
            "cluster topology changed",
            revision=step.revision,
            weights=step.weights,
        )


def _next(cluster: Format, **changes: object) -> Format:
    return replace(cluster, revision=cluster.revision + 1, **changes)


def _placed(cluster: Format, weights: tuple[int, ...]) -> Format:
    """Returns the next revision, which places keys by `weights` and keeps the old weights for the relocation."""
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
        raise ClientError(f"there is no pool {number + 1}; the pools are {', '.join(numbers)}")
    return cluster.pools[number]


def _half_formed(data: bytes, cluster: Format) -> Format | None:
    """Returns the format that an earlier attempt to add this pool wrote to a drive, if `data` is one."""
    try:
        found = decode_format(data)
    except FormatError:
        return None
    mine = found.cluster_id == cluster.cluster_id and found.state is PoolState.FORMING
    return found if mine else None
