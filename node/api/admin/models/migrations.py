"""JSON models for migrating buckets from other S3 endpoints."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from node.api.admin.models.base import ApiModel

MigrationState = Literal["working", "resting", "waiting", "paused", "ending"]


class NewMigration(ApiModel):
    """Starts a migration from `target`, a name in HOLDFAST_REPLICATION_TARGETS. `into` defaults to `bucket`.

    `accept_losses` names the settings that may be lost. `accept` covers every loss except versioning, object lock
    and encryption. `paused` copies nothing until the migration is resumed. `keep_owner`, which only root may set,
    gives the bucket to its owner at a Holdfast source. With it, `created_s` is the bucket's creation time there, by
    which its keys and links know it. `objects_only`, also for root, fills an existing bucket and keeps its owner and
    settings.
    """

    target: str
    bucket: str
    into: str = ""
    accept: bool = False
    accept_losses: tuple[str, ...] = ()
    paused: bool = False
    keep_owner: bool = False
    created_s: float | None = Field(default=None, ge=0, le=253_402_300_799)  # until the year 9999
    objects_only: bool = False


class UnmigratedSetting(ApiModel):
    """A setting that cannot be migrated. A `critical` loss must be accepted by its `name`."""

    name: str
    text: str
    critical: bool = False


class MigrationPlan(ApiModel):
    """The bucket settings that a migration would copy, and those that it would lose, with the reasons."""

    bucket: str
    source: str
    versioned: bool
    carried: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()
    losses: tuple[UnmigratedSetting, ...] = ()


class MigrationTaskOptions(ApiModel):
    """Options of a migration task. `accept_losses` names differences to ignore; `prefix` limits a repair.

    `target` and `source_bucket` name the source for comparing a bucket whose migration has ended.
    """

    accept_losses: tuple[str, ...] = ()
    prefix: str = ""
    target: str = ""
    source_bucket: str = ""


class MigrationTotals(ApiModel):
    """Counts from listing the source again to cross-check a verification: all `versions`, and current `objects`.

    Of the versions, `copied` exist in this cluster, and its clients have overwritten or deleted `superseded`.
    """

    versions: int = 0
    versions_bytes: int = 0
    objects: int = 0
    objects_bytes: int = 0
    copied: int = 0
    copied_bytes: int = 0
    superseded: int = 0
    superseded_bytes: int = 0


class MigrationReport(ApiModel):
    """The result of a migration task. `etags` counts changed ETags, `unnamed` the differences beyond `named`."""

    begun_s: float
    finished_s: float
    versions: int = 0
    size_bytes: int = 0
    copied: int = 0
    copied_bytes: int = 0
    dropped: int = 0
    etags: int = 0
    failed: int = 0
    different: int = 0
    named: tuple[str, ...] = ()
    unnamed: int = 0
    totals: MigrationTotals | None = None


class Migration(ApiModel):
    """The status of a migration. `versions` and `size_bytes` are the progress of the current task.

    `counted` means that the expected totals are final, and `whole` that everything has been copied. `waits` is why
    the task is blocked, and `unproven` why the migration cannot be finished yet. `accepted` names the accepted
    losses. `recheck` means that a finished migration is being verified again, and `takeover` that the source is the
    drives of a stopped MinIO. `stalled` is set if a takeover has stopped without copying everything.
    """

    bucket: str
    source: str
    begun_s: float
    state: MigrationState
    task: str
    wanted: tuple[str, ...] = ()
    whole: bool = False
    waits: str = ""
    stalled: str = ""
    unproven: str = ""
    versions: int = 0
    size_bytes: int = 0
    expected_versions: int = 0
    expected_bytes: int = 0
    counted: bool = False
    versions_per_s: float = 0.0
    bytes_per_s: float = 0.0
    left_s: float | None = None
    accepted: tuple[str, ...] = ()
    recheck: bool = False
    takeover: bool = False
    nodes: tuple[str, ...] = ()
    reports: dict[str, MigrationReport] = Field(default_factory=dict)


class Migrations(ApiModel):
    migrations: tuple[Migration, ...] = ()


class SourceBuckets(ApiModel):
    """The buckets at a source endpoint."""

    buckets: tuple[str, ...] = ()


class TakeoverLosses(ApiModel):
    """What a takeover does not carry over, unless its loss was accepted. `next_after` continues the list of objects."""

    losses: tuple[UnmigratedSetting, ...] = ()
    next_after: str | None = None


class FinishMigrationRequest(ApiModel):
    """Finishes a migration. `force` proceeds even if verification has not passed.

    `accept_losses` names what a takeover may lose.
    """

    force: bool = False
    accept_losses: tuple[str, ...] = ()
