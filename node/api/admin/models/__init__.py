"""Request and response models of the admin API. Field names and enumerated values are a released interface.

The modules of this package group them by topic. Import them from here.
"""

from node.api.admin.models.base import ApiModel, ErrorResponse
from node.api.admin.models.buckets import (
    Bucket,
    BucketList,
    BucketQuota,
    ListedObject,
    NewBucket,
    ObjectListing,
    RewriteObjectRequest,
    UploadResult,
)
from node.api.admin.models.cluster import (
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
from node.api.admin.models.encryption import (
    KeyScanCursor,
    KeyScanFailure,
    KeyScanRequest,
    KeyScanResult,
    VaultKeys,
)
from node.api.admin.models.identities import (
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
from node.api.admin.models.jobs import Job, JobRun, Jobs, UpdateJobRequest
from node.api.admin.models.logs import (
    LogLevel,
    LogLine,
    RecentLogLines,
    RecentRequests,
    TracedRequest,
)
from node.api.admin.models.migrations import (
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
from node.api.admin.models.monitoring import Alert, Alerts, MetricsHistory, Severity, UnreportedNode
from node.api.admin.models.repair import (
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
from node.api.admin.models.replication import DestinationBacklog, ReplicationStatus, ResyncProgress
