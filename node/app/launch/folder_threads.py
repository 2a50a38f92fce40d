"""Works on several folders in parallel, without waiting for ever for one that hangs."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from typing import TypeVar

_T = TypeVar("_T")
INSPECTION_TIMEOUT_S = 5.0


def run_on_each_folder(paths: Sequence[str], work: Callable[[str], _T]) -> dict[str, _T]:
    """Returns the results that arrive in time. Uses a thread for each folder, because a hung mount blocks for ever."""
    found: dict[str, _T] = {}

    def run(path: str) -> None:
        found[path] = work(path)

    threads = [threading.Thread(target=run, args=(path,), daemon=True) for path in paths]
    deadline = time.monotonic() + INSPECTION_TIMEOUT_S
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return dict(found)
