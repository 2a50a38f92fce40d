"""Evaluates the health endpoints (liveness, readiness and cluster health) from a snapshot of local state.

No peer is contacted, because a load balancer's probe must not wait for an offline machine.

In an erasure set of n drives with k data shards, writes need max(k, n // 2 + 1) drives, reads of records n - n // 2
and reads of data k. Locks need more than half of the nodes.

Only `check_cluster_accepts_uploads` fails when drives are full. Load balancers and restarts depend on the other checks,
and a full cluster must stay reachable for the deletes that free it.

On a standby, only the checks of the whole cluster's writes fail, so that a load balancer can choose between two stores.
Start-up scripts and rolling restarts wait for the node's checks, which must therefore pass there too.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

HealthResult = tuple[bool, dict[str, Any]]

IDENTITIES_NOT_LOADED = "identities are not loaded yet"


@dataclass(frozen=True, slots=True, kw_only=True)
class SetLayout:
    """The layout of an erasure set with `k` data shards. `drives` maps each node to its number of drives in the set."""

    index: int
    k: int
    drives: Mapping[str, int]

    @property
    def n(self) -> int:
        return sum(self.drives.values())

    @property
    def read_quorum(self) -> int:
        """The number of drives needed to read both the record and the data."""
        return max(self.k, self.n - self.n // 2)

    @property
    def write_quorum(self) -> int:
        return max(self.k, self.n // 2 + 1)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClusterSnapshot:
    """One node's view of the cluster. `alive` holds the reachable nodes, including this one.

    `offline` maps (node, set) to the number of failed or rebuilding drives, which count for no quorum; unreachable
    nodes need no entry. `not_ready_reason` is set while this node cannot serve, as during bootstrap, shutdown or a
    topology mismatch. `identity_ready` means that identities are loaded, so requests can be authorized.
    """

    me: str
    nodes: tuple[str, ...]
    alive: frozenset[str]
    sets: tuple[SetLayout, ...]
    offline: Mapping[tuple[str, int], int] = field(default_factory=dict)
    lock_servers: int | None = None  # servers that grant locks; None means every online node
    lock_nodes: tuple[str, ...] | None = None  # nodes whose majority grants a lock; None means all
    identity_ready: bool = True
    not_ready_reason: str = ""
    refused_peers: tuple[str, ...] = ()  # why running peers are not `alive`
    full_sets: tuple[int, ...] = ()
    is_standby: bool = False
    # The (read, write) tolerances by set that missing shards and full drives leave.
    tolerance_limits: Mapping[int, tuple[int, int]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        assert self.me in self.alive and self.alive <= set(self.nodes), (self.me, self.alive)


@dataclass(frozen=True, slots=True, kw_only=True)
class SetHealth:
    """The state of an erasure set. A tolerance is how many drives it can still lose; negative without quorum."""

    index: int
    online: int
    read_tolerance: int
    write_tolerance: int
    read_quorum: int
    write_quorum: int


def evaluate_sets(
    snapshot: ClusterSnapshot, *, without: Collection[str] = ()
) -> tuple[SetHealth, ...]:
    """Returns the health of every erasure set, as if the nodes in `without` were offline."""
    return tuple(_evaluate_set(snapshot, shape, without) for shape in snapshot.sets)


def _evaluate_set(
    snapshot: ClusterSnapshot, shape: SetLayout, offline_nodes: Collection[str]
) -> SetHealth:
    online = sum(
        max(0, count - snapshot.offline.get((node, shape.index), 0))
        for node, count in shape.drives.items()
        if node in snapshot.alive and node not in offline_nodes
    )
    reads, writes = snapshot.tolerance_limits.get(shape.index, (shape.n, shape.n))
    return SetHealth(
        index=shape.index,
        online=online,
        read_tolerance=min(online - shape.read_quorum, max(reads, 0)),
        write_tolerance=min(online - shape.write_quorum, max(writes, 0)),
        read_quorum=shape.read_quorum,
        write_quorum=shape.write_quorum,
    )


def tolerated_lock_server_failures(
    snapshot: ClusterSnapshot, *, without: Collection[str] = ()
) -> int:
    """Returns how many more lock servers may fail. The result is negative if the quorum is lost."""
    servers = snapshot.nodes if snapshot.lock_nodes is None else snapshot.lock_nodes
    serving = len(snapshot.alive.difference(without).intersection(servers))
    if snapshot.lock_servers is not None:
        # Assume that the excluded nodes are among those that grant locks.
        serving = min(serving, snapshot.lock_servers - len(set(without).intersection(servers)))
    return serving - (len(servers) // 2 + 1)


class HealthChecks:
    """Evaluates the health checks, each on a new snapshot."""

    def __init__(self, snapshot: Callable[[], ClusterSnapshot]) -> None:
        self._snapshot = snapshot

    def check_live(self) -> HealthResult:
        """Always succeeds, because a restart would fix none of the problems that the other checks report."""
        return True, {"status": "live", "node": self._snapshot().me}

    def check_read_ready(self) -> HealthResult:
        snapshot = self._snapshot()
        return _build_result(
            "ready", snapshot, _local_readiness_problems(snapshot) + _read_quorum_problems(snapshot)
        )

    def check_write_ready(self) -> HealthResult:
        snapshot = self._snapshot()
        return _build_result(
            "ready",
            snapshot,
            _local_readiness_problems(snapshot) + _write_quorum_problems(snapshot, ()),
        )

    def check_cluster_write_quorum(self, maintenance: bool) -> HealthResult:
        """Checks that every erasure set has a write quorum; with `maintenance`, that it would without this node."""
        snapshot = self._snapshot()
        offline_nodes = (snapshot.me,) if maintenance else ()
        reasons = _bootstrap_problems(snapshot) + _write_quorum_problems(snapshot, offline_nodes)
        reasons += [] if maintenance else _role_problems(snapshot)
        return _build_result("healthy", snapshot, reasons, offline_nodes)

    def check_cluster_accepts_uploads(self) -> HealthResult:
        snapshot = self._snapshot()
        reasons = _bootstrap_problems(snapshot) + _write_quorum_problems(snapshot, ())
        reasons += [f"set {index} is full" for index in snapshot.full_sets]
        reasons += _role_problems(snapshot)
        return _build_result("healthy", snapshot, reasons)

    def check_cluster_read_quorum(self) -> HealthResult:
        snapshot = self._snapshot()
        return _build_result(
            "healthy", snapshot, _bootstrap_problems(snapshot) + _read_quorum_problems(snapshot)
        )


# ---- reasons -------------------------------------------------------------------------------------------
def _bootstrap_problems(snapshot: ClusterSnapshot) -> list[str]:
    return (
        [] if snapshot.sets else [snapshot.not_ready_reason or "the cluster is not initialized yet"]
    )


def _role_problems(snapshot: ClusterSnapshot) -> list[str]:
    return ["this store is a standby, which serves only reads"] if snapshot.is_standby else []


def _local_readiness_problems(snapshot: ClusterSnapshot) -> list[str]:
    reasons = (
        [snapshot.not_ready_reason] if snapshot.not_ready_reason else _bootstrap_problems(snapshot)
    )
    if not snapshot.identity_ready:
        reasons.append(IDENTITIES_NOT_LOADED)
    return reasons


def _read_quorum_problems(snapshot: ClusterSnapshot) -> list[str]:
    return [
        f"set {health.index} needs {-health.read_tolerance} more drive{'s' * (health.read_tolerance < -1)} for reads"
        for health in evaluate_sets(snapshot)
        if health.read_tolerance < 0
    ]


def _write_quorum_problems(snapshot: ClusterSnapshot, offline_nodes: Collection[str]) -> list[str]:
    reasons = [
        f"set {health.index} needs {-health.write_tolerance} more drive{'s' * (health.write_tolerance < -1)} for writes"
        for health in evaluate_sets(snapshot, without=offline_nodes)
        if health.write_tolerance < 0
    ]
    locks = tolerated_lock_server_failures(snapshot, without=offline_nodes)
    if locks < 0 and snapshot.sets:
        reasons.append(f"{-locks} lock servers are missing for a quorum")
    return reasons


def _build_result(
    healthy_status: str,
    snapshot: ClusterSnapshot,
    reasons: list[str],
    offline_nodes: Collection[str] = (),
) -> HealthResult:
    return not reasons, {
        "status": healthy_status if not reasons else f"not {healthy_status}",
        "node": snapshot.me,
        "reasons": [*snapshot.refused_peers, *reasons] if reasons else [],
        "nodes": {"listed": len(snapshot.nodes), "alive": len(snapshot.alive)},
        "sets": [
            {
                "set": health.index,
                "online": health.online,
                "read_tolerance": health.read_tolerance,
                "write_tolerance": health.write_tolerance,
                "read_quorum": health.read_quorum,
                "write_quorum": health.write_quorum,
                "full": health.index in snapshot.full_sets,
            }
            for health in evaluate_sets(snapshot, without=offline_nodes)
        ],
    }


def minio_quorum_headers(details: Mapping[str, Any]) -> dict[str, str]:
    """Returns the quorums in a health result as the response headers that MinIO's clients read."""
    sets = details.get("sets", ())
    return {
        f"X-Minio-{kind.title()}-Quorum": str(max(each[f"{kind}_quorum"] for each in sets))
        for kind in ("read", "write")
        if sets
    }
