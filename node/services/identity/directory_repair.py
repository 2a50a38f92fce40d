"""Repairs the stored IAM directory from a node's copy, and the copy from the stored directory.

A copy replaces the document only if it is at least as new, and only by a conditional write. An older copy could
bring back a deleted access key, so the operator has to choose that.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from functools import partial

import structlog

from iam.errors import CorruptDirectory
from node.base.errors import HoldfastError, Unavailable
from node.runtime.guard.policy import BACKGROUND_CALLS
from node.runtime.interfaces import Clock
from node.runtime.system.idle_pacer import IdlePacer
from node.services.documents.store import DocumentCorrupt, DocumentStore, SystemDocument
from node.services.identity.directory_encryption import DOCUMENT, DirectoryCipher
from node.services.identity.directory_log import segment_name
from node.services.identity.directory_store import SEGMENT_PREFIX, DirectorySnapshot
from node.services.identity.interfaces import DirectoryCopyStore

FIRST_CHECK_S, CHECK_INTERVAL_S = 10.0, 300.0
SEGMENTS_PER_CHECK = 32
_TIMEOUT_S = BACKGROUND_CALLS["identity_refresh"].total_s


class DirectoryRepair:
    def __init__(
        self,
        documents: DocumentStore,
        copies: DirectoryCopyStore,
        cipher: DirectoryCipher,
        clock: Clock,
        discarded_version: int | None,
    ) -> None:
        self._documents = documents
        self._copies = copies
        self._cipher = cipher
        self._clock = clock
        self._discarded_version = discarded_version
        self._log = structlog.get_logger("holdfast.identity")

    async def replace_corrupt_document(
        self, version: int, copy: SystemDocument | None
    ) -> SystemDocument:
        """Raises CorruptDirectory, with the remedy, unless the copy is current or the operator has accepted it."""
        if copy is None:
            raise CorruptDirectory(
                "the stored identities are corrupt, and this node can open no copy of them: restore the file "
                "`identity` to a drive and restart the node, or restore a backup (docs/operate/backup.md)"
            )
        if copy.version < version != self._discarded_version:
            raise CorruptDirectory(
                f"version {version} of the identities is corrupt, and this node's copy has version {copy.version}. "
                "If no offline node or drive has a newer one, restart the node once with "
                f"HOLDFAST_DISCARD_IDENTITY_VERSION={version}. Then repeat your latest changes: deleted users and "
                "access keys may be back"
            )
        return await self.restore_document(version, copy)

    async def restore_document(self, version: int, copy: SystemDocument) -> SystemDocument:
        """Replaces the stored `version` with the copy. Raises Unavailable; the next call continues.

        It writes until the version has reached the copy's. Otherwise that copy could later pass for the newest.
        """
        deadline = self._clock.monotonic() + _TIMEOUT_S
        write = partial(self._documents.write, DOCUMENT, copy.data, deadline=deadline)
        try:
            written = await write(expected=version)
            while written.version < copy.version:
                written = await write(expected=written.version)
        except HoldfastError as error:  # or another process was faster
            raise Unavailable(f"the identities are being repaired: {error}") from error
        self._log.warning("IAM directory restored from copy", found=version, copy=copy.version)
        return written

    async def run_checks(
        self, get_snapshot: Callable[[], DirectorySnapshot | None], pacer: IdlePacer
    ) -> None:
        """Reads what a running node otherwise never reads again: its copies, and the segments of the log."""
        await self._clock.sleep(FIRST_CHECK_S)
        cursor = 0
        while True:
            while pacer.are_drives_resting:
                await pacer.sleep(FIRST_CHECK_S)
            if get_snapshot() is not None:
                await self._copies.read()  # the next refresh rewrites those that differ
            for _ in range(SEGMENTS_PER_CHECK):
                snapshot = get_snapshot()
                head, key = (snapshot.head, snapshot.data_key) if snapshot else (None, None)
                if head is None or key is None or (cursor := max(cursor, head.first)) >= head.end:
                    cursor = 0
                    break
                with contextlib.suppress(HoldfastError):  # the next pass tries again
                    await self._check_segment(segment_name(head.origin, cursor), key)
                cursor += 1
            await self._clock.sleep(CHECK_INTERVAL_S)

    async def _check_segment(self, name: str, key: bytes) -> None:
        def authenticate(data: bytes) -> bytes:
            self._cipher.decrypt_segment(data, name, key)
            return data

        data = await self._copies.read_segment(name, authenticate, check_all=True)
        document, version = SEGMENT_PREFIX + name, 0
        deadline = self._clock.monotonic() + _TIMEOUT_S
        try:
            if data is None or await self._documents.read(document, deadline=deadline):
                return
        except DocumentCorrupt as error:
            version = error.version
        assert data is not None
        await self._documents.write(document, data, expected=version, deadline=deadline)
        self._log.warning("IAM log segment restored from copy", segment=name)
