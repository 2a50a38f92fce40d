"""Finalizes an upgrade in three steps that rule out a downgrade: segment files, stored layout and piece checksums.

The first is `uses_segments` in the cluster format (node.cluster.drives.format_file). It is set by bootstrap or by
`finalize`, is never cleared, and spreads with every handshake, so returning nodes, new drives and new pools follow.

A drive is switched only after its own format.json has the decision. Older releases refuse that version of the file
before they open the catalog, so they never see a drive that is partly converted.

The second begins when the format gets `voters`, which spread in the same way. A node that knows them replaces no drive
and changes no pool, so the formats stop changing. The voters then choose the first layout from the merged formats
(node.cluster.layout.agreement), by themselves if the command is interrupted.

The third is two revisions of that layout, so it is as durable as any, and reaches every later drive and node.
`starting` makes 0.3.0 refuse the drives. `started` follows once every node has stored that, and lets new parts use
shard format 2, which 0.3.0 would take for corruption. From `starting` on, a peer that runs 0.3.0 counts as offline.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager, suppress
from functools import partial

from msgspec.structs import replace

from node.base.config.feature_levels import LAYOUT, OLDEST, PIECE_CHECKSUMS, SEGMENTS
from node.base.config.settings import Settings
from node.base.errors import ClientError, HoldfastError, Unavailable
from node.base.limits import BOOTSTRAP_TIMEOUT_S
from node.base.model.operation_pairs import Operation, State, find_obstacle
from node.base.protocol import drive_ops
from node.cluster.drives.dispatcher import DriveDispatcher
from node.cluster.drives.format_file import ClusterLayout, LayoutEdit, StepState
from node.cluster.drives.monitored_drive import DriveState, LocalDriveStatus
from node.cluster.drives.startup_classification import find_node_replacements
from node.cluster.rpc.errors import PeerRefused, old_shard_format_error
from node.cluster.state.bootstrap import ClusterBootstrap
from node.cluster.state.heartbeat_fields import FORMAT, LEVEL, REVISION
from node.cluster.state.membership import Membership
from node.runtime.interfaces import Clock
from node.runtime.observe.log import Log
from node.runtime.observe.problems import CODES, Problem, make_problem

ExcludeCommands = Callable[[float], AbstractAsyncContextManager[object]]

FINALIZING_CONTINUES = (
    "finalizing has begun, and ends automatically when every node is online: see "
    "`holdfast upgrade status`"
)
_REMEDY = CODES["UpgradeIncomplete"].remedy
_POLL_S = 0.1
_AGREEMENT_TIMEOUT_S = 8.0


class UpgradeFinalizer:
    """Takes the steps, and switches this node's drives to segment files."""

    def __init__(
        self,
        *,
        settings: Settings,
        bootstrap: ClusterBootstrap,
        members: Membership,
        drives: DriveDispatcher,
        exchange_handshakes: Callable[[str, float], Awaitable[object]],
        choose_first_layout: Callable[[float], Awaitable[object]],
        change_layout: Callable[[LayoutEdit, float], Awaitable[object]],
        clock: Clock,
        log: Log,
    ) -> None:
        self._settings = settings
        self._bootstrap = bootstrap
        self._members = members
        self._drives = drives
        self._exchange_handshakes = exchange_handshakes
        self._choose_first_layout = choose_first_layout
        self._change_layout = change_layout
        self._clock = clock
        self._log = log
        self._switching: set[int] = set()  # indexes of drives with an outstanding request
        self._errors: dict[int, str] = {}  # the last logged error of each drive
        self._has_logged_held_level = False
        self._refused: set[str] = set()  # the members whose last heartbeat was from 0.3.0

    @property
    def is_finalized(self) -> bool:
        cluster = self._bootstrap.cluster
        return cluster is not None and cluster.uses_segments

    # ---- the decision ----------------------------------------------------------------------------
    def list_blockers(self, required: int = SEGMENTS) -> tuple[str, ...]:
        """Returns a sentence for each listed or member node that is not known to run at the required level."""
        return tuple(
            f"{node} is offline" if level is None else f"{node} runs at feature level {level}"
            for node, level in self._get_levels_by_node().items()
            if level is None or level < required
        )

    def list_layout_blockers(self) -> tuple[str, ...]:
        """Returns a sentence for everything that prevents the start of the stored layout."""
        cluster = self._bootstrap.cluster
        if cluster is None or cluster.has_layout:
            return ()
        blockers = list(self.list_blockers(LAYOUT))
        state = State.LAYOUT_CHANGE if cluster.is_placement_changing else None
        if obstacle := find_obstacle(Operation.FINALIZE, state):
            blockers.append(str(obstacle))
        for old, new in find_node_replacements(self._settings, cluster):
            blockers.append(f"`holdfast node replace {old} {new}` is pending")
        return tuple(blockers)

    def list_piece_checksum_blockers(self) -> tuple[str, ...]:
        """Returns a sentence for each node that prevents the third step, or its end."""
        is_done = self._piece_checksums is StepState.STARTED
        return () if is_done else self.list_blockers(PIECE_CHECKSUMS)

    def list_problems(self) -> tuple[Problem, ...]:
        """Describes the nodes that are too old for the drives' format or held below it, or that delay a step."""
        cluster = self._bootstrap.cluster
        if cluster is None or not cluster.uses_segments:
            return ()
        problems = []
        for node, level in self._get_levels_by_node().items():
            if node in self._refused:
                summary = str(old_shard_format_error(node))
                problems.append(make_problem("UpgradeIncomplete", "", summary))
            elif level is not None and level < self._format_level:
                summary = _describe_held_node(node, level, self._format_level)
                problems.append(make_problem("UpgradeIncomplete", "", summary))
            elif level is None and cluster.is_starting_layout:
                summary = f"finalizing the upgrade waits for {node}, and no drive can be replaced until then"
                remedy = "start that node, with empty drives if its own are lost"
                problems.append(make_problem("UpgradeIncomplete", "", summary, remedy))
        return tuple(problems)

    @property
    def _format_level(self) -> int:
        if self._piece_checksums is not StepState.OFF:
            return PIECE_CHECKSUMS
        cluster = self._bootstrap.cluster
        return LAYOUT if cluster and cluster.voters else SEGMENTS

    @property
    def _piece_checksums(self) -> StepState:
        cluster = self._bootstrap.cluster
        return cluster.piece_checksums if cluster else StepState.OFF

    def find_peer_refusal(self, peer: str, values: Mapping[str, int]) -> PeerRefused | None:
        """Returns why a peer with these heartbeat values must count as offline, or None.

        On drives from before the third step, 0.3.0 would start, and store records without their parts' format.
        """
        if FORMAT in values or self._piece_checksums is StepState.OFF:
            self._refused.discard(peer)
            return None
        refusal = old_shard_format_error(peer)
        if peer not in self._refused:
            self._refused.add(peer)
            self._log.warning("peer refused", reason=str(refusal), remedy=_REMEDY)
        return refusal

    def _get_levels_by_node(self) -> dict[str, int | None]:
        """Returns each node's feature level, or None if it is offline: it may return with another version."""
        cluster, online = self._bootstrap.cluster, self._members.online_peers()
        # Beside a stored layout, listed names are addresses.
        listed = () if cluster and cluster.has_layout else self._settings.node_names
        nodes = (*listed, *(cluster.nodes if cluster else ()))
        levels: dict[str, int | None] = dict.fromkeys(nodes)
        for peer in online:
            levels[peer] = self._members.peer_heartbeat_value(peer, LEVEL) or OLDEST
        levels[self._settings.node] = self._settings.feature_level
        return levels

    async def finalize(self, exclude_pool_commands: ExcludeCommands, *, deadline: float) -> None:
        """Takes the steps that every node's feature level allows, unless they are already taken.

        Raises ClientError with what prevents it, or Unavailable, after which it may still take effect.
        """
        if (cluster := self._bootstrap.cluster) is None:
            raise Unavailable("the node is waiting for its cluster")
        level = min(filter(None, self._get_levels_by_node().values()))
        if level < LAYOUT and not cluster.uses_segments:
            await self._start_segments(deadline)
        if level >= LAYOUT and not cluster.has_layout:
            await self._start_layout(exclude_pool_commands, deadline)
        if level >= PIECE_CHECKSUMS and self._piece_checksums is not StepState.STARTED:
            await self._start_piece_checksums(deadline)

    async def _start_piece_checksums(self, deadline: float) -> None:
        self._require_level(PIECE_CHECKSUMS)
        await self._change_layout(_begin_piece_checksums, deadline)
        give_up_at = deadline - BOOTSTRAP_TIMEOUT_S  # leaves time for the second revision
        while not self._may_end_piece_checksums():
            if self._piece_checksums is StepState.STARTED:
                return  # another node was faster
            if self._clock.monotonic() >= give_up_at or self.list_piece_checksum_blockers():
                raise Unavailable(FINALIZING_CONTINUES)
            await self._clock.sleep(_POLL_S)
        await self._end_piece_checksums(deadline)

    async def resume(self) -> None:
        """Ends the third step if its command was interrupted. Call it periodically."""
        if self._may_end_piece_checksums():
            with suppress(Unavailable):
                await self._end_piece_checksums(self._clock.monotonic() + _AGREEMENT_TIMEOUT_S)

    def _may_end_piece_checksums(self) -> bool:
        """Returns whether the step has begun, and every node has stored that on its working drives."""
        layout = self._bootstrap.cluster
        if layout is None or layout.piece_checksums is not StepState.STARTING:
            return False
        peers = (node for node in layout.nodes if node != self._settings.node)
        stored = (self._members.peer_heartbeat_value(peer, REVISION) for peer in peers)
        is_stored = all(revision >= layout.revision for revision in stored)
        return is_stored and self._bootstrap.is_format_stored

    async def _end_piece_checksums(self, deadline: float) -> None:
        await self._change_layout(partial(replace, piece_checksums=StepState.STARTED), deadline)
        self._log.info("upgrade finalized", feature_level=PIECE_CHECKSUMS)

    async def _start_layout(self, exclude_pool_commands: ExcludeCommands, deadline: float) -> None:
        self._require_no_layout_blockers()
        async with exclude_pool_commands(deadline):
            self._require_no_layout_blockers()  # now with what every node knows
            if (cluster := self._bootstrap.cluster) and not cluster.voters:
                starting = replace(cluster, uses_segments=True, voters=cluster.lock_servers)
                self._bootstrap.merge_peer_format(starting)
            await self._choose_first_layout(deadline)
        self._log.info("upgrade finalized", feature_level=LAYOUT)
        self.switch_local_drives()

    def _require_no_layout_blockers(self) -> None:
        if blockers := self.list_layout_blockers():
            raise ClientError(
                f"this needs every node online at feature level {LAYOUT} and no other change in "
                f"progress, but {', '.join(blockers)}"
            )

    def _require_level(self, level: int) -> None:
        if blockers := self.list_blockers(level):
            raise ClientError(
                f"this needs feature level {level} on every node, but {', '.join(blockers)}: "
                "start and upgrade these nodes first, and unset their HOLDFAST_FEATURE_LEVEL"
            )

    async def _start_segments(self, deadline: float) -> None:
        self._require_level(SEGMENTS)
        await self._bootstrap.commit_use_of_segments()
        self._log.info("upgrade finalized", feature_level=SEGMENTS)
        self.switch_local_drives()
        # A peer that misses this handshake gets the decision with a periodic one.
        until = min(deadline, self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S)
        handshakes = [self._exchange_handshakes(p, until) for p in self._members.online_peers()]
        for result in await asyncio.gather(*handshakes, return_exceptions=True):
            if isinstance(result, BaseException) and not isinstance(result, HoldfastError):
                raise result

    # ---- this node's drives ----------------------------------------------------------------------
    def switch_local_drives(self) -> None:
        """Switches the drives that still use the old format. Call it periodically, which retries failures."""
        if self.is_finalized:
            for drive in self._drives.local_drives():
                self.switch_drive(drive)

    def switch_drive(self, drive: LocalDriveStatus) -> None:
        """Sends EnableSegments if it is due. Called as a drive comes online, it precedes all client writes."""
        if not self._bootstrap.is_use_of_segments_stored(drive.index):
            return
        level = self._settings.feature_level
        if level < self._format_level and not self._has_logged_held_level:
            self._has_logged_held_level = True
            reason = _describe_held_node(self._settings.node, level, self._format_level)
            self._log.warning("downgrade no longer possible", reason=reason, remedy=_REMEDY)
        if level < SEGMENTS:
            return
        is_due = drive.state is DriveState.ONLINE and drive.usage and not drive.usage.uses_segments
        if is_due and drive.index not in self._switching:
            self._switching.add(drive.index)
            deadline = self._clock.monotonic() + BOOTSTRAP_TIMEOUT_S
            sent = self._drives.submit_op(
                drive.drive_id, drive_ops.EnableSegments(), deadline=deadline
            )
            sent.add_done_callback(partial(self._on_drive_reply, drive))

    def _on_drive_reply(self, drive: LocalDriveStatus, sent: asyncio.Future[bytes]) -> None:
        self._switching.discard(drive.index)
        if sent.cancelled():
            return
        result = sent.exception() or drive_ops.decode_reply(sent.result())
        if isinstance(result, drive_ops.Done):
            self._errors.pop(drive.index, None)
            self._drives.check_health_now(drive.drive_id)  # so that status shows the change
            return
        reason = result.detail if isinstance(result, drive_ops.Failed) else str(result)
        if self._errors.get(drive.index) != reason:
            self._errors[drive.index] = reason
            self._log.warning("switch to segment files failed", drive=drive.path, reason=reason)


def _begin_piece_checksums(layout: ClusterLayout) -> ClusterLayout:
    if layout.piece_checksums is not StepState.OFF:
        return layout
    return replace(layout, piece_checksums=StepState.STARTING)


def _describe_held_node(node: str, level: int, format_level: int) -> str:
    return (
        f"{node} runs at feature level {level}, but the cluster uses the drive format of level "
        f"{format_level}, so a downgrade is no longer possible"
    )
