"""The admin API's responses. Generated from node/api/admin/models by `python -m tests.cli_responses`.

The command line cannot use those models, because importing them and Pydantic adds half to the CPU time of a command.
Enumerated values are plain strings here, because a newer node may send others.
"""

from msgspec import Struct, field


class Drive(Struct, frozen=True, kw_only=True):
    index: int
    path: str
    drive_id: str
    set: int | None = None
    sets: tuple[int, ...] = ()
    role: str = "active"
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
    remedy: str = ""
    command: str = ""


class Node(Struct, frozen=True, kw_only=True):
    name: str
    address: str = ""
    membership: str = "active"
    site: str = ""
    state: str
    slow: bool = False
    this: bool = field(name="self", default=False)
    incarnation: int = 0
    rtt_ms: float | None = None
    lag_ms: float | None = None
    since_s: float | None = None
    facts_age_s: float | None = None
    breakers: dict[str, str] = field(default_factory=dict)
    drives: tuple[Drive, ...] = ()


class ErasureSet(Struct, frozen=True, kw_only=True):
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


class Pool(Struct, frozen=True, kw_only=True):
    number: int | None = None
    nodes: tuple[str, ...]
    drives_per_node: int
    drives: int | None = None
    parity: int | None = None
    state: str
    share: float = 0.0
    total_bytes: int = 0
    free_bytes: int = 0


class RebalanceProgress(Struct, frozen=True, kw_only=True):
    moved: int
    left: int
    bytes: int
    rate_per_s: float = 0.0
    eta_s: float | None = None
    problem: str = ""


class Pools(Struct, frozen=True, kw_only=True):
    pools: tuple[Pool, ...] = ()
    revision: int = 0
    feature_level: int = 1
    change: str = ""
    awaited: tuple[str, ...] = ()
    move: RebalanceProgress | None = None
    tolerance: dict[str, int] | None = None


class LayoutNotes(Struct, frozen=True, kw_only=True):
    pending: tuple[str, ...] = ()
    rebuilding: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()
    evicted: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()
    stalled_s: float = 0.0


class Upgrade(Struct, frozen=True, kw_only=True):
    finalized: bool | None = None
    blockers: tuple[str, ...] = ()
    drives: int = 0
    converted_drives: int = 0
    unconverted_bytes: int = 0
    layout: str | None = None
    layout_blockers: tuple[str, ...] = ()


class DriveRebuild(Struct, frozen=True, kw_only=True):
    node: str
    path: str
    keys: int
    expected: int
    rate_per_s: float = 0.0
    eta_s: float | None = None
    problem: str = ""


class ErasureSetRedundancy(Struct, frozen=True, kw_only=True):
    index: int
    n: int
    k: int
    objects: int
    by_shards: dict[str, int]
    unreadable: int = 0
    tombstones: int = 0
    tombstones_short: int = 0
    complete: bool = True
    whole: bool = True
    silent: tuple[str, ...] = ()
    unasked: dict[str, int] = field(default_factory=dict)


class RedundancyScan(Struct, frozen=True, kw_only=True):
    objects: int
    by_shards: dict[str, int]
    complete: bool
    whole: bool = False
    tombstones: int = 0
    finished_s: float | None = None
    sets: tuple[ErasureSetRedundancy, ...] = ()
    drive_problems: dict[str, str] = field(default_factory=dict)
    node: str = ""
    running: bool = False
    problem: str = ""
    counted: int = 0
    expected: int = 0
    rate_per_s: float = 0.0
    eta_s: float | None = None


class RepairStatus(Struct, frozen=True, kw_only=True):
    queue: int = 0
    oldest_s: float = 0.0
    oldest_repairable_s: float | None = None
    undecided: int = 0
    undecided_oldest_s: float = 0.0
    repaired: int = 0
    rate_per_s: float = 0.0
    eta_s: float | None = None
    paused: bool = False
    fills: tuple[DriveRebuild, ...] = ()
    census: RedundancyScan | None = None
    problem: str = ""


class LifecycleStatus(Struct, frozen=True, kw_only=True):
    bucket: str = ""
    expired: int = 0
    protected: int = 0
    finished_s: float | None = None
    problem: str = ""
    cold_objects: int = 0
    cold_bytes: int = 0


class ClusterUsage(Struct, frozen=True, kw_only=True):
    objects: int
    size_bytes: int
    older_versions: int | None = None
    older_bytes: int = 0
    uploads: int | None = None
    upload_bytes: int | None = None


class Capacity(Struct, frozen=True, kw_only=True):
    free_bytes: int
    protected_free_bytes: int
    reclaimable_bytes: int = 0
    full: bool = False


class RequiredAction(Struct, frozen=True, kw_only=True):
    kind: str
    problem: str
    remedy: str = ""


class ClusterStatus(Struct, frozen=True, kw_only=True):
    cluster_id: str
    node: str
    version: str
    parity: int
    durability: str
    ready: bool
    write_ready: bool
    notices: tuple[str, ...] = ()
    nodes: tuple[Node, ...] = ()
    sets: tuple[ErasureSet, ...] = ()
    placement: Pools = field(default_factory=Pools)
    layout: LayoutNotes | None = None
    upgrade: Upgrade = field(default_factory=Upgrade)
    repair: RepairStatus = field(default_factory=RepairStatus)
    lifecycle: LifecycleStatus = field(default_factory=LifecycleStatus)
    holds: ClusterUsage | None = None
    capacity: Capacity | None = None
    unreadable: int = 0
    actions: tuple[RequiredAction, ...] | None = None
