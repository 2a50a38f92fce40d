"""Plans the operator's layout changes, and applies those that are confirmed.

Nothing here reads a document or takes a lock, so a change also works while erasure sets have no quorum.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial, reduce
from itertools import permutations

import msgspec

from node.api.admin import models
from node.app.status import data_guards, node_logs
from node.app.status.admin_messages import NewDrivesRequest
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource
from node.app.status.layout import names, plans
from node.app.status.new_drives import NewDrive
from node.base.errors import ClientError, Unavailable
from node.cluster.drives.format_file import DriveFormat, LayoutEdit
from node.cluster.drives.layout_edits import find_free_drive_number, put_drive
from node.cluster.drives.members import LayoutDrive, MemberState
from node.cluster.layout import changes
from node.cluster.layout.assessment import DriveFacts, Facts
from node.cluster.layout.recovery import recover

_AGREEMENT_TIMEOUT_S = 10.0
_POLL_S = 0.25
_RESPONSE_TIME_S = 2.0  # left for an error that names the cause, before the request times out
_new_drives_decoder = msgspec.msgpack.Decoder(list[NewDrive] | None)


def require_layout(node: NodeStatusSource) -> DriveFormat:
    layout = node.formation.bootstrap.cluster
    if layout is None:
        raise Unavailable("the node is waiting for its cluster")
    if not layout.has_layout:
        raise ClientError("this needs a finalized upgrade: run `holdfast upgrade finalize`")
    return layout


class LayoutChanger:
    """Serves one request, with the layout and the drives' sizes at its start."""

    def __init__(self, node: NodeStatusSource, exchange: StatusExchange, deadline: float) -> None:
        self._node, self._core, self._exchange = node, node.core, exchange
        self._deadline = deadline - _RESPONSE_TIME_S
        self._layout = require_layout(node)
        self._facts = plans.round_capacities(exchange.collect_drive_facts())

    async def run(self, wanted: models.LayoutChange) -> models.LayoutPlan:
        if self._core.settings.node not in self._layout.nodes:
            raise ClientError("this node has left the cluster: send the request to another one")
        match wanted:
            case models.AddDrivesRequest():
                return await self._add_drives(wanted)
            case models.RemoveDriveRequest():
                return await self._remove_drive(wanted)
            case models.RemoveNodesRequest():
                return await self._remove_nodes(wanted)
            case models.SetCodeRequest():
                k, m = _parse_code(wanted.code)
                edit = partial(changes.set_code, facts=self._facts, k=k, m=m)
                return await self._plan_or_apply(wanted, edit)
        assert isinstance(wanted, models.CancelChangeRequest)
        return await self._plan_or_apply(wanted, changes.cancel)

    async def _plan_or_apply(
        self,
        wanted: models.LayoutChange,
        edit: LayoutEdit,
        warnings: Sequence[str] = (),
        lost: Sequence[str] = (),
    ) -> models.LayoutPlan:
        planned = edit(self._layout)
        warnings = (*warnings, *self._list_shared_disks(planned))
        plan = plans.build_plan(self._layout, planned, self._facts, warnings)
        if not wanted.confirm:
            return plan
        plans.require_confirmation(plan, wanted)
        deadline = min(self._deadline, self._core.clock.monotonic() + _AGREEMENT_TIMEOUT_S)
        result = await self._node.formation.agreement.change(
            plans.restrict_edit(edit, self._layout, planned), deadline=deadline, lost=lost
        )
        return self._record_applied(plan, result.revision)

    def _list_shared_disks(self, planned: DriveFormat) -> list[str]:
        """Warns of the sets with new drives whose tolerance is less than their code suggests."""
        reports = self._exchange.reports_of_online_nodes().values()
        disks = {d.drive_id: d.location.disk for report in reports for d in report.drives}
        groups: dict[tuple[int, int, str], list[str]] = {}
        for drive_id, (pool, row, _) in planned.slots_by_drive.items():
            if disk := disks.get(drive_id):
                groups.setdefault((pool, row, disk), []).append(drive_id)
        return [
            f"{', '.join(sorted(str(planned.drives_by_id[d]) for d in ids))} are on one disk, and fail together"
            for ids in groups.values()
            if len(ids) > 1 and set(ids) - self._layout.slots_by_drive.keys()
        ]

    def _record_applied(self, plan: models.LayoutPlan, revision: int) -> models.LayoutPlan:
        self._core.log.info("layout changed by operator", revision=revision, steps=plan.steps)
        return plan.model_copy(update={"applied": True, "revision": revision})

    # ---- removals --------------------------------------------------------------------------------
    async def _remove_drive(self, wanted: models.RemoveDriveRequest) -> models.LayoutPlan:
        drive = names.find_drive(self._layout, wanted.drive)
        edit = partial(changes.remove_drive, facts=self._facts, drive_id=drive.id, lost=wanted.lost)
        warnings = await self._check_data_loss(wanted, edit, drive.path)
        warnings.append(
            f"if the command line or HOLDFAST_VOLUMES of {drive.node} names {drive.path}, make sure "
            "before you unmount it that it also names a drive that stays, or the next start finds no store"
        )
        return await self._plan_or_apply(wanted, edit, warnings)

    async def _remove_nodes(self, wanted: models.RemoveNodesRequest) -> models.LayoutPlan:
        nodes = sorted({names.find_node(self._layout, name) for name in wanted.nodes})
        lost = nodes if wanted.lost else []
        if online := [node for node in lost if self._is_online(node)]:
            raise ClientError(f"{online[0]} is online: stop it first, or remove it without --lost")
        # The data of one node must not move to another that leaves too.
        leaving = {drive.id for drive in self._layout.spares if drive.node in nodes}
        facts = {d: each for d, each in self._facts.items() if d not in leaving}

        def remove(layout: DriveFormat, node: str) -> DriveFormat:
            return changes.remove_node(layout, facts, node, lost=wanted.lost)

        def edit(layout: DriveFormat) -> DriveFormat:
            return reduce(remove, nodes, layout)

        warnings = await self._check_data_loss(wanted, edit)
        if lost:
            warnings.append("make sure that a lost node is switched off, and not just unreachable")
        return await self._plan_or_apply(wanted, edit, warnings, lost)

    async def _check_data_loss(
        self,
        wanted: models.RemoveDriveRequest | models.RemoveNodesRequest,
        edit: LayoutEdit,
        path: str | None = None,
    ) -> list[str]:
        """Refuses to give up what may be the only copy of some data. With `force`, returns a warning instead."""
        if wanted.force and not wanted.lost:
            raise ClientError("--force applies only to --lost")
        if wanted.force:
            return ["--force: data that the other drives cannot restore is lost"]
        given_up = plans.find_drives_given_up(self._layout, edit(self._layout))
        for node in sorted({self._layout.drives_by_id[d].node for d in given_up}):
            if not await data_guards.wait_for_data_elsewhere(self._node, node, path):
                cluster = self._node.require_engine(explain=True).cluster
                await data_guards.require_data_elsewhere(cluster, node, path)
        return []

    def _is_online(self, node: str) -> bool:
        return node == self._core.settings.node or node in self._core.membership.online_peers()

    # ---- new drives ------------------------------------------------------------------------------
    async def _add_drives(self, wanted: models.AddDrivesRequest) -> models.LayoutPlan:
        """Inspects every drive before it adds the first."""
        paths = self._group_new_paths(wanted.drives)
        planned, facts, warnings = self._layout, dict(self._facts), []
        for node in paths:
            for new in await self._call_drive_node(node, paths[node], add=False):
                number = find_free_drive_number(planned, node)
                # Its node chooses the real id.
                drive = LayoutDrive(
                    id=f"{len(planned.drives):032x}", node=node, number=number, path=new.path
                )
                planned = put_drive(planned, drive)
                facts[drive.id] = DriveFacts(capacity_bytes=new.capacity_bytes)
                warnings += [f"{node}: {warning}" for warning in new.warnings]
        rounded: Facts = plans.round_capacities(facts)
        plan = plans.build_plan(self._layout, recover(planned, rounded), rounded, warnings)
        if not wanted.confirm:
            return plan
        plans.require_confirmation(plan, wanted)
        for node in paths:
            try:
                await self._call_drive_node(node, paths[node], add=True)
            except ClientError as error:
                raise ClientError(
                    f"{error}. Drives that were added before stay, and are skipped when you repeat the command"
                ) from error
        return self._record_applied(plan, await self._wait_for_drives(paths))

    def _group_new_paths(self, drives: Sequence[str]) -> dict[str, list[str]]:
        """Skips the drives that were added already, so that an interrupted command can be repeated."""
        layout, found = self._layout, dict[str, list[str]]()
        present = {
            (d.node, d.path)
            for d in layout.drives
            if d.id in self._facts and d.state is MemberState.ACTIVE
        }
        for node, path in dict.fromkeys(names.parse_drive_location(layout, d) for d in drives):
            if (state := layout.nodes_by_id[node].state) is not MemberState.ACTIVE:
                raise ClientError(f"{node} is {state}, and takes no new drives")
            if not self._is_online(node):
                raise ClientError(f"{node} is offline: start it first")
            if (node, path) not in present:
                found.setdefault(node, []).append(path)
        for outer, inner in (pair for paths in found.values() for pair in permutations(paths, 2)):
            if inner.startswith(f"{outer}/"):
                raise ClientError(f"{inner} is inside {outer}")
        return found

    async def _call_drive_node(self, node: str, paths: list[str], *, add: bool) -> list[NewDrive]:
        request = NewDrivesRequest(self._core.rng.bytes(8), tuple(paths), add)
        while self._core.clock.monotonic() < self._deadline:
            if node == self._core.settings.node:
                found = await self._exchange.new_drives.handle_request(request)
            else:
                found = _new_drives_decoder.decode(
                    await node_logs.send_admin_request(
                        self._node, self._exchange, node, request, self._deadline
                    )
                )
            if found is not None:
                return found
        raise Unavailable(f"{node} is still busy with {', '.join(paths)}: repeat the command")

    async def _wait_for_drives(self, paths: dict[str, list[str]]) -> int:
        """Returns the revision once this node sees the drives online, so that the next command can use them."""
        wanted, clock = {(node, path) for node in paths for path in paths[node]}, self._core.clock
        until = min(self._deadline, clock.monotonic() + _AGREEMENT_TIMEOUT_S)
        while True:
            await self._exchange.refresh_stale_reports(until, max_age_s=0.0)
            layout, facts = require_layout(self._node), self._exchange.collect_drive_facts()
            online = {(d.node, d.path) for d in layout.drives if d.id in facts}
            if wanted <= online or clock.monotonic() >= until:
                return layout.revision
            await clock.sleep(_POLL_S)


def _parse_code(text: str) -> tuple[int, int]:
    if (match := re.fullmatch(r" *([0-9]{1,3}) *\+ *([0-9]{1,3}) *", text)) is None:
        raise ClientError(f"{text!r}: expected the numbers of data and parity shards, as in 4+2")
    return int(match[1]), int(match[2])
