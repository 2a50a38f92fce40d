"""Remembers commits that this drive accepted and recently superseded, so that a delayed duplicate still succeeds.

A coordinator's commit may arrive after a reader has completed the write and a newer version has replaced it. A
rejection would make the coordinator retry and overwrite the newer version. The list is only in memory, so a drive
opened less than DRIVE_RECALL_S ago reports in its rejections that the list may be incomplete.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from node.base.limits import DRIVE_RECALL_S, DRIVE_SUPERSEDED_KEPT


class SupersededEpochs:
    """The epochs of writes that this drive accepted and then dropped for a newer version."""

    def __init__(self, monotonic: Callable[[], float]) -> None:
        self._monotonic = monotonic
        self.since: OrderedDict[bytes, float] = OrderedDict()
        self._complete_since = self._expiry_at = monotonic()

    def add(self, epoch: bytes) -> None:
        now = self._monotonic()
        self.since[epoch] = now
        if now > self._expiry_at:
            while (oldest := next(iter(self.since.values()))) < now - DRIVE_RECALL_S:
                self.since.popitem(last=False)
            self._expiry_at = oldest + DRIVE_RECALL_S
        if len(self.since) > DRIVE_SUPERSEDED_KEPT:
            _, since = self.since.popitem(last=False)
            self._complete_since = max(self._complete_since, since)

    @property
    def complete_history_ms(self) -> int:
        """Returns how far back the list is complete, or 0 if it covers every commit that can still be in flight."""
        known_s = self._monotonic() - self._complete_since
        return 0 if known_s >= DRIVE_RECALL_S else 1 + int(known_s * 1000)
