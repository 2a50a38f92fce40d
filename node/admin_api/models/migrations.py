"""Buckets that move in from other endpoints."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from node.admin_api.models.base import Facts

MigrationState = Literal["working", "resting", "waiting", "paused", "ending"]


class NewMigration(Facts):
    """`target`: an endpoint of HOLDFAST_REPLICATION_TARGETS. `into` "": a bucket of the same name.

    `accept_losses` names the settings that may be lost. `accept` covers every loss except versioning, object lock
    and encryption.
    """

    target: str
    bucket: str
    into: str = ""
    accept: bool = False
    accept_losses: tuple[str, ...] = ()


class MigrationLoss(Facts):
    """A setting that is not carried over. `name` accepts it; `critical`: nothing but its name does."""

    name: str
    text: str
    critical: bool = False


class MigrationPlan(Facts):
    """What would come along of a bucket's settings, and what would not, with the reason."""

    bucket: str
    source: str
    versioned: bool
    carried: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()
    losses: tuple[MigrationLoss, ...] = ()


class MigrationTask(Facts):
    """Options of a task. `accept_losses` names differences that are not to be reported; `prefix` limits a repair.

    `target` and `source_bucket` name the source for comparing a bucket whose migration has ended.
    """

    accept_losses: tuple[str, ...] = ()
    prefix: str = ""
    target: str = ""
    source_bucket: str = ""


class MigrationTotals(Facts):
    """What a second listing of the source counted: all `versions`, and the current `objects`.

    Of the versions, `copied` are here, and clients here have replaced or deleted `superseded`.
    """

    versions: int = 0
    versions_bytes: int = 0
    objects: int = 0
    objects_bytes: int = 0
    copied: int = 0
    copied_bytes: int = 0
    superseded: int = 0
    superseded_bytes: int = 0


class MigrationReport(Facts):
    """What one task found. `etags` counts versions with another ETag here, `unnamed` the findings beyond `named`."""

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


class Migration(Facts):
    """A bucket that is migrated. `versions` and bytes: of the task under way, done so far.

    `counted`: what is expected is all that there is. `unproven`: why it cannot be finished yet, "" when it can.
    `accepted`: the names of accepted losses. `recheck`: the migration had ended, and the bucket is compared again.
    """

    bucket: str
    source: str
    begun_s: float
    state: MigrationState
    task: str
    wanted: tuple[str, ...] = ()
    whole: bool = False
    waits: str = ""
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
    nodes: tuple[str, ...] = ()
    reports: dict[str, MigrationReport] = Field(default_factory=dict)


class Migrations(Facts):
    migrations: tuple[Migration, ...] = ()


class MigrationSources(Facts):
    """Buckets at an endpoint."""

    buckets: tuple[str, ...] = ()


class MigrationEnd(Facts):
    """`force`: also where it is not proven to be whole."""

    force: bool = False
