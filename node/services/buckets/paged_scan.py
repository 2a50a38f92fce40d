"""Reads a key range in rounds for one page of a listing, and stops when the page's time is up.

A page may have to skip any number of deleted keys. Instead of running into its deadline, it ends early: it is
truncated and possibly empty, and the scan's cursor becomes its marker. Only a missing marker means that nothing
follows.
"""

from __future__ import annotations

from typing import Protocol

from node.base.errors import Unavailable
from node.base.limits import LIST_PAGE_S, MAX_LIST_KEYS
from node.base.protocol.drive_ops import ListingEntry
from node.runtime.interfaces import Clock

MAX_ROUND_KEYS = MAX_LIST_KEYS + 1  # one extra shows whether another page follows
_GROWTH = 8
_RESPONSE_SHARE = 0.1  # of a request's time is kept for its response


class PageTimer:
    """The time that one page may take. All scans of the page share it."""

    def __init__(self, clock: Clock, deadline: float) -> None:
        now = clock.monotonic()
        self._clock = clock
        self._stops_at = now + min(LIST_PAGE_S, (deadline - now) / 2)
        self.deadline = deadline
        self.optional_work_deadline = deadline - (deadline - now) * _RESPONSE_SHARE

    def is_over(self) -> bool:
        return self._clock.monotonic() >= self._stops_at


class ListRound(Protocol):
    """KeyLister.list_entries for one key range."""

    async def __call__(
        self, *, after: bytes, limit: int, deadline: float
    ) -> tuple[list[ListingEntry], bytes | None]: ...


class PagedScan:
    """A scan of one key range. Create it with KeyLister.open_scan.

    Everything up to `cursor` has been returned, and None means the end. A caller may raise it to skip keys. After
    a round it is a key that need not exist any more, or a common prefix.
    """

    def __init__(self, list_round: ListRound, after: bytes, timer: PageTimer) -> None:
        self.cursor: bytes | None = after
        self._list_round = list_round
        self._timer = timer
        self._least = 0  # the smallest size of the next round; 0 before the first

    async def read_round(self, wanted: int, *, may_stop: bool = True) -> list[ListingEntry] | None:
        """Returns the next entries, which may be none or more than `wanted`. Returns None if the page must end.

        The first round always runs, so that every page makes progress, and so does one without `may_stop`. Only
        those raise Unavailable: after progress, the failure is left to the request for the next page.
        """
        assert self.cursor is not None
        is_optional = may_stop and self._least > 0
        if is_optional and self._timer.is_over():
            return None
        limit = min(max(wanted, self._least, 2), MAX_ROUND_KEYS)
        deadline = self._timer.optional_work_deadline if is_optional else self._timer.deadline
        try:
            entries, self.cursor = await self._list_round(
                after=self.cursor, limit=limit, deadline=deadline
            )
        except Unavailable:
            if is_optional:
                return None
            raise
        # A round falls short if the drives filled their pages with deleted keys, and more are likely to follow.
        self._least = limit * _GROWTH if len(entries) < wanted else 1
        return entries
