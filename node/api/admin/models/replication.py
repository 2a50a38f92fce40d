"""JSON models for the status of bucket replication."""

from __future__ import annotations

from node.api.admin.models.base import ApiModel


class DestinationBacklog(ApiModel):
    """A replication destination (TARGET/BUCKET), its number of pending versions, and the age of the oldest."""

    name: str
    waiting: int = 0
    oldest_s: float | None = None


class ResyncProgress(ApiModel):
    """Progress of the last resync scan of a bucket. A time is None until the scan reaches that point."""

    begun_s: float | None = None
    everything: bool = False
    seen: int = 0
    lined_up: int = 0
    finished_s: float | None = None


class ReplicationStatus(ApiModel):
    """The replication status of one bucket. `problem` is set while replication is blocked.

    While `migrating`, the backlog omits the versions that a migration, takeover or restore has yet to copy.
    """

    bucket: str
    destinations: tuple[DestinationBacklog, ...] = ()
    problem: str = ""
    migrating: bool = False
    resync: ResyncProgress = ResyncProgress()
