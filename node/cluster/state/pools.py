"""Changes the cluster's topology: adds, drains and removes pools, and replaces nodes.

Each command takes a cluster-wide lock, checks every node, and stores the next revision of the cluster format
(node.cluster.drives.format_file) on this node. Heartbeats announce the revision, and outdated nodes fetch it
(node.app.topology_sync).

A pool joins in two steps. The first lists its nodes, so that they start. The second gives it its share of the keys,
and is taken by the first node that sees all of them serving (`run_once`; every node would produce the same
revision). node.services.object_jobs.rebalance then relocates objects and ends the change (`finish_rebalance`).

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
from node.base.config.feature_levels import OLDEST, POOLS, SEGMENTS
from node.base.config.settings import ConfiguredPool, Settings
from node.base.errors import ClientError, HoldfastError, Unavailable
from node.base.limits import BOOTSTRAP_TIMEOUT_S, POOLS_STEP_S
from node.cluster.drives.format_file import (
    ID_BYTES,
    BootstrapState,
    DriveFormat,
    FormatError,
    Pool,
    decode_format,
    encode_format,
    new_pool,
)
from node.cluster.drives.startup_classification import find_node_replacements
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.format_files import FormatFileClient
from node.cluster.state.lock_server import LOCKS_RECOVERING
from node.cluster.state.membership import Membership, PeerStatus
from node.cluster.state.topology import choose_parity
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.log import Log

# Heartbeat fields.
LEVEL = "feature_level"
NEWEST_LEVEL = "newest_level"  # 0.2.0 treats a peer without it as 0.1.0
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

        `alone(deadline)` takes the lock for these commands and yields a check that it is still held.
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
        async with self._topology_lock(deadline) as check_lock:
            cluster = await self._sync_format_and_require_no_rebalance(deadline)
            listed = self._find_new_pool(cluster)
            await self._handshake_with_nodes(listed.nodes, deadline)
            self._require_support_for_drive_format(cluster, listed.nodes)
            self._require_same_volume_list((*cluster.nodes, *listed.nodes))
            await self._wait_for_capacity_reports((*cluster.nodes, *listed.nodes))
            plan = await self._build_format_with_new_pool(cluster, listed, parity)
            await self._format_new_drives(plan, listed)
            check_lock()
            await self._commit_topology_change(plan)
        return len(plan.pools) - 1

    async def drain(self, number: int, *, force: bool, deadline: float) -> None:
        """Starts moving a pool's objects to the other pools. `force` skips the free space check."""
        async with self._topology_lock(deadline) as check_lock:
            cluster = await self._sync_format_and_require_no_rebalance(deadline)
            _require_pool(cluster, number)
            if not cluster.weights[number]:
                raise ClientError(f"pool {number + 1} is already drained")
            remaining_weights = tuple(
                0 if i == number else w for i, w in enumerate(cluster.weights)
            )
            if not any(remaining_weights):
                raise ClientError(
                    f"pool {number + 1} is the only pool that accepts objects: add another one first"
                )
            await self._wait_for_capacity_reports(cluster.nodes)
            if not force:
                self._require_space_to_drain_pool(cluster, number, remaining_weights)
            check_lock()
            await self._commit_topology_change(
                _build_format_with_pool_weights(cluster, remaining_weights)
            )

    async def remove(self, number: int, *, deadline: float) -> None:
        """Removes a drained pool. Its nodes may already be offline."""
        async with self._topology_lock(deadline) as check_lock:
            known = self._require_cluster_format()
            pool = _require_pool(known, number)
            cluster = await self._sync_format_and_require_no_rebalance(deadline, leaving=pool.nodes)
            pool = _require_pool(cluster, number)
            if cluster.weights[number]:
                raise ClientError(
                    f"pool {number + 1} holds objects: run `holdfast pool drain {number + 1}` first"
                )
            pools = list(cluster.pools)
            pools[number] = replace(pool, removed=True)
            check_lock()
            await self._commit_topology_change(
                _build_next_format_revision(cluster, pools=tuple(pools))
            )

    async def replace_node(self, old: str, new: str, *, deadline: float) -> None:
        """Gives the slots of `old` to the node `new`, which has empty drives and replaces it in every volume list."""
        async with self._topology_lock(deadline) as check_lock:
            known = self._require_cluster_format()
            if old not in known.nodes:
                raise ClientError(f"{old} is not a node of the cluster: {', '.join(known.nodes)}")
            if (old, new) not in find_node_replacements(self._settings, known):
                raise ClientError(
                    f"this node does not list {new} instead of {old}: replace {old} with "
                    f"{new} in HOLDFAST_VOLUMES on every node, start {new}, and restart the "
                    "others one by one"
                )
            if self._members.is_unconfigured_node_online(old):
                raise ClientError(f"{old} is still online: stop it permanently before replacing it")
            cluster = await self._sync_format_with_peers(deadline, leaving=(old,))
            await self._handshake_with_nodes((new,), deadline)
            self._require_support_for_drive_format(cluster, (new,))
            self._require_same_volume_list((*(node for node in cluster.nodes if node != old), new))
            pools = tuple(
                replace(p, nodes=tuple(new if n == old and not p.removed else n for n in p.nodes))
                for p in cluster.pools
            )
            check_lock()
            await self._commit_topology_change(_build_next_format_revision(cluster, pools=pools))

    # ---- steps -----------------------------------------------------------------------------------
    def has_pending_pool_addition(self) -> bool:
        cluster = self._bootstrap.cluster
        return bool(self.awaited) or (cluster is not None and cluster.coming_weights is not None)

    async def run_once(self) -> None:
        """Gives a new pool its share as soon as all nodes know of it and are serving."""
        cluster = self._bootstrap.cluster
        if cluster is None or cluster.coming_weights is None:
            self.awaited = ()
            return
        self.awaited = tuple(self._list_unready_nodes(cluster))
        if not self.awaited:
            await self._commit_topology_change(
                _build_format_with_pool_weights(cluster, cluster.coming_weights)
            )

    def _list_unready_nodes(self, cluster: DriveFormat) -> Iterable[str]:
        for node in cluster.nodes:
            if self._heartbeat_value(node, REVISION) < cluster.revision:
                yield f"{node} has not stored the change yet"
            elif self._heartbeat_value(node, LOCKS_RECOVERING, 1):
                yield f"{node} is starting"

    # ---- preconditions ---------------------------------------------------------------------------
    def _require_cluster_format(self) -> DriveFormat:
        cluster = self._bootstrap.cluster
        if cluster is None:
            raise Unavailable("the node is waiting for its cluster")
        return cluster

    async def _sync_format_and_require_no_rebalance(
        self, deadline: float, *, leaving: Collection[str] = ()
    ) -> DriveFormat:
        """Returns the format that all nodes agree on. Raises ClientError while another change is in progress."""
        cluster = await self._sync_format_with_peers(deadline, leaving=leaving)
        if cluster.is_placement_changing:
            raise ClientError(
                "objects are being relocated between pools, and only one change can run at a "
                "time: `holdfast pool list` shows the progress"
            )
        return cluster

    async def _sync_format_with_peers(
        self, deadline: float, *, leaving: Collection[str]
    ) -> DriveFormat:
        """Exchanges formats with every node except those `leaving`, and returns the merged result."""
        targets = [node for node in self._require_cluster_format().nodes if node not in leaving]
        await self._handshake_with_nodes(targets, deadline)
        self._require_feature_level(targets)
        return self._require_cluster_format()

    def _require_feature_level(self, members: Collection[str]) -> None:
        _refuse_older_nodes(
            POOLS, nodes_below_feature_level(self._settings.node, self._members, POOLS, members)
        )

    def _require_support_for_drive_format(
        self, cluster: DriveFormat, joining: Collection[str]
    ) -> None:
        if cluster.uses_segments:
            old = nodes_below_feature_level(self._settings.node, self._members, SEGMENTS)
            _refuse_older_nodes(SEGMENTS, [node for node in old if node in joining])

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

    def _require_same_volume_list(self, nodes: Iterable[str]) -> None:
        other = [
            node
            for node in nodes
            if self._heartbeat_value(node, LISTED) != self._members.local_heartbeat_value(LISTED)
        ]
        if other:
            raise ClientError(
                f"HOLDFAST_VOLUMES differs from this node's on {', '.join(other)}: give every "
                "node the same list and restart them one by one"
            )

    def _heartbeat_value(self, node: str, name: str, default: int = 0) -> int:
        if node == self._settings.node:
            return self._members.local_heartbeat_value(name)
        state = self._members.peer_state(node)
        return default if state.status is PeerStatus.DEAD else state.versions.get(name, default)

    # ---- adding a pool ---------------------------------------------------------------------------
    def _find_new_pool(self, cluster: DriveFormat) -> ConfiguredPool:
        for listed in self._settings.pools:
            if not set(listed.nodes) & set(cluster.nodes):
                return listed
        raise ClientError(
            "every listed pool is already part of the cluster: append a + and the new nodes "
            "to HOLDFAST_VOLUMES on every node, start the new nodes, and restart the others "
            "one by one"
        )

    async def _build_format_with_new_pool(
        self, cluster: DriveFormat, listed: ConfiguredPool, parity: int | None
    ) -> DriveFormat:
        """Returns the format of the first step, which includes the new pool with no share."""
        pool = new_pool(
            nodes=listed.nodes_interleaved_by_site,
            drives_per_node=listed.drives_per_node,
            parity=choose_parity(listed, parity),
            drive_ids=await self._assign_drive_ids(cluster, listed),
        )
        try:
            n = len(pool.sets[0])
            Geometry(k=n - pool.parity, n=n)
        except ErasureError as error:
            raise ClientError(str(error)) from error
        weights = cluster.weights
        if sum(weight > 0 for weight in weights) == 1:  # a sole pool's weight moves no key
            weights = tuple(
                self._placement_weight(p) if w else 0
                for p, w in zip(cluster.pools, weights, strict=True)
            )
        return _build_next_format_revision(
            cluster,
            pools=(*cluster.pools, pool),
            weights=(*weights, 0),
            coming_weights=(*weights, self._placement_weight(pool)),
        )

    def _require_space_to_drain_pool(
        self, cluster: DriveFormat, number: int, remaining_weights: tuple[int, ...]
    ) -> None:
        leaving = cluster.pools[number]
        held = self._placement_weight(leaving) - self._usable_gib(leaving, FREE)
        others = [
            pool for pool, weight in zip(cluster.pools, remaining_weights, strict=True) if weight
        ]
        room = sum(self._usable_gib(pool, FREE) for pool in others)
        if held > room:
            raise ClientError(
                f"pool {number + 1} holds up to {held} GiB and the others have {room} GiB "
                "free: add a pool first, or use --force if other files use that space"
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

    def _usable_gib(self, pool: Pool, heartbeat_field: str) -> int:
        """Converts the raw GiB that a pool's nodes report in their heartbeats into GiB of object data."""
        n = len(pool.sets[0])
        return (
            sum(self._heartbeat_value(node, heartbeat_field) for node in pool.nodes)
            * (n - pool.parity)
            // n
        )

    def _placement_weight(self, pool: Pool) -> int:
        """Returns the pool's usable capacity in GiB."""
        return max(self._usable_gib(pool, CAPACITY), 1)

    async def _assign_drive_ids(
        self, cluster: DriveFormat, listed: ConfiguredPool
    ) -> tuple[bytes, ...]:
        """Returns new drive ids, or those that an earlier attempt wrote."""
        slots = [(node, drive) for node in listed.nodes for drive in range(listed.drives_per_node)]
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
        blank = new_pool(
            nodes=listed.nodes_interleaved_by_site,
            drives_per_node=listed.drives_per_node,
            parity=0,
            drive_ids=tuple(self._rng.bytes(ID_BYTES) for _ in slots),
        )
        by_place = {place: slot for slot, place in blank.slots_by_drive.items()}
        return tuple(
            bytes.fromhex(written.get(by_place[row, position], drive_id))
            for row, ids in enumerate(blank.sets)
            for position, drive_id in enumerate(ids)
        )

    async def _format_new_drives(self, plan: DriveFormat, listed: ConfiguredPool) -> None:
        slots = [(node, drive) for node in listed.nodes for drive in range(listed.drives_per_node)]
        deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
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

    async def _commit_topology_change(self, next_format: DriveFormat) -> None:
        await self._bootstrap.commit_next_format_revision(next_format)
        self._log.info(
            "cluster topology changed", revision=next_format.revision, weights=next_format.weights
        )


def _refuse_older_nodes(level: int, nodes: Collection[str]) -> None:
    if nodes:
        raise ClientError(
            f"this needs feature level {level}, which is not supported by "
            f"{', '.join(nodes)}: upgrade them first, or unset their HOLDFAST_FEATURE_LEVEL"
        )


def _build_next_format_revision(cluster: DriveFormat, **changes: object) -> DriveFormat:
    return replace(cluster, revision=cluster.revision + 1, **changes)


def _build_format_with_pool_weights(cluster: DriveFormat, weights: tuple[int, ...]) -> DriveFormat:
    """Returns the next revision, which places keys by `weights` and keeps the old weights for the relocation."""
    return _build_next_format_revision(
        cluster,
        placement=cluster.placement + 1,
        weights=weights,
        former_weights=cluster.weights,
        coming_weights=None,
    )


def _require_pool(cluster: DriveFormat, number: int) -> Pool:
    if not 0 <= number < len(cluster.pools) or cluster.pools[number].removed:
        numbers = [str(i + 1) for i, pool in enumerate(cluster.pools) if not pool.removed]
        raise ClientError(f"there is no pool {number + 1}; the pools are {', '.join(numbers)}")
    return cluster.pools[number]


def _parse_format_of_interrupted_add(data: bytes, cluster: DriveFormat) -> DriveFormat | None:
    try:
        found = decode_format(data)
    except FormatError:
        return None
    mine = found.cluster_id == cluster.cluster_id and found.state is BootstrapState.FORMING
    return found if mine else None


def nodes_below_feature_level(
    node: str, membership: Membership, required_level: int, members: Collection[str] = ()
) -> tuple[str, ...]:
    """Returns the nodes below a feature level, among `members` and all listed nodes that were ever seen."""
    me = (node, membership.local_heartbeat_value(LEVEL))
    peers = [
        (state.name, state.versions.get(LEVEL, OLDEST))
        for state in membership.peer_states()
        if state.versions or state.name in members
    ]
    return tuple(name for name, level in (me, *peers) if level < required_level)
