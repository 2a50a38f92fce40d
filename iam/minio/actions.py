"""Lists MinIO's policy actions and maps its admin actions to their Holdfast equivalents."""

from __future__ import annotations

from collections.abc import Mapping

from ..patterns import compile_glob, parse_wildcards

_S3 = """
    AbortMultipartUpload BypassGovernanceRetention CreateBucket DeleteBucket DeleteBucketCors DeleteBucketPolicy
    DeleteObject DeleteObjectTagging DeleteObjectVersion DeleteObjectVersionTagging ForceDeleteBucket GetBucketCors
    GetBucketLocation GetBucketNotification GetBucketObjectLockConfiguration GetBucketPolicy GetBucketPolicyStatus
    GetBucketTagging GetBucketVersioning GetEncryptionConfiguration GetLifecycleConfiguration GetObject
    GetObjectAttributes GetObjectLegalHold GetObjectRetention GetObjectTagging GetObjectVersion
    GetObjectVersionAttributes GetObjectVersionForReplication GetObjectVersionTagging GetReplicationConfiguration
    HeadBucket ListAllMyBuckets ListBucket ListBucketMultipartUploads ListBucketVersions ListMultipartUploadParts
    ListenBucketNotification ListenNotification PutBucketCors PutBucketNotification PutBucketObjectLockConfiguration
    PutBucketPolicy PutBucketTagging PutBucketVersioning PutEncryptionConfiguration PutLifecycleConfiguration PutObject
    PutObjectFanOut PutObjectLegalHold PutObjectRetention PutObjectTagging PutObjectVersionTagging
    PutReplicationConfiguration ReplicateDelete ReplicateObject ReplicateTags ResetBucketReplicationState RestoreObject
"""
# By their names in lower case.
S3_ACTIONS: Mapping[str, str] = {f"s3:{name}".lower(): f"s3:{name}" for name in _S3.split()}

_KEYS = "iam:CreateAccessKey"
_ATTACH = "iam:AttachUserPolicy iam:DetachUserPolicy iam:AttachGroupPolicy iam:DetachGroupPolicy"
_WITHOUT_COUNTERPART = """
    BandwidthMonitor Profiling InspectData LicenseInfo ServerUpdate ServiceFreeze ConfigUpdate ListTemporaryAccounts
    DisableGroup SetBucketTarget GetBucketTarget ReplicationDiff ImportBucketMetadata SetTier
    ListTier ListBatchJobs DescribeBatchJob StartBatchJob CancelBatchJob GenerateBatchJob Rebalance Decommission
    SiteReplicationAdd SiteReplicationDisable SiteReplicationRemove SiteReplicationResync SiteReplicationInfo
    SiteReplicationOperation
"""
# What each action stands for in the IAM API, the administration API and the console.
_ADMIN: Mapping[str, str] = {
    "Heal": "admin:GetRepair admin:PauseRepair admin:GetCensus admin:StartCensus",
    "StorageInfo": "admin:GetCluster",
    "ServerInfo": "admin:GetCluster",
    "DataUsageInfo": "admin:ListBuckets",
    "OBDInfo": "admin:GetCluster",
    "ForceUnlock": "admin:ReleaseLock",
    "TopLocksInfo": "admin:ListLocks",
    "ServerTrace": "admin:GetTrace",
    "ConsoleLog": "admin:GetLogs",
    "ServiceRestart": "admin:RestartNode",
    "ServiceStop": "admin:StopNode",
    "KMSCreateKey": "kms:CreateKey",
    "KMSKeyStatus": "kms:ListKeys",
    "CreateUser": f"iam:CreateUser iam:DeleteAccessKey {_KEYS}",
    "DeleteUser": "iam:DeleteUser",
    "ListUsers": "iam:ListUsers iam:ListAttachedUserPolicies iam:ListAccessKeys",
    "GetUser": "iam:GetUser iam:ListAttachedUserPolicies iam:ListGroupsForUser",
    "EnableUser": "iam:SetUserEnabled",
    "DisableUser": "iam:SetUserEnabled",
    "CreateServiceAccount": _KEYS,
    "UpdateServiceAccount": f"iam:UpdateAccessKey iam:DeleteAccessKey {_KEYS}",
    "RemoveServiceAccount": "iam:DeleteAccessKey",
    "ListServiceAccounts": "iam:ListAccessKeys",
    "AddUserToGroup": "iam:CreateGroup iam:AddUserToGroup",
    "RemoveUserFromGroup": "iam:DeleteGroup iam:RemoveUserFromGroup",
    "GetGroup": "iam:GetGroup iam:ListAttachedGroupPolicies",
    "ListGroups": "iam:ListGroups",
    "CreatePolicy": "iam:CreatePolicy iam:CreatePolicyVersion",
    "DeletePolicy": "iam:DeletePolicy",
    "GetPolicy": "iam:GetPolicyVersion iam:ListPolicies",
    "ListUserPolicies": "iam:ListPolicies",
    "AttachUserOrGroupPolicy": _ATTACH,
    "UpdatePolicyAssociation": _ATTACH,
    "SetBucketQuota": "admin:SetBucketQuota",
    "GetBucketQuota": "admin:ListBuckets",
    **dict.fromkeys(
        ("Prometheus", "ExportIAM", "ImportIAM", "ExportBucketMetadata", "EnableGroup"), ""
    ),
    **dict.fromkeys(_WITHOUT_COUNTERPART.split(), ""),
}
_KMS: Mapping[str, str] = {
    "CreateKey": "kms:CreateKey",
    "ListKeys": "kms:ListKeys",
    "KeyStatus": "kms:ListKeys",
    **dict.fromkeys(("Status", "Metrics", "API", "Version", "DeleteKey", "ImportKey"), ""),
}
_TABLES = {"admin": _ADMIN, "kms": _KMS}
_EVERYTHING = {"admin": ("admin:*", "iam:*", "kms:*"), "kms": ("kms:*",)}

# The calls of MinIO's administration protocol, each with the actions of which the caller needs one.
CALLS: Mapping[str, tuple[str, ...]] = {
    call: tuple(f"admin:{name}" for name in names.split())
    for call, names in {
        "info": "ServerInfo",
        "storageinfo": "StorageInfo",
        "datausageinfo": "DataUsageInfo",
        "background-heal/status": "Heal",
        "service": "ServiceRestart",
        "trace": "ServerTrace",
        "prometheus": "Prometheus",  # the metrics of buckets
        "log": "ConsoleLog",
        "export-bucket-metadata": "ExportBucketMetadata",
        "get-bucket-quota": "GetBucketQuota",
        "set-bucket-quota": "SetBucketQuota",
        "list-users": "ListUsers",
        "user-info": "GetUser",
        "add-user": "CreateUser",
        "remove-user": "DeleteUser",
        "set-user-status": "EnableUser",
        "groups": "ListGroups",
        "group": "GetGroup",
        "update-group-members": "AddUserToGroup",
        "set-group-status": "EnableGroup",
        "list-canned-policies": "ListUserPolicies",
        "info-canned-policy": "GetPolicy",
        "add-canned-policy": "CreatePolicy",
        "remove-canned-policy": "DeletePolicy",
        "set-user-or-group-policy": "AttachUserOrGroupPolicy",
        "idp/builtin/policy/attach": "AttachUserOrGroupPolicy UpdatePolicyAssociation",
        "idp/builtin/policy/detach": "AttachUserOrGroupPolicy UpdatePolicyAssociation",
        "idp/builtin/policy-entities": "ListUsers ListGroups ListUserPolicies",
        "add-service-account": "CreateServiceAccount",
        "update-service-account": "UpdateServiceAccount",
        "delete-service-account": "RemoveServiceAccount",
        "list-service-accounts": "ListServiceAccounts",
        "list-access-keys-bulk": "ListServiceAccounts",
        "info-service-account": "ListServiceAccounts",
        "info-access-key": "ListServiceAccounts",
        "idp/ldap/policy/attach": "UpdatePolicyAssociation",
        "idp/ldap/policy/detach": "UpdatePolicyAssociation",
        "idp/ldap/policy-entities": "ListUsers ListGroups ListUserPolicies",
        "idp/ldap/add-service-account": "CreateServiceAccount",
        "idp/ldap/list-access-keys": "ListServiceAccounts",
        "idp/ldap/list-access-keys-bulk": "ListServiceAccounts",
        "export-iam": "ExportIAM",
        "import-iam": "ImportIAM",
        "import-iam-v2": "ImportIAM",
    }.items()
}
_SERVED = frozenset(action.lower() for each in CALLS.values() for action in each)


def service_prefix(action: str) -> str:
    return action.partition(":")[0].lower()


def is_administrative(action: str) -> bool:
    """Returns whether the action, which may have wildcards, names administration or KMS actions of MinIO."""
    return bool(_expand_wildcards(action))


def equivalent_holdfast_actions(action: str) -> tuple[str, ...]:
    service = service_prefix(action)
    if action.partition(":")[2] == "*":
        return _EVERYTHING.get(service, ())
    return tuple(
        each for name in _expand_wildcards(action) for each in _TABLES[service][name].split()
    )


def is_admin_action_supported(action: str) -> bool:
    return bool(equivalent_holdfast_actions(action)) or any(
        map(compile_glob(parse_wildcards(action.lower())), _SERVED)
    )


def _expand_wildcards(action: str) -> list[str]:
    matches = compile_glob(parse_wildcards(action.partition(":")[2].lower()))
    names = _TABLES.get(service_prefix(action), ())
    return [name for name in names if matches(name.lower())]
