"""Follows the primary for one term, on the standby's leader node.

Each second it reads the primary's log and queues a copy of what has changed. The primary deletes a log document only
when all of its changes are stored here. Every unfinished copy or comparison remembers the last poll that knew nothing
of it. The earliest of these is the moment until which the standby is complete, and its age is the lag.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from node.base.errors import HoldfastError, NoSuchBucket
from node.base.model.standby import (
    UNSENT_BUCKET,
    Change,
    StandbyLink,
    StandbyProgress,
    UnsentEntry,
    UnsentKind,
    Verification,
)
from node.runtime.guard.policy import DAY_S
from node.runtime.interfaces import Clock
from node.services.jobs.job import JobHandle
from node.services.objects.store import ObjectStore
from node.services.standby import messages, roles
from node.services.standby.bucket_copier import BucketCopier, BucketOutcome
from node.services.standby.change_log import ChangeReader, LoggedChange, LogPage
from node.services.standby.comparisons import MAX_COMPARISONS, Comparisons
from node.services.standby.copy_queue import CopyQueue, Work, describe_error
from node.services.standby.coverage import StoreFacts, list_uncovered
from node.services.standby.documents import (
    ALL_BUCKETS,
    ComparisonCursor,
    FollowerState,
    LinkDocuments,
    Moment,
)
from node.services.standby.identities import IdentityCopier
from node.services.standby.key_copier import KeyCopier, KeyOutcome
from node.services.standby.key_messages import BucketDiffers
from node.services.standby.key_source import LocalData
from node.services.standby.peer import Peer, PrimaryRolledBack
from node.services.standby.primary_client import CALL_TIMEOUT_S, PrimaryClient
from node.services.standby.retained import RetainedKeys
from node.services.standby.unsent import Rejoin, UnsentStore

POLL_INTERVAL_S = 1.0
_BUSY_POLL_INTERVAL_S = 0.25
_DESCRIBE_INTERVAL_S = 10.0
VERIFY_INTERVAL_S = DAY_S
_MAX_QUEUED_KEYS = 10_000  # more stay in the primary's log
_IDENTITIES_LISTED = 1000  # in the list of what a former primary had not sent


@dataclass(frozen=True, slots=True, kw_only=True)
class FollowerServices:
    peer: Peer
    documents: LinkDocuments
    objects: ObjectStore
    identities: IdentityCopier
    unsent: UnsentStore
    changes: ChangeReader
    describe_store: Callable[[bytes], StoreFacts]
    job: JobHandle
    clock: Clock


class Follower:
    def __init__(
        self,
        services: FollowerServices,
        link: StandbyLink,
        state: FollowerState,
        version: int,
        rejoin: Rejoin | None,
    ) -> None:
        """`version` is that of the stored `state`."""
        self._services = services
        self._clock, self._now = services.clock, services.peer.now
        self._link = link
        self._state, self._version = state, version
        self._rejoin = rejoin
        self._saved_at, self._saved_switch_id = Moment().monotonic, ""
        self._save_lock = asyncio.Lock()
        self._save_failure: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        state.complete = replace(state.complete, monotonic=Moment().monotonic)
        self._polled = self._identities_read = state.complete
        self._errors: dict[str, HoldfastError] = {}  # of each loop that is failing
        self._log: dict[str, tuple[int, dict[LoggedChange, Work]]] = {}  # with each one's version
        self._retained = RetainedKeys(state.progress, self._now())
        self._deleted_buckets: set[str] = set()  # at the primary, but still here
        self._primary = PrimaryClient(
            services.peer, self._get_link, self._clock, state, self._save, self._compare_everything
        )
        self._keys = KeyCopier(services.objects, self._primary, services.unsent)
        self._buckets = BucketCopier(services.objects, self._primary, self._keys, services.unsent)
        self._queue = CopyQueue(self._copy)
        self._comparisons = Comparisons(
            LocalData(services.objects),
            self._primary,
            self._queue,
            services.job,
            self._clock,
            lambda: self._polled,
        )
        for scope, cursor in state.comparisons.items():
            self._comparisons.start(scope, cursor, state.complete)

    async def run(self, until: Callable[[], bool]) -> None:
        """Returns once `until()` holds. Raises HoldfastError if the state cannot be stored."""
        loops = (
            self._primary.run(),
            self._queue.run(),
            self._comparisons.run(),
            self._follow_log(),
            self._follow_identities(),
            self._follow_coverage(),
            self._clear_own_log(),
        )
        tasks: list[asyncio.Future[None]] = [self._save_failure, *map(asyncio.ensure_future, loops)]
        try:
            while not until():
                done, _ = await asyncio.wait(
                    tasks, timeout=_BUSY_POLL_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED
                )
                for task in done:
                    task.result()
                if self._update_progress():
                    await self._save()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self._services.job.untrack_all()

    def _get_link(self) -> StandbyLink:
        """Addresses can change within a term, but this follower must not act in the next one."""
        link = self._services.peer.links.get_cached()
        if roles.follows_in_same_term(link, self._link):
            self._link = link
        return self._link

    def _begin_moment(self) -> Moment:
        return Moment(self._clock.monotonic(), self._now(), 0.0, self._get_link().switch_id)

    # ---- the log ----
    async def _follow_log(self) -> None:
        while True:
            try:
                await self._poll()
            except HoldfastError as error:
                self._errors["log"] = error
            else:
                self._errors.pop("log", None)
            if "log" in self._errors or self._services.job.paused:
                self._queue.may_run.clear()
            elif self._primary.copied_identity_version >= 0:
                self._queue.may_run.set()
            is_busy = self._log and self._queue.may_run.is_set()
            await self._clock.sleep(_BUSY_POLL_INTERVAL_S if is_busy else POLL_INTERVAL_S)

    async def _poll(self) -> None:
        applied = {
            name: version
            for name, (version, changes) in self._log.items()
            if all(work.is_done for work in changes.values())
        }
        # A snapshot of this store from before these copies must have a lower mark.
        if applied or not self._primary.has_checked_own_mark:
            await self._primary.raise_mark()
        known = {name: version for name, (version, _) in self._log.items()}
        moment, lowest_mark = self._begin_moment(), self._state.mark
        reply = await self._primary.call(
            messages.Poll(known, applied, len(self._queue) < _MAX_QUEUED_KEYS), messages.PollReply
        )
        if reply.mark < lowest_mark:
            raise PrimaryRolledBack()
        self._queue_changes(reply.log)
        is_covered = await self._take_overflows(reply.log)
        if is_covered and reply.log.is_complete:
            self._polled = replace(moment, primary_s=reply.began_s)
        self._verify_if_due(reply.verify_request)

    def _queue_changes(self, page: LogPage) -> None:
        self._log = {name: each for name, each in self._log.items() if name in page.versions}
        for name, (version, changes) in page.documents.items():
            _, known = self._log.get(name, (0, {}))
            queued = {
                each: known.get(each) or self._queue.add(each.change, self._polled, is_logged=True)
                for each in changes
            }
            self._log[name] = version, queued

    async def _take_overflows(self, page: LogPage) -> bool:
        """Starts a comparison of each marked bucket. Returns False if some markers have to wait.

        A marker stands for the writes until its deletion, so the comparison is stored before that and runs after it.
        A marker that returns during the comparison waits, or a busy bucket's would never end.
        """
        running = self._comparisons.running
        for bucket in page.overflowed:
            if bucket not in running and len(running) < MAX_COMPARISONS:
                self._comparisons.start(bucket, self._new_cursor(), self._polled).is_held = True
        held = [scope for scope, each in running.items() if each.is_held]
        if held:
            await self._primary.raise_mark()  # which stores the comparisons
            versions = {name: page.overflowed[name] for name in held if name in page.overflowed}
            await self._primary.call(messages.TakeOverflows(versions), bool)
            for scope in held:
                running[scope].is_held = False
        return page.overflowed.keys() <= set(held) and not page.has_more_overflowed

    # ---- copies and comparisons ----
    async def _copy(self, work: Work) -> None:
        try:
            is_retained = await (self._copy_key(work) if work.key else self._copy_bucket(work))
        except BucketDiffers, NoSuchBucket:
            if work.key:
                self._queue.add(Change(work.bucket), work.before, may_delete=work.may_delete)
            raise
        self._retained.record(work.bucket, work.key, self._now(), is_retained=is_retained)

    async def _copy_bucket(self, work: Work) -> bool:
        outcome = await self._buckets.sync(
            work.bucket, rejoin=self._rejoin, may_delete=work.may_delete
        )
        if outcome is BucketOutcome.NEEDS_COMPARISON and not work.is_listed_next:
            self._comparisons.start(work.bucket, self._new_cursor(), work.before)
        if outcome is BucketOutcome.RETAINED and work.is_logged:
            self._deleted_buckets.add(work.bucket)
        return outcome is BucketOutcome.RETAINED

    async def _copy_key(self, work: Work) -> bool:
        outcomes = {
            await self._keys.sync(
                change, is_logged=work.is_logged, rejoin=self._rejoin, may_delete=work.may_delete
            )
            for change in work.list_changes()
        }
        work.has_changed = KeyOutcome.CHANGED in outcomes
        self._services.job.track().add(1)
        return KeyOutcome.RETAINED in outcomes

    def _retry_deleted_buckets(self) -> None:
        """A bucket is copied before its keys, but only their logged deletions may remove protected versions."""
        if self._deleted_buckets:
            for bucket in self._deleted_buckets - {work.bucket for work in self._queue}:
                self._deleted_buckets.remove(bucket)
                self._queue.add(Change(bucket), self._state.complete)

    def _new_cursor(self) -> ComparisonCursor:
        return ComparisonCursor(started_s=self._now(), is_needed=True)

    def _compare_everything(self) -> None:
        self._comparisons.start(ALL_BUCKETS, self._new_cursor(), self._state.complete)

    def _verify_if_due(self, request: int) -> None:
        state, running = self._state, self._comparisons.running.get(ALL_BUCKETS)
        if running is not None and not running.cursor.is_scheduled:
            return
        last = state.progress.verification
        is_old = last is None or not 0 <= self._now() - last.finished_s < VERIFY_INTERVAL_S
        is_requested = request != state.verify_request
        if is_requested or (is_old and running is None):
            cursor = replace(self._new_cursor(), is_needed=False, is_scheduled=not is_requested)
            self._comparisons.start(ALL_BUCKETS, cursor, self._polled)
            state.verify_request = request

    # ---- identities and settings ----
    async def _follow_identities(self) -> None:
        """Runs apart from the log, so that neither a backlog nor a paused job delays a revocation."""
        while True:
            moment = self._begin_moment()
            try:
                request = messages.ReadIdentityVersion()
                began_s, version = await self._primary.call(request, tuple[float, int])
                if version != self._primary.copied_identity_version:
                    await self._copy_identities()
            except HoldfastError as error:
                self._errors["identities"] = error
            else:
                self._errors.pop("identities", None)
                self._primary.copied_identity_version = version
                self._identities_read = replace(moment, primary_s=began_s)
            await self._clock.sleep(POLL_INTERVAL_S)

    async def _copy_identities(self) -> None:
        async def list_as_unsent(names: list[str]) -> None:
            for name in names[:_IDENTITIES_LISTED]:
                entry = UnsentEntry(kind=UnsentKind.IDENTITY, bucket="", key=name)
                await self._services.unsent.add(entry, deadline=self._new_deadline())

        state = self._state
        may_have_unsent = state.is_rejoining and not state.has_identities
        await self._services.identities.sync(
            lambda request: self._primary.read(messages.ReadIdentities(request), bytes),
            self._link.term,
            before_replacing=list_as_unsent if may_have_unsent else None,
        )
        state.has_identities = True

    async def _follow_coverage(self) -> None:
        while True:
            try:
                facts = await self._primary.call(messages.DescribePrimary(), messages.PrimaryFacts)
            except HoldfastError:  # the other loops report it
                await self._clock.sleep(POLL_INTERVAL_S)
                continue
            gaps = list_uncovered(facts.store, self._services.describe_store(self._link.secret))
            gaps += self._services.identities.list_uncovered()
            if facts.has_unsent_bucket:
                gaps.append(f"The primary's bucket {UNSENT_BUCKET} is not copied.")
            if facts.migrating_buckets:
                gaps.append(
                    f"The primary is still migrating {', '.join(facts.migrating_buckets)}. Objects that are only "
                    "at the migration's source are missing."
                )
            if facts.standby_error:
                gaps.append(
                    "The primary cannot reach the standby, so it could not follow it after a promotion: "
                    f"{facts.standby_error.rstrip('.')}. Run `holdfast standby address URL` on the primary."
                )
            self._state.progress = replace(self._state.progress, not_covered=tuple(gaps))
            await self._clock.sleep(_DESCRIBE_INTERVAL_S)

    # ---- progress ----
    def _update_progress(self) -> bool:
        """Returns whether the state should be stored now."""
        state, running = self._state, self._comparisons.running
        for each in self._comparisons.pop_finished():
            if each.scope == ALL_BUCKETS:
                self._record_verification(each.cursor)
        self._retry_deleted_buckets()
        waiting = [work.before for work in self._queue]
        waiting += [each.before for each in running.values() if each.cursor.is_needed]
        state.complete = max(state.complete, min(self._polled, self._identities_read, *waiting))
        errors = [*map(describe_error, self._errors.values()), self._queue.describe_failures()]
        errors += [each.error for each in running.values()]
        if self._services.job.paused:
            errors.append("The job is paused. Run `holdfast jobs resume standby` on the standby.")
        stopped = [one for one in self._errors.values() if isinstance(one, PrimaryRolledBack)]
        state.progress = progress = replace(
            self._retained.add_to(state.progress),
            complete_until_s=state.complete.standby_s,
            waiting_changes=len(self._queue),
            comparisons=len(running),
            compared_keys=sum(each.cursor.keys for each in running.values()),
            error=str(stopped[0]) if stopped else next(filter(None, errors), ""),
            is_stopped=bool(stopped),
        )
        self._show_in_job(progress)
        is_awaited = state.complete.switch_id != self._saved_switch_id
        return is_awaited or self._clock.monotonic() - self._saved_at >= POLL_INTERVAL_S

    def _record_verification(self, cursor: ComparisonCursor) -> None:
        done = Verification(
            started_s=cursor.started_s,
            finished_s=self._now(),
            keys=cursor.keys,
            corrected=cursor.corrected,
        )
        state = self._state
        state.progress = replace(state.progress, verification=done)
        self._retained.end_comparison(cursor.started_s)
        state.is_rejoining, self._rejoin = False, None

    async def _clear_own_log(self) -> None:
        """A former primary needs its log until it has found all that it had not sent."""
        is_cleared = False
        while True:
            if not (is_cleared or self._state.is_rejoining):
                await self._save()
                with suppress(HoldfastError):
                    await self._keys.review_kept()
                    is_cleared = not await self._services.changes.clear(
                        deadline=self._new_deadline()
                    )
            await self._clock.sleep(POLL_INTERVAL_S)

    def _show_in_job(self, progress: StandbyProgress) -> None:
        shown = self._services.job.track()
        shown.total = shown.done + progress.waiting_changes
        if not (progress.waiting_changes or progress.comparisons):
            shown.finish()

    async def _save(self) -> None:
        """A failure ends this follower: the document's version is unknown, or another node has taken over."""
        async with self._save_lock:
            state = self._state
            state.comparisons = {name: it.cursor for name, it in self._comparisons.running.items()}
            state.saved_s, self._saved_at = self._now(), self._clock.monotonic()
            self._saved_switch_id = state.complete.switch_id
            try:
                self._version = await self._services.documents.state.write(
                    self._link, state, expected=self._version, deadline=self._new_deadline()
                )
            except HoldfastError as error:
                if not self._save_failure.done():
                    self._save_failure.set_exception(error)
                raise

    def _new_deadline(self) -> float:
        return self._clock.monotonic() + CALL_TIMEOUT_S
