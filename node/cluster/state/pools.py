"""Implements the commands that work with the volume list: adds, drains and removes pools, and replaces nodes.

With a stored layout, each command is an edit that a majority chooses (node.cluster.layout). Without one, it takes a
cluster-wide lock, checks every node, and stores the next revision of the cluster format on this node. Heartbeats
announce the revision, and outdated nodes fetch it (node.app.topology_sync).

A pool joins in two steps. The first lists its nodes, so that they start. The second gives it its share of the keys,
and is taken by the layout's controller or, without one, by the first node that sees all of them serving (`run_once`;
every node would produce the same revision). node.services.object_jobs.rebalance then relocates the objects.

The new drives are written first, in state `forming`. If power fails before the revision that lists them is stored,
the cluster is unchanged, and `pool add` continues with the ids already written.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from erasure.errors import ErasureError
from erasure.geometry import Geometry
from node.base.config.feature_levels import LAYOUT, OLDEST, POOLS, SEGMENTS
from node.base.config.settings import ConfiguredPool, Settings
from node.base.errors import ClientError, HoldfastError, Unavailable
from node.base.limits import BOOTSTRAP_TIMEOUT_S, POOLS_STEP_S
from node.cluster.drives.format_file import (
    ID_BYTES,
    BootstrapState,
    DriveFormat,
    FormatError,
    LayoutEdit,
    Pool,
    decode_format,
    encode_format,
    new_pool,
)
from node.cluster.drives.layout_edits import add_listed_pool, start_move
from node.cluster.drives.members import MemberState
from node.cluster.drives.startup_classification import find_node_replacements
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.format_files import FormatFileClient
from node.cluster.state.lock_server import LOCKS_RECOVERING
from node.cluster.state.membership import Membership, PeerStatus
from node.cluster.state.node_identity import find_member_at
from node.cluster.state.pool_edits import remove_pool, replace_node, require_no_move, require_pool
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


class ChangeLayout(Protocol):
    async def __call__(
        self, edit: LayoutEdit, *, deadline: float, lost: Collection[str] = ()
    ) -> DriveFormat: ...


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
        change_layout: ChangeLayout,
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
        self._change_layout = change_layout
        self._clock = clock
        self._rng = rng
        self._log = log
        self.awaited: tuple[str, ...] = ()  # nodes that block the next step, with reasons

    # ---- commands --------------------------------------------------------------------------------
    async def add(self, parity: int | None, *, deadline: float) -> int:
        """Adds the first listed pool that is not yet part of the cluster. Returns its zero-based number."""
        async with self._changing(deadline) as commit:
            cluster = require_no_move(self._require_cluster_format())
            listed = self._find_new_pool(cluster)
            await self._require_ready_to_join(cluster, listed.nodes, deadline)
            await self._wait_for_capacity_reports((*cluster.nodes, *listed.nodes))
            pool = await self._build_pool(cluster, listed, parity)
            await self._format_new_drives(self._add_pool(pool, cluster), listed)
            await commit(partial(self._add_pool, pool))
        return len(cluster.pools)

    async def drain(self, number: int, *, force: bool, deadline: float) -> None:
        """Starts moving a pool's objects to the other pools. `force` skips the free space check."""

        def edit(cluster: DriveFormat) -> DriveFormat:
            if not cluster.weights[number]:
                return cluster
            weights = tuple(0 if i == number else w for i, w in enumerate(cluster.weights))
            if not any(weights):
                raise ClientError(
                    f"pool {number + 1} is the only pool that accepts objects: add another one first"
                )
            if not force:
                self._require_space_to_drain_pool(cluster, number, weights)
            return start_move(require_no_move(cluster), weights)

        async with self._changing(deadline) as commit:
            known = require_no_move(self._require_cluster_format())
            require_pool(known, number)
            if not known.weights[number]:
                raise ClientError(f"pool {number + 1} is already drained")
            await self._wait_for_capacity_reports(known.nodes)
            await commit(edit)

    async def remove(self, number: int, *, deadline: float) -> None:
        """Removes a drained pool. Its nodes may already be offline."""
        pool = require_pool(self._require_cluster_format(), number)
        async with self._changing(deadline, absent=pool.nodes) as commit:
            await commit(partial(remove_pool, number=number))

    async def replace_node(self, old: str, new: str, *, deadline: float) -> None:
        """Gives the slots of `old` to the node `new`, which has empty drives and replaces it in the volume list."""
        known, listed = self._require_cluster_format(), self._settings.node_names
        if old not in known.nodes and not known.drives_of(old):
            raise ClientError(f"{old} is not a node of the cluster: {', '.join(known.nodes)}")
        if resident := find_member_at(known, new):
            raise ClientError(
                f"{new} is the address of the member {resident}; "
                "a node that moved with its drives needs no replacement"
            )
        is_listed = known.has_layout and new in listed and new not in known.nodes
        if not is_listed and (old, new) not in find_node_replacements(self._settings, known):
            raise ClientError(
                f"this node does not list {new} instead of {old}: replace {old} with "
                f"{new} in HOLDFAST_VOLUMES on every node, start {new}, and restart the "
                "others one by one"
            )
        if self._is_online(old) or self._members.is_unconfigured_node_online(old):
            raise ClientError(f"{old} is still online: stop it permanently before replacing it")
        async with self._changing(deadline, absent=(old,), lost=(old,)) as commit:
            await self._require_ready_to_join(known, (new,), deadline, absent=(old,))
            await commit(partial(replace_node, old=old, new=new, volumes=self._settings.volumes))

    def exclude_commands(self, deadline: float) -> AbstractAsyncContextManager[object]:
        """Without a stored layout, locks out these commands and merges the formats of all nodes."""
        return self._changing(deadline)

    @asynccontextmanager
    async def _changing(
        self, deadline: float, *, absent: Collection[str] = (), lost: Collection[str] = ()
    ) -> AsyncIterator[Callable[[LayoutEdit], Awaitable[object]]]:
        """Yields the function that commits an edit. Without a stored layout, only `absent` nodes may be offline."""
        if self._require_cluster_format().has_layout:
            yield partial(self._change_layout, deadline=deadline, lost=lost)
            return
        async with self._topology_lock(deadline) as check_lock:
            staying = [n for n in self._require_cluster_format().nodes if n not in absent]
            await self._handshake_with_nodes(staying, deadline)
            self._require_feature_level(staying)

            async def commit(edit: LayoutEdit) -> None:
                check_lock()
                await self._commit_without_layout(edit(self._require_cluster_format()))

            yield commit

    # ---- steps -----------------------------------------------------------------------------------
    def has_pending_pool_addition(self) -> bool:
        cluster = self._bootstrap.cluster
        return bool(self.awaited or (cluster and cluster.coming_weights and not cluster.has_layout))

    async def run_once(self) -> None:
        """Gives a new pool its share as soon as all nodes know of it and are serving."""
        cluster = self._bootstrap.cluster
        if cluster is None or cluster.has_layout or cluster.coming_weights is None:
            self.awaited = ()
            return
        self.awaited = tuple(self._list_unready_nodes(cluster))
        if not self.awaited:
            await self._commit_without_layout(start_move(cluster, cluster.coming_weights))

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

    def _require_feature_level(self, members: Collection[str]) -> None:
        _refuse_older_nodes(
            POOLS, nodes_below_feature_level(self._settings.node, self._members, POOLS, members)
        )

    async def _require_ready_to_join(
        self,
        cluster: DriveFormat,
        joining: Collection[str],
        deadline: float,
        absent: Collection[str] = (),
    ) -> None:
        await self._handshake_with_nodes(joining, deadline)
        if cluster.uses_segments:
            level = LAYOUT if cluster.has_layout else SEGMENTS
            old = nodes_below_feature_level(self._settings.node, self._members, level)
            _refuse_older_nodes(level, [node for node in old if node in joining])
        # The members of a stored layout learn of the new nodes from it.
        members = () if cluster.has_layout else cluster.nodes
        self._require_same_volume_list(n for n in (*members, *joining) if n not in absent)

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
        members = {*cluster.nodes, *(n.address for n in cluster.members if n.is_member)}
        members.update(n.id for n in cluster.members if n.state is MemberState.LOST)
        for listed in self._settings.pools:
            if members.isdisjoint(listed.nodes):
                return listed
        raise ClientError(
            "every listed pool is already part of the cluster: append a + and the new nodes "
            "to HOLDFAST_VOLUMES on every node, start the new nodes, and restart the others "
            "one by one"
        )

    async def _build_pool(
        self, cluster: DriveFormat, listed: ConfiguredPool, parity: int | None
    ) -> Pool:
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
        return pool

    def _add_pool(self, pool: Pool, cluster: DriveFormat) -> DriveFormat:
        """Returns the format of the first step, which includes the new pool with no share."""
        if pool in cluster.pools:
            return cluster
        if members := set(pool.nodes).intersection(require_no_move(cluster).nodes):
            raise ClientError(f"{min(members)} has joined the cluster in the meantime")
        number, weights = len(cluster.pools), cluster.weights
        grown = replace(cluster, pools=(*cluster.pools, pool))
        if cluster.has_layout:
            grown = add_listed_pool(grown, number, pool, self._settings.volumes)
            # A node that does not know the new sets must not fence buckets.
            grown = replace(grown, placement=cluster.placement + 1)
        if sum(weight > 0 for weight in weights) == 1:  # a sole pool's weight moves no key
            weights = tuple(w and self._placement_weight(grown, i) for i, w in enumerate(weights))
        coming = (*weights, self._placement_weight(grown, number))
        return replace(grown, weights=(*weights, 0), coming_weights=coming)

    def _require_space_to_drain_pool(
        self, cluster: DriveFormat, number: int, weights: tuple[int, ...]
    ) -> None:
        held = self._placement_weight(cluster, number) - self._usable_gib(cluster, number, FREE)
        room = sum(self._usable_gib(cluster, i, FREE) for i, w in enumerate(weights) if w)
        if held > room:
            raise ClientError(
                f"pool {number + 1} holds up to {held} GiB and the others have {room} GiB "
                "free: add a pool first, or use --force if other files use that space"
            )

    async def _wait_for_capacity_reports(self, nodes: Collection[str]) -> None:
        """Waits until the nodes report their capacity, which a node knows after its first drive checks."""
        until = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
        nodes = list(filter(self._is_online, nodes))
        while unknown := [node for node in nodes if not self._heartbeat_value(node, CAPACITY)]:
            if self._clock.monotonic() >= until:
                raise Unavailable(
                    f"the capacity of {', '.join(unknown)} is not known yet: try again in a few seconds"
                )
            await self._clock.sleep(POOLS_STEP_S)

    def _usable_gib(self, cluster: DriveFormat, number: int, heartbeat_field: str) -> int:
        """Returns a pool's GiB of object data, from the average drive of its online nodes."""
        pool = cluster.pools[number]
        nodes = list(filter(self._is_online, cluster.nodes_of_pool(number)))
        raw_gib = sum(self._heartbeat_value(node, heartbeat_field) for node in nodes)
        drives = sum(len(cluster.drives_of(node)) or pool.drives_per_node for node in nodes)
        return raw_gib * pool.geometry.k * len(pool.sets) // max(drives, 1)

    def _placement_weight(self, cluster: DriveFormat, number: int) -> int:
        return max(self._usable_gib(cluster, number, CAPACITY), 1)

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

    async def _commit_without_layout(self, changed: DriveFormat) -> None:
        if changed.has_layout or changed.is_starting_layout:
            raise ClientError("the upgrade was finalized in the meantime: run the command again")
        next_format = replace(changed, revision=changed.revision + 1)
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
