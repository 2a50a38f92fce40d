"""Inspects and adds drives on their own node.

That can take longer than a call between nodes may. The work therefore runs in the background, and the caller repeats
its request until the result is there.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from itertools import combinations
from pathlib import Path

import msgspec

from node.app.admin.messages import NewDrivesRequest
from node.app.status.interfaces import NodeStatusSource
from node.app.status.local_report import LocalReporter
from node.app.status.reports import DriveReport
from node.base.errors import ClientError, HoldfastError, Shed
from node.base.limits import LAYOUT_REQUEST_TIMEOUT_S
from node.runtime.system.folder_inspection import DriveInspection

_RESPONSE_WAIT_S = 0.5
_LOCATE_TIMEOUT_S = 2.0
_MAX_REQUESTS = 16


class NewDrive(msgspec.Struct, array_like=True, frozen=True):
    report: DriveReport  # as it would be once the drive is added; only a returning one has an id
    warnings: tuple[str, ...] = ()


class NewDriveHandler:
    def __init__(self, node: NodeStatusSource, reporter: LocalReporter) -> None:
        self._node, self._reporter = node, reporter
        self._tasks: dict[NewDrivesRequest, asyncio.Task[list[NewDrive] | HoldfastError]] = {}

    async def handle_request(self, request: NewDrivesRequest) -> list[NewDrive] | None:
        """Returns None while the work continues. Results are kept, because a response may be lost."""
        if request not in self._tasks:
            if len(self._tasks) >= _MAX_REQUESTS:
                oldest = next((old for old, task in self._tasks.items() if task.done()), None)
                if oldest is None:
                    raise Shed("too many drives are being added")
                del self._tasks[oldest]
            self._tasks[request] = asyncio.ensure_future(self._run(request))
        task = self._tasks[request]
        await asyncio.wait([task], timeout=_RESPONSE_WAIT_S)
        result = task.result() if task.done() else None
        if isinstance(result, HoldfastError):
            raise result
        return result

    async def _run(self, request: NewDrivesRequest) -> list[NewDrive] | HoldfastError:
        deadline = self._node.core.clock.monotonic() + LAYOUT_REQUEST_TIMEOUT_S
        try:
            if not request.add:
                return await self._inspect(request.paths)
            for path in request.paths:
                await self._node.formation.drives.add(path, deadline=deadline)
            # Otherwise the next plan would count a shared file system twice.
            with suppress(TimeoutError):
                await asyncio.wait_for(self._reporter.locate_drives(), _LOCATE_TIMEOUT_S)
        except HoldfastError as error:
            return error
        return []

    async def _inspect(self, paths: tuple[str, ...]) -> list[NewDrive]:
        found = [await self._node.formation.drives.inspect(path) for path in paths]
        for pair in combinations(found, 2):
            outer, inner = sorted(Path(each.real_path or each.path) for each in pair)
            if inner.is_relative_to(outer):
                relation = "the same folder" if inner == outer else "nested"
                raise ClientError(
                    f"{pair[0].path} and {pair[1].path} are {relation}: name only one"
                )
        return list(map(self._describe, found))

    def _describe(self, found: DriveInspection) -> NewDrive:
        report = DriveReport(
            index=0,
            path=found.path,
            drive_id=self._node.formation.drives.find_returning_drive(found),
            state="online",
            total_bytes=found.total_bytes,
            free_bytes=found.free_bytes,
            reserve_bytes=self._node.core.settings.drive_reserve.reserved_bytes(found.total_bytes),
            location=found.location,
        )
        return NewDrive(report, found.warnings)
