"""JSON models for the status of bucket replication."""

from __future__ import annotations

from node.api.admin.models.base import ApiModel


class VersionDifference(ApiModel):
    """A version that a comparison did not find at the destination as it is here. `kind` names its count."""

    kind: str
    key: str
    version_id: str
    detail: str = ""


class DestinationBacklog(ApiModel):
    """A replication destination (TARGET/BUCKET): its pending versions, and the result of the last comparison.

    `waiting` versions are queued, the oldest for `oldest_s` seconds. The other counts are from the comparison that
    began at `verified_s`, and `different` from the last one that read the contents. `failed` also includes later
    failures. `missing` versions were sent and are gone, and `unsent` ones are older than the rules. `superseded`
    keys have another current version there. The destination's lifecycle rules have removed the `expired` versions,
    and no rule sends the `excluded` ones. `problem` says why the last comparison did not complete.
    """

    name: str
    waiting: int = 0
    oldest_s: float | None = None
    verified_s: float | None = None
    content_verified_s: float | None = None
    present: int = 0
    missing: int = 0
    unsent: int = 0
    failed: int = 0
    different: int = 0
    superseded: int = 0
    expired: int = 0
    excluded: int = 0
    examples: tuple[VersionDifference, ...] = ()
    is_bucket_absent: bool = False
    failure_reason: str = ""
    problem: str = ""


class ResyncProgress(ApiModel):
    """Progress of the last scan of a bucket. A time is None until the scan reaches that point.

    Every scan compares, with `content` the bytes too. With `everything` it is a resync, which also sends what is
    missing, and then is `checking` the result.
    """

    begun_s: float | None = None
    everything: bool = False
    content: bool = False
    checking: bool = False
    blocked: str = ""
    seen: int = 0
    lined_up: int = 0
    finished_s: float | None = None


class ReplicationStatus(ApiModel):
    """The replication status of one bucket. `problem` is set while replication is blocked.

    While `migrating`, the backlog omits the versions that a migration, takeover or restore has yet to copy.
    `is_standby` means that this store sends nothing, because its primary does.
    """

    bucket: str
    destinations: tuple[DestinationBacklog, ...] = ()
    problem: str = ""
    migrating: bool = False
    is_standby: bool = False
    resync: ResyncProgress = ResyncProgress()
