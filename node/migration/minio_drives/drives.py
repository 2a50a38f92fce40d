"""Runs work on MinIO's drives in threads, and discards its result if MinIO has used them meanwhile."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Sequence
from typing import Any

import msgspec

from node.base.config.minio_names import BESIDE_MINIO
from node.base.errors import Shed, TargetDown, TargetFailed
from node.migration.minio_drives.installation import Installation, read_drive
from node.migration.minio_drives.state import TakeoverState, read_stamp, read_state, write_state
from node.runtime.interfaces import Clock, CpuExecutor
from node.runtime.system.shielding import shield

READ_TIMEOUT_S = 30.0
_MAX_CALLS = 256  # including those that timed out, whose threads a hung drive still holds
_REOPEN_S = 10.0  # notices a drive that was mounted late


class MinioDrives:
    """The drives of MinIO in which this node has its own. Methods raise Unavailable if they cannot be used."""

    def __init__(
        self,
        drive_paths: Sequence[str],
        list_hung_drives: Callable[[], Collection[str]],
        files: CpuExecutor,
        clock: Clock,
        *,
        has_random_etags: bool,
    ) -> None:
        self.has_random_etags = has_random_etags
        self.folders = tuple(
            os.path.dirname(path) for path in drive_paths if os.path.basename(path) == BESIDE_MINIO
        )
        self._list_hung_drives = list_hung_drives
        self._files = files
        self.clock = clock
        self.state: TakeoverState | None = None  # until it is first needed
        self._opened: tuple[tuple[str, ...], float, Installation] | None = None
        self._calls: set[asyncio.Future[Any]] = set()
        self._updating = asyncio.Lock()

    async def run[T](
        self, work: Callable[[Installation], T], timeout_s: float = READ_TIMEOUT_S
    ) -> T:
        folders, state = self._select_responsive_folders(), await self.load_state()
        now = self.clock.monotonic()

        def run_checked() -> T:
            installation = self._open(folders, now)
            try:
                return work(installation)
            finally:
                self.check_unchanged(installation, state)

        return await self.run_unchecked(run_checked, timeout_s)

    def check_unchanged(self, installation: Installation, state: TakeoverState) -> None:
        """Blocks. A drive that was unmounted would seem to lack every key."""
        for drive_id, drive in installation.drives.items():
            if (stamp := read_stamp(drive.folder)) is None:
                self._opened = None
                raise TargetFailed(f"MinIO's drive {drive.folder} has disappeared")
            if stamp != state.stamps.get(drive_id, stamp):
                raise TargetDown(
                    f"MinIO is running on {drive.folder}, or has run there. Stop it and restart Holdfast, "
                    "or continue from it with `holdfast migrate live` (docs/minio/takeover.md)"
                )

    async def load_state(self) -> TakeoverState:
        if self.state is None:
            folders = self._select_responsive_folders()
            found = await self.run_unchecked(lambda: read_state(folders))
            self.state = self.state or found
        if self.state is None:
            raise TargetDown("this node was not started on the folders of MinIO")
        return self.state

    async def update_state(self, **changes: Any) -> None:
        """Only the main process may call this. Workers need the stamps alone, which only a start changes."""
        async with self._updating:
            changed = msgspec.structs.replace(await self.load_state(), **changes)
            if changed != self.state:
                folders = self._select_responsive_folders()
                self.state = await self.run_unchecked(lambda: write_state(folders, changed))

    async def run_unchecked[T](self, work: Callable[[], T], timeout_s: float = READ_TIMEOUT_S) -> T:
        if len(self._calls) >= _MAX_CALLS:
            raise Shed("too many reads are waiting for MinIO's drives")
        call = asyncio.ensure_future(self._files.run(work))
        self._calls.add(call)
        call.add_done_callback(self._forget)
        try:
            async with asyncio.timeout(timeout_s):
                return await shield(call)
        except TimeoutError:
            raise TargetFailed(f"MinIO's drives did not respond in {timeout_s:.0f} s") from None

    def _forget(self, call: asyncio.Future[Any]) -> None:
        self._calls.discard(call)
        if not call.cancelled():
            call.exception()  # its caller may have given up

    def _select_responsive_folders(self) -> tuple[str, ...]:
        hung = {os.path.dirname(path) for path in self._list_hung_drives()}
        return tuple(folder for folder in self.folders if folder not in hung)

    def _open(self, folders: tuple[str, ...], now: float) -> Installation:
        opened = self._opened
        if opened is None or opened[0] != folders or now > opened[1] + _REOPEN_S:
            assert self.state is not None
            found = (drive for drive in map(read_drive, folders) if drive is not None)
            own = (drive for drive in found if drive.format.id == self.state.deployment_id)
            self._opened = opened = folders, now, Installation(own)
        return opened[2]
