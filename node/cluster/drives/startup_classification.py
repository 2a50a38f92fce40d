"""Classifies drives at startup as members of this cluster, empty, foreign or unresponsive, without doing I/O.

A foreign drive, or one in the wrong slot, is never written to. One bad drive does not prevent the node from
starting, but a conflict between the drives and the configuration does (FormatError).
"""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

from erasure.geometry import MAX_SET_DRIVES
from node.base.config.feature_levels import POOLS
from node.base.config.settings import ConfiguredPool, Settings
from node.base.errors import DriveFailed, HoldfastError
from node.base.protocol.drive_ops import DriveFault
from node.cluster.drives.format_file import (
    BootstrapState,
    ClusterLayout,
    FormatError,
    Pool,
    decode_format,
)
from node.cluster.drives.members import LayoutDrive

REPLACED_REASON = (
    "was already replaced by another drive: mount that one. If the store was restored from a snapshot, "
    "this one may have later objects, so save them with `holdfast recover`. Once all objects are healthy, "
    "move this one's contents away to use it as a new drive"
)

FormatResponse = bytes | HoldfastError
"""format.json of a drive, b"" when it is empty, or why there is none."""

_RENAMING = "Host names and ports can change after `holdfast upgrade finalize`"


class DriveStartupState(enum.StrEnum):
    OURS = "ours"
    EMPTY = "empty"
    FOREIGN = "foreign"  # belongs to another cluster or slot, or holds other data
    SILENT = "silent"  # failed or did not answer in time
    # Only under a stored layout (node.cluster.drives.drive_matching):
    CANDIDATE = "candidate"  # formatted, but not enrolled yet
    FORMER = "former"  # was replaced, removed or declared lost
    CLOSED = "closed"


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveClassification:
    """The classification of one drive. If the drive is not ours, `reason` gives the cause and the remedy."""

    node: str
    drive: int  # the index of the path, which under a stored layout need not be the drive's number
    path: str
    kind: DriveStartupState
    reason: str = ""
    format: ClusterLayout | None = None
    excluded_format: ClusterLayout | None = None  # of a foreign or former drive
    member: LayoutDrive | None = None  # the layout's drive that is, or should be, at this path
    copy_of: str = ""  # the id of a drive that was found both here and at another path
    left_in_order: bool = False  # closed after its data had moved to other drives
    is_diverged: bool = False  # foreign, because it is from a copy that was used separately

    @property
    def is_wrong_drive(self) -> bool:
        """Returns whether this is known not to be the drive that the cluster expects in this slot.

        An unresponsive drive keeps its id so that it can be found again or replaced. This is safe because a drive
        rejects operations addressed to another id.
        """
        return self.kind in (
            DriveStartupState.EMPTY,
            DriveStartupState.FOREIGN,
            DriveStartupState.FORMER,
        )

    def __str__(self) -> str:
        return f"{self.node}{self.path}: {self.reason or self.kind}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ClassificationResult:
    """The classification of several drives. `cluster` is the merged format of those that are ours, or None."""

    drives: tuple[DriveClassification, ...]
    cluster: ClusterLayout | None

    @property
    def is_bootstrapped(self) -> bool:
        return self.cluster is not None and self.cluster.state is BootstrapState.FORMED


@dataclass(frozen=True, slots=True, kw_only=True)
class ConfiguredDrive:
    """A drive in HOLDFAST_VOLUMES: its node, index and path."""

    node: str
    drive: int
    path: str


def configured_drives(settings: Settings) -> tuple[ConfiguredDrive, ...]:
    """Returns every configured drive, ordered by node."""
    return tuple(
        ConfiguredDrive(node=node, drive=drive, path=path)
        for node in settings.node_names
        for drive, path in enumerate(v.path for v in settings.volumes if v.node == node)
    )


def classify_drives(
    settings: Settings,
    listed: Sequence[ConfiguredDrive],
    responses: Sequence[FormatResponse],
    known: ClusterLayout | None = None,
) -> ClassificationResult:
    """Classifies drives by their format.json. `known` is the cluster's format, if it is already known.

    Raises FormatError if this cluster's drives conflict with the configuration.
    """
    first = [classify_response(*pair) for pair in zip(listed, responses, strict=True)]
    cluster_id = known.cluster_id if known else _majority_cluster_id(first)
    cluster = known
    for drive_info in first:
        if drive_info.format is None or drive_info.format.cluster_id != cluster_id:
            continue
        if cluster is None:
            cluster = drive_info.format
        elif cluster.is_compatible(drive_info.format):
            cluster = cluster.merge(drive_info.format)
    if known is None and cluster is not None:
        check_settings_match_format(settings, cluster)
    classified = tuple(_reclassify_if_foreign(drive, cluster, cluster_id) for drive in first)
    return ClassificationResult(drives=classified, cluster=cluster)


def check_settings_match_format(settings: Settings, cluster: ClusterLayout) -> None:
    """Raises a FormatError listing every difference between the configuration and the stored cluster format.

    Pools that have not been added yet and replacement nodes are not differences: both await an operator's command.
    Once a cluster has formed with a stored layout, the volume list and the parity no longer matter.
    """
    # The drives of a joining pool are still forming, but their cluster has formed.
    is_formed = cluster.state is BootstrapState.FORMED or cluster.has_changed_pools
    is_stored = cluster.has_layout and is_formed
    awaited = dict(find_node_replacements(settings, cluster))
    problems = [
        problem
        for pool in cluster.pools
        if not (is_stored or pool.removed) and awaited.keys().isdisjoint(pool.nodes)
        for problem in _find_pool_problems(settings, pool)
    ]
    if not is_stored and settings.parity not in (None, cluster.first_pool.parity):
        problems.append(
            f"HOLDFAST_PARITY={settings.parity}, but the cluster was created with parity "
            f"{cluster.first_pool.parity}: unset it or set it to {cluster.first_pool.parity}"
        )
    if settings.durability is not None and settings.durability != cluster.durability:
        problems.append(
            f"HOLDFAST_DURABILITY={settings.durability}, but the cluster was created with "
            f"{cluster.durability}: unset it or set it to {cluster.durability}"
        )
    if cluster.has_changed_pools and settings.feature_level < POOLS:
        problems.append(
            f"HOLDFAST_FEATURE_LEVEL={settings.feature_level}, but the cluster has pools that "
            f"need level {POOLS}: unset it; a downgrade to that level is no longer possible"
        )
    if problems:
        raise FormatError("; ".join(problems))


def find_node_replacements(
    settings: Settings, cluster: ClusterLayout
) -> tuple[tuple[str, str], ...]:
    """Returns (old, new) for each configured node that replaces a cluster node, at most one per pool."""
    if cluster.has_layout:
        return tuple(pair for each in settings.pools for pair in _find_successor(cluster, each))
    found = []
    for pool in cluster.pools:
        for listed in settings.pools:
            if pool.removed or not _has_same_node_and_drive_counts(listed, pool):
                continue
            gone = [node for node in pool.nodes if node not in listed.nodes]
            new = [node for node in listed.nodes if node not in pool.nodes]
            if len(gone) != 1 or len(new) != 1 or len(pool.nodes) == 1 or new[0] in cluster.nodes:
                continue
            before = tuple(gone[0] if node == new[0] else node for node in listed.nodes)
            if _has_same_nodes(before, pool.nodes):
                found.append((gone[0], new[0]))
    return tuple(found)


def _find_successor(layout: ClusterLayout, listed: ConfiguredPool) -> list[tuple[str, str]]:
    """An outdated list may name a node that has left, and a current one a member's new address."""
    named = [n for n in layout.members if n.id in listed.nodes or n.address in listed.nodes]
    new = set(listed.nodes).difference(*((node.id, node.address) for node in named))
    labels = {node.pool for node in named}
    expected = (n for n in layout.members if n.is_member and n.pool in labels and not n.invitations)
    gone = [node.id for node in expected if node not in named]
    return [(gone[0], new.pop())] if len(gone) == len(new) == 1 else []


def _has_same_nodes(listed: tuple[str, ...], stored: tuple[str, ...]) -> bool:
    """Compares node lists. Order matters, except in pools whose nodes were assigned to sets by site (erasure.sites)."""
    if len(stored) > MAX_SET_DRIVES:
        return sorted(listed) == sorted(stored)
    return listed == stored


def _has_same_node_and_drive_counts(listed: ConfiguredPool, pool: Pool) -> bool:
    return (len(listed.nodes), listed.drives_per_node) == (len(pool.nodes), pool.drives_per_node)


def _find_pool_problems(settings: Settings, pool: Pool) -> list[str]:
    nearest = max(settings.pools, key=lambda listed: len(set(listed.nodes) & set(pool.nodes)))
    if not _has_same_nodes(nearest.nodes, pool.nodes):
        return [_describe_node_mismatch(pool.nodes, nearest.nodes)]
    if nearest.drives_per_node != pool.drives_per_node:
        return [
            f"HOLDFAST_VOLUMES lists {nearest.drives_per_node} drives per node, but the "
            f"cluster was created with {pool.drives_per_node}: list the original drives"
        ]
    return []


def _describe_node_mismatch(stored: tuple[str, ...], listed: tuple[str, ...]) -> str:
    added = [node for node in listed if node not in stored]
    missing = [node for node in stored if node not in listed]
    if len(missing) == len(stored):
        return (
            f"HOLDFAST_VOLUMES is missing the pool of {', '.join(stored)}: give this node the "
            f"list with which it last ran. {_RENAMING}"
        )
    parts = []
    if missing:
        parts.append(f"it omits {', '.join(missing)}")
    if added:
        parts.append(f"it adds {', '.join(added)}")
    if not parts:
        parts.append(f"the order was {', '.join(stored)}")
    return (
        "HOLDFAST_VOLUMES does not list the nodes that the cluster was created with: "
        f"{'; '.join(parts)}. Restore the same names in the same order (add new nodes as a "
        f"pool, after a +). {_RENAMING}"
    )


def classify_response(
    configured: ConfiguredDrive | DriveClassification, response: FormatResponse
) -> DriveClassification:
    found = partial(
        DriveClassification, node=configured.node, drive=configured.drive, path=configured.path
    )

    if isinstance(response, DriveFailed) and response.fault == DriveFault.FOREIGN:
        reason = f"contains data that does not belong to Holdfast ({response.detail})"
        return found(kind=DriveStartupState.FOREIGN, reason=f"{reason}: use an empty directory")
    if isinstance(response, DriveFailed) and response.fault == DriveFault.NOT_FOUND:
        reason = "no such directory: mount the drive there, or create the directory"
        return found(kind=DriveStartupState.SILENT, reason=reason)
    if isinstance(response, HoldfastError):
        reason = f"does not respond ({response or type(response).__name__})"
        return found(kind=DriveStartupState.SILENT, reason=reason)
    if not response:
        return found(kind=DriveStartupState.EMPTY, reason="is empty")
    try:
        return found(kind=DriveStartupState.OURS, format=decode_format(response))
    except FormatError as error:
        return found(kind=DriveStartupState.FOREIGN, reason=str(error))


def _majority_cluster_id(classified: Sequence[DriveClassification]) -> str | None:
    """Returns the id of the cluster that most drives belong to. Raises FormatError on a tie."""
    counts = Counter(f.format.cluster_id for f in classified if f.format is not None).most_common(2)
    if len(counts) == 2 and counts[0][1] == counts[1][1]:
        raise FormatError(
            f"as many drives belong to cluster {counts[0][0]} as to cluster {counts[1][0]}: "
            "remove the wrong cluster's drives from the directories in HOLDFAST_VOLUMES"
        )
    return counts[0][0] if counts else None


def _reclassify_if_foreign(
    drive_info: DriveClassification, cluster: ClusterLayout | None, cluster_id: str | None
) -> DriveClassification:
    value = drive_info.format
    if value is None or cluster is None:
        return drive_info
    if value.cluster_id != cluster_id:
        reason = f"belongs to cluster {value.cluster_id}, not to {cluster_id}: mount the correct drive here"
    elif not cluster.is_compatible(value):
        reason = "was formatted for other nodes: mount the correct drive here"
    elif (value.node, value.drive) != (drive_info.node, drive_info.drive):
        reason = (
            f"is drive {value.drive + 1} of {value.node} but is mounted as drive "
            f"{drive_info.drive + 1} of {drive_info.node}: mount it at its original path"
        )
    elif not cluster.has_active_drive(value.node, value.drive):
        if value.state is BootstrapState.FORMING:
            return drive_info  # belongs to a pool that is joining the cluster
        reason = "belongs to a pool or node that was removed from the cluster"
    elif cluster.drive_id_at(value.node, value.drive) != value.drive_id:
        reason = REPLACED_REASON
    else:
        return drive_info
    return replace(
        drive_info,
        kind=DriveStartupState.FOREIGN,
        reason=reason,
        format=None,
        excluded_format=value,
    )
