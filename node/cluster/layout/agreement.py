"""Chooses the next revision of the layout."""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from node.cluster.drives.format_file import DriveFormat, LayoutEdit
from node.cluster.state.bootstrap import ClusterBootstrap


class LayoutAgreement:
    def __init__(self, bootstrap: ClusterBootstrap) -> None:
        self._bootstrap = bootstrap

    async def change(
        self, edit: LayoutEdit, *, deadline: float, lost: Collection[str] = ()
    ) -> DriveFormat:
        """Applies `edit` to the newest layout, and returns the result once this node has adopted it.

        `lost` names the nodes that an operator declares lost with this change. Raises what `edit` raises, or
        Unavailable, after which the change may still take effect.
        """
        current = self._bootstrap.cluster
        assert current is not None
        edited = edit(current)
        if edited.cluster_wide_fields == current.cluster_wide_fields:
            return current
        edited = replace(edited, revision=current.revision + 1)
        await self._bootstrap.commit_next_format_revision(edited)
        return edited
