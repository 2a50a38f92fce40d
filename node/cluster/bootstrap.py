"""How a cluster comes to be, and how a node finds that it belongs to one.

Theory of operation. A node looks at its own drives until it knows a formed cluster:

    a drive of mine is formed         the cluster is known; no peer is needed
    else a peer's drive is formed     the cluster is known; mine are empty, half-formed, or gone;
                                      where I am not part of it, I wait until I am taken in
    else I am the first listed node   form the first listed pool, once every listed drive answers and is
                                      empty or half-formed
    else                              wait; the first listed node writes to my drives through me

Forming writes a format of state `forming` to every drive, and only when all have it, `formed` to all.
So after a crash half-way nobody takes the cluster for formed: the first node goes on with the ids that
were written already. After a crash in the second round one formed drive is proof that every drive has
its format, so each node turns its own to formed.

An empty drive in a formed cluster gets a new id, but only if it is a mount of its own, or was accepted
by name, or was emptied for that: a drive that is not mounted looks like an empty directory of the system
disk. All other drives are left out, with a reason, and looked at again now and then.

Further pools join later, and nodes are replaced, by node.cluster.pools. What changed reaches every node by
`learn`, and counts as known to it when its drives have it (`stored_revision`).

Nothing here gives up: what is missing is awaited and named. Only a contradiction between this node's
own drives and its configuration ends it (FormatError).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from datetime import UTC, datetime

from msgspec.structs import replace as replace_fields

from node.cluster.format_files import DriveAccess, FormatFiles
from node.cluster.topology import parity_for
from node.config.settings import Settings
from node.drives.boot import (
    DriveProbe,
    Kind,
    ProbeSummary,
    classify_drives,
    listed_drives,
    replacements,
)
from node.drives.format import (
    ID_BYTES,
    Format,
    FormatError,
    State,
    new_format,
    new_pool,
)
from node.errors import ClientError, Unavailable
from node.limits import BOOTSTRAP_REPORT_S, BOOTSTRAP_TIMEOUT_S
from node.observe.log import Log
from node.runtime.ports import Clock, Rng

BOOTSTRAP_RETRY_S = 0.5
_REMINDED_S = 12 * BOOTSTRAP_REPORT_S  # of what has not changed
# Who waits to be taken in is told when it is time, so he looks himself this many times less often.
_JOIN_POLL_FACTOR = 10


OnChange = Callable[[Format, tuple[DriveProbe, ...]], None]


class Bootstrap:
    """One node's part. `run` first; then `review` now and then, and `learn` from what peers tell."""

    def __init__(
        self,
        *,
        settings: Settings,
        access: DriveAccess,
        clock: Clock,
        rng: Rng,
        may_be_taken: Callable[[str], Awaitable[bool]],
        log: Log,
    ) -> None:
        """`may_be_taken(path)`: whether an empty drive there needs no acceptance (node.runtime.mounts)."""
        self._settings = settings
        self._formats = FormatFiles(access, clock)
        self._clock = clock
        self._rng = rng
        self._may_be_taken = may_be_taken
        self._log = log
        self._mine = [place for place in listed_drives(settings) if place.node == settings.node]
        self._others = [place for place in listed_drives(settings) if place.node != settings.node]
        self._accepted: set[int] = set()
        self._reported: tuple[set[str], float] = (set(), 0.0)
        self._listeners: list[OnChange] = []
        self._notified: object = None
        self._lock = asyncio.Lock()  # one look at the drives at a time
        self._peer_format: Format | None = (
            None  # of a peer, before this node belongs to its cluster
        )
        self.cluster: Format | None = None  # formed, as far as this node knows
        self.half_formed: Format | None = None  # what a forming drive of mine says
        self.local: tuple[DriveProbe, ...] = ()
        self.waiting_for: tuple[str, ...] = ()
        # Empty drives that were not taken in: unlike those of a cluster that is forming, they need an operator.
        self.left_empty: frozenset[int] = frozenset()

    @property
    def drive_count(self) -> int:
        """Drives this node lists."""
        return len(self._mine)

    def is_empty(self, drive: int) -> bool:
        """When this node looked last."""
        return any(f.drive == drive and f.kind is Kind.EMPTY for f in self.local)

    # ---- start -------------------------------------------------------------------------------------
    async def run(self) -> Format:
        """Returns when this node knows its formed cluster. Never fails for want of a peer; FormatError."""
        while True:
            async with self._lock:
                cluster = await self._find()
                if cluster is not None:
                    await self._reconcile_drives(cluster)
                    assert self.cluster is not None
                    return self.cluster
            self._report("waiting for the cluster")
            await self._pause()

    async def _pause(self) -> None:
        heard = self._peer_format
        for _ in range(_JOIN_POLL_FACTOR if heard is not None else 1):
            await self._clock.sleep(BOOTSTRAP_RETRY_S)
            if self._peer_format is not heard:
                return

    async def _find(self) -> Format | None:
        view = classify_drives(self._settings, self._mine, await self._formats.read(self._mine))
        self.local = view.findings
        self.half_formed = view.cluster
        if view.formed:
            return self._if_mine(view.cluster)
        if self._peer_format is not None and self._is_mine(self._peer_format):
            return await self._joined(self._peer_format)
        answers = await self._formats.read(self._others)
        try:
            others = classify_drives(self._settings, self._others, answers, view.cluster)
        except FormatError as error:
            self.waiting_for = (f"drives of other nodes do not fit: {error}",)
            return None
        if others.formed:
            self._peer_format = others.cluster
            return self._if_mine(others.cluster) and await self._joined(others.cluster)
        first_node = self._settings.pools[0].nodes[0]
        if self._settings.node != first_node:
            first = (
                f"{first_node} forms the cluster when every listed drive answers; if there is one already, restart "
                "its nodes with the list of this one"
            )
            self.waiting_for = (*self._obstacles(view), first)
            return None
        return await self._form(view, others)

    async def _joined(self, cluster: Format | None) -> Format | None:
        """It is formed, so my drives were written too, perhaps since I looked."""
        view = classify_drives(
            self._settings, self._mine, await self._formats.read(self._mine), cluster
        )
        self.local = view.findings
        return view.cluster

    def _is_mine(self, cluster: Format) -> bool:
        return cluster.has(self._settings.node, 0)

    def _if_mine(self, cluster: Format | None) -> Format | None:
        """None, and what is to be done about it, for a cluster that this node is no part of."""
        assert cluster is not None
        me = self._settings.node
        if self._is_mine(cluster):
            return cluster
        if any(finding.kind is Kind.FOREIGN for finding in self.local):
            self.waiting_for = self._obstacles(ProbeSummary(findings=self.local, cluster=cluster))
            return None
        olds = [old for old, new in replacements(self._settings, cluster) if new == me]
        command = f"holdfast node replace {olds[0]} {me}" if olds else "holdfast pool add"
        self.waiting_for = (
            f"{me} is listed and not part of the cluster yet: when every node has this list, run `{command}`",
        )
        return None

    def _obstacles(self, *views: ProbeSummary) -> tuple[str, ...]:
        kinds = (Kind.SILENT, Kind.FOREIGN)
        return tuple(str(f) for view in views for f in view.findings if f.kind in kinds)

    async def _form(self, mine: ProbeSummary, others: ProbeSummary) -> Format | None:
        self.waiting_for = self._obstacles(mine, others)
        if self.waiting_for:
            return None
        plan = others.cluster or self._new_plan()  # `others` was judged together with mine
        every = [f for f in mine.findings + others.findings if plan.has(f.node, f.drive)]
        empty = [finding for finding in every if finding.kind is Kind.EMPTY]
        self._log.info("forming the cluster", cluster_id=plan.cluster_id, drives_left=len(empty))
        failed = tuple(filter(None, await self._formats.write(plan, empty, State.FORMING)))
        if failed:
            self.waiting_for = failed
            return None
        failed = tuple(filter(None, await self._formats.write(plan, every, State.FORMED)))
        if len(failed) == len(every):
            self.waiting_for = failed
            return None
        # Whoever missed the second round turns his own drives to formed when he sees one that is.
        self._log.info("the cluster is formed", cluster_id=plan.cluster_id, drives=len(every))
        view = classify_drives(
            self._settings, self._mine, await self._formats.read(self._mine), plan
        )
        self.local = view.findings
        return plan.merged(plan.seen_from(plan.node, plan.drive, State.FORMED))

    def _new_plan(self) -> Format:
        first = self._settings.pools[0]
        count = len(first.nodes) * first.drives_per_node
        created = datetime.fromtimestamp(int(self._clock.now()), UTC)
        return new_format(
            cluster_id=self._rng.bytes(ID_BYTES),
            pool=new_pool(
                nodes=first.dealt,
                drives_per_node=first.drives_per_node,
                parity=parity_for(first, self._settings.parity),
                drive_ids=tuple(self._rng.bytes(ID_BYTES) for _ in range(count)),
            ),
            durability=self._settings.durability or "strict",
            created=created.isoformat().replace("+00:00", "Z"),
        )

    # ---- in a formed cluster -----------------------------------------------------------------------
    async def review(self) -> None:
        """Looks at this node's drives again: takes in what may be, writes down what was learnt."""
        async with self._lock:
            assert self.cluster is not None, "review comes after run"
            view = classify_drives(
                self._settings, self._mine, await self._formats.read(self._mine), self.cluster
            )
            self.local = view.findings
            assert view.cluster is not None
            await self._reconcile_drives(view.cluster)
        if self.waiting_for:
            self._report("drives are left out")

    async def accept(self, drive: int) -> DriveProbe:
        """Takes in an empty drive of this node that is no mount of its own; ClientError when it cannot be."""
        if not 0 <= drive < len(self._mine):
            raise ClientError(f"this node has drives 1 to {len(self._mine)}")
        if self.cluster is None:
            raise ClientError("the cluster is not formed yet; its drives need no acceptance")
        self._accepted.add(drive)
        try:
            await self.review()
        finally:
            self._accepted.discard(drive)
        finding = self.local[drive]
        if finding.kind is not Kind.OURS:
            raise ClientError(f"the drive cannot be taken in: {finding}")
        return finding

    def learn(self, other: Format) -> None:
        """What a peer knows of pools and replaced drives. Written to the drives by `store`, or at the next review."""
        if other.state is not State.FORMED:
            return
        if self.cluster is None:
            self._peer_format = other  # and `run` looks again
        elif self.cluster.fits(other):
            merged = self.cluster.merged(other)
            if merged.matrix != self.cluster.matrix:
                self._adopt(merged)

    @property
    def known_revision(self) -> int:
        """The newest revision that this node has heard of, stored or not."""
        known = self.cluster or self._peer_format
        return 0 if known is None else known.revision

    @property
    def stored_revision(self) -> int:
        """The newest revision of the cluster that this node cannot forget: all of its drives that work have it."""
        if self.cluster is None:
            return 0
        stored = [f.format.revision for f in self.local if f.kind is Kind.OURS and f.format]
        return min(stored, default=self.cluster.revision)

    async def store(self) -> None:
        """Writes what was learnt to this node's drives now."""
        async with self._lock:
            if self.cluster is not None:
                await self._store(self.cluster)

    @property
    def is_stored(self) -> bool:
        """Whether what this node knows of the cluster is on its drives."""
        return self.cluster is None or self.stored_revision >= self.cluster.revision

    async def change(self, cluster: Format) -> None:
        """A next revision, made by this node (node.cluster.pools): stored here first, then taken over.

        ClientError when another change was faster; Unavailable when no drive of this node could store it.
        """
        async with self._lock:
            if self.cluster is None or cluster.revision != self.cluster.revision + 1:
                raise ClientError("the cluster has changed meanwhile: look again")
            failed = await self._store(cluster)
            if failed and len(failed) == sum(finding.kind is Kind.OURS for finding in self.local):
                raise Unavailable(f"no drive of this node could store it: {'; '.join(failed)}")
            self._adopt(cluster)

    async def end_of_move(self, revision: int) -> None:
        """Nothing is left in the previous placements of keys, so they are forgotten.

        To be called by whoever has proved it for this revision of the placement (Topology.revision). May be
        repeated, on any node: the result is the same. ClientError when the placement has another revision.
        """
        cluster = self.cluster
        if cluster is None:
            raise ClientError("the cluster is not known yet")
        if cluster.placement == revision + 1 and cluster.former_weights is None:
            return
        if cluster.placement != revision or cluster.former_weights is None:
            raise ClientError(
                f"the placement has revision {cluster.placement}, and not {revision} with keys on the move"
            )
        await self.change(
            replace_fields(
                cluster,
                revision=cluster.revision + 1,
                placement=revision + 1,
                former_weights=None,
            )
        )

    def on_change(self, listener: OnChange) -> None:
        """`listener(cluster, drives of this node)` at each change of either; at once if it is known."""
        self._listeners.append(listener)
        if self.cluster is not None:
            listener(self.cluster, self.local)

    async def _reconcile_drives(self, cluster: Format) -> None:
        """Brings this node's drives in line with a formed cluster."""
        before = self.local
        if self.cluster is not None:
            cluster = cluster.merged(self.cluster)
        for finding in before:
            if finding.kind is Kind.EMPTY and await self._may_take(finding):
                cluster = await self._enroll(finding, cluster)
        await self._store(cluster)
        self.left_empty = frozenset(f.drive for f in self.local if f.kind is Kind.EMPTY)
        self.waiting_for = tuple(_left_out(f) for f in self.local if f.kind is not Kind.OURS)
        self._adopt(cluster)

    async def _store(self, cluster: Format) -> tuple[str, ...]:
        """To this node's drives that lack it; -> what failed, in words."""
        stale = [
            f
            for f in self.local
            if f.format and cluster.knows(f.node, f.drive) and _outdated(f.format, cluster)
        ]
        failed = []
        for finding, text in zip(
            stale, await self._formats.write(cluster, stale, State.FORMED), strict=True
        ):
            if text:
                failed.append(text)
                continue
            stored = cluster.seen_from(finding.node, finding.drive, State.FORMED)
            self.local = tuple(
                replace(f, format=stored) if f.drive == finding.drive else f for f in self.local
            )
        return tuple(failed)

    async def _may_take(self, finding: DriveProbe) -> bool:
        if finding.drive in self._accepted:
            return True
        try:
            async with asyncio.timeout(BOOTSTRAP_TIMEOUT_S):
                return await self._may_be_taken(finding.path)
        except TimeoutError:
            return False

    async def _enroll(self, finding: DriveProbe, cluster: Format) -> Format:
        """Gives an empty drive a new id; -> the matrix with it, or unchanged where the drive refused."""
        drive_id = self._rng.bytes(ID_BYTES).hex()
        fresh = cluster.with_drive(finding.node, finding.drive, drive_id)
        (failed,) = await self._formats.write(fresh, [finding], State.FORMED)
        if failed:
            self._log.warning("could not take in an empty drive", reason=failed)
            return cluster
        self._log.info("took in an empty drive", path=finding.path, drive_id=drive_id)
        stored = fresh.seen_from(finding.node, finding.drive, State.FORMED)
        ours = replace(finding, kind=Kind.OURS, reason="", format=stored)
        self.local = tuple(ours if f is finding else f for f in self.local)
        return fresh

    def _adopt(self, cluster: Format) -> None:
        if self.cluster is not None:
            cluster = cluster.merged(
                self.cluster
            )  # peers may have told more while drives were written
        self.cluster = cluster
        seen = (cluster.matrix, tuple((f.kind, f.reason) for f in self.local))
        if seen != self._notified:
            self._notified = seen
            for listener in self._listeners:
                listener(cluster, self.local)

    def _report(self, event: str) -> None:
        """When it changes, and once a minute as long as it lasts."""
        now = self._clock.monotonic()
        said, at = self._reported
        awaited = _by_node(self.waiting_for)
        if awaited.keys() != said or now - at >= _REMINDED_S:
            self._reported = (set(awaited), now)
            self._log.warning(event, awaited=_shortened(tuple(awaited.values())))


def _left_out(finding: DriveProbe) -> str:
    if finding.kind is not Kind.EMPTY:
        return str(finding)
    return (
        f"{finding} in a formed cluster and not a mount of its own: mount the drive, or run "
        f"`holdfast drive accept {finding.node}:{finding.path}`"
    )


def _outdated(stored: Format, cluster: Format) -> bool:
    return stored.state is not State.FORMED or stored.matrix != cluster.matrix


def _by_node(reasons: tuple[str, ...]) -> dict[str, str]:
    """One line for what drives of a node have in common, by what stays the same from look to look: a drive that does
    not answer may do so for another cause each time."""
    alike: dict[str, list[str]] = {}
    for reason in reasons:
        place, _, what = reason.partition(": ")
        same = f"{place.partition('/')[0]}: {what.partition(' (')[0]}"
        alike.setdefault(same, []).append(reason)
    return {
        same: lines[0] + (f" (and {len(lines) - 1} more of this node)" if lines[1:] else "")
        for same, lines in alike.items()
    }


def _shortened(reasons: tuple[str, ...], most: int = 8) -> list[str]:
    more = [f"and {len(reasons) - most} more"] if len(reasons) > most else []
    return [*reasons[:most], *more]
