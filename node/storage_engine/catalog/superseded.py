"""What a drive took and let go again lately, so that a commit it once took is a yes whenever it comes.

A coordinator's own commit may come after a reader has completed the write and a newer version has replaced it. A no
would tell the coordinator that its write is dead, and it would write it again, over whatever came since. This is
memory only: a drive that was opened less than DRIVE_RECALL_S ago may have forgotten, and says so when it refuses.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from node.limits import DRIVE_RECALL_S, DRIVE_SUPERSEDED_KEPT


class SupersededEpochs:
    """Epochs that were accepted once and are not held any more."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self.since: OrderedDict[bytes, float] = OrderedDict()
        self._complete_since = monotonic()

    def add(self, epoch: bytes) -> None:
        now = self._monotonic()
        self.since[epoch] = now
        while next(iter(self.since.values())) < now - DRIVE_RECALL_S:
            self.since.popitem(last=False)
        if len(self.since) > DRIVE_SUPERSEDED_KEPT:
            _, since = self.since.popitem(last=False)
            self._complete_since = max(self._complete_since, since)

    @property
    def recalls_ms(self) -> int:
        """For how long nothing is missing here; 0: it has every epoch whose commit may still be under way."""
        known_s = self._monotonic() - self._complete_since
        return 0 if known_s >= DRIVE_RECALL_S else 1 + int(known_s * 1000)
