"""Bootstraps a new cluster, or finds the existing one that this node belongs to.

A node probes drives until it knows a formed cluster:

    a local drive is formed           the cluster is known; no peer is needed
    else a peer's drive is formed     the cluster is known; local drives are empty, half-formed or gone.
                                      A node that is not a member waits until it is added
    else, on the first listed node    form the first listed pool, once every listed drive responds and is
                                      empty or half-formed
    else                              wait for the first listed node to write to this node's drives

Bootstrap writes a format in state `forming` to every drive, and `formed` only when all have it. After a crash in
the first round no node considers the cluster formed, and the first node continues with the ids already written.
After a crash in the second round, one formed drive proves that every drive has its format, so each node marks its
own formed. The first format already has the steps of `upgrade finalize` that every listed node supports.

An empty drive in a formed cluster is enrolled with a new id only if it is a whole file system, was accepted or
was emptied for that purpose, because an unmounted drive looks like an empty directory on the system disk. Other
drives are excluded with a reason and probed again periodically. Under a stored layout, node.cluster.state.drive_finder
and drive_enrollment take over once the cluster is known.

A change of the pools or of the layout reaches each node through `merge_peer_format`, and
counts as known there once it is on the node's drives (`stored_format_revision`). Bootstrap never gives up: it reports
what is missing and waits. Only a conflict between this node's drives and its configuration ends it (FormatError).
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

from msgspec.structs import replace as replace_fields

from node.base.config.feature_levels import LAYOUT, PIECE_CHECKSUMS, SEGMENTS
from node.base.config.minio_names import BESIDE_MINIO
from node.base.config.settings import Settings
from node.base.errors import ClientError, HoldfastError, Unavailable
from node.base.limits import BOOTSTRAP_REPORT_S, BOOTSTRAP_TIMEOUT_S
from node.cluster.drives.format_file import (
    ID_BYTES,
    BootstrapState,
    ClusterLayout,
    FormatError,
    LayoutEdit,
    StepState,
    new_format,
    new_pool,
)
from node.cluster.drives.layout_edits import derive_layout
from node.cluster.drives.lineage import START_ID_BYTES
from node.cluster.drives.startup_classification import (
    ClassificationResult,
    DriveClassification,
    DriveStartupState,
    classify_drives,
    classify_response,
    configured_drives,
    find_node_replacements,
)
from node.cluster.state.copy_check import Origin, exclude_diverged
from node.cluster.state.drive_enrollment import (
    DriveEnrollment,
    describe_empty_drive,
    describe_held_drive,
)
from node.cluster.state.drive_finder import DriveFinder, SetPathOpen
from node.cluster.state.format_files import FormatFileClient, MultiDriveFormatClient
from node.cluster.state.topology import choose_parity
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.log import Log

BOOTSTRAP_RETRY_S = 0.5
_AGREEMENT_TIMEOUT_S = 15.0  # for several rounds of writes to slow drives
_STOP_TIMEOUT_S = 1.0
_REMINDED_S = 12 * BOOTSTRAP_REPORT_S  # interval for repeating an unchanged report
# A node that is waiting to be added is notified, so it polls this many times less often.
_JOIN_POLL_FACTOR = 10


OnChange = Callable[[ClusterLayout, tuple[DriveClassification, ...]], None]


class ClusterBootstrap:
    """Formats or joins the cluster, and then keeps format.json current on this node's drives."""

    def __init__(
        self,
        *,
        settings: Settings,
        access: FormatFileClient,
        clock: Clock,
        rng: Rng,
        may_be_taken: Callable[[str], Awaitable[bool]],
        peer_feature_level: Callable[[str], int],
        log: Log,
        prepare_drive: Callable[[str], Awaitable[str]] | None = None,
        change_layout: Callable[[LayoutEdit, float], Awaitable[object]] | None = None,
        set_path_open: SetPathOpen = lambda _path, _is_open: None,
        has_seed: bool = False,
        origin: Origin | None = None,
    ) -> None:
        """`may_be_taken(path)` returns whether an empty drive needs no acceptance (node.runtime.system.mounts).

        `peer_feature_level(node)` returns 0 until that node has sent a heartbeat. `prepare_drive(path)` writes the
        other files that a replacement drive needs, and returns the error or "". `change_layout(edit, deadline)`
        runs the agreement. `has_seed` means that the node has joined with a token, and starts on empty drives.
        """
        self._settings = settings
        self._has_seed = has_seed
        self._formats = MultiDriveFormatClient(access, clock)
        self._clock = clock
        self._rng = rng
        self._may_be_taken = may_be_taken
        self._peer_feature_level = peer_feature_level
        self._log = log
        self._prepare_drive = prepare_drive
        drives = configured_drives(settings)
        self._local_drives = [drive for drive in drives if drive.node == settings.node]
        self._peer_drives = [drive for drive in drives if drive.node != settings.node]
        self._accepted: set[int] = set()
        self._reported: tuple[set[str], float] = (set(), 0.0)
        self._listeners: list[OnChange] = []
        self._notified: object = None
        self._lock = asyncio.Lock()  # serializes probes and format writes
        self._peer_format: ClusterLayout | None = None  # seen before this node is a member
        self.cluster: ClusterLayout | None = None  # the formed cluster, as known here
        self.half_formed: ClusterLayout | None = None  # from a local drive in state `forming`
        self._change_layout = change_layout
        self.agreement_problem = ""  # why the layout does not list this node's drives as they are
        self.finder = DriveFinder(settings, self._formats, set_path_open, clock, origin or Origin())
        self._question = ""  # which of several diverged copies to serve
        self.enrollment = DriveEnrollment(
            node=settings.node,
            finder=self.finder,
            formats=self._formats,
            may_format=self._may_format_empty_drive,
            prepare_drive=prepare_drive,
            rng=rng,
            log=log,
        )
        self.waiting_for: tuple[str, ...] = ()
        # Empty drives of a formed cluster that were not enrolled and need an operator.
        self.left_empty: frozenset[int] = frozenset()

    @property
    def local(self) -> tuple[DriveClassification, ...]:
        return self.finder.probes

    @local.setter
    def local(self, probes: tuple[DriveClassification, ...]) -> None:
        self.finder.probes = probes

    @property
    def blockers(self) -> tuple[str, ...]:
        """Why the cluster is not known yet. Afterwards, `waiting_for` lists only excluded drives."""
        return () if self.cluster else self.waiting_for

    @property
    def local_drive_count(self) -> int:
        return len(self._local_drives)

    def is_drive_empty(self, drive: int) -> bool:
        """Returns whether a drive was empty at the last probe."""
        return any(f.drive == drive and f.kind is DriveStartupState.EMPTY for f in self.local)

    # ---- start -------------------------------------------------------------------------------------
    async def run(self) -> ClusterLayout:
        """Waits for as long as it takes to know the formed cluster, and returns it. Raises FormatError."""
        while True:
            async with self._lock:
                cluster = await self._discover_cluster()
                if cluster is not None:
                    if cluster.has_layout:
                        cluster = await self.finder.probe(cluster, is_listed_known=True)
                        has_joined = bool(self._has_seed or self._settings.admitting_nodes)
                        self.enrollment.add_first_drives(cluster, has_just_joined=has_joined)
                    await self._enroll_and_update_local_drives(cluster)
                    assert self.cluster is not None
                    return self.cluster
            self._log_wait_reasons("waiting for cluster bootstrap")
            await self._wait_before_retry()

    async def _wait_before_retry(self) -> None:
        seen = self._peer_format
        for _ in range(_JOIN_POLL_FACTOR if seen is not None else 1):
            await self._clock.sleep(BOOTSTRAP_RETRY_S)
            if self._peer_format is not seen:
                return

    async def _discover_cluster(self) -> ClusterLayout | None:
        view = await self._probe_local_drives(None)
        if self._question:
            self.waiting_for = (self._question,)
            return None
        self.half_formed = view.cluster
        if view.is_bootstrapped:
            return self._return_cluster_if_member(view.cluster)
        if self._peer_format is not None and self._is_this_node_member(self._peer_format):
            return await self._reprobe_local_drives(self._peer_format)
        answers = await self._formats.read(self._peer_drives)
        try:
            others = classify_drives(self._settings, self._peer_drives, answers, view.cluster)
        except FormatError as error:
            self.waiting_for = (f"drives of other nodes do not match: {error}",)
            return None
        if others.is_bootstrapped:
            self._peer_format = others.cluster
            return self._return_cluster_if_member(
                others.cluster
            ) and await self._reprobe_local_drives(others.cluster)
        if self._settings.admitting_nodes:
            joining = "this node is joining its cluster, and logs why an attempt fails"
            self.waiting_for = self._list_drives_blocking_bootstrap(view) or (joining,)
            return None
        first_node = self._settings.pools[0].nodes[0]
        if self._settings.node != first_node:
            first = (
                f"{first_node} forms the cluster when every listed drive responds; if a "
                "cluster already exists, restart its nodes with this node's volume list"
            )
            self.waiting_for = (*self._list_drives_blocking_bootstrap(view), first)
            return None
        return await self._format_drives_of_new_cluster(view, others)

    async def _probe_local_drives(self, cluster: ClusterLayout | None) -> ClassificationResult:
        formats = await self._formats.read(self._local_drives)
        probes = list(map(classify_response, self._local_drives, formats, strict=False))
        rivals, self._question = self.finder.copies.select_rivals(probes, cluster)
        formats = [b"" if p.path in rivals else formats[p.drive] for p in probes]
        view = classify_drives(self._settings, self._local_drives, formats, cluster)
        self.local = tuple(
            exclude_diverged(p) if p.path in rivals else view.drives[p.drive] for p in probes
        )
        for stored in (p.format for p in probes if p.path not in rivals):
            if stored and view.cluster and stored.cluster_id == view.cluster.cluster_id:
                self.finder.copies.learn(stored)
        return replace(view, drives=self.local)

    async def _reprobe_local_drives(self, cluster: ClusterLayout | None) -> ClusterLayout | None:
        """Probes the local drives again: the cluster is formed, so they may have been written since the last probe."""
        return (await self._probe_local_drives(cluster)).cluster

    def _is_this_node_member(self, cluster: ClusterLayout) -> bool:
        return self._settings.node in cluster.nodes

    def _return_cluster_if_member(self, cluster: ClusterLayout | None) -> ClusterLayout | None:
        """Returns `cluster` if this node is a member. Otherwise records the remedy and returns None."""
        assert cluster is not None
        me = self._settings.node
        if self._is_this_node_member(cluster):
            return cluster
        if any(probe.kind is DriveStartupState.FOREIGN for probe in self.local):
            self.waiting_for = self._list_drives_blocking_bootstrap(
                ClassificationResult(drives=self.local, cluster=cluster)
            )
            return None
        olds = [old for old, new in find_node_replacements(self._settings, cluster) if new == me]
        command = f"holdfast node replace {olds[0]} {me}" if olds else "holdfast pool add"
        self.waiting_for = (
            f"{me} is listed but not yet part of the cluster: when every node has this volume "
            f"list, run `{command}`",
        )
        return None

    def _list_drives_blocking_bootstrap(self, *views: ClassificationResult) -> tuple[str, ...]:
        kinds = (DriveStartupState.SILENT, DriveStartupState.FOREIGN)
        return tuple(str(f) for view in views for f in view.drives if f.kind in kinds)

    async def _format_drives_of_new_cluster(
        self, mine: ClassificationResult, others: ClassificationResult
    ) -> ClusterLayout | None:
        self.waiting_for = self._list_drives_blocking_bootstrap(mine, others) or tuple(
            f"{node}: has sent no heartbeat yet"
            for node, level in self._get_feature_levels().items()
            if not level
        )
        if self.waiting_for:
            kinds = {probe.kind for probe in mine.drives}
            if kinds == {DriveStartupState.EMPTY, DriveStartupState.SILENT} and not others.drives:
                # Replacing the silent drive too would create a new store.
                self.waiting_for += ("if an empty drive has replaced one with data, put that back",)
            return None
        # `others` includes what local drives hold.
        plan = others.cluster or self._build_initial_format()
        every = [f for f in mine.drives + others.drives if plan.has_active_drive(f.node, f.drive)]
        empty = [probe for probe in every if probe.kind is DriveStartupState.EMPTY]
        self._log.info(
            "cluster bootstrap started", cluster_id=plan.cluster_id, drives_left=len(empty)
        )
        failed = tuple(filter(None, await self._formats.write(plan, empty, BootstrapState.FORMING)))
        if failed:
            self.waiting_for = failed
            return None
        failed = tuple(filter(None, await self._formats.write(plan, every, BootstrapState.FORMED)))
        if len(failed) == len(every):
            self.waiting_for = failed
            return None
        # A node that missed the second round marks its own drives formed when it sees a formed one.
        self._log.info("cluster bootstrap finished", cluster_id=plan.cluster_id, drives=len(every))
        paths = self._settings.local_drive_paths
        if not any(path.endswith(f"/{BESIDE_MINIO}") for path in paths):
            self._log.warning(
                "new, empty store created; if you expected data, stop the node and mount its drives",
                drives=_truncate_reasons(paths),
            )
        await self._probe_local_drives(plan)
        return plan.merge(plan.copy_for_drive(plan.node, plan.drive, BootstrapState.FORMED))

    def _get_feature_levels(self) -> dict[str, int]:
        me, mine = self._settings.node, self._settings.feature_level
        nodes = self._settings.node_names
        return {node: mine if node == me else self._peer_feature_level(node) for node in nodes}

    def _build_initial_format(self) -> ClusterLayout:
        first = self._settings.pools[0]
        count = len(first.nodes) * first.drives_per_node
        created = datetime.fromtimestamp(int(self._clock.now()), UTC)
        plan = new_format(
            cluster_id=self._rng.bytes(ID_BYTES),
            pool=new_pool(
                nodes=first.nodes_interleaved_by_site,
                drives_per_node=first.drives_per_node,
                parity=choose_parity(first, self._settings.parity),
                drive_ids=tuple(self._rng.bytes(ID_BYTES) for _ in range(count)),
            ),
            durability=self._settings.durability or "strict",
            created=created.isoformat().replace("+00:00", "Z"),
        )
        lowest_level = min(self._get_feature_levels().values())
        if lowest_level >= PIECE_CHECKSUMS:
            plan = replace_fields(plan, piece_checksums=StepState.STARTED)
        if lowest_level >= LAYOUT:
            return derive_layout(plan, self._settings.volumes)
        return replace_fields(plan, uses_segments=lowest_level >= SEGMENTS)

    # ---- in a formed cluster -----------------------------------------------------------------------
    async def recheck_drives(self, is_saturated: Callable[[int], bool] = lambda _: False) -> None:
        """Probes the local drives again, enrolls eligible empty ones and stores cluster changes.

        A drive that does not respond in time keeps its classification if `is_saturated(index)`.
        """
        async with self._lock:
            assert self.cluster is not None, "review comes after run"
            if self.cluster.has_layout:
                adding = self.enrollment.adding
                found = await self.finder.probe(self.cluster, is_saturated, adding=adding)
            else:
                found = await self._probe_listed_drives(self.cluster, is_saturated)
            await self._enroll_and_update_local_drives(found)
        await self._propose_local_drives()
        if self.waiting_for:
            self._log_wait_reasons("drives excluded from the cluster")

    async def _probe_listed_drives(
        self, cluster: ClusterLayout, is_saturated: Callable[[int], bool]
    ) -> ClusterLayout:
        before = self.local
        view = await self._probe_local_drives(cluster)
        assert view.cluster is not None
        self.local = tuple(
            old if new.kind is DriveStartupState.SILENT and is_saturated(new.drive) else new
            for old, new in zip(before, view.drives, strict=True)
        )
        return view.cluster

    async def _propose_local_drives(self) -> None:
        """Runs without the lock, which the agreement needs to store its result."""
        if self.cluster is not None and self.finder.copies.is_outdated(self.cluster):
            self.agreement_problem = "the node runs on drives that were given up"
            return
        try:
            if self._change_layout is not None and (edit := self.enrollment.build_edit()):
                await self._change_layout(edit, self._clock.monotonic() + _AGREEMENT_TIMEOUT_S)
                await self.write_format_to_local_drives()
            self.agreement_problem = ""
        except HoldfastError as error:
            self.agreement_problem = str(error) or type(error).__name__

    async def accept_empty_drive(
        self, drive: int, *, may_wait: bool = False
    ) -> DriveClassification:
        """Enrolls an empty local drive that is not a whole file system. Raises ClientError if that is impossible.

        With `may_wait`, it stays a candidate for as long as the original is needed.
        """
        if not 0 <= drive < (count := len(self.local or self._local_drives)):
            raise ClientError(f"this node has drives 1 to {count}")
        if self.cluster is None:
            raise ClientError("the cluster is not formed yet; its drives need no acceptance")
        self._accepted.add(drive)
        if (member := self.local[drive].member) and not may_wait:
            self.enrollment.approved.add(member.id)
        try:
            await self.recheck_drives()
        finally:
            self._accepted.discard(drive)
            if member and not self.enrollment.is_waiting(self.local[drive]):
                self.enrollment.approved.discard(member.id)
        probe = self.local[drive]
        if probe.kind is not DriveStartupState.OURS and not self.enrollment.is_waiting(probe):
            hint = ". If you have just replaced it, try again in a few seconds"
            is_empty = probe.kind is DriveStartupState.EMPTY
            raise ClientError(f"the drive cannot be accepted: {probe}{hint * is_empty}")
        return probe

    async def accept_outdated_drive(self, path: str) -> bool:
        """Continues the store from a former drive. Returns False unless the node runs on that one."""
        is_serving = any(p.path == path and p.kind is DriveStartupState.OURS for p in self.local)
        if not (is_serving and self.cluster and self.finder.copies.is_outdated(self.cluster)):
            return False
        self.finder.copies.accept_outdated()
        await self.recheck_drives()
        return True

    def merge_peer_format(self, other: ClusterLayout) -> None:
        """Merges a peer's pools and drive replacements. They are written to the drives later."""
        if other.state is not BootstrapState.FORMED:
            return
        if self.cluster is None:
            self._peer_format = other  # makes `run` probe again
        elif self.cluster.is_compatible(other):
            if self.finder.copies.is_conflicting(self.cluster, other, self.local):
                return
            merged = self.cluster.merge(other)
            if merged.cluster_wide_fields != self.cluster.cluster_wide_fields:
                self._adopt_format_and_notify(merged)

    def refuses_peer_format(self, other: ClusterLayout, sender: str) -> bool:
        """Returns whether another node's layout is from a diverged copy of this cluster."""
        mine = self.cluster
        return mine is not None and self.finder.copies.refuses_peer(mine, other, sender, self.local)

    @property
    def known_format_revision(self) -> int:
        """The newest revision that this node knows of, whether stored or not."""
        known = self.cluster or self._peer_format
        return 0 if known is None else known.revision

    @property
    def stored_format_revision(self) -> int:
        """The newest revision that is stored on all of this node's working drives."""
        if self.cluster is None:
            return 0
        stored = [
            f.format.revision for f in self.local if f.kind is DriveStartupState.OURS and f.format
        ]
        return min(stored, default=self.cluster.revision)

    async def write_format_to_local_drives(self) -> None:
        async with self._lock:
            if self.cluster is not None:
                await self._rewrite_outdated_format_files(self.cluster)
                self._adopt_format_and_notify(self.cluster)

    @property
    def is_format_stored(self) -> bool:
        return self.cluster is None or self.stored_format_revision >= self.cluster.revision

    async def commit_next_format_revision(self, cluster: ClusterLayout) -> None:
        """Stores and then adopts the next revision, created by this node (node.cluster.state.unfinalized_pools).

        Raises ClientError if another change came first, and Unavailable if no local drive could store it.
        """
        async with self._lock:
            if self.cluster is None or cluster.revision != self.cluster.revision + 1:
                raise ClientError(
                    "the cluster changed in the meantime: check its state and try again"
                )
            await self._store_and_adopt_format(cluster.merge(self.cluster))

    async def commit_use_of_segments(self) -> None:
        """Stores and then adopts the decision to use segment files. Raises Unavailable if no drive could store it."""
        async with self._lock:
            assert self.cluster is not None
            if not any(probe.kind is DriveStartupState.OURS for probe in self.local):
                raise Unavailable("this node has no working drive: use another node")
            await self._store_and_adopt_format(replace_fields(self.cluster, uses_segments=True))

    def is_use_of_segments_stored(self, drive: int) -> bool:
        """Returns whether a local drive's own format.json says that the cluster uses segment files."""
        return any(f.drive == drive and f.format and f.format.uses_segments for f in self.local)

    async def _store_and_adopt_format(self, cluster: ClusterLayout) -> None:
        failed = await self._rewrite_outdated_format_files(cluster)
        working = sum(probe.format is not None for probe in self.local)
        if failed and len(failed) >= working:
            raise Unavailable(f"no drive of this node could store the change: {'; '.join(failed)}")
        self._adopt_format_and_notify(cluster)

    async def finish_rebalance(self, revision: int) -> None:
        """Ends a relocation by dropping the previous placement.

        The caller must have verified that it is empty at placement `revision` (Topology.revision). Idempotent on
        any node. Raises ClientError if the placement has another revision.
        """
        cluster = self.cluster
        if cluster is None:
            raise ClientError("the cluster is not known yet")
        if cluster.placement == revision + 1 and cluster.former_weights is None:
            return
        if cluster.placement != revision or cluster.former_weights is None:
            raise ClientError(
                f"the placement is at revision {cluster.placement}, not at {revision} with a "
                "relocation in progress"
            )
        await self.commit_next_format_revision(
            replace_fields(
                cluster, revision=cluster.revision + 1, placement=revision + 1, former_weights=None
            )
        )

    def add_format_listener(self, listener: OnChange) -> None:
        """Calls `listener(cluster, local drives)` on each change of either, and immediately if the cluster is known."""
        self._listeners.append(listener)
        if self.cluster is not None:
            listener(self.cluster, self.local)

    async def _enroll_and_update_local_drives(self, cluster: ClusterLayout) -> None:
        before = self.local
        if self.cluster is not None:
            cluster = cluster.merge(self.cluster)
        if cluster.has_layout:
            await self._follow_layout(cluster)
            return
        for probe in before:
            if cluster.is_starting_layout:
                break  # the first layout would not include the replacement
            if cluster.is_alone_in_set(probe.node, probe.drive):
                continue  # nothing could rebuild it
            if probe.kind is DriveStartupState.EMPTY and await self._may_format_empty_drive(probe):
                old = cluster.drive_id_at(probe.node, probe.drive)
                if probe.drive in self._accepted or self.enrollment.may_give_up(old, probe.path):
                    cluster = await self._format_empty_drive(probe, cluster)
        await self._rewrite_outdated_format_files(cluster)
        self.left_empty = frozenset(
            f.drive for f in self.local if f.kind is DriveStartupState.EMPTY
        )
        self.waiting_for = tuple(
            describe_held_drive(f)
            if f.path in self.enrollment.held
            else _describe_excluded_drive(f, cluster)
            for f in self.local
            if f.kind is not DriveStartupState.OURS
        )
        self._adopt_format_and_notify(cluster)

    async def _follow_layout(self, layout: ClusterLayout) -> None:
        self.finder.match(layout)
        if self.cluster is not None:
            self._adopt_format_and_notify(layout)  # unbinds the drives that are about to change
        await self._store_with_start(layout)
        self.finder.match(layout := layout.merge(self.cluster or layout))
        await self.enrollment.format_candidates(layout)
        self._adopt_format_and_notify(layout)
        assert self.cluster is not None
        if self.cluster.revision == layout.revision:  # otherwise the newer one must be stored first
            for path in self.finder.close_unused_paths(layout, keep=self.enrollment.adding):
                self._log.info("unused drive closed", path=path)
        self.left_empty = frozenset(
            f.drive for f in self.local if f.kind is DriveStartupState.EMPTY
        )
        self.waiting_for = self.enrollment.describe_problems(self.cluster, self.agreement_problem)

    async def _store_with_start(self, layout: ClusterLayout) -> None:
        draw_id = partial(self._rng.bytes, START_ID_BYTES)
        self.finder.copies.advance_start(layout, self.local, draw_id)
        await self.finder.store(layout)
        if self.finder.copies.advance_start(layout, self.local, draw_id):
            await self.finder.store(layout)

    async def record_stop(self) -> None:
        """Records it like a start, which tells these drives from snapshots that were taken while they ran."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(_STOP_TIMEOUT_S), self._lock:
                if self.cluster is not None and self.finder.copies.is_start_confirmed:
                    layout = await self.finder.probe(self.cluster)  # a drive may have just left
                    self.finder.copies.forget_start()
                    await self._store_with_start(layout)

    async def exclude_if_diverged(self, index: int) -> bool:
        """Checks a drive that may have been swapped since the last probe, and returns whether it is diverged."""
        if self.cluster is None or not self.finder.copies.is_start_confirmed:
            return False
        if not (probe := self.local[index]).is_diverged:
            (response,) = await self._formats.read([probe])
            stored = classify_response(probe, response).format
            if stored is None:
                return False
            if not self.finder.copies.is_rival(self.cluster, stored, self.local):
                if stored.piece_checksums is not self.cluster.piece_checksums:
                    await self.recheck_drives()  # 0.3.0 must refuse it before it gets a new shard
                return False
            await self.recheck_drives()
        return True

    async def _rewrite_outdated_format_files(self, cluster: ClusterLayout) -> tuple[str, ...]:
        """Writes the format to the local drives that are outdated. Returns the error messages."""
        if cluster.has_layout:
            return await self.finder.store(cluster)
        stale = [
            f
            for f in self.local
            if f.format
            and cluster.has_drive_in_any_pool(f.node, f.drive)
            and _is_format_outdated(f.format, cluster)
        ]
        failed = []
        problems = await self._formats.write(cluster, stale, BootstrapState.FORMED)
        for probe, text in zip(stale, problems, strict=True):
            if text:
                failed.append(text)
                continue
            stored = cluster.copy_for_drive(probe.node, probe.drive, BootstrapState.FORMED)
            self.local = tuple(
                replace(f, format=stored) if f.drive == probe.drive else f for f in self.local
            )
        return tuple(failed)

    async def _may_format_empty_drive(self, probe: DriveClassification) -> bool:
        if probe.drive in self._accepted:
            return True
        try:
            async with asyncio.timeout(BOOTSTRAP_TIMEOUT_S):
                return await self._may_be_taken(probe.path)
        except TimeoutError:
            return False

    async def _format_empty_drive(
        self, probe: DriveClassification, cluster: ClusterLayout
    ) -> ClusterLayout:
        """Gives an empty drive a new id. Returns the updated format, or the old one if the write failed."""
        drive_id = self._rng.bytes(ID_BYTES).hex()
        fresh = cluster.replace_drive(probe.node, probe.drive, drive_id)
        failed = await self._prepare_drive(probe.path) if self._prepare_drive else ""
        if not failed:
            (failed,) = await self._formats.write(fresh, [probe], BootstrapState.FORMED)
        if failed:
            self._log.warning("empty drive enrollment failed", reason=failed)
            return cluster
        self._log.info("empty drive enrolled", path=probe.path, drive_id=drive_id)
        stored = fresh.copy_for_drive(probe.node, probe.drive, BootstrapState.FORMED)
        ours = replace(probe, kind=DriveStartupState.OURS, reason="", format=stored)
        self.local = tuple(ours if f is probe else f for f in self.local)
        return fresh

    def _adopt_format_and_notify(self, cluster: ClusterLayout) -> None:
        if self.cluster is not None:
            # Peers may have sent updates while the drives were written.
            cluster = cluster.merge(self.cluster)
        self.cluster = cluster
        if cluster.has_layout:
            self.finder.match(cluster)
            self.enrollment.forget_added_paths()
        seen = (
            cluster.cluster_wide_fields,
            tuple((f.kind, f.reason, f.member) for f in self.local),
        )
        if seen != self._notified:
            self._notified = seen
            for listener in self._listeners:
                listener(cluster, self.local)

    def _log_wait_reasons(self, event: str) -> None:
        """Logs what this node is waiting for, on every change and once a minute."""
        now = self._clock.monotonic()
        reported, at = self._reported
        awaited = _group_reasons_by_node(self.waiting_for)
        if awaited.keys() != reported or now - at >= _REMINDED_S:
            self._reported = (set(awaited), now)
            self._log.warning(event, awaited=_truncate_reasons(tuple(awaited.values())))


def _describe_excluded_drive(probe: DriveClassification, cluster: ClusterLayout) -> str:
    if probe.kind is not DriveStartupState.EMPTY:
        return str(probe)
    return describe_empty_drive(probe, cluster.is_alone_in_set(probe.node, probe.drive))


def _is_format_outdated(stored: ClusterLayout, cluster: ClusterLayout) -> bool:
    return (
        stored.state is not BootstrapState.FORMED
        or stored.cluster_wide_fields != cluster.cluster_wide_fields
    )


def _group_reasons_by_node(reasons: tuple[str, ...]) -> dict[str, str]:
    """Merges a node's similar reasons into one line. The keys omit the cause, which may vary between probes."""
    alike: dict[str, list[str]] = {}
    for reason in reasons:
        place, _, what = reason.partition(": ")
        same = f"{place.partition('/')[0]}: {what.partition(' (')[0]}"
        alike.setdefault(same, []).append(reason)
    return {
        same: lines[0] + (f" (and {len(lines) - 1} more of this node)" if lines[1:] else "")
        for same, lines in alike.items()
    }


def _truncate_reasons(reasons: tuple[str, ...], max_count: int = 8) -> list[str]:
    more = [f"and {len(reasons) - max_count} more"] if len(reasons) > max_count else []
    return [*reasons[:max_count], *more]
