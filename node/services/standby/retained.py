"""Counts what a standby keeps although the primary lacks it, because it is locked or no deletion was logged."""

from __future__ import annotations

import itertools

from msgspec.structs import replace

from node.base.model.standby import StandbyProgress

_MAX_COUNTED = 10_000
_NAMED = 3


class RetainedKeys:
    """The names are in memory, so after a restart the stored figures hold until a whole comparison has run."""

    def __init__(self, stored: StandbyProgress, now_s: float) -> None:
        self._seen_s: dict[tuple[str, str], float] = {}  # by bucket and key, or "" for a bucket
        self._stored: StandbyProgress | None = stored
        self._since_s = now_s

    def record(self, bucket: str, key: str, now_s: float, *, is_retained: bool) -> None:
        self._seen_s.pop((bucket, key), None)
        if is_retained and len(self._seen_s) < _MAX_COUNTED:
            self._seen_s[bucket, key] = now_s

    def end_comparison(self, started_s: float) -> None:
        self._seen_s = {name: at for name, at in self._seen_s.items() if at >= started_s}
        if started_s >= self._since_s:
            self._stored = None

    def add_to(self, progress: StandbyProgress) -> StandbyProgress:
        stored = self._stored
        if stored is not None and stored.retained > len(self._seen_s):
            return replace(progress, retained=stored.retained, retained_names=stored.retained_names)
        names = tuple(f"{bucket}/{key}" for bucket, key in itertools.islice(self._seen_s, _NAMED))
        return replace(progress, retained=len(self._seen_s), retained_names=names)
