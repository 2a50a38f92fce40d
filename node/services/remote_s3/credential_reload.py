"""Reloads the credentials and limits of remote targets from HOLDFAST_REPLICATION_TARGETS_FILE while the node runs."""

from __future__ import annotations

import math
from collections.abc import Mapping

from node.base.config import text_files
from node.base.config.declarations import BY_NAME
from node.base.config.options import RemoteTargetConfig
from node.base.limits import REMOTE_CREDENTIALS_S
from node.runtime.interfaces import Clock
from node.runtime.observe.log import Log
from node.runtime.system.file_reader import AsyncFileReader


class CredentialReloader:
    """Rereads the targets file periodically. A file that is missing or half written changes nothing."""

    def __init__(self, path: str, clock: Clock, log: Log) -> None:
        self._path = path
        self._file = AsyncFileReader([path])
        self._clock = clock
        self._log = log
        self._remotes: Mapping[str, RemoteTargetConfig] = {}
        self._read_at = -math.inf
        self._problem = ""

    async def with_current_credentials(
        self, name: str, remote: RemoteTargetConfig
    ) -> RemoteTargetConfig:
        """Returns the target with its current credentials, region and limits.

        Its address stays the one that the node started with: an upload must not change servers half-way.
        """
        if self._clock.monotonic() >= self._read_at + REMOTE_CREDENTIALS_S:
            await self._reload_file()
            self._read_at = self._clock.monotonic()
        return self.get_last_loaded(name, remote)

    def get_last_loaded(self, name: str, remote: RemoteTargetConfig) -> RemoteTargetConfig:
        current = self._remotes.get(name, remote)
        return current if current.endpoint == remote.endpoint else remote

    async def _reload_file(self) -> None:
        try:
            (data,) = await self._file.read()
            reloaded = BY_NAME["replication_targets"].parse(text_files.decode(data))
            self._remotes = {**self._remotes, **reloaded}
        except (OSError, ValueError) as error:
            if str(error) != self._problem:
                self._log.warning("targets file not reloaded", path=self._path, reason=str(error))
            self._problem = str(error)
        else:
            self._problem = ""
