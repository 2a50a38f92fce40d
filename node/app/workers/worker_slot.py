"""Holds what the main process knows about each of its workers."""

from __future__ import annotations

from node.app.workers import messages as ipc
from node.app.workers.launcher import WorkerHandle
from node.app.workers.stuck_timer import StuckTimer
from node.cluster.drives.drive_load import DriveLoad
from node.cluster.state.delay_history import DelayHistory

NO_REVISION = 1 << 62  # newer than every revision; used when there are no workers


class WorkerSlot:
    """Tracks one of the node's workers across restarts of its process."""

    def __init__(self, index: int) -> None:
        self.index = index
        self.number = 0
        self.is_early = False  # the worker listens before it is ready
        self.process: WorkerHandle | None = None
        self.last_seen_at = 0.0
        self.delays = DelayHistory()  # of its reports
        self.silence = StuckTimer()  # since its last report
        self.report: ipc.WorkerReport | None = None
        self.drive_load: DriveLoad | None = None
        self.reports_without_drive = 0  # consecutive ones that lack a connection to an online drive
        # The format, view and placement revisions that the worker uses until its first report.
        self.initial_revisions = (NO_REVISION, NO_REVISION, NO_REVISION)

    def reset_for_new_worker(self, number: int, *, is_early: bool) -> None:
        self.number, self.is_early, self.report = number, is_early, None
        self.drive_load, self.reports_without_drive = None, 0
        self.silence = StuckTimer()

    def record_drive_load(self, payload: bytes) -> bytes:
        self.drive_load = ipc.decode_drive_load(payload)
        return b""

    @property
    def is_serving(self) -> bool:
        return self.process is not None and self.report is not None and self.report.serving

    def kill(self) -> None:
        if self.process is not None:
            self.process.kill()
