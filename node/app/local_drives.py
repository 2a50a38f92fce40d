"""Adds drives to a running node, and makes its drives follow the stored layout."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from node.app.core import ProcessCore
from node.base.config.workers import describe_insufficient_memory, describe_unbudgeted_drives
from node.base.errors import ClientError, Unavailable
from node.base.limits import BOOTSTRAP_TIMEOUT_S
from node.base.model.operation_pairs import Operation, State, require_allowed
from node.cluster.drives.drive_matching import build_bindings, list_expected_drives
from node.cluster.drives.format_file import ClusterLayout, FormatError, decode_format
from node.cluster.drives.layout_edits import find_free_drive_number
from node.cluster.drives.members import MemberState
from node.cluster.drives.monitored_drive import DriveState
from node.cluster.drives.startup_classification import DriveClassification, DriveStartupState
from node.cluster.state.bootstrap import BOOTSTRAP_RETRY_S, ClusterBootstrap
from node.runtime.system.folder_inspection import DriveInspection, require_separate


class LocalDrives:
    def __init__(self, core: ProcessCore, bootstrap: ClusterBootstrap) -> None:
        self._core, self._bootstrap = core, bootstrap
        self._changed = asyncio.Event()
        self._adding = asyncio.Lock()
        self._is_any_set_degraded: Callable[[], bool] = lambda: True
        bootstrap.add_format_listener(self._bind_drives)

    def _bind_drives(self, cluster: ClusterLayout, drives: tuple[DriveClassification, ...]) -> None:
        if cluster.has_layout:
            self._core.bind_drives(build_bindings(cluster, drives))
            self._changed.set()

    async def run(self, is_any_set_degraded: Callable[[], bool]) -> None:
        """Reviews the drives after each change, and until the layout lists them as they are."""
        self._is_any_set_degraded = is_any_set_degraded
        self._warn_of_ignored_parity()
        while True:
            enrollment = self._bootstrap.enrollment
            if enrollment.build_edit() is None and not enrollment.held:
                await self._changed.wait()
            self._changed.clear()
            await self.review()
            await self._core.clock.sleep(BOOTSTRAP_RETRY_S)

    def _warn_of_ignored_parity(self) -> None:
        cluster, parity = self._bootstrap.cluster, self._core.settings.parity
        if not cluster or not cluster.has_layout or parity is None:
            return
        if all(each.parity != parity for each in cluster.final_plan):
            remedy = "unset it, and change the code with `holdfast layout set`"
            self._core.log.warning("HOLDFAST_PARITY ignored", parity=parity, remedy=remedy)

    async def review(self) -> None:
        drives = self._core.dispatcher.local_drives
        await self._bootstrap.recheck_drives(
            lambda index: any(d.index == index and (d.saturated or d.resting) for d in drives())
        )

    async def inspect(self, path: str) -> DriveInspection:
        """Writes nothing. Raises ClientError if the folder cannot be added."""
        core, layout = self._core, self._require_layout()
        if not os.path.isabs(path) or not path.isprintable():
            raise ClientError(f"{path!r} is not an absolute path, such as /mnt/disk2")
        path = "/" + os.path.normpath(path).lstrip("/")  # noqa: ASYNC240 - it does no I/O
        if refusal := self._bootstrap.finder.describe_original(layout, path):
            raise ClientError(refusal)
        drives = core.dispatcher.local_drives()
        for drive in drives:
            if drive.path == path and drive.state is DriveState.UNFORMATTED:
                raise ClientError(
                    f"{path} is the path of a missing drive: to replace that one, run "
                    f"`holdfast drive accept {core.settings.node}{path}`"
                )
            require_separate(path, drive.path, Path(path), Path(drive.path))
        online = tuple(drive.path for drive in drives if drive.state is DriveState.ONLINE)
        try:
            async with asyncio.timeout(BOOTSTRAP_TIMEOUT_S):
                found = await core.machine.files.run(core.machine.inspect_folder, path, online)
        except TimeoutError:
            raise ClientError(f"{path} does not respond: check its drive and its mount") from None
        warnings = [self._check_contents(layout, found)]
        if not self.find_returning_drive(found):
            warnings.append(self._check_limits(layout))
        if len(listed := core.settings.local_drive_paths) == 1 and path not in listed:
            warnings.append(
                f"the node finds its drives through {listed[0]}: so that it can also start without that "
                f"one, add {path} to its command line or HOLDFAST_VOLUMES"
            )
        return replace(found, warnings=(*found.warnings, *filter(None, warnings)))

    def find_returning_drive(self, found: DriveInspection) -> str:
        """Returns the id of the missing drive that an inspected folder holds, or ""."""
        drive_id = decode_format(found.format).drive_id if found.format else ""
        expected = list_expected_drives(self._require_layout(), self._core.settings.node)
        return drive_id if any(drive.id == drive_id for drive in expected) else ""

    def _require_layout(self) -> ClusterLayout:
        layout, me = self._bootstrap.cluster, self._core.settings.node
        if layout is None:
            raise Unavailable("the node is waiting for its cluster")
        if not layout.has_layout:
            require_allowed(Operation.LAYOUT_CHANGE, State.UNFINALIZED_UPGRADE)
        if me not in layout.nodes or layout.nodes_by_id[me].state is not MemberState.ACTIVE:
            raise ClientError(f"{me} is leaving the cluster: add the drive to another node")
        return layout

    def _check_limits(self, layout: ClusterLayout) -> str:
        """Returns a warning, or ""."""
        settings = self._core.settings
        find_free_drive_number(layout, settings.node)
        count = len(list_expected_drives(layout, settings.node)) + 1
        budget = settings.workers, settings.memory_limit_bytes, count
        if problem := describe_insufficient_memory(*budget):
            raise ClientError(f"{problem}, and restart the node")
        return describe_unbudgeted_drives(*budget)

    def _check_contents(self, layout: ClusterLayout, found: DriveInspection) -> str:
        """Returns a warning, or ""."""
        if not found.format:
            return ""
        path = found.path
        try:
            stored = decode_format(found.format)
        except FormatError as error:
            raise ClientError(
                f"{path} has an unusable format.json: name an empty folder"
            ) from error
        if stored.cluster_id != layout.cluster_id:
            raise ClientError(
                f"{path} belongs to cluster {stored.cluster_id}: name an empty folder"
            )
        drive = layout.drives_by_id.get(stored.drive_id)
        if drive is not None and drive.state is not MemberState.LOST:
            present = {each.format.drive_id for each in self._bootstrap.local if each.format}
            if drive.node != self._core.settings.node or drive.id in present:
                raise ClientError(f"{path} is the drive {drive.node}{drive.path}, or a copy of it")
            return f"{path} holds the missing drive {drive.path}, which returns with its data"
        if stored.replaces is not None:
            return ""
        if stored.drive_id in layout.slots_by_drive or self._is_any_set_degraded():
            raise ClientError(
                f"{path} is a former drive of this cluster, and may hold the only copy of some data while "
                "an erasure set is degraded: add an empty drive, or wait until the cluster is healthy. If too few "
                f"drives are left, `holdfast drive accept {self._core.settings.node}{path}` uses its data again"
            )
        return f"{path} is a former drive of this cluster: its data stays in unverified/ until it is found elsewhere"

    async def add(self, path: str, *, deadline: float) -> None:
        """Adds the folder as a new drive. Raises ClientError, or Unavailable, after which it may still be added."""
        try:
            async with asyncio.timeout(deadline - self._core.clock.monotonic()), self._adding:
                await self._enroll(await self.inspect(path))
        except TimeoutError:
            reason = self._bootstrap.agreement_problem or "it does not respond in time"
            raise Unavailable(
                f"{path} is not added yet ({reason}): check `holdfast layout`, and repeat the command if necessary"
            ) from None

    async def _enroll(self, found: DriveInspection) -> None:
        bootstrap, enrollment, path = self._bootstrap, self._bootstrap.enrollment, found.path
        enrollment.failures.pop(path, None)
        enrollment.adding.add(path)
        if found.format and not self.find_returning_drive(found):
            enrollment.reusable.add(decode_format(found.format).drive_id)
        index = bootstrap.finder.open_path(path)
        try:
            while True:
                await self.review()
                probe = bootstrap.local[index]
                is_listed = probe.member is not None and probe.member.path == path
                if probe.kind is DriveStartupState.OURS and is_listed:
                    return
                if probe.is_wrong_drive:
                    raise ClientError(enrollment.failures.get(path) or str(probe))
                await self._core.clock.sleep(BOOTSTRAP_RETRY_S)
        finally:
            # The checks hold only for what was at the path just now.
            enrollment.reusable.clear()
            if bootstrap.local[index].kind is not DriveStartupState.CANDIDATE:
                enrollment.adding.discard(path)
