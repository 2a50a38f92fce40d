"""Stores a change of the IAM directory by compare-and-swap, in a format that every node can read."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from iam.actions import find_changed_policy_warnings
from iam.errors import NodesTooOld
from iam.ids import assign_owner_names_in_steps
from iam.model import Directory
from iam.rows import iter_entity_changes
from iam.stored import needs_format_5, needs_format_6, oldest_sufficient_format
from node.base import limits
from node.base.config.feature_levels import IDENTITIES, KEYS, LDAP_USERS, MINIO_POLICIES, SIGN_ON
from node.base.errors import Unavailable
from node.runtime.interfaces import Clock
from node.services.documents.store import (
    DocumentConflict,
    DocumentStore,
)
from node.services.identity.directory_encryption import (
    DOCUMENT,
    DirectoryCipher,
)
from node.services.identity.directory_log import Head
from node.services.identity.directory_store import DirectorySnapshot, DirectoryStore
from node.services.identity.steps import run_in_steps
from node.services.identity.stored_link import StoredLink

Revision = tuple[Directory, StoredLink | None]
# Returns what to store after a snapshot. If it returns the snapshot's own values, nothing is stored.
Revise = Callable[[DirectorySnapshot], Awaitable[Revision]]


class DirectoryCommitter:
    def __init__(
        self,
        documents: DocumentStore,
        store: DirectoryStore,
        cipher: DirectoryCipher,
        clock: Clock,
        below: Callable[[int], tuple[str, ...]],
        read: Callable[[float], Awaitable[DirectorySnapshot]],
        install: Callable[[DirectorySnapshot, bytes], None],
    ) -> None:
        """`read(deadline)` returns a fresh snapshot, and `install` receives each stored one with its document."""
        self._documents = documents
        self._store = store
        self._cipher = cipher
        self._clock = clock
        self._read = read
        self._install = install
        self._oversized_version = -1  # a head of this process whose changes belong in a segment
        self.needs_rewrap = False
        self._changing = asyncio.Lock()
        self._nodes_below_level = below
        self._log = structlog.get_logger("holdfast.identity")

    def is_rewrite_due(self, version: int) -> bool:
        """Returns whether the document needs wrapping with a new cluster secret, or holds a large import."""
        return self.needs_rewrap or 0 < self._oversized_version == version

    async def commit(
        self,
        revise: Revise,
        deadline: float,
        *,
        rewrite: bool,
        is_copy: bool,
        new_log: Head | None = None,
    ) -> tuple[DirectorySnapshot, bool]:
        """Returns the resulting snapshot, and whether it had to be stored."""
        async with self._changing:
            while self._clock.monotonic() < deadline:
                base = await self._read(deadline)
                directory, link = await revise(base)
                is_same = directory is base.directory and link == base.stored_link
                if is_same and not (rewrite and self.is_rewrite_due(base.version)):
                    return base, False
                if not is_copy:
                    directory = await run_in_steps(
                        assign_owner_names_in_steps(base.directory, directory)
                    )
                self._check_entities_supported(base.directory, directory)
                if base.head is None and new_log is None:
                    self._check_format_supported(base.directory, directory)
                data_key = base.data_key or self._cipher.new_data_key()
                data, head = await self._store.prepare_document(
                    base, directory, link, data_key, deadline, new_log
                )
                try:
                    written = await self._documents.write(
                        DOCUMENT, data, expected=base.version, deadline=deadline
                    )
                except DocumentConflict:
                    continue
                self.needs_rewrap = False
                if head is not None and not rewrite and len(data) > 4 * limits.IDENTITY_HEAD_BYTES:
                    self._oversized_version = written.version
                snapshot = DirectorySnapshot(directory, written.version, data_key, head, link)
                self._install(snapshot, data)
                break
            else:
                raise Unavailable("the IAM directory kept changing concurrently; try again")
        if new_log is None:  # which would have to examine every policy
            found = await run_in_steps(find_changed_policy_warnings(base.directory, directory))
            for policy, warnings in found.items():
                self._log.warning("policy has warnings", policy=policy, doubts=warnings)
        return snapshot, True

    def _check_entities_supported(self, old: Directory, new: Directory) -> None:
        """Rejects new entities with fields that some nodes would drop."""
        for level, needs_level in ((LDAP_USERS, needs_format_6), (SIGN_ON, needs_format_5)):
            if self._nodes_below_level(level) and any(
                needs_level(change.new) and not needs_level(change.old)
                for change in iter_entity_changes(old.rows, new.rows)
            ):
                self.require_feature_level(level)

    def _check_format_supported(self, old: Directory, new: Directory) -> None:
        """Rejects a format that some nodes cannot read, because they could then authenticate only root."""
        if not self._nodes_below_level(MINIO_POLICIES):
            return
        if (needed := oldest_sufficient_format(new)) > oldest_sufficient_format(old):
            self.require_feature_level(
                {2: IDENTITIES, 3: KEYS, 4: MINIO_POLICIES, 5: SIGN_ON, 6: LDAP_USERS}[needed]
            )

    def require_feature_level(self, level: int) -> None:
        """Raises NodesTooOld unless every node supports the feature level."""
        if nodes := self._nodes_below_level(level):
            raise NodesTooOld(level, nodes)
