"""The production clock, random source and thread pool, and tuning of malloc, garbage collection and limits."""

from __future__ import annotations

import asyncio
import concurrent.futures
import contextlib
import ctypes
import gc
import os
import random
import resource
import secrets
import time
from collections.abc import Callable, Sequence

from node.base.limits import MIB, PEER_MAX_MESSAGE_BYTES

FREED_MEMORY_KEPT_BYTES = 32 * MIB  # free heap memory that is not returned to the kernel

# malloc.h
_M_TRIM_THRESHOLD, _M_TOP_PAD, _M_MMAP_THRESHOLD, _M_ARENA_MAX = -1, -2, -3, -8


class SystemClock:
    # Called several times per request, so they are bound directly.
    monotonic = staticmethod(time.monotonic)
    now = staticmethod(time.time)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class SystemRng:
    bytes = staticmethod(os.urandom)

    def __init__(self) -> None:
        self._random = secrets.SystemRandom()

    def uniform(self, low: float, high: float) -> float:
        """For jitter, which is not worth a system call. The module's generator is seeded again after a fork."""
        return random.uniform(low, high)

    def choice[T](self, items: Sequence[T]) -> T:
        return self._random.choice(items)


def tune_malloc() -> None:
    """Configures malloc to reuse large buffers from a single heap. Call it at process start.

    By default each large buffer is mapped and unmapped, and each thread has its own heap. Zeroing those pages cost
    a sixth of an upload's CPU time. Does nothing if the C library has no mallopt.
    """
    with contextlib.suppress(OSError, AttributeError):
        mallopt = ctypes.CDLL(None).mallopt
        for option, value in (
            (_M_ARENA_MAX, 1),
            (_M_MMAP_THRESHOLD, PEER_MAX_MESSAGE_BYTES),
            (_M_TRIM_THRESHOLD, FREED_MEMORY_KEPT_BYTES),
            (_M_TOP_PAD, MIB),
        ):
            mallopt(option, value)


def trim_malloc() -> None:
    """Returns free heap memory to the kernel, if the C library can."""
    with contextlib.suppress(OSError, AttributeError):
        ctypes.CDLL(None).malloc_trim(0)


def raise_open_file_limit() -> int:
    """Raises the soft limit on open files, which is often only 1,024, to the hard limit. Returns the limit."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    # The kernel refuses a hard limit above fs.nr_open, even an inherited one.
    with contextlib.suppress(OSError, ValueError):
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def freeze_gc() -> None:
    """Excludes existing objects from garbage collection, and makes collections rare.

    Scanning modules and tables otherwise costs a tenth of a small request. No collection runs first, because it
    would take 0.1 s and startup creates little garbage.
    """
    gc.freeze()
    gc.set_threshold(20_000, 20, 50)
    gc.enable()


class CpuThreadPool:
    """A thread pool for erasure coding and hashing, with one thread per core (2 to 8)."""

    def __init__(self) -> None:
        self._pool = concurrent.futures.ThreadPoolExecutor(
            max_workers=min(8, max(2, os.cpu_count() or 2)), thread_name_prefix="cpu"
        )

    async def run[T](self, work: Callable[..., T], *arguments: object) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._pool, work, *arguments)

    def close(self) -> None:
        """Cancels queued work and lets running work finish."""
        with contextlib.suppress(RuntimeError):
            self._pool.shutdown(wait=False, cancel_futures=True)
