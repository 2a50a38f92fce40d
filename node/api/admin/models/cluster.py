"""JSON models for the status of nodes, drives, erasure sets and pools, and for requests that change them."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from node.api.admin.models.base import ApiModel
from node.api.admin.models.monitoring import Severity
from node.api.admin.models.repair import ClusterUsage, LifecycleStatus, RepairStatus
from node.api.admin.models.standby import Standby

BreakerName = Literal["closed", "half-open", "open"]


NodeState = Literal["up", "suspect", "dead", "unknown"]
Membership = Literal["active", "leaving", "lost", "removed"]
DriveRole = Literal["active", "spare", "leaving", "lost", "drained", "evicted"]


class Drive(ApiModel):
    """The status of a drive. `state` is a `DriveState` in lower case, "lost", or "unknown" if its node is offline.

    `scrub_age_s` is the time since the last complete scrub, or since the drive was added. `full` means that it
    has no space left for uploads. `problem` explains why it is not in service, `fault` is its error code, `remedy`
    names the action that fixes this, and `command` runs that action.

    `live_bytes` is the space of current data, and `reclaimable_bytes` that of deleted data which the drive will free.
    `delay_s` is how long operations wait for it. All three are None if unknown, as for a node of an older version.
    A `saturated` drive is online and working, but operations queue for it. An online drive that has a delay and is
    not saturated is falling behind the other drives.

    `set` is the first of its erasure `sets`. The `role` "evicted" means that it failed and other drives took its data.
    """

    index: int
    path: str
    drive_id: str
    set: int | None = None
    sets: tuple[int, ...] = ()
    role: DriveRole = "active"
    state: str
    total_bytes: int | None = None
    free_bytes: int | None = None
    live_bytes: int | None = None
    reclaimable_bytes: int | None = None
    delay_s: float | None = None
    saturated: bool = False
    scrub_age_s: float | None = None
    scrubbing: bool = False
    scrub_faults: int = 0
    full: bool = False
    problem: str = ""
    fault: str = ""
    remedy: Literal["", "accept", "rebuild"] = ""
    command: str = ""


class Node(ApiModel):
    """The status of a node. `facts_age_s` is the age of its last status report, or None if none was received.

    `slow` means that it responds much more slowly than the other nodes, which are then preferred. `name` is its id,
    which stays when its `address` changes.
    """

    name: str
    address: str = ""
    membership: Membership = "active"
    site: str = ""
    state: NodeState
    slow: bool = False
    this: bool = Field(default=False, alias="self")
    incarnation: int = 0
    rtt_ms: float | None = None
    lag_ms: float | None = None
    since_s: float | None = None
    facts_age_s: float | None = None
    breakers: dict[str, BreakerName] = Field(default_factory=dict)
    drives: tuple[Drive, ...] = ()


class ErasureSet(ApiModel):
    """The status of an erasure set. A tolerance is how many more drives may fail; a negative one, how many are
    missing.

    `margin` is the number of spare shards that a new object gets. It and the tolerances exclude the `rebuilding`
    drives, which `online` includes. `read_tolerance` is that of the least protected object. `shares_disk` means
    that some of the drives are on one disk, and so fail together.
    """

    index: int
    online: int
    n: int
    k: int
    write_quorum: int
    read_tolerance: int
    write_tolerance: int
    margin: int
    drives_per_node: int = 1
    rebuilding: int = 0
    shares_disk: bool = False


class Capacity(ApiModel):
    """The object data that clients can still store, and how much of it gets all shards. `full`: uploads fail.

    They can store `reclaimable_bytes` more once the drives have freed deleted and moved data.
    """

    free_bytes: int
    protected_free_bytes: int
    reclaimable_bytes: int = 0
    full: bool = False


class Problem(ApiModel):
    """Something that is wrong. `subject` is a node, drive, erasure set or job, or empty for the whole cluster.

    `runbook` is a path in the console. Without `needs_action`, it ends automatically or with its cause.
    """

    code: str
    subject: str
    severity: Severity
    summary: str
    remedy: str
    runbook: str
    needs_action: bool


class RequiredAction(ApiModel):
    """A problem that needs action, in an older and shorter form."""

    kind: Literal[
        "unreadable", "space", "node", "drive", "notice", "repair", "job", "alert", "writes"
    ]
    problem: str
    remedy: str = ""


PoolState = Literal["listed", "joining", "active", "draining", "empty"]


ChangeName = Literal["", "starting", "moving"]


class Pool(ApiModel):
    """The status of a pool of nodes. `number` starts at 1 and is None until the pool is added.

    `share` is its fraction of the keys. If its nodes differ, `drives_per_node` is the most and `drives` the total.
    """

    number: int | None = None
    nodes: tuple[str, ...]
    drives_per_node: int
    drives: int | None = None
    parity: int | None = None
    state: PoolState
    share: float = 0.0
    total_bytes: int = 0
    free_bytes: int = 0


class RebalanceProgress(ApiModel):
    """Progress of moving objects between pools. `left` is an upper bound."""

    moved: int
    left: int
    bytes: int
    rate_per_s: float = 0.0
    eta_s: float | None = None
    problem: str = ""


class Pools(ApiModel):
    """All pools, and the pool change in progress.

    `awaited` lists the conditions that block a new pool. `feature_level` is the lowest of all configured nodes.
    """

    pools: tuple[Pool, ...] = ()
    revision: int = 0
    feature_level: int = 1
    change: ChangeName = ""
    awaited: tuple[str, ...] = ()
    move: RebalanceProgress | None = None
    tolerance: dict[str, int] | None = None  # as in the layout, once an upgrade is finalized


class NewPool(ApiModel):
    """A request to add the next configured pool. The default `parity` depends on its topology."""

    parity: int | None = None


class DrainPoolRequest(ApiModel):
    """A request to drain a pool. `force` proceeds even if the other pools may not have enough free space."""

    force: bool = False


class ReplaceNodeRequest(ApiModel):
    """`force` proceeds even if the other drives cannot restore all data."""

    old: str
    new: str
    force: bool = False


class StopNodeRequest(ApiModel):
    """A request to stop or restart a node. `force` proceeds even if the cluster loses write quorum."""

    node: str
    force: bool = False


class NodeReadiness(ApiModel):
    """Whether a node accepts writes, and why not (`hindrances`). `incarnation` grows with each start."""

    node: str
    incarnation: int
    takes_writes: bool
    hindrances: tuple[str, ...] = ()


class Upgrade(ApiModel):
    """The three steps of finalizing an upgrade, each of which rules out a downgrade. None until it is bootstrapped.

    `finalized` means segment files, and `blockers` names the nodes that prevent them. Afterwards the drives are
    converted in the background, and `unconverted_bytes` is the data that they have yet to move. `layout` is the state
    of the stored layout, and `layout_blockers` says what prevents its start. `piece_checksums` is the state of the
    shard format in which short ranges read less, and `piece_checksum_blockers` names the nodes that prevent it. Any
    state but `off` rules out 0.3.0.
    """

    finalized: bool | None = None
    blockers: tuple[str, ...] = ()
    drives: int = 0
    converted_drives: int = 0
    unconverted_bytes: int = 0
    layout: Literal["off", "starting", "started"] | None = None
    layout_blockers: tuple[str, ...] = ()
    piece_checksums: Literal["off", "starting", "started"] | None = None
    piece_checksum_blockers: tuple[str, ...] = ()


class LayoutNotes(ApiModel):
    """What a layout change still has to do, and what is missing for full redundancy.

    `rebuilding` names drives. `lost` names the lost nodes and drives whose data fits nowhere, and `evicted` the
    failed ones whose data has been rebuilt. `notes` has the remedies for those. `stalled_s` is how long the running
    step has been blocked.
    """

    pending: tuple[str, ...] = ()
    rebuilding: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()
    evicted: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()
    stalled_s: float = 0.0


class ClusterStatus(ApiModel):
    """The status of the cluster as one node sees it. `holds` is the total usage, or None while that is unknown.

    `write_ready` requires a write quorum and free space. `unreadable` counts up to 1,000 object versions.
    `layout` is None until the upgrade is finalized. `actions` and `notices` repeat parts of `problems`.
    `standby` is None without a link. Being a standby does not affect `write_ready`.
    `alert_targets` has the URL schemes of the online nodes' alert targets, and is None while that is unknown.
    """

    cluster_id: str
    node: str
    version: str
    parity: int
    durability: Literal["strict", "relaxed"]
    ready: bool
    write_ready: bool
    notices: tuple[str, ...] = ()
    nodes: tuple[Node, ...] = ()
    sets: tuple[ErasureSet, ...] = ()
    placement: Pools = Pools()
    layout: LayoutNotes | None = None
    upgrade: Upgrade = Upgrade()
    repair: RepairStatus = RepairStatus()
    lifecycle: LifecycleStatus = LifecycleStatus()
    holds: ClusterUsage | None = None
    capacity: Capacity | None = None
    unreadable: int = 0
    problems: tuple[Problem, ...] = ()
    actions: tuple[RequiredAction, ...] = ()
    standby: Standby | None = None
    alert_targets: tuple[str, ...] | None = None


class Lock(ApiModel):
    resource: str
    holder: str
    age_s: float
    waiters: int = 0
    mode: str = ""


class Locks(ApiModel):
    locks: tuple[Lock, ...]


class ConfigValue(ApiModel):
    """An effective setting and its source. Secrets are masked."""

    name: str
    value: str
    origin: str


class Config(ApiModel):
    values: tuple[ConfigValue, ...]


class SupportBundle(ApiModel):
    """A node's support bundle by file name: settings, health, metrics, logs, requests and system information."""

    node: str
    files: dict[str, str]


class AcceptDriveRequest(ApiModel):
    """`force` proceeds even if the other drives cannot restore all data."""

    node: str
    path: str
    force: bool = False


class ReleaseLockRequest(ApiModel):
    resource: str
