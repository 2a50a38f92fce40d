"""Stores what operators have set for the jobs: pauses and shares, for the whole cluster and across restarts.

Each node reads the settings at startup and periodically, and the node that changes them also notifies the others.
`holdfast heal pause` has its own document, which released versions read and write too.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from node.services.documents.store import DocumentConflict, DocumentStore
from node.services.jobs.catalog import JOB_SPECS, PAUSED_WITH_REPAIR
from node.services.jobs.repair_pause import RepairPauseFlag

_NAME = "config/jobs.json"
_MAX_ATTEMPTS = 8  # of a change that conflicts with other operators' changes
_MAX_STARTUP_READS = 10  # after which an unreadable document no longer holds up repair


class JobSettings(msgspec.Struct, frozen=True):
    paused: frozenset[str] = frozenset()
    shares: dict[str, int] = {}  # in percent, where they differ from the default


_decoder = msgspec.json.Decoder(JobSettings)


def _resume_repair_jobs(old: JobSettings) -> JobSettings:
    return JobSettings(old.paused - PAUSED_WITH_REPAIR, old.shares)


class JobControls:
    """This node's copy of the settings."""

    def __init__(self, documents: DocumentStore, repair_pause: RepairPauseFlag) -> None:
        self._documents = documents
        self.repair_pause = repair_pause
        self.settings = JobSettings()
        self._version = self._reads = 0
        self.known = False  # no job starts before the first read, because it may be paused

    def is_paused(self, job: str) -> bool:
        return job in self.settings.paused or (
            self.repair_pause.paused and job in PAUSED_WITH_REPAIR
        )

    def get_share(self, job: str) -> int:
        return self.settings.shares.get(job, JOB_SPECS[job].share)

    async def refresh(self, *, deadline: float) -> None:
        """Reads the settings. On Unavailable, the last known ones stay in effect."""
        await self.repair_pause.refresh(deadline=deadline)
        self._reads += 1
        self.known |= self._reads > _MAX_STARTUP_READS
        await self._read(deadline)
        self.known = True

    async def set_paused(self, job: str, paused: bool, *, deadline: float) -> None:
        """Stores a pause durably. Resuming one job of `heal pause` leaves its other jobs paused."""
        await self.repair_pause.refresh(deadline=deadline)
        ends_repair_pause = not paused and self.repair_pause.paused and job in PAUSED_WITH_REPAIR

        def change(old: JobSettings) -> JobSettings:
            jobs = old.paused | PAUSED_WITH_REPAIR if ends_repair_pause else old.paused
            return JobSettings(jobs | {job} if paused else jobs - {job}, old.shares)

        await self._update(change, deadline)
        if ends_repair_pause:
            await self.repair_pause.save(False, deadline=deadline)

    async def set_repair_paused(self, paused: bool, *, deadline: float) -> None:
        """Pauses or resumes all jobs of `holdfast heal pause`."""
        await self.repair_pause.save(paused, deadline=deadline)
        if not paused:
            await self._update(_resume_repair_jobs, deadline)

    def apply_repair_pause(self, paused: bool) -> None:
        """Applies what another node has just stored with `set_repair_paused`."""
        self.repair_pause.set_cached_value(paused)
        if not paused:
            self.settings = _resume_repair_jobs(self.settings)

    async def set_share(self, job: str, share: int, *, deadline: float) -> None:
        def change(old: JobSettings) -> JobSettings:
            shares = old.shares | {job: share}
            if share == JOB_SPECS[job].share:
                del shares[job]  # so that it follows the default of later versions
            return JobSettings(old.paused, shares)

        await self._update(change, deadline)

    async def _read(self, deadline: float) -> tuple[JobSettings, int]:
        known = self._version
        document = await self._documents.read(_NAME, deadline=deadline)
        if (document.version if document else 0) < known == self._version:
            self.settings, self._version = JobSettings(), 0  # lost with the target of a move
        if document is None:
            return JobSettings(), 0
        settings = _decoder.decode(document.data)
        self._apply(settings, document.version)
        return settings, document.version

    def _apply(self, settings: JobSettings, version: int) -> None:
        if version >= self._version:  # a slow read must not undo a later change
            self.settings, self._version = settings, version

    async def _update(self, change: Callable[[JobSettings], JobSettings], deadline: float) -> None:
        for attempt in range(1, _MAX_ATTEMPTS + 1):
            old, version = await self._read(deadline)
            if (new := change(old)) == old:
                return
            data = msgspec.json.encode(new, order="deterministic")
            try:
                stored = await self._documents.write(
                    _NAME, data, expected=version, deadline=deadline
                )
            except DocumentConflict:
                if attempt == _MAX_ATTEMPTS:
                    raise
            else:
                self._apply(new, stored.version)
                return
