"""Request and response models of the admin API. Field names and enumerated values are a released interface.

The modules of this package group them by topic. Import them from here.
"""

from node.admin_api.models.base import ApiModel, ErrorResponse
from node.admin_api.models.buckets import (
    Bucket,
    BucketList,
    BucketQuota,
    ListedObject,
    NewBucket,
    ObjectListing,
    RewriteObjectRequest,
    UploadResult,
)
from node.admin_api.models.cluster import (
    AcceptDriveRequest,
    BreakerName,
    ChangeName,
    ClusterStatus,
    Config,
    ConfigValue,
    DrainPoolRequest,
    Drive,
    ErasureSet,
    Lock,
    Locks,
    NewPool,
    Node,
    NodeReadiness,
    NodeState,
    Pool,
    Pools,
    PoolState,
    RebalanceProgress,
    ReleaseLockRequest,
    ReplaceNodeRequest,
    StopNodeRequest,
    SupportBundle,
    Upgrade,
)
from node.admin_api.models.encryption import (
    KeyScanCursor,
    KeyScanFailure,
    KeyScanRequest,
    KeyScanResult,
    VaultKeys,
)
from node.admin_api.models.identities import (
    AccessKeyInfo,
    AccessKeyList,
    AccessKeyPair,
    Account,
    Accounts,
    ConsoleSession,
    CreatedAccount,
    CreatedUser,
    Group,
    Groups,
    ImportResult,
    LoginRequest,
    MasterKey,
    MasterKeys,
    NewAccessKey,
    NewAccount,
    NewGroup,
    NewRole,
    NewUser,
    Policies,
    Policy,
    PolicyCompletions,
    PolicyText,
    PolicyWarnings,
    Role,
    Roles,
    SetEnabledRequest,
    SimulationRequest,
    SimulationResult,
    SimulationResults,
    User,
    Users,
)
from node.admin_api.models.jobs import Job, JobRun, Jobs, UpdateJobRequest
from node.admin_api.models.logs import (
    LogLevel,
    LogLine,
    RecentLogLines,
    RecentRequests,
    TracedRequest,
)
from node.admin_api.models.migrations import (
    FinishMigrationRequest,
    Migration,
    MigrationPlan,
    MigrationReport,
    Migrations,
    MigrationState,
    MigrationTaskOptions,
    MigrationTotals,
    NewMigration,
    SourceBuckets,
    UnmigratedSetting,
)
from node.admin_api.models.monitoring import Alert, Alerts, MetricsHistory, Severity, UnreportedNode
from node.admin_api.models.repair import (
    ClusterUsage,
    DriveRebuild,
    DriveScrubProgress,
    ErasureSetRedundancy,
    LifecycleStatus,
    PauseRepairRequest,
    RedundancyScan,
    RepairStatus,
    ScrubStatus,
)
from node.admin_api.models.replication import DestinationBacklog, ReplicationStatus, ResyncProgress
