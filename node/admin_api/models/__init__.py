"""Request and response models of the admin API. Field names and enumerated values are a released interface.

The modules of this package group them by topic. Import them from here.
"""

from node.admin_api.models.base import ApiModel, ErrorResponse
from node.admin_api.models.buckets import (
    Bucket,
    BucketQuota,
    Buckets,
    NewBucket,
    Object,
    ObjectRewrite,
    Objects,
    UploadResult,
)
from node.admin_api.models.cluster import (
    BreakerName,
    ChangeName,
    Cluster,
    Config,
    ConfigValue,
    Drive,
    DriveToAccept,
    ErasureSet,
    Lock,
    Locks,
    NewPool,
    Node,
    NodeReadiness,
    NodeState,
    NodeToReplace,
    NodeToStop,
    Pool,
    Pools,
    PoolState,
    PoolToDrain,
    RebalanceProgress,
    ResourceToRelease,
    SupportBundle,
)
from node.admin_api.models.encryption import (
    KeyFailure,
    KeyScanCursor,
    KeyScanRequest,
    KeyScanResult,
    VaultKeys,
)
from node.admin_api.models.history import Alert, Alerts, History, MissingNode, Severity
from node.admin_api.models.identities import (
    AccessKeyInfo,
    Account,
    AccountKey,
    Accounts,
    Credentials,
    Decision,
    Decisions,
    Group,
    Groups,
    ImportResult,
    Key,
    Keys,
    MasterKey,
    MasterKeys,
    NewAccount,
    NewGroup,
    NewKey,
    NewRole,
    NewUser,
    Policies,
    Policy,
    PolicyCompletions,
    PolicyText,
    PolicyWarnings,
    Role,
    Roles,
    Session,
    SimulationRequest,
    User,
    UserChange,
    Users,
)
from node.admin_api.models.logs import Log, LogLevel, LogLine, Trace, TracedRequest
from node.admin_api.models.migrations import (
    FinishMigration,
    Migration,
    MigrationLoss,
    MigrationPlan,
    MigrationReport,
    Migrations,
    MigrationSources,
    MigrationState,
    MigrationTask,
    MigrationTotals,
    NewMigration,
)
from node.admin_api.models.repair import (
    ClusterUsage,
    DriveRebuild,
    Lifecycle,
    Pause,
    RedundancyScan,
    Repair,
    Scrub,
    ScrubbedDrive,
    SetRedundancy,
)
from node.admin_api.models.replication import Destination, Replication, Resync
