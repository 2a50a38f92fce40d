"""Coordinates a write: locks the key, reads its write sequence number (epoch), commits and notifies the drives.

One round takes the lock and reads the highest epochs (PREPARE) and one commits (COMMIT). The client is then
acknowledged, and a one-way message marks the write committed and releases the lock (FINISH). If W drives vote yes,
the write is committed. If more than n - W vote no, the attempt is permanently dead, and the coordinator reads again
and retries. Otherwise, once all responses are in or the deadline passes, the outcome is unknown: the request fails
with 503 and makes no new attempt. The lock only orders writers. Safety comes from the base check on the drives, so
losing the lock during a write is harmless.

With a token or a guessed base (node.cluster.quorum.epoch_cache), a write takes one round: COMMIT has the lock request,
and a node contacts its drives only if its lock server grants it. Drives refuse a wrong guess and return the highest
epochs for the next attempt. If another writer holds the lock, the write queues for it and then contacts the skipped
drives. They have accepted the holder's write by then, so the attempt is decided before a new one begins.

With all nodes online, the acknowledgement waits briefly until k drives plus one node's worth have the write, so
that any node may fail immediately. With sites, it also waits for k drives outside each site, if that many exist.
While the cluster is saturated it waits for every responsive node, or the slowest one would fall further and further
behind.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from locks.round import Round, RoundState
from node.base.errors import (
    LockContended,
    NoSuchBucket,
    OutcomeUnknown,
    PlacementRefused,
    QuorumLost,
    Unavailable,
)
from node.base.limits import (
    COMMIT_ATTEMPTS,
    FINISH_TIMEOUT_S,
    LOCK_LATE_S,
    STALL_TIMEOUT_S,
    STRAGGLER_TIMEOUT_S,
    UNLOCK_DELAY_S,
)
from node.base.model.conditions import (
    ConcurrentWrite,
    Condition,
    Confirm,
    RelocationTargetOccupied,
    never_written_condition,
)
from node.base.protocol import epoch as ep
from node.base.protocol import record as records
from node.base.protocol.record import Record, RecordKind
from node.cluster.quorum import messages
from node.cluster.quorum.cluster import SYSTEM_BUCKET, Cluster, SetView
from node.cluster.quorum.commit_attempt import CommitAttempt
from node.cluster.quorum.epoch_cache import EpochCache, EpochPrediction
from node.cluster.quorum.fencing import KeyFencer
from node.cluster.quorum.key_locks import (
    KeyLocks,
    LockedKey,
    key_lock_resource,
    lock_metric_label,
    new_lock_round,
)
from node.cluster.quorum.lookup import LookupResult, QuorumLookup
from node.cluster.quorum.moving_keys import SealedSources
from node.cluster.quorum.write_check import check_write_quorum
from node.runtime.observe.metrics.quorum import QuorumMetrics

COMMIT_RESEND_DELAYS_S = (0.1, 0.2, 0.4)  # before resending a commit whose response was lost
COMMIT_RESEND_WINDOW_S = 5.0  # lost votes are requested again until an attempt is this old,
_LAST_RESEND_S = 2.0  # and at least for this long

# System keys whose epoch numbers are not used as versions: uploads, parts and noncurrent versions.
_UNNUMBERED = ("multipart/", "part/", records.VERSION_PREFIX)
RecordFactory = Callable[[bytes, bytes], Record]  # builds the record from (epoch, base)


class WriteObserver(Protocol):
    """Sees the name (bucket, key) of each write, single or in a group."""

    def check_write(self, name: tuple[str, str]) -> None:
        """Runs first. It refuses the write by raising Unavailable."""

    def note_write(self, name: tuple[str, str]) -> None:
        """Runs after the commit, and after any failure that may have left one."""


class WriteCoordinator:
    """Commits records to a write quorum of drives."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: QuorumLookup,
        locks: KeyLocks,
        epochs: EpochCache,
        attempts: ep.AttemptIdGenerator,
        observer: QuorumMetrics,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self.locks = locks
        self.fencer = KeyFencer(cluster, lookup, locks, attempts)
        self._sources = SealedSources(cluster)
        self._attempts = attempts
        self._observer = observer
        self.epochs = epochs
        self._backpressure = cluster.backpressure
        self.write_observer: WriteObserver | None = None  # may be set during a write

    async def write(
        self,
        view: SetView,
        name: tuple[str, str],
        make_record: RecordFactory,
        *,
        key: bytes = b"",
        shards: Mapping[int, bytes] | None = None,
        staged: Collection[int] | None = None,
        condition: Condition | None = None,
        confirm: Confirm | None = None,
        token: bytes = b"",
        min_base: bytes = ep.ZERO,
        skip_absent: bool = False,
        former: SetView | None = None,
        deadline: float,
    ) -> Record | None:
        """Commits one record for `name` (bucket, key) and returns it.

        `shards`: framed inline shards by slot. `staged`: slots that have the shard files (None: all slots may
        commit). `skip_absent`: return None if the key has no entries (for deletes). `former`: the key's previous
        erasure set, whose version counts until `view` holds one. `confirm` runs before each attempt, once its base is
        fixed. `token` replaces a condition: the write raises ConcurrentWrite if it is void
        (node.cluster.quorum.fencing). `min_base` applies to a conditional write without `former`.
        """
        key = key or records.catalog_key(*name)
        if self.write_observer is not None:
            self.write_observer.check_write(name)
        if view.index not in self._cluster.writable_sets:
            await check_write_quorum(self._cluster, view, (key,), deadline)
        if token or (
            former is not None
            and self.epochs.was_written_by_this_node(view.index, key, view.revision)
            and condition is not never_written_condition
        ):
            former = None  # the key has already moved
        guess = None
        least = ep.ZERO
        if confirm is None and not token:
            guess = self._predict_latest_epoch(view, name, key, condition, skip_absent)
        if former is not None and guess is not None:
            if not skip_absent and self._sources.is_sealed(former):
                former, least = None, ep.min_epoch_after_relocation(view.revision)
                guess = EpochPrediction(max(guess.base, least), guess.kind, guess.likely)
            else:
                guess = None
        attempt: CommitAttempt | None = None
        locked: LockedKey | None = None
        expected = guess.base if guess is not None and guess.likely else token
        if expected and confirm is None:
            if self._cluster.is_set_responsive(view):
                # 1. The base is known or can be guessed: lock and commit in one round.
                attempt = self.new_attempt(view, key, make_record, expected, shards, staged)
                try:
                    locked = await self._lock_and_commit(attempt, name, deadline)
                except BaseException:
                    if self.write_observer is not None:
                        self.write_observer.note_write(name)
                    raise
                attempt = None if locked is None else attempt
            elif not skip_absent and not token:
                # 2. The base can be guessed, but a node is unresponsive: lock first. Two concurrent writers could
                #    otherwise split the remaining votes so that neither is accepted or refused.
                locked = await self.locks.acquire(view, key, name, False, deadline)
                locked.highest = expected
        if locked is None:
            # 3. Lock and read the highest epochs in one round, then commit.
            epochs = former is None and (condition is None or skip_absent)
            locked = await self.locks.acquire(view, key, name, epochs, deadline)
            if guess is not None:
                self.epochs.record_prediction_outcome(guess, locked.highest <= guess.base)
                guess = None
        finished = False
        try:
            for _attempt in range(COMMIT_ATTEMPTS):
                if attempt is None:
                    base = await self._find_epoch_to_supersede(
                        view, key, former, condition, skip_absent, locked, min_base, deadline
                    )
                    if base is None:
                        return None
                    if token and base > token:
                        raise ConcurrentWrite()
                    base = token or max(base, least)
                    if confirm is not None:
                        if condition is None and not token:
                            await self._keep_later_writes_above(view, key, base, locked, deadline)
                        await confirm()
                    attempt = self.new_attempt(view, key, make_record, base, shards, staged)
                    self._send_commit(attempt, deadline)
                finished = await self.await_outcome(attempt, locked, deadline)
                if guess is not None:
                    self.epochs.record_prediction_outcome(guess, finished)
                    guess = None
                if finished:
                    record = attempt.record
                    is_object = record.kind == RecordKind.OBJECT
                    self.epochs.record_own_write(view.index, key, record.epoch, is_object=is_object)
                    return record
                if attempt.has_met_seal:
                    raise PlacementRefused("the layout has changed; try again")
                await check_write_quorum(self._cluster, view, (key,), deadline)
                if former is None and (skip_absent or attempt.vote_count < view.read_quorum):
                    await self.locks.read_epochs(view, key, locked, deadline)
                else:  # the refusals carry the same epochs as a read
                    locked.highest = max(locked.highest, attempt.highest)
                attempt = None
            raise LockContended("too many concurrent writes to this key")
        finally:
            if self.write_observer is not None and attempt is not None:  # earlier ones are dead
                self.write_observer.note_write(name)
            if not finished:
                self.epochs.invalidate(view.index, key)
                self._notify_and_unlock(view, locked, deadline)

    async def _find_epoch_to_supersede(
        self,
        view: SetView,
        key: bytes,
        former: SetView | None,
        condition: Condition | None,
        skip_absent: bool,
        locked: LockedKey,
        min_base: bytes,
        deadline: float,
    ) -> bytes | None:
        """Returns the base epoch of the next attempt, or None if there is nothing to delete."""
        if former is not None:
            return await self._find_epoch_during_relocation(
                view, former, key, condition, skip_absent, deadline
            )
        if skip_absent and not any(s.entries for s in locked.states.values()):
            self._cluster.check_placement_is_current(locked.highest, view)  # it may be in a new set
            return None
        if condition is not None:
            return await self._check_condition_and_get_epoch(
                view, key, condition, deadline, min_base
            )
        return locked.highest

    async def _keep_later_writes_above(
        self, view: SetView, key: bytes, base: bytes, locked: LockedKey, deadline: float
    ) -> None:
        """Fences the key unless R drives know `base`. A commit on it could otherwise replace a later, lower epoch."""
        if sum(state.highest >= base for state in locked.states.values()) < view.read_quorum:
            await self._lookup.read_key_states(view, key, fence=base, deadline=deadline)

    def _predict_latest_epoch(
        self,
        view: SetView,
        name: tuple[str, str],
        key: bytes,
        condition: Condition | None,
        skip_absent: bool,
    ) -> EpochPrediction | None:
        """Guesses the base. Returns None for writes that must read first and for documents versioned by epoch."""
        if condition is not None:
            return None
        if name[0] == SYSTEM_BUCKET and not name[1].startswith(_UNNUMBERED):
            return None
        if skip_absent and not self.epochs.last_write_was_object(view.index, key):
            return None
        return self.epochs.predict_latest_epoch(view.index, name[0], key)

    def new_attempt(
        self,
        view: SetView,
        key: bytes,
        make_record: RecordFactory,
        base: bytes,
        shards: Mapping[int, bytes] | None,
        staged: Collection[int] | None,
    ) -> CommitAttempt:
        self._cluster.check_placement_is_current(base, view)
        epoch = ep.make_epoch(ep.epoch_number(base) + 1, self._attempts.next_id())
        return CommitAttempt(self._cluster, view, key, make_record(epoch, base), shards, staged)

    # ---- lock and commit in one round ------------------------------------------------------------
    async def _lock_and_commit(
        self, attempt: CommitAttempt, name: tuple[str, str], deadline: float
    ) -> LockedKey | None:
        """Sends the attempt with the lock request. Returns None if it reached no drive, so it can start over.

        Otherwise the attempt was sent to all of its drives, is dead or is in doubt. Raises OutcomeUnknown if other
        writers keep the lock: a reader may still complete what some drives accepted.
        """
        view = attempt.view
        reach = self._cluster.reachability(view)
        able = sum(map(len, map(attempt.slots_with_data, reach.lock_servers)))
        if not (reach.can_lock and reach.do_all_members_lock) or able < attempt.quorum:
            return None
        resource = key_lock_resource(name)
        acquire, release = self.locks.encode_acquire_and_release(resource, deadline)
        attempt.send_with_lock_request(reach.lock_servers, acquire, deadline=deadline)
        if able == view.n:
            try:
                await attempt.wait_while_unanimous(deadline - self._clock.monotonic())
            except asyncio.CancelledError:
                self.locks.unlock_on_all_servers(LockedKey(resource, release))
                raise
        if attempt.accepted:
            attempt.send_to_skipped_members(deadline=deadline)
            return LockedKey(resource, release)
        return await self._resolve_lock_contention(
            attempt, name, new_lock_round(reach), acquire, release, deadline
        )

    async def _resolve_lock_contention(
        self,
        attempt: CommitAttempt,
        name: tuple[str, str],
        round_: Round,
        acquire: bytes,
        release: bytes,
        deadline: float,
    ) -> LockedKey | None:
        """Continues `_lock_and_commit` when the votes are not unanimous, so the holder of the lock matters."""
        view, resource = attempt.view, key_lock_resource(name)
        attempt.forward_lock_replies_to(round_)

        def enough() -> bool:
            if attempt.accepted:
                return True
            if attempt.is_refused:  # the next attempt needs the lock
                return round_.state is not RoundState.PENDING
            if round_.state is RoundState.WON:
                return attempt.has_lost_votes  # `_await_votes_with_resends` requests them again
            return round_.state is RoundState.LOST

        try:
            await self._await_votes_with_resends(
                attempt, lambda: enough() or round_.contended, acquire, deadline
            )
            if not enough() and round_.contended and attempt.pending:
                left = deadline - self._clock.monotonic()
                late_s = self._backpressure.extend(LOCK_LATE_S)  # as in KeyLocks.acquire
                await attempt.wait_until(enough, min(left, late_s))
        except asyncio.CancelledError:
            self.locks.send_release(round_.close(), release, deadline)
            raise
        if attempt.accepted or round_.state is RoundState.WON:
            if not attempt.is_refused:
                attempt.send_to_skipped_members(deadline=deadline)
            return LockedKey(resource, release)
        self.locks.send_release(round_.close(), release, deadline)
        if attempt.reached_no_drive:
            return None
        if attempt.is_refused and not attempt.is_bucket_deleted:
            return await self.locks.wait_for_lock_and_read_epochs(
                view, attempt.key, name, True, deadline, taken=round_.contended
            )
        if not attempt.skipped or attempt.is_bucket_deleted:
            return LockedKey(resource, b"")
        late_votes = asyncio.create_task(attempt.collect_votes_before_drives_forget(deadline))
        try:
            held = await self.locks.wait_for_lock(
                resource, lock_metric_label(name), taken=True, deadline=deadline
            )
        except (LockContended, QuorumLost) as error:
            raise OutcomeUnknown(
                "write outcome unknown: some drives accepted it, but another writer holds the lock"
            ) from error
        finally:
            late_votes.cancel()
        attempt.send_to_skipped_members(deadline=deadline)
        return LockedKey(resource, b"", held)

    async def _check_condition_and_get_epoch(
        self,
        view: SetView,
        key: bytes,
        condition: Condition,
        deadline: float,
        least: bytes = ep.ZERO,
    ) -> bytes:
        """Checks the condition on the resolved version and returns the base, which is at least `least`.

        Fences first if the base is higher than the version.
        """
        fence = b""
        for _attempt in range(COMMIT_ATTEMPTS):
            found: LookupResult = await self._lookup.find(view, key, fence=fence, deadline=deadline)
            record = found.record
            condition(_none_if_tombstone(record))
            checked = record.epoch if record is not None else ep.ZERO
            base = max(found.highest_epoch, least)
            agreeing = sum(state.highest >= base for state in found.responses.values())
            if base == checked or agreeing >= view.read_quorum:
                return base
            fence = base
        raise LockContended("too many concurrent writes to this key")

    async def _find_epoch_during_relocation(
        self,
        view: SetView,
        former: SetView,
        key: bytes,
        condition: Condition | None,
        skip_absent: bool,
        deadline: float,
    ) -> bytes | None:
        """Returns the base of the first write in a key's new erasure set (see tests/model/move_model.py).

        Returns None if a delete finds nothing in either set.
        """
        if skip_absent:
            found = await self._lookup.find_in_current_or_previous_set(
                view, key, former, deadline=deadline
            )
            if _none_if_tombstone(found.record) is None:
                return None
        # An older release may have written an object below this. Its tombstone must still hide the previous set.
        least = ep.min_epoch_after_relocation(view.revision)
        fence = b""
        for _attempt in range(COMMIT_ATTEMPTS):
            found = await self._lookup.find(view, key, fence=fence, deadline=deadline)
            base = max(found.highest_epoch, least)
            if found.supersedes_previous_set:
                if condition is never_written_condition:
                    raise RelocationTargetOccupied()
                if condition is None:
                    return base
                return await self._check_condition_and_get_epoch(
                    view, key, condition, deadline, least
                )
            left = await self._lookup.fence_and_find_in_previous_set(former, key, deadline=deadline)
            if condition is None:
                return base
            if sum(state.highest >= base for state in found.responses.values()) >= view.read_quorum:
                previous = _none_if_tombstone(left.record)
                if previous is None and condition is never_written_condition:
                    # The move has ended without this mover, and the tombstone of a delete may be gone.
                    raise RelocationTargetOccupied()
                condition(previous)
                return base
            fence = base  # block commits below the base, then read again
        raise LockContended("too many concurrent writes to this key")

    # ---- commit and after -----------------------------------------------------------------------
    def _send_commit(self, attempt: CommitAttempt, deadline: float) -> None:
        reachable = self._cluster.members_by_preference(attempt.view)
        able = sum(len(attempt.slots_with_data(member)) for member in reachable)
        view, k, quorum = attempt.view, attempt.record.k, attempt.quorum
        # Drives without the data receive it while the write is in doubt (`_try_complete_in_doubt_write`).
        if able < quorum and not self._cluster.can_reconstruct(view, able, k, quorum):
            raise QuorumLost(
                f"no write quorum: {able} of {view.n} drives available, {quorum} needed"
            )
        attempt.send(reachable, deadline=deadline)

    async def await_outcome(
        self, attempt: CommitAttempt, locked: LockedKey, deadline: float
    ) -> bool:
        """Returns True if the attempt is committed and False if it is permanently dead. Raises if it is in doubt."""
        view = attempt.view
        if not attempt.accepted:
            await self._await_votes_with_resends(attempt, lambda: attempt.is_decided, b"", deadline)
        if attempt.accepted or (
            not attempt.is_refused and await self._try_complete_in_doubt_write(attempt, deadline)
        ):
            wanted = min(attempt.record.k + view.drives_per_node, attempt.contacted)
            full = self._cluster.reachability(view).slots == view.n
            delay_s = self._backpressure.latest.drives_s
            if delay_s:
                wanted = attempt.contacted

            def has_spare_shards() -> bool:
                return full and len(attempt.yes) >= wanted and attempt.survives_site_loss()

            attempt.tally_received_responses()
            if attempt.pending and not has_spare_shards():
                await attempt.wait_until(
                    lambda: (
                        has_spare_shards()
                        or not attempt.is_awaiting_responsive_node(self._cluster.is_straggler)
                    ),
                    min(STRAGGLER_TIMEOUT_S + delay_s, deadline - self._clock.monotonic()),
                )
                if attempt.pending and not has_spare_shards():
                    # A node is unresponsive. The client's next write of this key must not wait for it.
                    self.locks.unlock_on_all_servers(locked)
            self._observer.record_spare_shards(view.index, len(attempt.yes) - attempt.record.k)
            if attempt.pending:
                self._observer.count_straggler_request("commit")
                self._cluster.spawn_task(self._notify_after_late_votes(attempt, locked))
            else:
                self._notify_and_unlock(view, locked, deadline, attempt)
            return True
        if attempt.is_bucket_deleted:
            raise NoSuchBucket()
        if attempt.is_refused:
            return False
        raise attempt.in_doubt_error()

    async def _await_votes_with_resends(
        self, attempt: CommitAttempt, enough: Callable[[], bool], lock: bytes, deadline: float
    ) -> None:
        """Waits for the votes and requests lost ones again, with `lock` if the lock is still to be won."""
        clock = self._clock
        for pause_s in COMMIT_RESEND_DELAYS_S:
            await self._wait_for_responses(
                attempt, lambda: enough() or attempt.has_lost_votes, deadline
            )
            if enough():
                return
            if not attempt.has_lost_votes:
                break
            if attempt.has_first_lost_vote:
                least = clock.monotonic() + self._backpressure.extend_for_progress(_LAST_RESEND_S)
                attempt.resend_until = max(least, attempt.began + COMMIT_RESEND_WINDOW_S)
            until = min(deadline, attempt.resend_until)
            again_at = clock.monotonic() + pause_s
            if again_at >= until:
                break
            if self._backpressure.refresh().drives_s > STALL_TIMEOUT_S - _LAST_RESEND_S:
                break  # the drives have stalled, and the vote was not lost on its way
            await attempt.wait_until(enough, pause_s)
            if enough():
                return
            await clock.sleep(again_at - clock.monotonic())
            attempt.resend_for_lost_votes(lock, deadline=until)
        await self._wait_for_responses(attempt, enough, deadline)

    async def _wait_for_responses(
        self, attempt: CommitAttempt, enough: Callable[[], bool], deadline: float
    ) -> None:
        """Waits until `enough()`. Waits for quiet nodes only if the upload left out no online drive."""
        if attempt.has_drives_without_data:
            await attempt.wait_for_responsive_nodes(self._cluster.is_straggler, enough)
        else:
            await attempt.wait_until(enough, deadline - self._clock.monotonic())

    async def _try_complete_in_doubt_write(self, attempt: CommitAttempt, deadline: float) -> bool:
        """Returns whether a lookup completes an in-doubt write by rebuilding its data on the drives left out.

        The lookup may instead find that another writer has taken those drives, which aborts the attempt. If it decides
        nothing, this waits until the deadline for the votes of slow nodes, which the commit did not wait for.
        """
        if not (attempt.has_drives_without_data or attempt.has_lost_uploaded_shards):
            return False
        with contextlib.suppress(Unavailable, TimeoutError):
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                found = await self._lookup.find(
                    attempt.view, attempt.key, everywhere=True, deadline=deadline
                )
            if found.record is not None:
                epoch = attempt.record.epoch
                # Only a newer version makes drives drop this one, so those without it have never accepted it.
                attempt.is_found_aborted = found.record.epoch < epoch and epoch in found.dead
                if found.record.epoch == epoch:
                    return True
        await attempt.wait_until(lambda: attempt.is_decided, deadline - self._clock.monotonic())
        return attempt.accepted

    async def _notify_after_late_votes(self, attempt: CommitAttempt, locked: LockedKey) -> None:
        """Waits for late votes, because the commit notification lists the missed slots. Releases the lock earlier."""
        if locked.is_held:
            self.locks.defer_unlock(locked)
            await attempt.wait_until(lambda: not attempt.pending, UNLOCK_DELAY_S)
            if attempt.pending:
                self.locks.unlock_on_all_servers(locked)
        if attempt.pending:
            wait_s = self._backpressure.extend(FINISH_TIMEOUT_S)
            await attempt.wait_until(lambda: not attempt.pending, wait_s)
        attempt.tally_received_responses()
        deadline = self._clock.monotonic() + FINISH_TIMEOUT_S
        self._notify_and_unlock(attempt.view, locked, deadline, attempt)

    def _notify_and_unlock(
        self,
        view: SetView,
        locked: LockedKey,
        deadline: float,
        decided: CommitAttempt | None = None,
    ) -> None:
        """Releases the lock and, for a `decided` attempt, sends the commit notification."""
        deadline = max(deadline, self._clock.monotonic() + FINISH_TIMEOUT_S)
        notification = messages.CommitNotification(release=locked.release)
        if decided is not None:
            record = decided.record
            notification = messages.CommitNotification(
                decided.key,
                record.epoch,
                decided.missed_slots,
                release=locked.release,
                set_index=view.index,
                is_object=record.kind == RecordKind.OBJECT,
            )
        if notification.epoch or notification.release:
            members = self._cluster.reachability(view).not_offline
            self._cluster.send_commit_notification(members, notification, deadline=deadline)
        self.locks.clear_local_lock_state(locked)


def _none_if_tombstone(record: Record | None) -> Record | None:
    return None if record is None or record.kind == RecordKind.TOMBSTONE else record
