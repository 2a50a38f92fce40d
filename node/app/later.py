"""Parts that a node has only once it knows its cluster."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from node.errors import Unavailable


class NotReady(Unavailable):
    """The node waits for its cluster; what it waits for is on the health page and in the log."""


class Later:
    """Stands in for a part of the engine until there is one: every use is NotReady (503)."""

    def __init__(self, part: Callable[[], Any], awaited: Callable[[], str] = str) -> None:
        self._part = part
        self._awaited = awaited

    def __getattr__(self, name: str) -> Any:
        part = self._part()
        if not part:
            raise NotReady(f"the node is {self._awaited() or 'waiting for its cluster'}")
        found = getattr(part, name)
        if callable(found):  # a part that has come stays: the next call goes straight to it
            setattr(self, name, found)
        return found
