"""Continues a simulation from one moment in several ways, each in a forked process.

A simulation has no threads or descriptors, so a fork is a complete copy. Starting four nodes takes seconds, and a
branch takes milliseconds.
"""

from __future__ import annotations

import asyncio
import os
import pickle
import traceback
from collections.abc import Coroutine
from typing import Any


class BranchFailed(AssertionError):
    """The traceback of an exception in a branch."""


async def run_in_fork[T](work: Coroutine[Any, Any, T]) -> T:
    """Runs `work` in a copy of the simulation and returns its result, which must be picklable."""
    loop = asyncio.get_running_loop()
    reading, writing = os.pipe()
    child = os.fork()
    if child == 0:
        asyncio.events._set_running_loop(loop)  # a fork resets it
        try:
            result = pickle.dumps((True, await work))
        except BaseException:
            result = pickle.dumps((False, traceback.format_exc()))
        _end(writing, result)
    work.close()
    os.close(writing)
    fine, value = _ended(reading, child)
    if not fine:
        raise BranchFailed(value)
    return value  # type: ignore[no-any-return]


def _end(writing: int, result: bytes) -> None:
    """Sends the result and exits without running destructors or pytest hooks."""
    with open(writing, "wb") as pipe:
        pipe.write(result)
    os._exit(0)


def _ended(reading: int, child: int) -> tuple[bool, Any]:
    """Returns the child's result. Blocking is harmless, because virtual time stands still."""
    with open(reading, "rb") as pipe:
        sent = pipe.read()
    os.waitpid(child, 0)
    found: tuple[bool, Any] = (
        pickle.loads(sent) if sent else (False, "the branch exited without a result")
    )
    return found
