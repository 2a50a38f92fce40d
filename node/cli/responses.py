"""The admin API's responses. Generated from its models by `python -m tests.cli_responses`.

The command line does not import those models, because building them would slow down every command.
Enumerated values are plain strings here, because a newer node may send others.
"""

from msgspec import Struct, field


class AccessKeyInfo(Struct, frozen=True, kw_only=True):
    access_key: str
    enabled: bool
    created_s: float
    used_s: float | None = None
    name: str = ""
    expires_s: float | None = None
    expired: bool = False


class AccessKeyList(Struct, frozen=True, kw_only=True):
    keys: tuple[AccessKeyInfo, ...]


class AccessKeyPair(Struct, frozen=True, kw_only=True):
    access_key: str
    secret_key: str
    name: str = ""
    expires_s: float | None = None


class Account(Struct, frozen=True, kw_only=True):
    id: str
    account_id: str
    display_name: str
    access_keys: tuple[str, ...]
    created_s: float


class Accounts(Struct, frozen=True, kw_only=True):
    accounts: tuple[Account, ...]


class AlertTarget(Struct, frozen=True, kw_only=True):
    name: str
    error: str


class AlertTestResult(Struct, frozen=True, kw_only=True):
    targets: tuple[AlertTarget, ...]


class AuditedStatement(Struct, frozen=True, kw_only=True):
    resource: str
    number: int
    sid: str
    fault: str
    principals: tuple[str, ...]


class BackupPage(Struct, frozen=True, kw_only=True):
    data: str


class Bucket(Struct, frozen=True, kw_only=True):
    name: str
    created_s: float
    owner: str
    objects: int | None = None
    size_bytes: int | None = None
    older_versions: int | None = None
    older_bytes: int | None = None
    quota_bytes: int = 0
    quota_objects: int = 0
    public: bool | None = None
    copy_gap: str = ""
    migrating: bool = False


class BucketCopies(Struct, frozen=True, kw_only=True):
    name: str
    destinations: tuple[str, ...] = ()
    gap: str = ""


class BucketCopiesList(Struct, frozen=True, kw_only=True):
    buckets: tuple[BucketCopies, ...] = ()
    next_after: str | None = None


class BucketKey(Struct, frozen=True, kw_only=True):
    access_key: str
    secret_key: str
    name: str = ""
    expires_s: float | None = None
    user: str
    bucket: str
    read_only: bool
    region: str
    endpoint: str = ""


class Capacity(Struct, frozen=True, kw_only=True):
    free_bytes: int
    protected_free_bytes: int
    reclaimable_bytes: int = 0
    full: bool = False


class ClockStatus(Struct, frozen=True, kw_only=True):
    trusted_s: float
    system_s: float
    jumped: bool
    nodes: dict[str, float]
    moved_s: float = 0.0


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
    fault: str = ""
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
    piece_checksums: str | None = None
    piece_checksum_blockers: tuple[str, ...] = ()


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
    originals: str = ""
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


class Problem(Struct, frozen=True, kw_only=True):
    code: str
    subject: str
    severity: str
    summary: str
    remedy: str
    runbook: str
    needs_action: bool


class RequiredAction(Struct, frozen=True, kw_only=True):
    kind: str
    problem: str
    remedy: str = ""


class StandbyVerification(Struct, frozen=True, kw_only=True):
    started_s: float
    finished_s: float
    keys: int
    corrected: int


class Standby(Struct, frozen=True, kw_only=True):
    now_s: float
    role: str | None = None
    term: int = 0
    since_s: float = 0.0
    peer_urls: tuple[str, ...] = ()
    invitation_expires_s: float = 0.0
    contact_s: float = 0.0
    contact_error: str = ""
    complete_until_s: float = 0.0
    lag_s: float | None = None
    waiting_changes: int = 0
    comparing: bool = False
    compared_keys: int = 0
    verification: StandbyVerification | None = None
    error: str = ""
    stopped: bool = False
    not_covered: tuple[str, ...] = ()
    retained: int = 0
    retained_names: tuple[str, ...] = ()
    unsent: int = 0
    own_unsent: int = 0
    summary: str = ""
    details: tuple[tuple[str, str], ...] = ()
    actions: tuple[str, ...] = ()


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
    problems: tuple[Problem, ...] = ()
    actions: tuple[RequiredAction, ...] | None = None
    standby: Standby | None = None
    alert_targets: tuple[str, ...] | None = None


class ConfigValue(Struct, frozen=True, kw_only=True):
    name: str
    value: str
    origin: str


class Config(Struct, frozen=True, kw_only=True):
    values: tuple[ConfigValue, ...]


class CreatedAccount(Struct, frozen=True, kw_only=True):
    id: str
    account_id: str
    display_name: str
    access_key: str
    secret_key: str


class DeclarationPage(Struct, frozen=True, kw_only=True):
    account: str
    version: int
    entities: dict[str, dict[str, object]]
    next_after: str
    store: str = ""


class DeletedKey(Struct, frozen=True, kw_only=True):
    user: str
    user_deleted: bool = False


class VersionDifference(Struct, frozen=True, kw_only=True):
    kind: str
    key: str
    version_id: str
    detail: str = ""


class DestinationBacklog(Struct, frozen=True, kw_only=True):
    name: str
    waiting: int = 0
    oldest_s: float | None = None
    verified_s: float | None = None
    content_verified_s: float | None = None
    present: int = 0
    missing: int = 0
    unsent: int = 0
    failed: int = 0
    different: int = 0
    superseded: int = 0
    expired: int = 0
    excluded: int = 0
    examples: tuple[VersionDifference, ...] = ()
    is_bucket_absent: bool = False
    failure_reason: str = ""
    problem: str = ""


class DiscardResult(Struct, frozen=True, kw_only=True):
    more: bool


class Group(Struct, frozen=True, kw_only=True):
    name: str
    created_s: float
    members: tuple[str, ...] | None
    policies: tuple[str, ...] | None
    inline_policies: tuple[str, ...] | None = None
    ldap_dn: str = ""
    ldap_kind: str = ""


class IdentityExport(Struct, frozen=True, kw_only=True):
    data: str


class ImportResult(Struct, frozen=True, kw_only=True):
    done: tuple[str, ...]
    lost: tuple[str, ...]
    conflicts: tuple[str, ...] = ()
    differences: tuple[str, ...] = ()


class IncompleteUpload(Struct, frozen=True, kw_only=True):
    bucket: str
    key: str
    upload_id: str
    size_bytes: int
    active_s: float


class JobRun(Struct, frozen=True, kw_only=True):
    node: str
    subject: str = ""
    done: int = 0
    total: int | None = None
    size_bytes: int = 0
    rate_per_s: float = 0.0
    bytes_per_s: float = 0.0
    eta_s: float | None = None
    blocked: str = ""


class Job(Struct, frozen=True, kw_only=True):
    name: str
    description: str
    priority: str
    state: str
    share: int
    effective_share: int
    unit: str
    adjustable: bool = True
    runs: tuple[JobRun, ...] = ()


class Jobs(Struct, frozen=True, kw_only=True):
    jobs: tuple[Job, ...]
    client_load: float
    unreported: tuple[str, ...] = ()


class KeyOverview(Struct, frozen=True, kw_only=True):
    access_key: str
    enabled: bool
    created_s: float
    used_s: float | None = None
    name: str = ""
    expires_s: float | None = None
    expired: bool = False
    user: str
    user_enabled: bool
    person: str = ""
    bucket: str = ""
    read_only: bool = False
    policies: tuple[str, ...] | None = None
    inline_policies: tuple[str, ...] | None = None
    groups: tuple[str, ...] | None = None
    restricted: bool = False
    deleted_buckets: tuple[str, ...] | None = None


class KeyScanFailure(Struct, frozen=True, kw_only=True):
    bucket: str
    is_upload: bool
    key: str
    id: str
    reason: str


class KeyScanResult(Struct, frozen=True, kw_only=True):
    newest_version: int
    in_use: dict[int, int]
    older_nodes: bool = False
    rewrapped: int = 0
    failures: tuple[KeyScanFailure, ...] = ()
    next: object = None


class Tolerance(Struct, frozen=True, kw_only=True):
    read_nodes: int
    read_drives: int
    write_nodes: int
    write_drives: int
    read_sites: int = 0
    write_sites: int = 0
    description: str


class LayoutSummary(Struct, frozen=True, kw_only=True):
    codes: tuple[str, ...]
    capacity_bytes: int
    tolerance: Tolerance
    spare_drives: int = 0
    limits: tuple[str, ...] = ()


class LayoutDrive(Struct, frozen=True, kw_only=True):
    id: str
    path: str
    role: str
    state: str
    sets: tuple[int, ...] = ()
    total_bytes: int | None = None
    free_bytes: int | None = None
    live_bytes: int | None = None
    share: float = 0.0


class LayoutNode(Struct, frozen=True, kw_only=True):
    id: str
    address: str
    membership: str
    online: bool
    console: str = ""
    drives: tuple[LayoutDrive, ...] = ()


class ChangeProgress(Struct, frozen=True, kw_only=True):
    share_left: float
    bytes_left: int = 0
    done: float | None = None


class Layout(Struct, frozen=True, kw_only=True):
    cluster_id: str
    node: str
    revision: int
    summary: LayoutSummary
    nodes: tuple[LayoutNode, ...]
    pending: tuple[str, ...] = ()
    cancellable: bool = False
    rebuilds: tuple[DriveRebuild, ...] = ()
    progress: ChangeProgress | None = None
    move: RebalanceProgress | None = None
    lost: tuple[str, ...] = ()
    problems: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()


class LayoutPlan(Struct, frozen=True, kw_only=True):
    id: str
    applied: bool = False
    revision: int
    steps: tuple[str, ...]
    before: LayoutSummary
    after: LayoutSummary
    bytes_to_move: int = 0
    share_to_move: float = 0.0
    weaker: bool = False
    tolerance_note: str = ""
    warnings: tuple[str, ...] = ()
    advice: tuple[str, ...] = ()


class LdapEntry(Struct, frozen=True, kw_only=True):
    dn: str


class LdapMapping(Struct, frozen=True, kw_only=True):
    kind: str
    dn: str
    policies: tuple[str, ...]
    group: str


class LdapPolicies(Struct, frozen=True, kw_only=True):
    dn: str
    mappings: tuple[LdapMapping, ...]


class Lock(Struct, frozen=True, kw_only=True):
    resource: str
    holder: str
    age_s: float
    waiters: int = 0
    mode: str = ""


class MasterKey(Struct, frozen=True, kw_only=True):
    name: str
    versions: int = 1


class MasterKeys(Struct, frozen=True, kw_only=True):
    master_keys: tuple[MasterKey, ...]


class MigrationTotals(Struct, frozen=True, kw_only=True):
    versions: int = 0
    versions_bytes: int = 0
    objects: int = 0
    objects_bytes: int = 0
    copied: int = 0
    copied_bytes: int = 0
    superseded: int = 0
    superseded_bytes: int = 0


class MigrationReport(Struct, frozen=True, kw_only=True):
    begun_s: float
    finished_s: float
    versions: int = 0
    size_bytes: int = 0
    copied: int = 0
    copied_bytes: int = 0
    dropped: int = 0
    etags: int = 0
    failed: int = 0
    different: int = 0
    named: tuple[str, ...] = ()
    unnamed: int = 0
    totals: MigrationTotals | None = None


class Migration(Struct, frozen=True, kw_only=True):
    bucket: str
    source: str
    begun_s: float
    state: str
    task: str
    wanted: tuple[str, ...] = ()
    whole: bool = False
    waits: str = ""
    stalled: str = ""
    unproven: str = ""
    versions: int = 0
    size_bytes: int = 0
    expected_versions: int = 0
    expected_bytes: int = 0
    counted: bool = False
    versions_per_s: float = 0.0
    bytes_per_s: float = 0.0
    left_s: float | None = None
    accepted: tuple[str, ...] = ()
    recheck: bool = False
    takeover: bool = False
    nodes: tuple[str, ...] = ()
    reports: dict[str, MigrationReport] = field(default_factory=dict)


class UnmigratedSetting(Struct, frozen=True, kw_only=True):
    name: str
    text: str
    critical: bool = False


class MigrationPlan(Struct, frozen=True, kw_only=True):
    bucket: str
    source: str
    versioned: bool
    carried: tuple[str, ...] = ()
    lost: tuple[str, ...] = ()
    losses: tuple[UnmigratedSetting, ...] = ()


class Migrations(Struct, frozen=True, kw_only=True):
    migrations: tuple[Migration, ...] = ()


class NodeInvitation(Struct, frozen=True, kw_only=True):
    token: str
    command: str
    address: str
    expires_s: int
    required_settings: tuple[str, ...]


class NodeReadiness(Struct, frozen=True, kw_only=True):
    node: str
    incarnation: int
    takes_writes: bool
    hindrances: tuple[str, ...] = ()


class Policy(Struct, frozen=True, kw_only=True):
    name: str
    document: dict[str, object] | str | None
    built_in: bool = False


class PolicyAudit(Struct, frozen=True, kw_only=True):
    policies: int
    statements: tuple[AuditedStatement, ...]
    next_after: str | None


class PromotionPlan(Struct, frozen=True, kw_only=True):
    planned: bool
    reason: str = ""
    outdated: bool = False
    unlinked: bool = False
    status: Standby


class TracedRequest(Struct, frozen=True, kw_only=True):
    finished_s: float
    request_id: str
    operation: str
    bucket: str
    status: int
    code: str
    seconds: float
    client: str


class RecentRequests(Struct, frozen=True, kw_only=True):
    node: str
    requests: tuple[TracedRequest, ...]
    next_after: int


class RemovedReplication(Struct, frozen=True, kw_only=True):
    destinations: tuple[str, ...] = ()


class ReplicationSetup(Struct, frozen=True, kw_only=True):
    bucket: str
    destination: str
    changes: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    refusals: tuple[str, ...] = ()
    missing_actions: tuple[str, ...] = ()
    policy_actions: tuple[str, ...] = ()


class ResyncProgress(Struct, frozen=True, kw_only=True):
    begun_s: float | None = None
    everything: bool = False
    content: bool = False
    checking: bool = False
    blocked: str = ""
    seen: int = 0
    lined_up: int = 0
    finished_s: float | None = None


class ReplicationStatus(Struct, frozen=True, kw_only=True):
    bucket: str
    destinations: tuple[DestinationBacklog, ...] = ()
    problem: str = ""
    migrating: bool = False
    is_standby: bool = False
    resync: ResyncProgress = field(default_factory=ResyncProgress)


class DriveScrubProgress(Struct, frozen=True, kw_only=True):
    drive: str
    online: bool = True
    running: bool = False
    keys: int = 0
    expected: int = 0
    size_bytes: int = 0
    faults: int = 0
    finished_s: float | None = None


class ScrubStatus(Struct, frozen=True, kw_only=True):
    drives: tuple[DriveScrubProgress, ...]


class SourceBuckets(Struct, frozen=True, kw_only=True):
    buckets: tuple[str, ...] = ()


class StandbyInvitation(Struct, frozen=True, kw_only=True):
    token: str
    expires_s: float


class SupportBundle(Struct, frozen=True, kw_only=True):
    node: str
    files: dict[str, str]


class TakeoverLosses(Struct, frozen=True, kw_only=True):
    losses: tuple[UnmigratedSetting, ...] = ()
    next_after: str | None = None


class UnreadableObject(Struct, frozen=True, kw_only=True):
    bucket: str
    key: str
    version: str
    reason: str
    remedy: str = ""


class UnreadableObjects(Struct, frozen=True, kw_only=True):
    objects: tuple[UnreadableObject, ...] = ()
    next_after: str | None = None
    gaps: tuple[str, ...] = ()
    scanned_s: float | None = None


class UnsentWrite(Struct, frozen=True, kw_only=True):
    kind: str
    bucket: str
    key: str
    versions: int = 0
    size_bytes: int = 0
    modified_s: float = 0.0


class UnsentWrites(Struct, frozen=True, kw_only=True):
    entries: tuple[UnsentWrite, ...] = ()
    next_after: str | None = None


class User(Struct, frozen=True, kw_only=True):
    name: str
    enabled: bool
    policies: tuple[str, ...] | None
    inline_policies: tuple[str, ...] | None = None
    groups: tuple[str, ...] | None = None
    keys: tuple[str, ...] | None
    created_s: float
    canonical_id: str = ""
    person: str = ""
    ldap_dn: str = ""
    ldap_revoked: bool = False
