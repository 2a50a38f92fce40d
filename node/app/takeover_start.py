"""Keeps clients waiting until a node that takes over MinIO's drives has all buckets and identities."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from iam.errors import IamError
from node.api.s3.types import S3Services
from node.app.core import ProcessCore
from node.app.engine import NodeEngine
from node.base.errors import HoldfastError
from node.migration.minio_drives import highwayhash
from node.runtime.observe.problems import Problem, make_problem

if TYPE_CHECKING:
    from node.app.launch.minio_takeover import TakeoverLaunch

_IMPORTING = "importing MinIO's buckets and users"
_FIRST_RETRY_S, _LAST_RETRY_S = 0.1, 10.0
_NOTES_SHOWN = 10


class TakeoverStart:
    """`not_ready_reason` is set for as long as a client would be told that its bucket or key does not exist."""

    def __init__(self, core: ProcessCore, launch: TakeoverLaunch | None) -> None:
        self._core = core
        self._launch = launch
        self.not_ready_reason = _IMPORTING if launch and launch.state.needs_import else ""
        self.problems: list[Problem] = []
        if launch and launch.reused_folder:
            summary = (
                f"MinIO has run on {launch.reused_folder} since the takeover ended, and the buckets that "
                "it has there are not served"
            )
            self.problems.append(make_problem("MinioDataIgnored", "", summary))

    async def run(self, engine: NodeEngine, services: S3Services) -> None:
        """Tries for as long as it takes, as the node does for its drives."""
        if self._launch is None or self._launch.state.has_ended:
            return
        from node.migration.takeover import Takeover  # loads the admin API's models

        core, drives, pause_s = self._core, engine.migration.sources.drives, _FIRST_RETRY_S
        ungated = replace(
            services, get_store=lambda: engine.objects, get_identity=lambda: engine.identity
        )
        takeover = Takeover(engine.migration, ungated, core.settings.root_user)
        while self.not_ready_reason:
            try:
                await takeover.run(self._launch.identities)
                self.not_ready_reason = ""
            except (HoldfastError, IamError) as error:
                self.not_ready_reason = f"{_IMPORTING}: {error}"
                if pause_s == _LAST_RETRY_S:
                    core.log.warning("takeover blocked", reason=str(error))
                await core.clock.sleep(pause_s)
                pause_s = min(pause_s * 1.5, _LAST_RETRY_S)
        drives.state = drives.state or self._launch.state
        self._launch = None  # frees the identities
        core.log.info("taking over MinIO's drives", folders=drives.folders)
        for note in drives.state.notes:
            core.log.warning("not taken over from MinIO", what=note)
        if highwayhash.load_library() is None:
            core.log.warning("takeover is slow", reason=_SLOW.summary, remedy=_SLOW.remedy)


_SLOW = make_problem(
    "TakeoverUnfinished",
    "",
    f"{highwayhash.LIBRARY} is missing, so MinIO's files are read at about 4 MB/s",
    "install the package libhighwayhash0 or highwayhash, and restart the node",
)


def list_takeover_problems(engine: NodeEngine) -> list[Problem]:
    state = engine.migration.sources.drives.state
    if state is None or state.has_ended or not state.buckets:
        return []
    found = [
        "MinIO's drives are being taken over, and lifecycle rules wait until that is finished",
        *(f"not taken over from MinIO: {note}" for note in state.notes[:_NOTES_SHOWN]),
    ]
    if more := len(state.notes[_NOTES_SHOWN:]):
        found.append(f"not taken over from MinIO: {more:,} more items, which the log names")
    problems = [make_problem("TakeoverUnfinished", "", text) for text in found]
    return problems if highwayhash.load_library() else [*problems, _SLOW]
