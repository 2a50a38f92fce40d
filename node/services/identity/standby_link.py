"""Reads and changes this store's side of the link to a standby. Implements `standby.interfaces.LinkStore`."""

from __future__ import annotations

from collections.abc import Callable

from node.base.config.feature_levels import STANDBY
from node.base.model.standby import StandbyLink
from node.services.identity.directory_committer import Revision
from node.services.identity.directory_store import DirectorySnapshot
from node.services.identity.replica import DirectoryReplica
from node.services.identity.stored_link import StoredLink


class StandbyLinkStore:
    def __init__(self, replica: DirectoryReplica) -> None:
        self._replica = replica
        # A served copy of a store has the original's link, and must not speak for it (decision 0068).
        self.is_copy = False

    def get_cached(self) -> StandbyLink | None:
        snapshot = self._replica.snapshot
        return None if snapshot is None else snapshot.link

    @property
    def is_known(self) -> bool:
        return self._replica.snapshot is not None

    def set_listener(self, listener: Callable[[], None]) -> None:
        """`listener` runs whenever the cached link may have changed."""
        self._replica.on_snapshot = listener

    async def read(self, *, deadline: float) -> StandbyLink | None:
        return (await self._replica.read_fresh_snapshot(deadline=deadline)).link

    async def update(
        self, change: Callable[[StandbyLink | None], StandbyLink | None], *, deadline: float
    ) -> StandbyLink | None:
        """Stores nothing if the link stays the same. Raises NodesTooOld if a node could not read a new link."""

        async def revise(base: DirectorySnapshot) -> Revision:
            old, new = base.link, change(base.link)
            if new == old:
                return base.directory, base.stored_link
            if old is None:
                self._replica.committer.require_feature_level(STANDBY)
            if new is None:
                return base.directory, None
            stored = base.stored_link
            if stored and (stored.link.secret, stored.link.term) == (new.secret, new.term):
                return base.directory, StoredLink(link=new, copied_version=stored.copied_version)
            return base.directory, StoredLink(link=new)

        return (await self._replica.revise(revise, deadline=deadline)).link
