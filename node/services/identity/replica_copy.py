"""Loads the IAM directory from this node's drives at start-up, and keeps that copy current."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

import structlog

from iam.errors import IamError
from node.services.documents.store import (
    SystemDocument,
)
from node.services.identity.directory_encryption import (
    DirectoryCipher,
    extract_document,
)
from node.services.identity.directory_store import DirectorySnapshot, DirectoryStore
from node.services.identity.interfaces import DirectoryCopyStore, LogSegments

_FINAL_COPY_S = 0.5


class ReplicaCopy:
    def __init__(
        self, copies: DirectoryCopyStore, store: DirectoryStore, cipher: DirectoryCipher
    ) -> None:
        self._copies = copies
        self._store = store
        self._cipher = cipher
        self._log = structlog.get_logger("holdfast.identity")
        self.document: SystemDocument | None = None  # the last intact one, or the drives' copy
        # As found at start-up, and whether it needs rewrapping.
        self.at_startup: tuple[DirectorySnapshot, bool] | None = None
        # The copy to write to the local drives.
        self._pending_copy: tuple[int, bytes, LogSegments | None] | None = None
        self._copy_task: asyncio.Task[None] | None = None
        self._written_version = 0  # of the last write that ended, even if a drive failed
        self._write_ended = asyncio.Event()

    async def load(self, is_superseded: Callable[[], bool]) -> None:
        """Loads the newest usable copy, unless a quorum read supersedes it first."""
        copies = []
        for data in await self._copies.read():
            await self._cipher.derive_kek_for_local_copy(data)
            try:
                copies.append((*self._cipher.decrypt_local_copy(data), extract_document(data)))
            except IamError as error:
                self._log.warning("local copy of IAM directory unusable", problem=str(error))
        for version, opened, document in sorted(copies, key=lambda copy: -copy[0]):
            if is_superseded():
                return
            self.document = self.document or SystemDocument(document, version, 0)
            try:
                snapshot = await self._store.load_snapshot(
                    opened, version, None, is_local_copy=True
                )
            except IamError as error:
                self._log.warning("local copy of IAM directory unusable", problem=str(error))
            else:
                self.at_startup = None if is_superseded() else (snapshot, opened.rewrap)
                return

    def save(self, snapshot: DirectorySnapshot, document: bytes) -> None:
        assert snapshot.data_key is not None
        self.at_startup = None
        self.document = SystemDocument(document, snapshot.version, 0)
        data = self._cipher.encode_local_copy(document, snapshot.version, snapshot.data_key)
        self._pending_copy = snapshot.version, data, self._store.describe_segments(snapshot)
        self.schedule_write()

    def schedule_write(self) -> None:
        """Writes the current copy to the drives that lack it. Every refresh calls this again."""
        if self._pending_copy is None or (
            self._copy_task is not None and not self._copy_task.done()
        ):
            return
        self._copy_task = asyncio.get_running_loop().create_task(
            self._write_until_current(), name="identity copy"
        )

    async def _write_until_current(self) -> None:
        written = None
        while (copy := self._pending_copy) is not None and copy is not written:
            await self._copies.write(*copy)
            written, self._written_version = copy, copy[0]
            self._write_ended.set()
            self._write_ended.clear()

    async def wait_for_write(self, version: int, timeout_s: float) -> None:
        """Returns when a write of this version has ended, successfully or not, or after `timeout_s`."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while self._pending_copy is not None and self._written_version < version:
                    await self._write_ended.wait()

    async def close(self) -> None:
        if self._copy_task is not None:
            self._copy_task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await self._copy_task
        if self._pending_copy is not None:  # only a current copy can repair the document
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_FINAL_COPY_S):
                    await self._copies.write(*self._pending_copy)
