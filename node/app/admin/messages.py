"""The administrative requests that nodes send to each other, and their responses."""

from __future__ import annotations

import msgspec

from node.app.admin.safe_shutdown import ReadinessRequest, StopNodeRequest
from node.app.admin.support_bundle import SupportBundleRequest
from node.app.alerting.notifier import AlertSyncRequest
from node.runtime.observe.ring_buffers import TracedRequest


class PauseRepairRequest(msgspec.Struct, array_like=True, frozen=True, tag=1):
    """Tells a node to pause or resume repair. Returns `NodeReport`."""

    paused: bool


class ActivateDriveRequest(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """Tells a node to put the drive at `path` into service, after emptying it if `rebuild` is set.

    `holdfast drive accept` and `drive rebuild` send it for a replaced or damaged drive. Returns `NodeReport`.
    """

    path: str
    rebuild: bool = False
    force: bool = False  # the sender has checked that the data exists elsewhere, or gives it up


class ReadLogRequest(msgspec.Struct, array_like=True, frozen=True, tag=3):
    """Requests the log lines after the cursor `after`, at `level` or above. Returns `LogPage`."""

    after: int | None = None
    level: str = "debug"


class ReadTraceRequest(msgspec.Struct, array_like=True, frozen=True, tag=4):
    """Requests recent S3 requests, optionally only failed or slow ones. Returns `TracePage`.

    `details` also makes the node record the details of the requests that follow.
    """

    after: int | None = None
    failed: bool = False
    slow: bool = False
    details: bool = False


class StartScrubRequest(msgspec.Struct, array_like=True, frozen=True, tag=7):
    """Tells a node to start a scrub. Returns `NodeReport`."""


class MetricsHistoryRequest(msgspec.Struct, array_like=True, frozen=True, tag=9):
    """Requests the metrics of the last minutes, or hours if `coarse`. Returns `HistoryPage`."""

    coarse: bool = False


class ReloadJobSettingsRequest(msgspec.Struct, array_like=True, frozen=True, tag=20):
    """Tells a node that an operator has changed the settings of a job. Returns `NodeReport`."""


class NewDrivesRequest(msgspec.Struct, array_like=True, frozen=True, tag=43):
    """Tells a node to inspect or `add` drives. Returns a list of `NewDrive`, or None if it has to be repeated."""

    id: bytes
    paths: tuple[str, ...]
    add: bool = False


class LogPage(msgspec.Struct, array_like=True, frozen=True):
    lines: tuple[bytes, ...]
    next_after: int
    overwritten: int = 0


class TracePage(msgspec.Struct, array_like=True, frozen=True):
    requests: tuple[TracedRequest, ...]
    next_after: int
    overwritten: int = 0
    dropped: int = 0


AdminRequest = (
    PauseRepairRequest
    | ActivateDriveRequest
    | NewDrivesRequest
    | AlertSyncRequest
    | ReadLogRequest
    | ReadTraceRequest
    | MetricsHistoryRequest
    | ReadinessRequest
    | StopNodeRequest
    | StartScrubRequest
    | SupportBundleRequest
    | ReloadJobSettingsRequest
)
