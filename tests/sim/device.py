"""A storage device with one queue, and the threads of a drive process that wait for it.

A simulated thread cannot block in the middle of a function. `SimThreads` therefore runs a job to its end at once, while
the device records the job's I/O and `after_io` records its replies. The thread then replays the record in order: it
waits for each I/O, and sends each reply only after the I/O that preceded it. Until then it takes no other job.

Buffered writes are free, and their file's next sync pays for them. Direct writes and reads pay immediately. Catalog
rows and files of one page count as cached. A device without a `model` is infinitely fast and records nothing.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field

from tests.sim.loop import SimProcess, current_process

_PAGE = 4096
_REQUEST_BYTES = 512 * 1024  # the block layer splits larger requests
_FROZEN_GUESS_S = 1.0  # what a job's own clock shows for a wait whose end is unknown

Action = Callable[[], object]


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceModel:
    """The speed of a device. A request pays `seek_s` unless it continues the previous one."""

    bytes_per_s: float
    iops: float = math.inf
    seek_s: float = 0.0


THROTTLED = DeviceModel(bytes_per_s=5e6, iops=100)
HARD_DISK = DeviceModel(bytes_per_s=150e6, seek_s=0.008)


@dataclass(slots=True, kw_only=True)
class _Request:
    """One I/O. An `offset` of None always needs a seek, and a `size` of 0 only waits for a thaw."""

    device: Device
    is_write: bool
    size: int = 0
    file: Hashable = None
    offset: int | None = None
    is_awaited: bool = True


@dataclass(slots=True)
class _Record:
    steps: deque[_Request | Action] = field(default_factory=deque)
    elapsed_s: float = 0.0


_record: _Record | None = None  # of the job that is running


def after_io(action: Action) -> None:
    """Runs `action` once the current job's I/O so far has completed."""
    if _record is not None and _record.steps:
        _record.steps.append(action)
    else:
        action()


def estimate_io_wait_s() -> float:
    """Returns how long the current job would have waited for its I/O so far, so that it can time itself."""
    return 0.0 if _record is None else _record.elapsed_s


class Device:
    """Serves requests one at a time, in order of arrival. `busy_s` is the service time of all requests so far."""

    def __init__(self) -> None:
        self.model: DeviceModel | None = None
        self.is_frozen = False
        self.busy_s = 0.0
        self.written_bytes = 0
        self._blocks_reads = False
        self._blocked: list[tuple[SimProcess, Action]] = []
        self._dirty: Counter[Hashable] = Counter()
        self._free_at = 0.0
        self._head: tuple[Hashable, int] | None = None

    def freeze(self) -> None:
        """Blocks every thread that changes or syncs anything, as fsfreeze does."""
        self.is_frozen = True

    def hang(self) -> None:
        """Blocks reads too, as a device that has stopped responding does."""
        self.is_frozen = self._blocks_reads = True

    def thaw(self) -> None:
        self.is_frozen = self._blocks_reads = False
        blocked, self._blocked = self._blocked, []
        for proc, resume in blocked:
            proc.soon(resume)

    @property
    def backlog_s(self) -> float:
        return max(0.0, self._free_at - asyncio.get_running_loop().time())

    # ---- called by the file system ----
    def charge_change(self) -> None:
        """Accounts for a change of metadata or of cached data, which waits only for a thaw."""
        if self.is_frozen:
            self._add(_Request(device=self, is_write=True))

    def charge_write(self, file: Hashable, size: int, direct_offset: int | None = None) -> None:
        self.charge_change()
        if self.model is None:
            return
        if direct_offset is None:
            self._dirty[file] += size
        else:
            self._add(
                _Request(device=self, is_write=True, size=size, file=file, offset=direct_offset)
            )

    def charge_writeback(self, file: Hashable) -> None:
        """Queues a file's dirty data without waiting for it."""
        if size := self._dirty.pop(file, 0):
            self._add(_Request(device=self, is_write=True, size=size, is_awaited=False))

    def charge_sync(self, file: Hashable) -> None:
        """Writes a file's dirty data, and then one block of the file system's journal."""
        self.charge_change()
        if size := self._dirty.pop(file, 0):
            self._add(_Request(device=self, is_write=True, size=size))
        if self.model is not None:
            self._add(_Request(device=self, is_write=True, size=_PAGE))

    def charge_read(self, file: Hashable, offset: int, size: int) -> None:
        if size and (self.model is not None or self._blocks_reads):
            self._add(_Request(device=self, is_write=False, size=size, file=file, offset=offset))

    def _add(self, request: _Request) -> None:
        if _record is None:
            return  # a test is changing the files itself
        last = _record.steps[-1] if _record.steps else None
        if isinstance(last, _Request) and _continues(last, request):
            last.size += request.size  # one vectored call
            return
        _record.steps.append(request)
        if self._blocks(request):
            _record.elapsed_s += _FROZEN_GUESS_S
        elif request.size and request.is_awaited:
            _record.elapsed_s += self.backlog_s + self._compute_service_s(request)

    # ---- called by threads ----
    def submit(self, request: _Request, resume: Action) -> None:
        """Calls `resume` in the calling process when its thread may continue."""
        proc = current_process()
        assert proc is not None
        if self._blocks(request):
            self._blocked.append((proc, lambda: self.submit(request, resume)))
            return
        wait_s = 0.0
        if request.size:
            service_s = self._compute_service_s(request)
            wait_s = self.backlog_s + service_s
            self._free_at = asyncio.get_running_loop().time() + wait_s
            self.busy_s += service_s
            self.written_bytes += request.size * request.is_write
            offset = request.offset
            self._head = None if offset is None else (request.file, offset + request.size)
        proc.after(wait_s if request.is_awaited else 0.0, resume)

    def _blocks(self, request: _Request) -> bool:
        return self.is_frozen and (request.is_write or self._blocks_reads)

    def _compute_service_s(self, request: _Request) -> float:
        model = self.model
        if model is None:
            return 0.0
        size = math.ceil(request.size / _PAGE) * _PAGE
        transfer_s = max(size / model.bytes_per_s, math.ceil(size / _REQUEST_BYTES) / model.iops)
        return transfer_s + (0.0 if self._head == (request.file, request.offset) else model.seek_s)


def _continues(first: _Request, second: _Request) -> bool:
    return (
        first.offset is not None
        and (first.file, first.is_write) == (second.file, second.is_write)
        and first.offset + first.size == second.offset
    )


class SimThreads:
    """A pool of threads in a drive process. A job occupies a thread until its I/O has completed."""

    def __init__(self, count: int = 1) -> None:
        self._idle = count
        self._waiting: deque[Action] = deque()

    def run(self, job: Action) -> None:
        self._waiting.append(job)
        self._start_waiting_jobs()

    def _start_waiting_jobs(self) -> None:
        global _record
        while self._idle and self._waiting:
            self._idle -= 1
            record = _Record()
            outer, _record = _record, record
            try:
                self._waiting.popleft()()
            finally:
                _record = outer
                self._idle += self._replay(record.steps)

    def _replay(self, steps: deque[_Request | Action]) -> bool:
        """Performs steps until one has to wait. Returns whether the job is finished."""
        while steps:
            step = steps.popleft()
            if isinstance(step, _Request):
                step.device.submit(step, lambda: self._resume(steps))
                return False
            step()
        return True

    def _resume(self, steps: deque[_Request | Action]) -> None:
        if self._replay(steps):
            self._idle += 1
            self._start_waiting_jobs()
