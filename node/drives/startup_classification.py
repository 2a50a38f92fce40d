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
from node.config.settings import ConfiguredPool, Settings
from node.drives.format import (
    Format,
    FormatError,
    Pool,
    PoolState,
    decode_format,
    min_format_version,
)
from node.errors import DriveFailed, HoldfastError
from node.protocol.drive_ops import DriveFault

Answer = bytes | HoldfastError
"""format.json of a drive, b"" when it is empty, or why there is none."""


class DriveStartupState(enum.StrEnum):
    OURS = "ours"
    EMPTY = "empty"
    FOREIGN = "foreign"  # belongs to another cluster or slot, or holds other data
    SILENT = "silent"  # failed or did not answer in time


@dataclass(frozen=True, slots=True, kw_only=True)
class DriveProbe:
    """The classification of one drive. If the drive is not ours, `reason` gives the cause and the remedy."""

    node: str
    drive: int
    path: str
    kind: DriveStartupState
    reason: str = ""
    format: Format | None = None

    @property
    def is_wrong_drive(self) -> bool:
        """Returns whether this is known not to be the drive that the cluster expects in this slot.

        An unresponsive drive keeps its id so that it can be found again or replaced. This is safe because a drive
        rejects operations addressed to another id.
        """
        return self.kind in (DriveStartupState.EMPTY, DriveStartupState.FOREIGN)

    def __str__(self) -> str:
        return f"{self.node}{self.path}: {self.reason or self.kind}"


@dataclass(frozen=True, slots=True, kw_only=True)
class ProbeSummary:
    """The classification of several drives. `cluster` is the merged format of those that are ours, or None."""

    findings: tuple[DriveProbe, ...]
    cluster: Format | None

    @property
    def formed(self) -> bool:
        return self.cluster is not None and self.cluster.state is PoolState.FORMED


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
    answers: Sequence[Answer],
    known: Format | None = None,
) -> ProbeSummary:
    """Classifies drives by their format.json. `known` is the cluster's format, if it is already known.

    Raises FormatError if this cluster's drives conflict with the configuration.
    """
    first = [_parse_response(place, answer) for place, answer in zip(listed, answers, strict=True)]
    cluster_id = known.cluster_id if known else _majority(first)
    cluster = known
    for finding in first:
        if finding.format is None or finding.format.cluster_id != cluster_id:
            continue
        if cluster is None:
            cluster = finding.format
        elif cluster.fits(finding.format):
            cluster = cluster.merged(finding.format)
    if known is None and cluster is not None:
        check_settings_match_format(settings, cluster)
    findings = tuple(_check_membership(finding, cluster, cluster_id) for finding in first)
    return ProbeSummary(findings=findings, cluster=cluster)


def check_settings_match_format(settings: Settings, cluster: Format) -> None:
    """Raises a FormatError listing every difference between the configuration and the stored cluster format.

    Pools that have not been added yet and replacement nodes are not differences: both await an operator's command.
    """
    awaited = dict(node_replacements(settings, cluster))
    problems = [
        problem
        for pool in cluster.pools
        if not pool.removed and awaited.keys().isdisjoint(pool.nodes)
        for problem in _pool_problems(settings, pool)
    ]
    if settings.parity is not None and settings.parity != cluster.pool.parity:
        problems.append(
            f"HOLDFAST_PARITY={settings.parity}, but the cluster was created with parity "
            f"{cluster.pool.parity}: unset it or set it to {cluster.pool.parity}"
        )
    if settings.durability is not None and settings.durability != cluster.durability:
        problems.append(
            f"HOLDFAST_DURABILITY={settings.durability}, but the cluster was created with "
            f"{cluster.durability}: unset it or set it to {cluster.durability}"
        )
    needed = min_format_version(cluster)  # the format.json version follows the feature level
    if needed > settings.feature_level:
        problems.append(
            f"HOLDFAST_FEATURE_LEVEL={settings.feature_level}, but the cluster has pools that "
            f"need level {needed}: unset it; a downgrade to that level is no longer possible"
        )
    if problems:
        raise FormatError("; ".join(problems))


def node_replacements(settings: Settings, cluster: Format) -> tuple[tuple[str, str], ...]:
    """Returns (old, new) for each configured node that replaces a cluster node, at most one per pool."""
    found = []
    for pool in cluster.pools:
        for listed in settings.pools:
            if pool.removed or not _is_alike(listed, pool):
                continue
            gone = [node for node in pool.nodes if node not in listed.nodes]
            new = [node for node in listed.nodes if node not in pool.nodes]
            if len(gone) != 1 or len(new) != 1 or len(pool.nodes) == 1 or new[0] in cluster.nodes:
                continue
            before = tuple(gone[0] if node == new[0] else node for node in listed.nodes)
            if _same_nodes(before, pool.nodes):
                found.append((gone[0], new[0]))
    return tuple(found)


def _same_nodes(listed: tuple[str, ...], stored: tuple[str, ...]) -> bool:
    """Compares node lists. Order matters, except in pools whose nodes were assigned to sets by site (erasure.sites)."""
    if len(stored) > MAX_SET_DRIVES:
        return sorted(listed) == sorted(stored)
    return listed == stored


def _is_alike(listed: ConfiguredPool, pool: Pool) -> bool:
    return (len(listed.nodes), listed.drives_per_node) == (len(pool.nodes), pool.drives_per_node)


def _pool_problems(settings: Settings, pool: Pool) -> list[str]:
    nearest = max(settings.pools, key=lambda listed: len(set(listed.nodes) & set(pool.nodes)))
    if not _same_nodes(nearest.nodes, pool.nodes):
        return [_nodes_differ(pool.nodes, nearest.nodes)]
    if nearest.drives_per_node != pool.drives_per_node:
        return [
            f"HOLDFAST_VOLUMES lists {nearest.drives_per_node} drives per node, but the "
            f"cluster was created with {pool.drives_per_node}: list the original drives"
        ]
    return []


def _nodes_differ(stored: tuple[str, ...], listed: tuple[str, ...]) -> str:
    added = [node for node in listed if node not in stored]
    missing = [node for node in stored if node not in listed]
    if len(missing) == len(stored):
        return (
            f"HOLDFAST_VOLUMES is missing the pool of {', '.join(stored)}: give this node the "
            "same list as the other nodes"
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
        "pool, after a +)"
    )


def _parse_response(place: ConfiguredDrive, answer: Answer) -> DriveProbe:
    found = partial(DriveProbe, node=place.node, drive=place.drive, path=place.path)

    if isinstance(answer, DriveFailed) and answer.fault == DriveFault.FOREIGN:
        return found(
            kind=DriveStartupState.FOREIGN,
            reason=f"contains data that does not belong to Holdfast ({answer.detail}): use an empty directory",
        )
    if isinstance(answer, DriveFailed) and answer.fault == DriveFault.NOT_FOUND:
        return found(
            kind=DriveStartupState.SILENT,
            reason="no such directory: mount the drive there, or create the directory",
        )
    if isinstance(answer, HoldfastError):
        reason = f"does not respond ({answer or type(answer).__name__})"
        return found(kind=DriveStartupState.SILENT, reason=reason)
    if not answer:
        return found(kind=DriveStartupState.EMPTY, reason="is empty")
    try:
        return found(kind=DriveStartupState.OURS, format=decode_format(answer))
    except FormatError as error:
        return found(kind=DriveStartupState.FOREIGN, reason=str(error))


def _majority(findings: Sequence[DriveProbe]) -> str | None:
    """Returns the id of the cluster that most drives belong to. Raises FormatError on a tie."""
    counts = Counter(f.format.cluster_id for f in findings if f.format is not None).most_common(2)
    if len(counts) == 2 and counts[0][1] == counts[1][1]:
        raise FormatError(
            f"as many drives belong to cluster {counts[0][0]} as to cluster {counts[1][0]}: "
            "remove the wrong cluster's drives from the directories in HOLDFAST_VOLUMES"
        )
    return counts[0][0] if counts else None


def _check_membership(
    finding: DriveProbe, cluster: Format | None, cluster_id: str | None
) -> DriveProbe:
    value = finding.format
    if value is None or cluster is None:
        return finding
    if value.cluster_id != cluster_id:
        return _foreign(
            finding,
            f"belongs to cluster {value.cluster_id}, not to {cluster_id}: mount the correct drive here",
        )
    if not cluster.fits(value):
        return _foreign(finding, "was formatted for other nodes: mount the correct drive here")
    if (value.node, value.drive) != (finding.node, finding.drive):
        return _foreign(
            finding,
            f"is drive {value.drive + 1} of {value.node} but is mounted as drive "
            f"{finding.drive + 1} of {finding.node}: mount it at its original path",
        )
    if not cluster.has(value.node, value.drive):
        if value.state is PoolState.FORMING:
            return finding  # belongs to a pool that is joining the cluster
        return _foreign(finding, "belongs to a pool or node that was removed from the cluster")
    if cluster.drive_at(value.node, value.drive) != value.drive_id:
        return _foreign(
            finding,
            "was already replaced by another drive: move its contents away to use it as a new drive",
        )
    return finding


def _foreign(finding: DriveProbe, reason: str) -> DriveProbe:
    return replace(finding, kind=DriveStartupState.FOREIGN, reason=reason, format=None)
