"""Interfaces through which the admin API and the console use the node. `node.app` supplies the implementations.

Objects and users are reachable only through `LocalS3Client` and `LocalIamClient`, which authorize every call, so a
handler cannot skip authorization. Status pages use cached reports, so an offline node does not slow them down.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from iam.entities import AccountRecord
from iam.model import Account, Directory, MasterKey
from iam.session import Session
from iam.sigv4 import RequestParts
from iam.tables import Table
from node.api.admin.models import (
    Alerts,
    ClockStatus,
    ClusterStatus,
    ConfigValue,
    ConfirmClockRequest,
    FollowRequest,
    IncompleteUploads,
    Jobs,
    KeyScanRequest,
    KeyScanResult,
    Layout,
    LayoutChange,
    LayoutPlan,
    Lock,
    LogLevel,
    MetricsHistory,
    Migration,
    MigrationPlan,
    MigrationTaskOptions,
    NewMigration,
    NodeReadiness,
    Pools,
    PromotionPlan,
    RecentLogLines,
    RecentRequests,
    RedundancyScan,
    RepairStatus,
    ReplicationSetup,
    ReplicationStatus,
    ScrubStatus,
    Standby,
    StandbyInvitation,
    SupportBundle,
    TakeoverLosses,
    UnreadableObjects,
    UnsentWrites,
    UpdateJobRequest,
    Upgrade,
    VaultKeys,
)
from node.api.http.asgi import Scope
from node.base.model.buckets import BucketInfo, BucketPage, BucketUsage
from node.runtime.observe.ring_buffers import RecordPage, TracedRequest
from node.services.identity.callers import AuthenticatedRequest, Caller, Credential
from node.services.identity.directory_backup import DirectoryBackup
from node.services.identity.key_usage import KeyUsageTracker
from node.services.identity.policy_audit import PolicyAuditor
from node.services.objects.interfaces import RemoteOwners


# ---- authentication and cluster-wide settings -------------------------------------------------------
class AccountAndKeyAdmin(Protocol):
    async def create_account(self, name: str, *, deadline: float) -> Account: ...
    async def delete_account(self, name: str, *, deadline: float) -> None: ...
    async def create_master_key(self, name: str, *, deadline: float) -> MasterKey: ...
    async def rotate_master_key(self, name: str, *, deadline: float) -> MasterKey: ...
    async def export_identities(self, *, deadline: float) -> bytes: ...
    async def copy_identities(self, export: bytes, *, deadline: float) -> Directory: ...


class AccountsAndMasterKeys(Protocol):
    """The cluster's accounts and master keys. Users and policies are left out, as they need IAM authorization."""

    @property
    def account_records(self) -> Table[AccountRecord]: ...
    def iter_accounts_after(self, name: str) -> Iterator[AccountRecord]: ...
    @property
    def master_keys(self) -> tuple[MasterKey, ...]: ...


class TemporaryCredentials(Protocol):
    """Issues and validates temporary (STS) access keys with their session tokens."""

    async def issue_for_caller(
        self, caller: Caller, duration_s: int, *, deadline: float
    ) -> tuple[Session, str]: ...
    async def verify_token(self, access_key: str, token: str, *, deadline: float) -> Credential: ...


class IdentityAccess(Protocol):
    """The part of the identity service that route handlers use: authentication, accounts and master keys."""

    key_usage: KeyUsageTracker
    backup: DirectoryBackup  # for routes whose action is in ROOT_ACTIONS

    @property
    def directory_writer(self) -> AccountAndKeyAdmin: ...
    @property
    def token_service(self) -> TemporaryCredentials: ...

    def derive_session_keys(self, purpose: str) -> tuple[bytes, ...]: ...
    async def authenticate(
        self, parts: RequestParts, *, deadline: float
    ) -> AuthenticatedRequest: ...
    async def get_credential(self, access_key: str, *, deadline: float) -> Credential: ...
    async def log_in(self, access_key: str, secret: str, *, deadline: float) -> Caller: ...
    async def get_directory(self, *, deadline: float) -> AccountsAndMasterKeys: ...
    async def get_policy_auditor(self, *, deadline: float) -> PolicyAuditor: ...


class BucketAdmin(Protocol):
    """Bucket administration without access to objects. A subset of `ObjectStore`."""

    @property
    def remote_owners(self) -> RemoteOwners: ...
    async def head_bucket(self, bucket: str, *, deadline: float) -> BucketInfo: ...
    async def list_bucket_page(
        self, after: str, limit: int, *, setting: str = "", deadline: float
    ) -> BucketPage[BucketInfo]: ...
    async def list_bucket_names(self, *, deadline: float) -> list[str]: ...
    async def count_buckets(self, *, deadline: float) -> int: ...
    async def get_total_usage(self, *, deadline: float) -> BucketUsage: ...
    async def get_usage(
        self, buckets: Sequence[str], *, deadline: float
    ) -> dict[str, BucketUsage]: ...
    async def configure_bucket(
        self, bucket: str, change: Callable[[dict[str, str]], None], *, deadline: float
    ) -> BucketInfo: ...
    async def require_feature_level(self, level: int, *, deadline: float) -> None: ...
    async def restore_bucket(
        self,
        bucket: str,
        created_s: float,
        owner: str,
        settings: Mapping[str, str],
        *,
        deadline: float,
    ) -> None: ...


# ---- the cluster ------------------------------------------------------------------------------------
@dataclass(frozen=True, kw_only=True)
class ClusterAdmin:
    """The cluster's status and commands, by subject. They check no permissions: each route requires its action."""

    view: ClusterView
    replication: ReplicationView
    replication_targets: ReplicationTargetControl
    standby: StandbyCommands
    inviter: NodeInviter
    repair: RepairControl
    jobs: JobControl
    clock: ClockControl
    vault_keys: VaultKeyControl
    locks: LockControl
    drives: DriveControl
    pools: PoolControl
    upgrade: UpgradeControl
    nodes: NodeControl
    monitoring: MonitoringControl


class ClusterView(Protocol):
    """Reports the status and changes nothing. Synchronous methods return immediately from memory."""

    def cluster_status(self) -> ClusterStatus: ...

    async def refresh_usage(self) -> None:
        """Counts objects and incomplete uploads for `cluster_status`, and waits only a moment for the result."""

    async def list_uploads(self, after: str, *, deadline: float) -> IncompleteUploads: ...

    def repair_status(self) -> RepairStatus: ...

    def standby_status(self) -> Standby | None:
        """Returns None if the store has no link."""

    def list_pools(self) -> Pools: ...

    def upgrade_status(self) -> Upgrade: ...

    def list_alerts(self) -> Alerts:
        """Returns the alerts of all online nodes, without runbooks."""

    def list_settings(self) -> tuple[ConfigValue, ...]:
        """Returns the effective settings and their sources, with secrets masked."""

    def list_node_names(self) -> tuple[str, ...]: ...


class ReplicationView(Protocol):
    async def replication_status(self, bucket: str, *, deadline: float) -> ReplicationStatus:
        """Returns the replication status of a bucket. Raises ClientError if it has no replication rules."""

    async def start_comparison(
        self, bucket: str, *, send: bool, content: bool, deadline: float
    ) -> ReplicationStatus:
        """Starts comparing the bucket with its destinations. With `send`, they get what they lack."""


class ReplicationTargetControl(Protocol):
    def list_own_targets(self) -> list[str]:
        """Returns the names of the remote targets whose address is this store's."""

    async def prepare_destination(
        self, info: BucketInfo, destination: str, *, merge: bool, dry_run: bool, deadline: float
    ) -> ReplicationSetup:
        """Checks and prepares TARGET/BUCKET for the bucket's replicas. Raises ClientError if it is not available."""


class StandbyCommands(Protocol):
    """A command that this store's role does not allow raises ClientError."""

    async def read_standby(self, *, deadline: float) -> Standby: ...

    async def invite_standby(
        self, urls: Sequence[str], *, deadline: float
    ) -> StandbyInvitation: ...

    async def follow_primary(self, given: FollowRequest, *, deadline: float) -> Standby: ...

    async def verify_standby(self, *, deadline: float) -> Standby:
        """Requests a comparison, and returns the status from before that request."""

    async def plan_promotion(self, *, deadline: float) -> PromotionPlan: ...

    async def promote_standby(self, *, failover: bool, deadline: float) -> Standby: ...

    async def set_peer_urls(self, urls: Sequence[str], *, deadline: float) -> Standby: ...

    async def remove_standby(self, *, deadline: float) -> None: ...

    async def list_unsent(self, after: str, limit: int, *, deadline: float) -> UnsentWrites: ...

    async def discard_unsent(self, *, deadline: float) -> bool:
        """Returns True while more remains."""


class RepairControl(Protocol):
    async def set_repair_paused(self, paused: bool, *, deadline: float) -> RepairStatus:
        """Pauses or resumes repair on all nodes. Raises Unavailable if too few are reachable to store the setting."""

    async def list_unreadable(self, after: str, *, deadline: float) -> UnreadableObjects: ...

    async def give_up_unreadable(self, *, records: bool, deadline: float) -> RepairStatus: ...

    async def run_redundancy_scan_and_wait(self, *, deadline: float) -> RedundancyScan:
        """Runs a redundancy scan and waits for it. This is the only call that may take more than a second."""

    def start_redundancy_scan(self) -> RedundancyScan:
        """Starts a redundancy scan in the background and returns its progress with the previous result."""

    def get_redundancy_scan_progress(self) -> RedundancyScan: ...

    async def start_scrub(self, *, deadline: float) -> ScrubStatus:
        """Starts a scrub from the beginning on every online node, without waiting for it."""

    def scrub_status(self) -> ScrubStatus: ...


class JobControl(Protocol):
    async def list_jobs(self, *, deadline: float) -> Jobs: ...

    async def update_job(self, name: str, wanted: UpdateJobRequest, *, deadline: float) -> Jobs:
        """Stores a job's settings for all nodes. Raises Unavailable if too few are reachable."""


class VaultKeyControl(Protocol):
    async def list_vault_keys(self) -> VaultKeys: ...

    async def scan_master_key_usage(
        self, wanted: KeyScanRequest, *, rewrap: bool, deadline: float
    ) -> KeyScanResult:
        """Counts or rewraps the next batch of objects encrypted with a Vault key."""


class LockControl(Protocol):
    def list_locks(self, after: str | None = None) -> tuple[Lock, ...]:
        """Returns a page of this node's lock table: the oldest locks, or those whose names sort after `after`."""

    async def force_release_lock(self, resource: str, *, deadline: float) -> bool:
        """Force-releases a lock on every reachable lock server. Returns False if it was not held."""


class DriveControl(Protocol):
    async def put_drive_into_service(
        self, node: str, path: str, *, rebuild: bool = False, force: bool = False, deadline: float
    ) -> None:
        """Accepts a drive, emptying it first if `rebuild` is set. Raises ClientError if the node has no such drive."""

    async def get_layout(self, *, deadline: float) -> Layout:
        """Raises ClientError until the upgrade is finalized."""

    async def change_layout(self, wanted: LayoutChange, *, deadline: float) -> LayoutPlan:
        """Plans a change, and applies it if it confirms that plan. Raises ClientError if it does not fit."""


class PoolControl(Protocol):
    async def add_pool(self, parity: int | None, *, deadline: float) -> Pools:
        """Adds a pool. Like all pool changes, raises ClientError or Unavailable with the unmet precondition."""

    async def drain_pool(self, number: int, *, force: bool, deadline: float) -> Pools:
        """Drains a pool, numbered from 1. `force` proceeds even if the others may not have enough free space."""

    async def remove_pool(self, number: int, *, deadline: float) -> Pools: ...

    async def replace_node(self, old: str, new: str, *, force: bool, deadline: float) -> Pools: ...


class ClockControl(Protocol):
    async def read_clock(self, *, deadline: float) -> ClockStatus: ...

    async def confirm_clock(self, wanted: ConfirmClockRequest, *, deadline: float) -> ClockStatus:
        """Raises ClientError if the nodes' clocks differ from each other or from the request."""


class UpgradeControl(Protocol):
    async def finalize_upgrade(self, *, deadline: float) -> Upgrade:
        """Switches the cluster to the newest drive format. Raises ClientError with the nodes that prevent it."""


class NodeControl(Protocol):
    async def fetch_readiness(self, node: str, *, deadline: float) -> NodeReadiness:
        """Requests a node's readiness from that node. Raises Unavailable if it does not respond."""

    async def stop_node(
        self, node: str, *, restart: bool, force: bool, deadline: float
    ) -> NodeReadiness:
        """Stops or restarts a node gracefully. Without `force`, refuses if the cluster needs the node."""


class MonitoringControl(Protocol):
    """Calls that name a node raise Unavailable if it does not respond, except `fetch_metrics_history`."""

    async def fetch_log(
        self, node: str, after: int | None, level: LogLevel, *, deadline: float
    ) -> RecentLogLines:
        """Returns recent log lines of `node` (default: this one)."""

    async def fetch_recent_requests(
        self, node: str, after: int | None, *, failed: bool, slow: bool, deadline: float
    ) -> RecentRequests:
        """Returns recent S3 requests of `node`, optionally only the failed or slow ones."""

    async def follow_log(
        self, node: str, after: int | None, *, deadline: float
    ) -> RecordPage[bytes]:
        """Returns the JSON log lines that follow the cursor `after`, or the newest ones if it is None."""

    async def follow_requests(
        self, node: str, after: int | None, *, deadline: float
    ) -> RecordPage[TracedRequest]:
        """Returns S3 requests like `follow_log`, and makes the node record the details of further requests."""

    async def fetch_support_bundle(self, node: str, *, deadline: float) -> SupportBundle:
        """Returns a node's support bundle, with secrets redacted."""

    async def fetch_metrics_history(
        self, node: str, *, coarse: bool, deadline: float
    ) -> MetricsHistory:
        """Returns the metrics of `node` (default: all) for the last minutes, or hours if `coarse` is set."""

    async def send_test_alert(self) -> dict[str, str]:
        """Returns the error of each of this node's alert targets, which is "" if it accepted the message."""


class NodeInviter(Protocol):
    async def invite(self, address: str, expires_s: int, *, deadline: float) -> tuple[str, str]:
        """Returns a join token, and the address at which the new machine will redeem it."""

    def list_required_settings(self) -> list[str]: ...


class MigrationControl(Protocol):
    """Manages bucket migrations from other S3 endpoints. Invalid requests raise ClientError."""

    async def list_source_buckets(self, target: str) -> tuple[str, ...]: ...

    async def plan(
        self, scope: Scope, caller: Caller, wanted: NewMigration, *, deadline: float
    ) -> MigrationPlan:
        """Returns which settings a migration would copy or lose, without changing anything."""

    async def start(
        self, scope: Scope, caller: Caller, wanted: NewMigration, *, deadline: float
    ) -> Migration:
        """Starts a migration. The new bucket belongs to the caller and serves the source's objects immediately."""

    async def continue_live(self, target: str, *, deadline: float) -> tuple[Migration, ...]: ...

    async def list_migrations(self, *, deadline: float) -> tuple[Migration, ...]: ...

    async def get_migration(self, bucket: str, *, deadline: float) -> Migration: ...

    async def set_paused(self, bucket: str, paused: bool, *, deadline: float) -> Migration: ...

    async def request_task(
        self,
        scope: Scope,
        caller: Caller,
        bucket: str,
        task: str,
        wanted: MigrationTaskOptions,
        *,
        deadline: float,
    ) -> Migration: ...

    async def list_losses(
        self, scope: Scope, caller: Caller, bucket: str, after: str, *, deadline: float
    ) -> TakeoverLosses: ...

    async def finish(
        self, bucket: str, force: bool, accept_losses: tuple[str, ...] = (), *, deadline: float
    ) -> Migration: ...
