"""What is on its way to other endpoints."""

from __future__ import annotations

from node.admin_api.models.base import Facts


class Destination(Facts):
    """Where a bucket replicates to, as TARGET/BUCKET. `waiting`: versions; `oldest_s`: since when the oldest does."""

    name: str
    waiting: int = 0
    oldest_s: float | None = None


class Resync(Facts):
    """The last walk over a bucket's versions; see node.buckets.replication_scans.Walk. None: not yet."""

    begun_s: float | None = None
    everything: bool = False
    seen: int = 0
    lined_up: int = 0
    finished_s: float | None = None


class Replication(Facts):
    """Of one bucket. `problem`: why versions wait."""

    bucket: str
    destinations: tuple[Destination, ...] = ()
    problem: str = ""
    resync: Resync = Resync()
