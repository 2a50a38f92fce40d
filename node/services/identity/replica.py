"""Keeps this node's in-memory replica of the IAM directory (users, keys, policies) current, and commits changes.

One system document, read and replaced by quorum, holds the directory or the head of its log
(node.services.identity.directory_store). The directory has that document's version.

- Change: read, modify, replace if the version is unchanged, then notify the other nodes. The change is acknowledged
  once a quorum of nodes has applied it. Each node first waits briefly until the copy on its drives has the change.
- Stale replica: heartbeats carry versions. A node that has seen a higher version reads the document before it
  authenticates a caller. If it cannot, it raises Unavailable (503) and never denies access.
- Refresh: the document is read every IDENTITY_REFRESH_INTERVAL_S even without a notification, and once per tick on
  an idle node. A timeout is counted whenever no read has succeeded for the length of one attempt, so the alert also
  detects reads that fail immediately.
- Start-up: until a quorum responds, the node uses the unverified copy on its drives. The first quorum read replaces
  that copy whatever its version. A higher version in a peer's heartbeat makes it stale like any other.
- Repair: the copy replaces a corrupt document, and on a single node also a lost or older one (`directory_repair`).

Reads are shared: one runs at a time, and a caller that needs a newer one waits for the next. A verified replica
never returns to an older version, and stays in use if the quorum is lost.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Callable

import structlog

from iam.errors import IamError
from iam.model import Directory
from iam.row_map import RowMap
from node.base import limits
from node.base.errors import DeadlineExceeded, HoldfastError, Unavailable
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN, BACKGROUND_CALLS
from node.runtime.interfaces import Clock, Rng
from node.runtime.observe.metrics.identity import IdentityMetrics
from node.runtime.system.scheduling import align_delay_to_tick
from node.runtime.system.shielding import shield
from node.services.documents.store import (
    DocumentCorrupt,
    DocumentStore,
    SystemDocument,
)
from node.services.identity.announcements import (
    announce_to_quorum,
    decode_version_announcement,
    encode_version_announcement,
)
from node.services.identity.directory_committer import DirectoryCommitter, Revise, Revision
from node.services.identity.directory_encryption import (
    DOCUMENT,
    DecryptedDocument,
    DirectoryCipher,
)
from node.services.identity.directory_log import Head
from node.services.identity.directory_repair import DirectoryRepair
from node.services.identity.directory_store import DirectorySnapshot, DirectoryStore
from node.services.identity.interfaces import DirectoryCopyStore, VersionBroadcaster
from node.services.identity.replica_copy import ReplicaCopy
from node.services.identity.stored_link import require_primary

VERSION_NAME = "identity"  # in heartbeats
_READ = BACKGROUND_CALLS["identity_refresh"]


class IdentityUnreadable(Unavailable):
    """This node cannot decrypt or decode the stored directory. The message gives the remedy."""


class DirectoryReplica:
    def __init__(
        self,
        nodes: int,
        documents: DocumentStore,
        copies: DirectoryCopyStore,
        broadcaster: VersionBroadcaster,
        cipher: DirectoryCipher,
        guard: Guard,
        clock: Clock,
        rng: Rng,
        metrics: IdentityMetrics,
        publish: Callable[[str, int], None],
        highest_seen: Callable[[], int],
        below: Callable[[int], tuple[str, ...]] = lambda level: (),
        can_use_log: Callable[[], bool] = lambda: False,
        discarded_version: int | None = None,
    ) -> None:
        """`below(level)` returns the nodes that do not support a feature level.
        `can_use_log()` returns whether no older release will ever need to read the directory.
        """
        self.nodes = nodes  # a majority of them, this one included, has to apply a change
        self._documents = documents
        self._copies = copies
        self._broadcaster = broadcaster
        self._cipher = cipher
        self._store = DirectoryStore(documents, copies, cipher, guard, clock, can_use_log)
        self._repair = DirectoryRepair(documents, copies, cipher, clock, discarded_version)
        self._copy = ReplicaCopy(copies, self._store, cipher)
        self.committer = DirectoryCommitter(
            documents,
            self._store,
            cipher,
            clock,
            below,
            lambda deadline: self.read_fresh_snapshot(deadline=deadline),
            self._install_own_change,
        )
        self._guard = guard
        self._clock = clock
        self._rng = rng
        self._metrics = metrics
        self._publish = publish
        self._highest_seen = highest_seen
        self._log = structlog.get_logger("holdfast.identity")
        self.snapshot: DirectorySnapshot | None = None  # the current snapshot, however old
        self.on_snapshot: Callable[[], None] = lambda: None
        self._verified = False  # whether the snapshot came from a quorum read
        self._head_version = 0  # of the last head that was read, which may still be loading
        self._local_copy_loaded = asyncio.Event()
        self.problem = ""  # why the stored directory cannot be opened
        self._begun = float("-inf")  # when the last read began
        self._fresh_at = float("-inf")  # when the last successful read began
        self._behind_since: float | None = None
        self._reading: asyncio.Task[Unavailable | None] | None = None
        self._refresh_task: asyncio.Task[None] | None = None
        self._startup: asyncio.Task[None] | None = None
        self._check_task: asyncio.Task[None] | None = None

    # ---- lifecycle ------------------------------------------------------------------------------------
    def start(self) -> None:
        """Starts refreshing in the background. Callers that need the directory wait for the first read."""
        if self._refresh_task is None:
            loop = asyncio.get_running_loop()
            self._refresh_task = loop.create_task(self._refresh_loop(), name="identity")
            self._startup = loop.create_task(self._load_local_copy(), name="identity copy")
            if self._copies.is_writable:
                checks = self._repair.run_checks(
                    lambda: self.snapshot if self._verified else None, self._guard.pacer
                )
                self._check_task = loop.create_task(checks, name="identity check")

    async def close(self) -> None:
        every = (self._refresh_task, self._startup, self._reading, self._check_task)
        tasks = [task for task in every if task is not None]
        self._refresh_task = self._startup = None
        for task in tasks:
            task.cancel()
        for task in tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task
        await self._copy.close()

    # ---- reading --------------------------------------------------------------------------------------

    @property
    def uses_log(self) -> bool:
        return self.snapshot is not None and self.snapshot.head is not None

    @property
    def lag_s(self) -> float:
        """How long this node has known that its replica is stale."""
        snapshot = self.snapshot
        if snapshot is not None and snapshot.version >= max(
            self._highest_seen(), self._head_version
        ):
            self._behind_since = None
            return 0.0
        now = self._clock.monotonic()
        if self._behind_since is None:
            self._behind_since = now
        return now - self._behind_since

    async def get_current_snapshot(self, *, deadline: float) -> DirectorySnapshot:
        """Returns a snapshot at least as new as any peer has announced. Raises Unavailable otherwise."""
        wanted = max(self._highest_seen(), self._head_version)
        try:
            return await self.wait_for_version(wanted, deadline=deadline)
        except Unavailable:
            snapshot = self.snapshot  # the local copy may have been loaded in the meantime
            if snapshot is None or snapshot.version < wanted:
                raise
            return snapshot

    async def wait_for_version(self, version: int, *, deadline: float) -> DirectorySnapshot:
        snapshot = self.snapshot
        if snapshot is not None and snapshot.version >= version:
            return snapshot
        found = await self.read_fresh_snapshot(deadline=deadline)
        if found.version < version:
            raise Unavailable(f"identities are at version {found.version}, {version} was announced")
        return found

    async def read_fresh_snapshot(self, *, deadline: float) -> DirectorySnapshot:
        """Returns a snapshot from a read that began after this call."""
        since = self._clock.monotonic()
        while self._fresh_at < since:
            left_s = deadline - self._clock.monotonic()
            if left_s <= 0:
                raise self._timeout_error()
            bound = asyncio.timeout(left_s)
            try:
                async with bound:
                    failure = await shield(self._start_or_join_read())
            except TimeoutError:
                if not bound.expired():
                    raise
                raise self._timeout_error() from None
            if failure is not None:
                raise failure
        assert self.snapshot is not None
        return self.snapshot

    def _timeout_error(self) -> DeadlineExceeded:
        self._metrics.count_config_timeout("iam")
        return DeadlineExceeded("reading the IAM directory timed out")

    def _start_or_join_read(self) -> asyncio.Task[Unavailable | None]:
        # A read that has just ended must not be joined: awaiting it again would never yield.
        if self._reading is None or self._reading.done():
            self._reading = asyncio.get_running_loop().create_task(self._read_from_quorum())
            self._reading.add_done_callback(self._on_read_done)
        return self._reading

    def _on_read_done(self, task: asyncio.Task[Unavailable | None]) -> None:
        if self._reading is task:
            self._reading = None
        if not task.cancelled() and (error := task.exception()) is not None:
            self._log.error("IAM directory read failed", exc_info=error)

    async def _read_from_quorum(self) -> Unavailable | None:
        """Performs one shared read. Returns its error, or None on success."""
        pause_s = self._begun + limits.IDENTITY_READ_MIN_INTERVAL_S - self._clock.monotonic()
        if pause_s > 0:
            await self._clock.sleep(pause_s)
        begun = self._begun = self._clock.monotonic()
        known = self._copy.document  # a change that commits during this read is no sign of a loss

        async def attempt(until: float) -> SystemDocument | DocumentCorrupt | None:
            try:
                return await self._documents.read(DOCUMENT, deadline=until)
            except DocumentCorrupt as error:
                return error

        try:
            document = await self._guard.run_with_retries(
                "job",
                "identity_refresh",
                _READ,
                None,
                attempt,
                deadline=begun + self._guard.allow_for_spin_up(_READ).total_s,
                retry_on=(Unavailable,),
            )
            await self._install_document(await self._repair_if_damaged(document, known))
            self._fresh_at = begun
        except Unavailable as error:
            self._fall_back_to_local_copy()
            return error
        finally:
            self._metrics.record_config_read("iam", self._clock.monotonic() - begun)
        return None

    async def _repair_if_damaged(
        self, found: SystemDocument | DocumentCorrupt | None, known: SystemDocument | None
    ) -> SystemDocument | None:
        """Raises Unavailable."""
        is_reliable = self.nodes > 1 and not self._documents.may_have_reverted
        if is_reliable and not isinstance(found, DocumentCorrupt):
            return found
        if not self._verified and self._startup is not None:
            await self._local_copy_loaded.wait()
            known = self._copy.document
        version = 0 if found is None else found.version
        if isinstance(found, DocumentCorrupt):
            self._head_version = version  # an older copy must not authenticate anybody
            try:
                return await self._repair.replace_corrupt_document(version, self._copy.document)
            except IamError as error:
                raise self._report_problem(error) from error
        if known is not None and version < known.version:
            return await self._repair.restore_document(version, known)
        return found

    def _report_problem(self, error: IamError) -> IdentityUnreadable:
        if self.problem != str(error):
            self.problem = str(error)
            self._log.error("IAM directory cannot be opened", problem=self.problem)
        return IdentityUnreadable(self.problem)

    def _is_newer_than_replica(self, document: SystemDocument) -> bool:
        return not self._verified or document.version > self._current_version()

    async def _install_document(self, document: SystemDocument | None) -> None:
        """Installs the document unless it is older than the replica. Raises Unavailable."""
        if document is None:
            if not self._verified:
                self._verified = True
                self._set_snapshot(DirectorySnapshot(Directory.from_rows(RowMap()), 0, None))
            return
        if not self._is_newer_than_replica(document):
            return
        await self._cipher.derive_kek_for_document(document.data)
        try:
            remembered = self.snapshot.data_key if self.snapshot else None
            opened = self._cipher.decrypt(document.data, remembered)
            snapshot = await self._load_snapshot(opened, document.version)
        except IamError as error:
            raise self._report_problem(error) from error
        self.problem = ""
        if self._is_newer_than_replica(document):  # this process may have committed in the meantime
            self.committer.needs_rewrap = opened.rewrap
            self._verified = True
            self._set_snapshot(snapshot)
            self._copy.save(snapshot, document.data)

    async def _load_snapshot(self, opened: DecryptedDocument, version: int) -> DirectorySnapshot:
        if opened.is_head:
            # Loading may take a while. Until then, neither this node nor its peers may use an older version.
            self._head_version = version
            self._publish(VERSION_NAME, max(version, self._current_version()))
            if self._startup is not None:  # the local copy saves reading most of the log
                await self._local_copy_loaded.wait()
        previous = self.snapshot or (self._copy.at_startup[0] if self._copy.at_startup else None)
        return await self._store.load_snapshot(opened, version, previous)

    def _set_snapshot(self, snapshot: DirectorySnapshot) -> None:
        self.snapshot = snapshot
        self.on_snapshot()
        self._publish(VERSION_NAME, max(snapshot.version, self._head_version))
        self._metrics.set_identity_version(snapshot.version)

    # ---- the copy on the local drives ------------------------------------------------------------------
    async def _load_local_copy(self) -> None:
        """Loads the copy from the local drives, and falls back to it if no quorum responds soon."""
        first = self._start_or_join_read()
        try:
            await self._copy.load(lambda: self._verified)
        finally:
            self._local_copy_loaded.set()
        await asyncio.wait({first}, timeout=limits.IDENTITY_STARTUP_QUORUM_TIMEOUT_S)
        self._fall_back_to_local_copy()

    def _fall_back_to_local_copy(self) -> None:
        if self.snapshot is not None or self._copy.at_startup is None:
            return
        snapshot, self.committer.needs_rewrap = self._copy.at_startup
        self._set_snapshot(snapshot)
        self._log.warning("no quorum for IAM directory; using local copy", version=snapshot.version)

    # ---- the refresh ----------------------------------------------------------------------------------
    async def _refresh_loop(self) -> None:
        succeeded_at = self._clock.monotonic()
        while True:
            idle_from = self._clock.monotonic()
            await self._guard.pacer.wait_if_idle()
            succeeded_at += self._clock.monotonic() - idle_from  # no read was due meanwhile
            self._start_or_join_read()
            pause_s = limits.IDENTITY_REFRESH_INTERVAL_S * self._rng.uniform(0.9, 1.1)
            await self._clock.sleep(align_delay_to_tick(self._clock.monotonic(), pause_s))
            succeeded_at = max(succeeded_at, self._fresh_at)
            if self._clock.monotonic() - succeeded_at >= _READ.attempt_s:
                self._metrics.count_config_timeout("iam")
            self._metrics.set_identity_lag(self.lag_s)
            self._copy.schedule_write()
            with contextlib.suppress(HoldfastError, IamError):  # the next tick tries again
                await self._maintain_documents()

    async def _maintain_documents(self) -> None:
        deadline = self._clock.monotonic() + limits.IDENTITY_CATCH_UP_TIMEOUT_S
        if self.committer.is_rewrite_due(self._current_version()):
            is_rewrap = self.committer.needs_rewrap
            await self._commit_and_announce(_keep_contents, deadline, rewrite=True)
            if is_rewrap:
                self._log.info("IAM directory rewrapped with current cluster secret")
        if self._verified and self.snapshot is not None:
            await self._store.delete_abandoned_segments(self.snapshot, deadline)

    # ---- changing -------------------------------------------------------------------------------------
    async def update(
        self, modify: Callable[[Directory], Directory], *, is_copy: bool = False, deadline: float
    ) -> Directory:
        """Applies `modify` to the newest directory, and again after each concurrent change.

        Returns once a quorum of nodes has applied the result. Raises what `modify` raises, or OutcomeUnknown if too
        few nodes have applied the stored change or if it is unknown whether it was stored.
        With `is_copy`, new users keep the owner names, and therefore the ids, that they had in another cluster.
        A standby, and a primary during a planned switch, refuse the change (`require_primary`).
        """

        async def revise(base: DirectorySnapshot) -> Revision:
            directory = modify(base.directory)
            if directory is not base.directory:
                require_primary(base.stored_link)
            return directory, base.stored_link

        return (await self.revise(revise, is_copy=is_copy, deadline=deadline)).directory

    async def revise(
        self, revise: Revise, *, is_copy: bool = False, new_log: Head | None = None, deadline: float
    ) -> DirectorySnapshot:
        """Like `update`, but it can also change the link to a standby, and it works in every role."""

        async def attempt(until: float) -> DirectorySnapshot:
            return await self._commit_and_announce(revise, until, is_copy=is_copy, new_log=new_log)

        return await self._guard.run_with_retries(
            "admin", "change", ADMIN["change"], None, attempt, deadline=deadline
        )

    async def revise_as_new_log(
        self, revise: Revise, base: DirectorySnapshot, rows: RowMap
    ) -> None:
        """Like `revise`, for a change that is too large for the document. `revise` must return exactly `rows`."""
        assert base.data_key is not None
        async with self._store.store_new_log(rows, base.data_key) as head:
            deadline = self._clock.monotonic() + ADMIN["change"].total_s
            await self.revise(revise, is_copy=True, new_log=head, deadline=deadline)

    async def _commit_and_announce(
        self,
        revise: Revise,
        deadline: float,
        *,
        rewrite: bool = False,
        is_copy: bool = False,
        new_log: Head | None = None,
    ) -> DirectorySnapshot:
        snapshot, is_stored = await self.committer.commit(
            revise, deadline, rewrite=rewrite, is_copy=is_copy, new_log=new_log
        )
        if is_stored:
            stored_at = self._clock.monotonic()
            await announce_to_quorum(
                self._broadcaster, self._clock, self.nodes, snapshot.version, deadline
            )
            await self._wait_for_local_copy(snapshot.version, stored_at, deadline)
        return snapshot

    async def _wait_for_local_copy(self, version: int, began: float, deadline: float) -> None:
        """Waits for the copy, because an old one could revive a revoked key at a start without a quorum.

        The wait ends well before the deadline, so that a slow drive cannot fail a change that is already stored.
        """
        wait_s = limits.IDENTITY_COPY_WAIT_S
        until = min(began + wait_s, deadline - wait_s)
        await self._copy.wait_for_write(version, until - self._clock.monotonic())

    def _install_own_change(self, snapshot: DirectorySnapshot, document: bytes) -> None:
        if snapshot.version > self._current_version():
            self._set_snapshot(snapshot)
            self._copy.save(snapshot, document)

    def _current_version(self) -> int:
        return -1 if self.snapshot is None else self.snapshot.version

    # ---- notifications from peers ---------------------------------------------------------------------
    async def handle_version_announcement(
        self, payload: bytes, deadline: float = math.inf
    ) -> bytes:
        """Applies a change that a peer announced, and responds with this node's version. `deadline` is the peer's."""
        version = decode_version_announcement(payload)
        began = self._clock.monotonic()
        found = await self.wait_for_version(
            version, deadline=began + limits.IDENTITY_CATCH_UP_TIMEOUT_S
        )
        await self._wait_for_local_copy(version, began, deadline)
        return encode_version_announcement(found.version)


async def _keep_contents(base: DirectorySnapshot) -> Revision:
    return base.directory, base.stored_link
