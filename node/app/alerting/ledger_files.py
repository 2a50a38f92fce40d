"""Keeps copies of the ledger in files. Losing them all costs only a repeated or missing message.

A drive's copy is in its catalog folder, which an unmounted drive lacks, and whose unknown files every release ignores.
Another copy is in the temporary folder, because the alert may be that no drive works.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import stat
import zlib
from collections.abc import Sequence
from pathlib import Path

import msgspec

from node.app.alerting.ledger import Incident, Ledger
from node.base.limits import MIB
from node.runtime.interfaces import CpuExecutor
from node.storage_engine.folder_files import CATALOG

FILE_NAME = "alerts.state"
_WAIT_S = 3.0
_MAX_BYTES = 16 * MIB


class LedgerFiles:
    def __init__(
        self, ledger: Ledger, node: str, drives: Sequence[str], files: CpuExecutor
    ) -> None:
        self._ledger, self._files = ledger, files
        name = hashlib.sha256(ascii((os.geteuid(), node, *drives)).encode()).hexdigest()[:16]
        self._temporary = Path(os.environ.get("TMPDIR") or "/tmp", f"holdfast-alerts-{name}")
        self._stored: dict[Path, dict[str, Incident]] = {}
        self._running: dict[Path, asyncio.Task[None]] = {}

    async def synchronize(self, drives: Sequence[str]) -> bool:
        """Merges the copies that were not read yet, and updates them. Returns whether any is up to date."""
        folders = [self._temporary, *(Path(drive, CATALOG) for drive in drives)]
        for folder in folders:
            if folder not in self._running and not self._is_current(folder):
                self._running[folder] = asyncio.create_task(self._synchronize_folder(folder))
        if running := [self._running[each] for each in folders if each in self._running]:
            await asyncio.wait(running, timeout=_WAIT_S)  # a hung drive keeps its one task
        return any(map(self._is_current, folders))

    def _is_current(self, folder: Path) -> bool:
        return self._stored.get(folder) == self._ledger.incidents

    async def _synchronize_folder(self, folder: Path) -> None:
        is_temporary = folder == self._temporary
        try:
            if folder not in self._stored:
                found = await self._files.run(_read, folder, is_temporary)
                self._ledger.merge(found)
                self._stored[folder] = {each.alert.key: each for each in found}
            while not self._is_current(folder):
                incidents = dict(self._ledger.incidents)
                data = msgspec.msgpack.encode(list(incidents.values()))
                await self._files.run(_write, folder, is_temporary, data)
                self._stored[folder] = incidents
        except OSError:
            pass  # the next call tries again; a full or failed drive has its own alert
        finally:
            del self._running[folder]


def _check_private(folder: Path) -> None:
    """Raises OSError if another user may have prepared the folder."""
    found = folder.lstat()
    if not stat.S_ISDIR(found.st_mode) or found.st_uid != os.geteuid() or found.st_mode & 0o077:
        raise PermissionError(folder)


def _checksum(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(4)


def _read(folder: Path, is_temporary: bool) -> list[Incident]:
    try:
        if is_temporary:
            _check_private(folder)
        with (folder / FILE_NAME).open("rb") as file:
            checksum, data = file.read(4), file.read(_MAX_BYTES)
        if checksum != _checksum(data):
            return []
        return msgspec.msgpack.decode(data, type=list[Incident])
    except FileNotFoundError, msgspec.DecodeError:
        return []


def _write(folder: Path, is_temporary: bool, data: bytes) -> None:
    if is_temporary:
        folder.mkdir(0o700, exist_ok=True)
        _check_private(folder)
    new = folder / f"{FILE_NAME}.new"
    with new.open("wb") as file:
        file.write(_checksum(data) + data)
        file.flush()
        os.fsync(file.fileno())
    new.replace(folder / FILE_NAME)
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
