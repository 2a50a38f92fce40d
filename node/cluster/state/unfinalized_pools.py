"""The `pool` commands and `node replace` of an upgraded cluster that has no stored layout yet.

Older nodes may take part, so this is their protocol; `upgrade finalize` replaces it with node.cluster.layout.pools.
A command takes a cluster-wide lock, checks every node, and stores the next revision of the format on this node.
Heartbeats announce the revision, and outdated nodes fetch it (node.app.topology_sync).

A pool joins in two steps. The first lists its nodes, so that they start. The second gives it its share of the keys,
and is taken by the first node that sees all of them serving (`run_once`; every node would produce the same revision).

The new drives are written first, in state `forming`. If power fails before the revision that lists them is stored,
the cluster is unchanged, and `pool add` continues with the ids already written.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager

from msgspec.structs import replace

from node.base.config.feature_levels import POOLS, SEGMENTS
from node.base.config.settings import Settings
from node.base.errors import ClientError, HoldfastError, Unavailable
from node.base.limits import BOOTSTRAP_TIMEOUT_S, POOLS_STEP_S
from node.cluster.drives.format_file import (
    BootstrapState,
    ClusterLayout,
    FormatError,
    Pool,
    decode_format,
    encode_format,
)
from node.cluster.drives.startup_classification import find_node_replacements
from node.cluster.state import pool_checks
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.format_files import FormatFileClient
from node.cluster.state.heartbeat_fields import (
    CAPACITY,
    FREE,
    LISTED,
    REVISION,
    nodes_below_feature_level,
)
from node.cluster.state.lock_server import LOCKS_RECOVERING
from node.cluster.state.membership import Membership, PeerStatus
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.log import Log


class UnfinalizedPools:
    """Adds, drains and removes pools, and replaces nodes. `run_once` completes the addition of a pool."""

    def __init__(
        self,
        *,
        settings: Settings,
        bootstrap: ClusterBootstrap,
        access: FormatFileClient,
        members: Membership,
        shake_hands: Callable[[str, float], Awaitable[tuple[str, ...]]],
        topology_lock: Callable[[float], AbstractAsyncContextManager[Callable[[], None]]],
        clock: Clock,
        rng: Rng,
        log: Log,
    ) -> None:
        """`shake_hands(node, deadline)` exchanges formats with a node and returns the differences.

        `topology_lock(deadline)` takes the lock for these commands and yields a check that it is still held.
        """
        self._settings = settings
        self._bootstrap = bootstrap
        self._access = access
        self._members = members
        self._shake_hands = shake_hands
        self._topology_lock = topology_lock
        self._clock = clock
        self._rng = rng
        self._log = log
        self.awaited: tuple[str, ...] = ()  # nodes that block the next step, with reasons

    # ---- commands --------------------------------------------------------------------------------
    async def add(self, parity: int | None, *, deadline: float) -> int:
        """Adds the first listed pool that is not yet part of the cluster. Returns its zero-based number."""
        async with self._changing(deadline) as (cluster, commit):
            _require_no_move(cluster)
            pool = pool_checks.build_next_pool(cluster, self._settings.pools, parity, self._rng)
            await self._require_ready_to_join(cluster, pool.nodes, deadline)
            await self._wait_for_capacity_reports((*cluster.nodes, *pool.nodes))
            grown = self._add_pool(await self._reuse_written_ids(cluster, pool), cluster)
            await self._format_new_drives(grown)
            await commit(grown)
        return len(cluster.pools)

    async def drain(self, number: int, *, force: bool, deadline: float) -> None:
        """Starts moving a pool's objects to the other pools. `force` skips the free space check."""
        async with self._changing(deadline) as (cluster, commit):
            _require_no_move(cluster)
            _require_pool(cluster, number)
            weights = tuple(0 if i == number else w for i, w in enumerate(cluster.weights))
            if not cluster.weights[number]:
                raise pool_checks.already_drained_error(number)
            if not any(weights):
                raise pool_checks.only_pool_error(number)
            if not force:
                await self._wait_for_capacity_reports(cluster.nodes)
                self._require_space_to_drain_pool(cluster, number, weights)
            await commit(_start_move(cluster, weights))

    async def remove(self, number: int, *, deadline: float) -> None:
        """Removes a drained pool. Its nodes may already be offline."""
        nodes = _require_pool(self._require_cluster_format(), number).nodes
        async with self._changing(deadline, nodes) as (cluster, commit):
            _require_no_move(cluster)
            if cluster.weights[number]:
                raise pool_checks.not_drained_error(number)
            pools = list(cluster.pools)
            pools[number] = replace(pools[number], removed=True)
            await commit(replace(cluster, pools=tuple(pools)))

    async def replace_node(self, old: str, new: str, *, deadline: float) -> None:
        """Gives the slots of `old` to the node `new`, which has empty drives and replaces it in the volume list."""
        known = self._require_cluster_format()
        pool_checks.require_replaceable(
            known,
            old,
            new,
            is_listed=(old, new) in find_node_replacements(self._settings, known),
            is_old_online=self._is_online(old) or self._members.is_unconfigured_node_online(old),
        )
        async with self._changing(deadline, (old,)) as (cluster, commit):
            await self._require_ready_to_join(cluster, (new,), deadline, absent=(old,))
            pools = tuple(
                replace(p, nodes=tuple(new if n == old and not p.removed else n for n in p.nodes))
                for p in cluster.pools
            )
            await commit(replace(cluster, pools=pools))

    @asynccontextmanager
    async def exclude_commands(
        self, deadline: float, absent: Collection[str] = ()
    ) -> AsyncIterator[Callable[[], None]]:
        """Takes the lock, and merges the formats of all nodes that are not `absent`."""
        async with self._topology_lock(deadline) as check_lock:
            staying = [n for n in self._require_cluster_format().nodes if n not in absent]
            await self._handshake_with_nodes(staying, deadline)
            older = nodes_below_feature_level(self._settings.node, self._members, POOLS, staying)
            pool_checks.refuse_older_nodes(POOLS, older)
            yield check_lock

    @asynccontextmanager
    async def _changing(
        self, deadline: float, absent: Collection[str] = ()
    ) -> AsyncIterator[tuple[ClusterLayout, Callable[[ClusterLayout], Awaitable[None]]]]:
        """Yields the newest format, and the function that commits its successor."""
        async with self.exclude_commands(deadline, absent) as check_lock:

            async def commit(changed: ClusterLayout) -> None:
                check_lock()
                await self._commit(changed)

            yield self._require_unfinalized(), commit

    # ---- steps -----------------------------------------------------------------------------------
    def has_pending_pool_addition(self) -> bool:
        cluster = self._bootstrap.cluster
        return bool(self.awaited or (cluster and cluster.coming_weights))

    async def run_once(self) -> None:
        """Gives a new pool its share as soon as all nodes know of it and are serving."""
        cluster = self._bootstrap.cluster
        if cluster is None or cluster.coming_weights is None:
            self.awaited = ()
            return
        self.awaited = tuple(self._list_unready_nodes(cluster))
        if not self.awaited:
            await self._commit(_start_move(cluster, cluster.coming_weights))

    def _list_unready_nodes(self, cluster: ClusterLayout) -> Iterable[str]:
        for node in cluster.nodes:
            if self._heartbeat_value(node, REVISION) < cluster.revision:
                yield f"{node} has not stored the change yet"
            elif self._heartbeat_value(node, LOCKS_RECOVERING, 1):
                yield f"{node} is starting"

    # ---- preconditions ---------------------------------------------------------------------------
    def _require_cluster_format(self) -> ClusterLayout:
        cluster = self._bootstrap.cluster
        if cluster is None:
            raise Unavailable("the node is waiting for its cluster")
        return cluster

    def _require_unfinalized(self) -> ClusterLayout:
        if (cluster := self._require_cluster_format()).voters:
            raise ClientError("the upgrade was finalized in the meantime: run the command again")
        return cluster

    async def _require_ready_to_join(
        self,
        cluster: ClusterLayout,
        joining: Collection[str],
        deadline: float,
        absent: Collection[str] = (),
    ) -> None:
        await self._handshake_with_nodes(joining, deadline)
        if cluster.uses_segments:
            old = nodes_below_feature_level(self._settings.node, self._members, SEGMENTS)
            pool_checks.refuse_older_nodes(SEGMENTS, [node for node in old if node in joining])
        own = self._members.local_heartbeat_value(LISTED)
        nodes = (node for node in (*cluster.nodes, *joining) if node not in absent)
        pool_checks.refuse_other_volume_lists(
            [node for node in nodes if self._heartbeat_value(node, LISTED) != own]
        )

    def _is_online(self, node: str) -> bool:
        return node == self._settings.node or node in self._members.online_peers()

    async def _handshake_with_nodes(self, nodes: Iterable[str], deadline: float) -> None:
        targets = [node for node in nodes if node != self._settings.node]
        until = min(deadline, self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S)
        handshakes = (self._shake_hands(node, until) for node in targets)
        results = await asyncio.gather(*handshakes, return_exceptions=True)
        problems = []
        for node, result in zip(targets, results, strict=True):
            if isinstance(result, HoldfastError):
                problems.append(f"{node} does not respond ({result})")
            elif isinstance(result, BaseException):
                raise result
            elif result:
                problems.append(f"{node} disagrees: {'; '.join(result)}")
        if problems:
            raise Unavailable(
                f"every node must take part in this change: {'; '.join(problems)}. Start or "
                "replace the node first"
            )

    def _heartbeat_value(self, node: str, name: str, default: int = 0) -> int:
        if node == self._settings.node:
            return self._members.local_heartbeat_value(name)
        state = self._members.peer_state(node)
        return default if state.status is PeerStatus.DEAD else state.versions.get(name, default)

    # ---- adding a pool ---------------------------------------------------------------------------
    def _add_pool(self, pool: Pool, cluster: ClusterLayout) -> ClusterLayout:
        """Returns the format of the first step, which includes the new pool with no share."""
        number, weights = len(cluster.pools), cluster.weights
        grown = replace(cluster, pools=(*cluster.pools, pool))
        if sum(weight > 0 for weight in weights) == 1:  # a sole pool's weight moves no key
            weights = tuple(w and self._placement_weight(grown, i) for i, w in enumerate(weights))
        coming = (*weights, self._placement_weight(grown, number))
        return replace(grown, weights=(*weights, 0), coming_weights=coming)

    def _require_space_to_drain_pool(
        self, cluster: ClusterLayout, number: int, weights: tuple[int, ...]
    ) -> None:
        held = self._placement_weight(cluster, number) - self._usable_gib(cluster, number, FREE)
        room = sum(self._usable_gib(cluster, i, FREE) for i, w in enumerate(weights) if w)
        if held > room:
            raise ClientError(
                f"pool {number + 1} holds up to {held} GiB and the others have {room} GiB "
                "free: add a pool first, or use --force if the objects fit. These sizes are rounded "
                "to whole GiB, and include other files"
            )

    async def _wait_for_capacity_reports(self, nodes: Collection[str]) -> None:
        """Waits until the nodes report their capacity, which a node knows after its first drive checks."""
        until = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        while unknown := [node for node in nodes if not self._heartbeat_value(node, CAPACITY)]:
            if self._clock.monotonic() >= until:
                raise Unavailable(
                    f"the capacity of {', '.join(unknown)} is not known yet: try again in a few seconds"
                )
            await self._clock.sleep(POOLS_STEP_S)

    def _usable_gib(self, cluster: ClusterLayout, number: int, heartbeat_field: str) -> int:
        pool = cluster.pools[number]
        raw_gib = sum(self._heartbeat_value(node, heartbeat_field) for node in pool.nodes)
        return raw_gib * pool.geometry.k // pool.geometry.n

    def _placement_weight(self, cluster: ClusterLayout, number: int) -> int:
        return max(self._usable_gib(cluster, number, CAPACITY), 1)

    async def _reuse_written_ids(self, cluster: ClusterLayout, pool: Pool) -> Pool:
        """Requires empty drives, or those that an earlier attempt wrote."""
        slots = sorted(pool.slots_by_drive)
        deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        reads = (self._access.read(*slot, deadline=deadline) for slot in slots)
        results = await asyncio.gather(*reads, return_exceptions=True)
        written: dict[tuple[str, int], str] = {}
        problems = []
        for (node, drive), result in zip(slots, results, strict=True):
            where = f"drive {drive + 1} of {node}"
            if isinstance(result, HoldfastError):
                problems.append(f"{where} does not respond ({result})")
            elif isinstance(result, BaseException):
                raise result
            elif result:
                found = _parse_format_of_interrupted_add(result, cluster)
                if found is None:
                    problems.append(f"{where} already belongs to a cluster: use an empty drive")
                else:
                    active = (slot for slot in slots if found.has_active_drive(*slot))
                    written |= {slot: found.drive_id_at(*slot) for slot in active}
        if problems:
            raise ClientError("; ".join(problems))
        rows = [list(ids) for ids in pool.sets]
        for slot, drive_id in written.items():
            row, position = pool.slots_by_drive[slot]
            rows[row][position] = drive_id
        return replace(pool, sets=tuple(map(tuple, rows)))

    async def _format_new_drives(self, plan: ClusterLayout) -> None:
        slots = sorted(plan.pools[-1].slots_by_drive)
        deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        plan = replace(plan, revision=plan.revision + 1)
        files = {
            slot: encode_format(plan.copy_for_drive(*slot, BootstrapState.FORMING))
            for slot in slots
        }
        writes = (self._access.write(*slot, files[slot], deadline=deadline) for slot in slots)
        results = await asyncio.gather(*writes, return_exceptions=True)
        for (node, drive), result in zip(slots, results, strict=True):
            if isinstance(result, HoldfastError):
                raise Unavailable(
                    f"drive {drive + 1} of {node} could not be written ({result}): nothing has changed, run "
                    "the command again"
                )
            if isinstance(result, BaseException):
                raise result

    async def _commit(self, changed: ClusterLayout) -> None:
        self._require_unfinalized()
        next_format = replace(changed, revision=changed.revision + 1)
        await self._bootstrap.commit_next_format_revision(next_format)
        self._log.info(
            "cluster topology changed", revision=next_format.revision, weights=next_format.weights
        )


def _require_pool(cluster: ClusterLayout, number: int) -> Pool:
    pool_checks.require_pool([n for n, p in enumerate(cluster.pools) if not p.removed], number)
    return cluster.pools[number]


def _require_no_move(cluster: ClusterLayout) -> None:
    if cluster.is_placement_changing:
        raise ClientError(
            "objects are being relocated between pools, and only one change can run at a "
            "time: `holdfast pool list` shows the progress"
        )


def _start_move(cluster: ClusterLayout, weights: tuple[int, ...]) -> ClusterLayout:
    """Places keys by `weights`, and keeps the old weights until they have moved."""
    moving = replace(cluster, weights=weights, former_weights=cluster.weights, coming_weights=None)
    return replace(moving, placement=cluster.placement + 1)


def _parse_format_of_interrupted_add(data: bytes, cluster: ClusterLayout) -> ClusterLayout | None:
    try:
        found = decode_format(data)
    except FormatError:
        return None
    mine = found.cluster_id == cluster.cluster_id and found.state is BootstrapState.FORMING
    return found if mine else None
