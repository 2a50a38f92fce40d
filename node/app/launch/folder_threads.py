"""Works on several folders in parallel, without waiting for ever for one that hangs."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence

INSPECTION_TIMEOUT_S = 5.0


def run_on_each_folder[T](paths: Sequence[str], work: Callable[[str], T]) -> dict[str, T]:
    """Returns the results that arrive in time. Uses a thread for each folder, because a hung mount blocks for ever."""
    found: dict[str, T] = {}

    def run(path: str) -> None:
        found[path] = work(path)

    threads = [threading.Thread(target=run, args=(path,), daemon=True) for path in paths]
    deadline = time.monotonic() + INSPECTION_TIMEOUT_S
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(max(0.0, deadline - time.monotonic()))
    return dict(found)
