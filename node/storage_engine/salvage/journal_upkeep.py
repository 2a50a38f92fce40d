"""Keeps a journal complete and small: copies the rows again, deletes the files replaced, and verifies the rest.

A pass is due when the changes since the last one are a fixed share of its size, so its cost follows the changes. It
deletes the files of the previous pass as it goes, and needs only as much free space as those changes take.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterator

from node.base.limits import KIB, MIB
from node.base.protocol.drive_ops import DriveFault
from node.storage_engine.errors import DriveError
from node.storage_engine.folder_files import FreeSpace
from node.storage_engine.salvage.journal import Journal, JournalSource
from node.storage_engine.salvage.journal_files import Frame, JournalDirectory

IDLE_S = 1.0  # between steps if there is nothing to do
QUIET_AFTER_S = 10.0
RETRY_AFTER_S = 30.0
VERIFY_EVERY_S = 24 * 3600.0
# The least changes that are worth a pass: while writes continue, and otherwise.
BUSY_MIN_BYTES, MIN_BYTES = 16 * MIB, 128 * KIB
_PAUSE_FACTOR = 3  # leaves three quarters of the time to clients
_STOP_S = 2.0


class JournalUpkeep:
    """The background work for one journal. Call `start`, or `step` repeatedly."""

    def __init__(
        self,
        journal: Journal,
        source: JournalSource,
        directory: JournalDirectory,
        space: FreeSpace,
        log: Callable[[str], None],
    ) -> None:
        self._journal = journal
        self._source = source
        self._directory = directory
        self._space = space
        self._log = log
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="journal", daemon=True)
        self._oldest: deque[int] = deque()  # file numbers; listed again when they run out
        self._verification: Iterator[bool] | None = None
        self._verify_at = self._start_at = self._busy_at = 0.0
        self._busy_bytes = 0
        self._expansion = 1.0  # of the compressed catalog, when the journal last did not fit
        self._is_urgent = False
        self._is_resting = False
        self.has_work = False  # as of the last step
        self.problem = ""  # what keeps the journal from being written, with the remedy

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._stopping.set()
        self._journal.has_grown.set()
        if self._thread.is_alive():
            self._thread.join(_STOP_S)

    def set_resting(self, is_resting: bool) -> None:
        """A resting drive takes no steps, so its daily verification waits for the next use."""
        was_resting, self._is_resting = self._is_resting, is_resting
        if was_resting and not is_resting:
            self._journal.has_grown.set()

    def hurry(self) -> bool:
        """Ends the pause, and returns whether a pass is about to free space."""
        self._journal.has_grown.set()
        return (
            self._journal.is_active
            and not self.problem
            and bool(self._journal.last.position.cursor)
        )

    def _run(self) -> None:
        pause_s = IDLE_S
        while True:
            # A small reserve does not last a whole pause.
            self._journal.has_grown.wait(
                None if self._is_resting and not self.has_work else pause_s
            )
            self._journal.has_grown.clear()
            if self._stopping.is_set():
                return
            began = time.monotonic()
            try:
                pause_s = IDLE_S
                self.has_work = self.step(began)
                if self.has_work:
                    factor = 0.1 if self._is_urgent else _PAUSE_FACTOR
                    pause_s = min(IDLE_S, factor * (time.monotonic() - began))
            except DriveError, OSError:
                pause_s = RETRY_AFTER_S

    def _report(self, message: str) -> None:
        if message != self.problem and not self._stopping.is_set():
            self.problem = message
            self._log(message)

    def step(self, now_s: float) -> bool:
        """Does a little work, and returns whether there may be more. Raises DriveError or OSError."""
        try:
            return self._step(now_s)
        except (DriveError, OSError) as error:
            is_damage = isinstance(error, DriveError) and error.fault is DriveFault.CORRUPT
            remedy = (
                "stop the node and run `holdfast drive salvage`" if is_damage else "check the disk"
            )
            self._report(f"copying the catalog to its journal failed ({error}): {remedy}")
            raise

    def _step(self, now_s: float) -> bool:
        journal = self._journal
        _, free_bytes = self._space.refresh()
        if not journal.is_active:
            return self._start_chain(now_s, free_bytes)
        if not journal.is_in_place() or not self._directory.is_current():
            journal.suspend("one of its files is missing or truncated")
            return True
        if self._is_pass_due(journal.last, now_s, free_bytes):
            self._continue_pass(free_bytes)
            self.problem = ""
            return True
        if journal.has_unsynced_changes:
            journal.sync()
        has_more = self._verify_next_file(now_s)
        self.problem = ""
        return has_more

    # ---- copying ----
    def _start_chain(self, now_s: float, free_bytes: int) -> bool:
        if now_s < self._start_at:
            return False
        self._start_at = now_s + RETRY_AFTER_S
        size_bytes = int(self._expansion * self._source.measure_size())
        if 2 * size_bytes > max(free_bytes - self._space.reserve_bytes, free_bytes // 4):
            self._report(
                "the catalog has no second copy: its journal needs "
                f"{2 * size_bytes // MIB + 1} MiB free above the drive reserve; delete some data"
            )
            if self._directory.list_numbers():
                self._discard()
            return False
        self._oldest.clear()
        self._journal.start_chain()
        if not self._journal.is_active:
            self._report("the catalog has no second copy: make the folder journal/ writable")
        return self._journal.is_active

    def _is_pass_due(self, last: Frame, now_s: float, free_bytes: int) -> bool:
        if (
            abs(last.logged_bytes - self._busy_bytes) >= MIN_BYTES
        ):  # an idle node writes a little too
            self._busy_bytes, self._busy_at = last.logged_bytes, now_s
        is_tight = (
            free_bytes < 2 * self._space.reserve_bytes or last.logged_bytes > free_bytes // 16
        )
        self._is_urgent = is_tight or last.logged_bytes > max(last.copied_bytes, BUSY_MIN_BYTES)
        if last.position.cursor or not last.position.passes:
            return True
        if now_s - self._busy_at >= QUIET_AFTER_S:
            worthwhile = last.copied_bytes // 8
        else:
            worthwhile = max(last.copied_bytes, BUSY_MIN_BYTES)
        return last.logged_bytes >= max(MIN_BYTES, min(worthwhile, free_bytes // 8))

    def _continue_pass(self, free_bytes: int) -> None:
        before = self._journal.last
        is_nearly_out = free_bytes < max(MIB, self._space.reserve_bytes // 4)
        if is_nearly_out and before.copied_bytes + before.logged_bytes > free_bytes // 4:
            self._discard()
            return
        self._verification = None  # the pass replaces the files that it would read
        self._journal.sync(copy_page=True)
        if self._journal.is_active and self._journal.last.position.passes:
            self._delete_replaced_files()
            if not before.position.passes and before.sequence:
                self._log("the catalog's journal is complete")

    def _delete_replaced_files(self) -> None:
        last = self._journal.last
        while not self._stopping.is_set():
            if len(self._oldest) < 2:
                self._oldest = deque(self._directory.list_numbers())
            if len(self._oldest) < 2:
                return
            if self._oldest[0] >= last.chain:
                try:
                    following = self._directory.read_first_frame(self._oldest[1])
                except OSError:
                    following = None
                if following is None:  # damaged, or being created
                    self._verify_at = 0.0
                    return
                if not last.position.is_full_pass_after(following.position):
                    return
            self._directory.unlink(self._oldest.popleft())

    def _discard(self) -> None:
        """Gives the journal's space to the catalog, which needs it for deletes, but only if all rows are readable."""
        for _ in self._source.scan_everything(b""):
            if self._stopping.is_set():
                return
        if self._journal.is_active:
            self._expansion = max(
                1.0, self._journal.last.copied_bytes / max(1, self._source.measure_size())
            )
            self._journal.suspend("the drive is out of space")
        for number in self._directory.list_numbers():
            self._directory.unlink(number)

    # ---- verifying ----
    def _verify_next_file(self, now_s: float) -> bool:
        if self._verification is None:
            if now_s < self._verify_at:
                return False
            self._delete_replaced_files()  # a crash may have interrupted that
            self._verification = self._verify_files()
        try:
            is_intact = next(self._verification, None)
        except OSError:
            is_intact = False
        if not is_intact:
            self._verification, self._verify_at = None, now_s + VERIFY_EVERY_S
        if is_intact is False:
            self._journal.suspend("one of its files is damaged")
        return True

    def _verify_files(self) -> Iterator[bool]:
        """Yields after each file whether the journal is intact so far."""
        last, previous = self._journal.last, None
        for number in self._directory.list_numbers():
            for frame in self._directory.read_frames(number):
                if previous is None:
                    is_intact = last.position.is_full_pass_after(frame.position)
                else:
                    is_intact = frame.follows(previous)
                if not is_intact:
                    yield False
                if (frame.chain, frame.index) == (last.chain, last.index):
                    return
                previous = frame
            yield True
        yield False
