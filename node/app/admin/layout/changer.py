"""Plans the operator's layout changes, and applies those that are confirmed.

Nothing here reads a document or takes a lock, so a change also works while erasure sets have no quorum.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial

import msgspec
from msgspec.structs import replace

from node.api.admin import models
from node.app import takeover_drives
from node.app.admin import data_guards
from node.app.admin.layout import large_objects, names, plans
from node.app.admin.messages import NewDrivesRequest
from node.app.admin.new_drives import NewDrive, NewDriveHandler
from node.app.admin.peers import send_admin_request
from node.app.status.drive_facts import derive_facts, list_online_drives
from node.app.status.exchange import StatusExchange
from node.app.status.interfaces import NodeStatusSource, require_layout
from node.app.status.layout.suggestions import suggest_codes
from node.app.status.layout.summary import omit_lost_drives, shorten_names
from node.app.status.reports import DriveReport, SlotReport
from node.base.errors import ClientError, CodedError, Unavailable
from node.cluster.drives.format_file import ClusterLayout, LayoutEdit
from node.cluster.drives.layout_edits import find_free_drive_number, put_drive
from node.cluster.drives.members import LayoutDrive, MemberState
from node.cluster.layout import changes
from node.cluster.layout.assessment import Facts, measure_slot_bytes
from node.cluster.quorum.shortage import is_drive_needed

_AGREEMENT_TIMEOUT_S = 10.0
_POLL_S = 0.25
_RESPONSE_TIME_S = 2.0  # left for an error that names the cause, before the request times out
_new_drives_decoder = msgspec.msgpack.Decoder(list[NewDrive] | None)


class _Superseded(ClientError):
    """Another revision was chosen while the change was being planned."""


class LayoutChanger:
    """Serves one request."""

    def __init__(
        self,
        node: NodeStatusSource,
        exchange: StatusExchange,
        new_drives: NewDriveHandler,
        deadline: float,
    ) -> None:
        self._node, self._core, self._exchange = node, node.core, exchange
        self._new_drives = new_drives
        self._deadline = deadline - _RESPONSE_TIME_S
        self._take_snapshot()

    def _take_snapshot(self) -> None:
        self._layout = require_layout(self._node)
        self._drives = list_online_drives(self._exchange.reports_of_online_nodes())
        self._facts: Facts = omit_lost_drives(self._layout, derive_facts(self._drives))

    async def run(self, wanted: models.LayoutChange) -> models.LayoutPlan:
        """Planning is too slow for an edit of the agreement, so it is repeated if the layout changes meanwhile."""
        while self._core.clock.monotonic() < self._deadline:
            try:
                return await self._attempt(wanted)
            except _Superseded:
                self._take_snapshot()
        raise CodedError("PlanChanged", plans.OUTDATED)

    async def _attempt(self, wanted: models.LayoutChange) -> models.LayoutPlan:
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
            case _:
                assert isinstance(wanted, models.CancelChangeRequest)
                edit = partial(changes.cancel, facts=self._facts)
        planned, engine = await self._run_edit(edit), self._node.engine
        if isinstance(wanted, models.SetCodeRequest) and engine is not None:
            await large_objects.require_room_for_objects(engine.cluster, planned, self._facts)
        return await self._plan_or_apply(wanted, planned)

    async def _run_edit(self, edit: LayoutEdit) -> ClusterLayout:
        return await self._core.cpu.run(edit, self._layout)

    async def _build_plan(
        self, wanted: models.LayoutChange, planned: ClusterLayout, warnings: Sequence[str]
    ) -> models.LayoutPlan:
        """Raises ClientError if the request confirms another plan."""
        run, known = self._core.cpu.run, self._exchange.list_known_drives()
        plan = await run(plans.build_plan, self._layout, planned, self._drives, warnings, known)
        if wanted.confirm:
            plans.require_confirmation(plan, wanted)
            return plan
        advice = await run(suggest_codes, planned, self._drives)
        for code in set(plan.before.codes) - set(plan.after.codes):  # the operator is leaving it
            advice = tuple(line for line in advice if f"set {code}`" not in line)
        return plan.model_copy(update={"advice": shorten_names(self._layout, advice)})

    async def _plan_or_apply(
        self,
        wanted: models.LayoutChange,
        planned: ClusterLayout,
        warnings: Sequence[str] = (),
        lost: Sequence[str] = (),
    ) -> models.LayoutPlan:
        plan = await self._build_plan(wanted, planned, warnings)
        if not wanted.confirm:
            return plan

        def adopt(newest: ClusterLayout) -> ClusterLayout:
            if newest.revision != planned.revision:
                raise _Superseded(plans.OUTDATED)
            return planned

        deadline = min(self._deadline, self._core.clock.monotonic() + _AGREEMENT_TIMEOUT_S)
        result = await self._node.formation.agreement.change(adopt, deadline=deadline, lost=lost)
        return self._record_applied(plan, result.revision)

    def _record_applied(self, plan: models.LayoutPlan, revision: int) -> models.LayoutPlan:
        self._core.log.info("layout changed by operator", revision=revision, steps=plan.steps)
        return plan.model_copy(update={"applied": True, "revision": revision})

    # ---- removals --------------------------------------------------------------------------------
    async def _remove_drive(self, wanted: models.RemoveDriveRequest) -> models.LayoutPlan:
        drive = names.find_drive(self._layout, wanted.drive)
        held = await takeover_drives.explain_held_drives(self._core, self._layout)
        if wanted.lost and not wanted.force and drive.id in held and drive.id in self._facts:
            raise ClientError(
                f"{drive} is online, and the takeover still needs MinIO's files beside it: remove it without --lost"
            )
        edit = partial(
            changes.remove_drive,
            facts=self._facts,
            drive_id=drive.id,
            lost=wanted.lost,
            force=wanted.force,
            held=held,
        )
        planned = await self._run_edit(edit)
        warnings = await self._check_data_loss(wanted, planned, drive.path)
        if drive.id in held and not wanted.lost:
            warnings.append(
                f"Holdfast's data moves now, but the drive leaves later, because {held[drive.id]}"
            )
        elif drive in takeover_drives.list_drives_beside_minio(self._layout):
            warnings.append(
                "objects that are not taken over exist only in MinIO's bucket folders beside this drive: "
                "do not erase the disk while it has any"
            )
        warnings.append(
            f"if the command line or HOLDFAST_VOLUMES of {drive.node} names {drive.path}, make sure "
            "before you unmount it that it also names a drive that stays, or the next start finds no store"
        )
        return await self._plan_or_apply(wanted, planned, warnings)

    async def _remove_nodes(self, wanted: models.RemoveNodesRequest) -> models.LayoutPlan:
        nodes = sorted({names.find_node(self._layout, name) for name in wanted.nodes})
        lost = nodes if wanted.lost else []
        if online := [node for node in lost if self._is_online(node)]:
            raise ClientError(f"{online[0]} is online: stop it first, or remove it without --lost")
        planned = await self._run_edit(
            lambda layout: changes.remove_nodes(
                layout, self._facts, *nodes, lost=wanted.lost, force=wanted.force
            )
        )
        warnings = await self._check_data_loss(wanted, planned)
        if lost:
            warnings.append("make sure that a lost node is switched off, and not just unreachable")
        return await self._plan_or_apply(wanted, planned, warnings, lost)

    async def _check_data_loss(
        self,
        wanted: models.RemoveDriveRequest | models.RemoveNodesRequest,
        planned: ClusterLayout,
        path: str | None = None,
    ) -> list[str]:
        """Refuses to give up what may be the only copy of some data. With `force`, returns a warning instead."""
        if wanted.force and not wanted.lost:
            raise ClientError("--force applies only to --lost")
        if wanted.force:
            return ["--force: data that the other drives cannot restore is lost"]
        given_up = plans.find_drives_given_up(self._layout, planned)
        for node in sorted({self._layout.drives_by_id[d].node for d in given_up}):
            if not await data_guards.wait_for_data_elsewhere(self._node, node, path):
                cluster = self._node.require_engine(explain=True).cluster
                await data_guards.require_data_elsewhere(cluster, node, path)
        superseded = {slot.drive for each in self._layout.sets for slot in each.superseded}
        for drive in sorted(superseded - planned.drives_by_id.keys()):
            if is_drive_needed(
                self._node.require_engine(explain=True).cluster, self._layout, drive
            ):
                raise ClientError(
                    f"the data of {self._layout.drives_by_id[drive]} cannot be rebuilt without it: bring "
                    "it back, and see `holdfast status`. With --lost --force, that data is given up"
                )
        if superseded - planned.drives_by_id.keys():
            return ["its data is not rebuilt yet: keep it until `holdfast heal --scan` succeeds"]
        return []

    def _is_online(self, node: str) -> bool:
        return node == self._core.settings.node or node in self._core.membership.online_peers()

    # ---- new drives ------------------------------------------------------------------------------
    async def _add_drives(self, wanted: models.AddDrivesRequest) -> models.LayoutPlan:
        """Inspects every drive before it adds the first. The plan predicts what the controller then does."""
        paths = self._group_new_paths(wanted.drives)
        planned, warnings = self._layout, []
        for node in paths:
            for new in await self._call_drive_node(node, paths[node], add=False):
                drive, report = self._predict_drive(planned, node, new.report)
                planned = put_drive(planned, drive)
                self._drives.append(report)
                warnings += [f"{node}: {warning}" for warning in new.warnings]
        if len(planned.drives) > len(self._layout.drives):
            self._facts = omit_lost_drives(planned, derive_facts(self._drives))
            planned = await self._core.cpu.run(
                changes.use_new_drives, planned, self._facts, self._list_overdue_drives()
            )
        plan = await self._build_plan(wanted, planned, warnings)
        if not wanted.confirm:
            return plan
        for node in paths:
            try:
                await self._call_drive_node(node, paths[node], add=True)
            except ClientError as error:
                raise ClientError(
                    f"{error}. Drives that were added before stay, and are skipped when you repeat the command"
                ) from error
        return self._record_applied(plan, await self._wait_for_drives(paths))

    def _predict_drive(
        self, layout: ClusterLayout, node: str, report: DriveReport
    ) -> tuple[LayoutDrive, DriveReport]:
        """A missing drive that returns at another path keeps its id and its shards."""
        if known := layout.drives_by_id.get(report.drive_id):
            slots = tuple(
                SlotReport(s.id, measure_slot_bytes(layout.places_by_slot[s.id][0], self._facts))
                for s in layout.slots_by_drive.get(known.id, ())
            )
            report = replace(report, slots=slots, live_bytes=sum(s.live_bytes for s in slots))
            return replace(known, path=report.path), report
        drive = LayoutDrive(
            id=f"{len(layout.drives):032x}",  # its node chooses the real one
            node=node,
            number=find_free_drive_number(layout, node),
            path=report.path,
            is_new=True,
        )
        return drive, replace(report, drive_id=drive.id)

    def _list_overdue_drives(self) -> list[str]:
        """Returns the failed drives whose recovery only waits for room."""
        maintenance = self._node.maintenance
        if maintenance is None or maintenance.layout.takeover_problems:
            return []
        watch = maintenance.layout.watch
        absent = (drive.id for drive in self._layout.drives if drive.id not in self._facts)
        return [drive for drive in absent if watch.seconds_until_recovery(drive) == 0]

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
        return found

    async def _call_drive_node(self, node: str, paths: list[str], *, add: bool) -> list[NewDrive]:
        request = NewDrivesRequest(self._core.rng.bytes(8), tuple(paths), add)
        while self._core.clock.monotonic() < self._deadline:
            if node == self._core.settings.node:
                found = await self._new_drives.handle_request(request)
            else:
                found = _new_drives_decoder.decode(
                    await send_admin_request(self._node, node, request, self._deadline)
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
