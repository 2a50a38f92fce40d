"""Runs coroutines in virtual time, with a matching clock and a seeded random generator."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Coroutine, Sequence
from typing import Any

from tests.fakes.virtual_loop import VirtualLoop

NOW_S = 1_700_000_000.0


def run_virtual[T](main: Coroutine[Any, Any, T]) -> T:
    """Returns the result of `main`. An unhandled exception in any task or callback fails it too."""
    loop = VirtualLoop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        result = runner.run(main)
    assert not loop.problems, loop.problems
    return result


class LoopClock:
    """Implements `Clock` with the time of the running loop."""

    def monotonic(self) -> float:
        return asyncio.get_running_loop().time()

    def now(self) -> float:
        return NOW_S + self.monotonic()

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)


class BoundLoopClock(LoopClock):
    """Looks the running loop up only once, because each lookup is a system call."""

    def __init__(self) -> None:
        self.monotonic = asyncio.get_running_loop().time  # type: ignore[method-assign]


class SeededRng:
    """Implements `Rng` reproducibly."""

    def __init__(self, seed: int | str = 7) -> None:
        self._random = random.Random(seed)

    def bytes(self, count: int) -> bytes:
        return self._random.randbytes(count)

    def uniform(self, low: float, high: float) -> float:
        return self._random.uniform(low, high)

    def choice[T](self, items: Sequence[T]) -> T:
        return self._random.choice(items)
