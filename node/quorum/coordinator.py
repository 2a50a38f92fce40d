"""The coordinator's side of the commit protocol: lock and read highest epochs, commit, acknowledge, finish.

Theory of operation. One round takes the key's lock and reads the highest epochs (PREPARE), one commits (COMMIT); then
the client is answered, and one message that nobody waits for says "decided" and releases the lock
(FINISH). W drives said yes: committed. More than n - W said no: this attempt is dead for ever, read
again and try anew. Anything else when the answers are in, or the deadline is up: the outcome is
unknown, 503, and no new attempt for this request. The lock only orders writers; safety comes from
the base check at the drives, so a lock that was lost in the middle harms nothing.

Where the base can be guessed (node.quorum.epoch_cache) a write takes one round: COMMIT carries the lock request,
and a node asks its drives only when its lock server has granted. A wrong guess is refused by the
drives, and their answers name the highest epochs that the next attempt needs. Where others hold the lock, the
write waits in the queue for it, then asks the drives that were left out: they have by then accepted the holder's
write, so the attempt ends one way or the other before a new one begins.

An acknowledgement prefers margin: with every node alive it waits, for a small bounded time, until one
node's worth of drives more than k have the write, so that any one node may go dark at once; and where sites are
named, until k drives outside of each site have it, if there are so many.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Collection, Mapping
from typing import Protocol

from locks.round import Round, RoundState
from node.errors import (
    LockContended,
    NoSuchBucket,
    OutcomeUnknown,
    QuorumLost,
    Unavailable,
)
from node.limits import (
    ATTEMPT_LIFE_S,
    COMMIT_ATTEMPTS,
    FINISH_TIMEOUT_S,
    LOCK_LATE_S,
    STRAGGLER_TIMEOUT_S,
    UNLOCK_DELAY_S,
)
from node.model.conditions import Condition, DestinationOccupied, vacant
from node.protocol import epoch as ep
from node.protocol import record as records
from node.protocol.record import Kind, Record
from node.quorum import messages
from node.quorum.commit_attempt import CommitAttempt
from node.quorum.epoch_cache import BaseGuess, EpochCache
from node.quorum.key_locks import KeyLocks, LockedKey, lock_class, resource_of, round_of
from node.quorum.lookup import Lookup, LookupResult
from node.quorum.sets import SYSTEM_BUCKET, Cluster, SetView

COMMIT_RESEND_DELAYS_S = (
    0.1,
    0.2,
    0.4,
)  # pauses before a commit whose answer was lost is sent again
COMMIT_RESEND_WINDOW_S = 5.0  # lost ones are asked for again no longer than this

# Of uploads, parts and older versions nobody counts the epochs.
_UNNUMBERED = ("multipart/", "part/", records.VERSION_PREFIX)
RecordFactory = Callable[[bytes, bytes], Record]  # (epoch, base) -> the record to commit


class WriteObserver(Protocol):
    """What is counted about writes."""

    def stripe_margin(self, set_index: int, margin: int) -> None: ...

    def straggler(self, cls: str) -> None:
        """A write was acknowledged while some of its drives had not answered yet."""
        ...


class Coordinator:
    """Commits records."""

    def __init__(
        self,
        cluster: Cluster,
        lookup: Lookup,
        locks: KeyLocks,
        epochs: EpochCache,
        attempts: ep.Attempts,
        observer: WriteObserver,
    ) -> None:
        self._cluster = cluster
        self._clock = cluster.clock
        self._lookup = lookup
        self.locks = locks
        self._attempts = attempts
        self._observer = observer
        self.epochs = epochs

    async def write(
        self,
        view: SetView,
        name: tuple[str, str],
        make: RecordFactory,
        *,
        key: bytes = b"",
        shards: Mapping[int, bytes] | None = None,
        staged: Collection[int] | None = None,
        condition: Condition | None = None,
        skip_absent: bool = False,
        former: SetView | None = None,
        deadline: float,
    ) -> Record | None:
        """Commits one record for the key `name` (bucket, key); -> the record.

        `shards`: framed inline shards by slot; `staged`: the slots whose files are staged (None: all slots may
        commit). `skip_absent`: where nothing is held there is nothing to do (a delete) -> None. `former`: the home
        that the key may not have left yet; what lies there counts until something lies in `view`.
        """
        key = key or records.catalog_key(*name)
        if (
            former is not None
            and self.epochs.began(view.index, key, view.revision)
            and condition is not vacant
        ):
            former = None  # the key has left it
        guess = self._guess(view, name, key, condition, skip_absent) if former is None else None
        attempt: CommitAttempt | None = None
        locked: LockedKey | None = None
        if guess is not None and guess.likely:
            if self._cluster.all_responsive(view):
                # 1. The base can be guessed: lock and commit in one round.
                attempt = self.attempt(view, key, make, guess.base, shards, staged)
                locked = await self._lock_and_commit(attempt, name, deadline)
                attempt = None if locked is None else attempt
            elif not skip_absent:
                # 2. The same, but somebody keeps silent: lock first. Two that write at the same time could else share
                # the votes that are left so that neither wins nor loses.
                locked = await self.locks.take(view, key, name, False, deadline)
                locked.highest = guess.base
        if locked is None:
            # 3. Lock and read the highest epochs in one round, then commit.
            epochs = former is None and (condition is None or skip_absent)
            locked = await self.locks.take(view, key, name, epochs, deadline)
            if guess is not None:
                self.epochs.record_outcome(guess, locked.highest <= guess.base)
                guess = None
        finished = False
        try:
            for _attempt in range(COMMIT_ATTEMPTS):
                if attempt is None:
                    base = await self._base(
                        view, key, former, condition, skip_absent, locked, deadline
                    )
                    if base is None:
                        return None
                    attempt = self.attempt(view, key, make, base, shards, staged)
                    self._send(attempt, deadline)
                finished = await self.conclude(attempt, locked, deadline)
                if guess is not None:
                    self.epochs.record_outcome(guess, finished)
                    guess = None
                if finished:
                    record = attempt.record
                    is_object = record.kind == Kind.OBJECT
                    self.epochs.wrote(view.index, key, record.epoch, is_object=is_object)
                    return record
                if former is None and (skip_absent or attempt.votes < view.read_quorum):
                    await self.locks.read_epochs(view, key, locked, deadline)
                else:  # the refusals said what a read would
                    locked.highest = max(locked.highest, attempt.highest)
                attempt = None
            raise LockContended("the key is written by others too fast")
        finally:
            if not finished:
                self.epochs.forget(view.index, key)
                self._finish(view, locked, deadline)

    async def _base(
        self,
        view: SetView,
        key: bytes,
        former: SetView | None,
        condition: Condition | None,
        skip_absent: bool,
        locked: LockedKey,
        deadline: float,
    ) -> bytes | None:
        """What the next attempt builds on; None: there is nothing to delete."""
        if former is not None:
            return await self._base_after_move(view, former, key, condition, skip_absent, deadline)
        if skip_absent and not any(s.entries for s in locked.states.values()):
            return None
        if condition is not None:
            return await self._check_condition(view, key, condition, deadline)
        return locked.highest

    def _guess(
        self,
        view: SetView,
        name: tuple[str, str],
        key: bytes,
        condition: Condition | None,
        skip_absent: bool,
    ) -> BaseGuess | None:
        """None for writes that must read in any case, and for documents of the system that count by epochs."""
        if condition is not None:
            return None
        if name[0] == SYSTEM_BUCKET and not name[1].startswith(_UNNUMBERED):
            return None
        if skip_absent and not self.epochs.holds_object(view.index, key):
            return None
        return self.epochs.guess(view.index, name[0], key)

    def attempt(
        self,
        view: SetView,
        key: bytes,
        make: RecordFactory,
        base: bytes,
        shards: Mapping[int, bytes] | None,
        staged: Collection[int] | None,
    ) -> CommitAttempt:
        self._cluster.check_placement(base, view)
        epoch = ep.make(ep.number(base) + 1, self._attempts.next())
        return CommitAttempt(self._cluster, view, key, make(epoch, base), shards, staged)

    # ---- lock and commit in one round ------------------------------------------------------------
    async def _lock_and_commit(
        self, attempt: CommitAttempt, name: tuple[str, str], deadline: float
    ) -> LockedKey | None:
        """Sends the attempt with the lock request. None: it reached no drive, the write begins anew.

        Else it was sent to all of its drives, or is dead, or ended unknown. OutcomeUnknown when the lock cannot
        be had where others hold it: what some drives have taken may still be completed by a reader.
        """
        view = attempt.view
        # Drives remember what they took for longer than this: later votes would prove nothing.
        deadline = min(deadline, self._clock.monotonic() + ATTEMPT_LIFE_S)
        reach = self._cluster.reach(view)
        able = sum(map(len, map(attempt.slots_of, reach.lock_servers)))
        if not reach.can_lock or able < attempt.quorum:
            return None
        resource = resource_of(name)
        acquire, release = self.locks.requests(resource, deadline)
        attempt.send_locking(reach.lock_servers, acquire, deadline=deadline)
        if able == view.n:
            try:
                await attempt.until_accepted_or_disturbed(deadline - self._clock.monotonic())
            except asyncio.CancelledError:
                self.locks.unlock(LockedKey(resource, release))
                raise
        if attempt.accepted:
            attempt.send_skipped(deadline=deadline)
            return LockedKey(resource, release)
        return await self._contend(attempt, name, round_of(reach), acquire, release, deadline)

    async def _contend(
        self,
        attempt: CommitAttempt,
        name: tuple[str, str],
        round_: Round,
        acquire: bytes,
        release: bytes,
        deadline: float,
    ) -> LockedKey | None:
        """The rest of `_completed` where not everybody says yes: then it matters who has the lock."""
        view, resource = attempt.view, resource_of(name)
        attempt.attach_round(round_)

        def enough() -> bool:
            if attempt.accepted:
                return True
            if attempt.refused:  # the next attempt needs the lock
                return round_.state is not RoundState.PENDING
            if round_.state is RoundState.WON:
                return attempt.lacks_votes  # `_await_votes` asks for them again
            return round_.state is RoundState.LOST

        try:
            await self._await_votes(
                attempt, lambda: enough() or round_.contended, acquire, deadline
            )
            if not enough() and round_.contended and attempt.pending:
                left = deadline - self._clock.monotonic()
                await attempt.until(enough, min(left, LOCK_LATE_S))  # as in KeyLocks.take
        except asyncio.CancelledError:
            self.locks.release(round_.close(), release, deadline)
            raise
        if attempt.accepted or round_.state is RoundState.WON:
            if not attempt.refused:
                attempt.send_skipped(deadline=deadline)
            return LockedKey(resource, release)
        self.locks.release(round_.close(), release, deadline)
        if attempt.untouched:
            return None
        if attempt.refused and not attempt.bucket_gone:
            return await self.locks.take_in_queue(
                view, attempt.key, name, True, deadline, taken=round_.contended
            )
        if not attempt.skipped or attempt.bucket_gone:
            return LockedKey(resource, b"")
        try:
            held = await self.locks.wait_in_queue(
                resource, lock_class(name), taken=True, deadline=deadline
            )
        except (LockContended, QuorumLost) as error:
            raise OutcomeUnknown(
                "others hold the lock of this key, and some drives have this write"
            ) from error
        attempt.send_skipped(deadline=deadline)
        return LockedKey(resource, b"", held)

    async def _check_condition(
        self, view: SetView, key: bytes, condition: Condition, deadline: float
    ) -> bytes:
        """Judges on a resolved version; -> the base. Fences first where the base is above that version."""
        fence = b""
        for _attempt in range(COMMIT_ATTEMPTS):
            found: LookupResult = await self._lookup.find(view, key, fence=fence, deadline=deadline)
            record = found.record
            condition(_live_record(record))
            judged = record.epoch if record is not None else ep.ZERO
            base = found.highest
            agreeing = sum(state.highest >= base for state in found.answers.values())
            if base == judged or agreeing >= view.read_quorum:
                return base
            fence = base
        raise LockContended("the key is written by others too fast")

    async def _base_after_move(
        self,
        view: SetView,
        former: SetView,
        key: bytes,
        condition: Condition | None,
        skip_absent: bool,
        deadline: float,
    ) -> bytes | None:
        """The base of the first write in a key's new home, by the rules of tests/model/move_model.py.

        None: a delete finds nothing in either home.
        """
        if skip_absent:
            found = await self._lookup.locate(view, key, former, deadline=deadline)
            if _live_record(found.record) is None:
                return None
        fence = b""
        for _attempt in range(COMMIT_ATTEMPTS):
            found = await self._lookup.find(view, key, fence=fence, deadline=deadline)
            if found.record is not None:
                if condition is vacant:
                    raise DestinationOccupied()
                if condition is None:
                    return found.highest
                return await self._check_condition(view, key, condition, deadline)
            left = await self._lookup.freeze(former, key, deadline=deadline)
            base = max(found.highest, ep.beginning(view.revision))
            if condition is None:
                return base
            if sum(state.highest >= base for state in found.answers.values()) >= view.read_quorum:
                condition(_live_record(left.record))
                return base
            fence = base  # nothing may come in below it; then look again
        raise LockContended("the key is written by others too fast")

    # ---- commit and after -----------------------------------------------------------------------
    def _send(self, attempt: CommitAttempt, deadline: float) -> None:
        reachable = self._cluster.reachable(attempt.view)
        able = sum(len(attempt.slots_of(member)) for member in reachable)
        view, k, quorum = attempt.view, attempt.record.k, attempt.quorum
        # Those that lack the data get it while the write is open (`_completed_by_lookup`).
        if able < quorum and not self._cluster.can_reconstruct(view, able, k, quorum):
            raise QuorumLost(f"{able} drives can take the write, {quorum} are needed")
        attempt.send(reachable, deadline=deadline)

    async def conclude(self, attempt: CommitAttempt, locked: LockedKey, deadline: float) -> bool:
        """True: acknowledged. False: dead for ever, try anew. Raises when the outcome is unknown."""
        view = attempt.view
        if not attempt.accepted:
            await self._await_votes(attempt, lambda: attempt.is_decided, b"", deadline)
        if attempt.accepted or (
            not attempt.refused and await self._completed_by_lookup(attempt, deadline)
        ):
            wanted = min(attempt.record.k + view.drives_per_node, attempt.asked)
            full = self._cluster.reach(view).slots == view.n

            def comfortable() -> bool:
                return full and len(attempt.yes) >= wanted and attempt.survives_site_loss()

            attempt.take()
            if attempt.pending and not comfortable():
                await attempt.until(
                    lambda: comfortable() or not attempt.waits_for_any(self._cluster.is_quiet),
                    STRAGGLER_TIMEOUT_S,
                )
                if attempt.pending and not comfortable():
                    # Somebody keeps silent: the client's next write of this key must not wait for that.
                    self.locks.unlock(locked)
            self._observer.stripe_margin(view.index, len(attempt.yes) - attempt.record.k)
            if attempt.pending:
                self._observer.straggler("commit")
                self._cluster.spawn(self._finish_later(attempt, locked))
            else:
                self._finish(view, locked, deadline, attempt)
            return True
        if attempt.bucket_gone:
            raise NoSuchBucket()
        if attempt.refused:
            return False
        raise attempt.unknown()

    async def _await_votes(
        self, attempt: CommitAttempt, enough: Callable[[], bool], lock: bytes, deadline: float
    ) -> None:
        """Waits for the votes; those that were lost are asked for again, with `lock` where it is to be won yet."""
        clock = self._clock
        until = min(deadline, attempt.began + COMMIT_RESEND_WINDOW_S)
        for pause_s in COMMIT_RESEND_DELAYS_S:
            await self._wait(attempt, lambda: enough() or attempt.lacks_votes, deadline)
            if enough():
                return
            again_at = clock.monotonic() + pause_s
            if not attempt.lacks_votes or again_at >= until:
                break
            await attempt.until(enough, pause_s)
            if enough():
                return
            await clock.sleep(again_at - clock.monotonic())
            attempt.send_again(lock, deadline=until)
        await self._wait(attempt, enough, deadline)

    async def _wait(
        self, attempt: CommitAttempt, enough: Callable[[], bool], deadline: float
    ) -> None:
        """Until `enough()`; for the quiet only where no living drive that the upload left out can be brought in."""
        if attempt.has_unstaged_members:
            await attempt.all_but(self._cluster.is_quiet, enough)
        else:
            await attempt.until(enough, deadline - self._clock.monotonic())

    async def _completed_by_lookup(self, attempt: CommitAttempt, deadline: float) -> bool:
        """Whether a reader finds a write that lacks votes: it brings the data to drives that the upload left out."""
        if not attempt.has_unstaged_members:
            return False
        with contextlib.suppress(Unavailable, TimeoutError):
            async with asyncio.timeout(deadline - self._clock.monotonic()):
                found = await self._lookup.find(
                    attempt.view, attempt.key, everywhere=True, deadline=deadline
                )
            return found.record is not None and found.record.epoch == attempt.record.epoch
        return False

    async def _finish_later(self, attempt: CommitAttempt, locked: LockedKey) -> None:
        """A node that keeps silent holds up the commit notification, which names who missed the write, not the lock."""
        if locked.is_held:
            self.locks.linger(locked)
            await attempt.until(lambda: not attempt.pending, UNLOCK_DELAY_S)
            if attempt.pending:
                self.locks.unlock(locked)
        if attempt.pending:
            await attempt.until(lambda: not attempt.pending, FINISH_TIMEOUT_S)
        attempt.take()
        deadline = self._clock.monotonic() + FINISH_TIMEOUT_S
        self._finish(attempt.view, locked, deadline, attempt)

    def _finish(
        self,
        view: SetView,
        locked: LockedKey,
        deadline: float,
        decided: CommitAttempt | None = None,
    ) -> None:
        """The lock goes, and the word that an attempt is decided."""
        deadline = max(deadline, self._clock.monotonic() + FINISH_TIMEOUT_S)
        word = messages.Finish(release=locked.release)
        if decided is not None:
            record = decided.record
            word = messages.Finish(
                decided.key,
                record.epoch,
                decided.missed,
                release=locked.release,
                set_index=view.index,
                is_object=record.kind == Kind.OBJECT,
            )
        if word.epoch or word.release:
            self._cluster.finish(self._cluster.reach(view).not_dead, word, deadline=deadline)
        self.locks.let_go(locked)


def _live_record(record: Record | None) -> Record | None:
    """What a condition is asked about."""
    return None if record is None or record.kind == Kind.TOMBSTONE else record
