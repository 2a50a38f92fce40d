"""The list of known action names, used to warn about misspelled actions in policies.

AWS has more services and keeps adding actions, so a policy with an unknown action is accepted. It causes a warning,
because a Deny with a typo protects nothing while appearing to.

Sources: "Actions, resources, and condition keys for Amazon S3" in the service authorization reference; the
operations of the IAM and STS APIs; the administration API.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterator

from .document import Document, parse
from .errors import MalformedPolicy
from .minio.actions import S3_ACTIONS, is_administrative
from .model import Directory, Group, Policy, Role, User
from .patterns import compile_glob, parse_wildcards
from .row_map import Steps, run_steps
from .rows import Entity, iter_entity_changes

_ACTIONS = {
    "s3": """
    AbortMultipartUpload BypassGovernanceRetention CreateAccessPoint CreateBucket
    CreateBucketMetadataTableConfiguration CreateJob DeleteAccessPoint DeleteAccessPointPolicy DeleteBucket
    DeleteBucketMetadataTableConfiguration DeleteBucketPolicy DeleteBucketWebsite DeleteObject
    DeleteObjectTagging DeleteObjectVersion DeleteObjectVersionTagging DescribeJob GetAccelerateConfiguration
    GetAccessPoint GetAccessPointPolicy GetAccessPointPolicyStatus GetAccountPublicAccessBlock
    GetAnalyticsConfiguration GetBucketAcl GetBucketCORS GetBucketLocation GetBucketLogging
    GetBucketMetadataTableConfiguration GetBucketNotification GetBucketObjectLockConfiguration
    GetBucketOwnershipControls GetBucketPolicy GetBucketPolicyStatus GetBucketPublicAccessBlock
    GetBucketRequestPayment GetBucketTagging GetBucketVersioning GetBucketWebsite GetDataAccess
    GetEncryptionConfiguration GetIntelligentTieringConfiguration GetInventoryConfiguration
    GetLifecycleConfiguration GetMetricsConfiguration GetObject GetObjectAcl GetObjectAttributes
    GetObjectLegalHold GetObjectRetention GetObjectTagging GetObjectTorrent GetObjectVersion GetObjectVersionAcl
    GetObjectVersionAttributes GetObjectVersionForReplication GetObjectVersionTagging GetObjectVersionTorrent
    GetReplicationConfiguration InitiateReplication ListAccessPoints ListAllMyBuckets ListBucket
    ListBucketMultipartUploads ListBucketVersions ListJobs ListMultipartUploadParts ListTagsForResource
    ForceDeleteBucket ListenBucketNotification ListenNotification
    ObjectOwnerOverrideToBucketOwner PauseReplication PutAccelerateConfiguration PutAccessPointPolicy
    PutAccountPublicAccessBlock PutAnalyticsConfiguration PutBucketAcl PutBucketCORS PutBucketLogging
    PutBucketNotification PutBucketObjectLockConfiguration PutBucketOwnershipControls PutBucketPolicy
    PutBucketPublicAccessBlock PutBucketRequestPayment PutBucketTagging PutBucketVersioning PutBucketWebsite
    PutEncryptionConfiguration PutIntelligentTieringConfiguration PutInventoryConfiguration
    PutLifecycleConfiguration PutMetricsConfiguration PutObject PutObjectAcl PutObjectLegalHold
    PutObjectRetention PutObjectTagging PutObjectVersionAcl PutObjectVersionTagging PutReplicationConfiguration
    ReplicateDelete ReplicateObject ReplicateTags RestoreObject TagResource UntagResource UpdateJobPriority
    UpdateJobStatus
    """,
    "iam": """
    AcceptDelegationRequest AcquireRole AddClientIDToOpenIDConnectProvider AddRoleToInstanceProfile
    AddUserToGroup AssociateDelegationRequest AttachGroupPolicy AttachRolePolicy AttachUserPolicy ChangePassword
    CreateAccessKey CreateAccountAlias CreateDelegationRequest CreateGroup CreateInstanceProfile
    CreateLoginProfile CreateOpenIDConnectProvider CreatePolicy CreatePolicyVersion CreateRole
    CreateSAMLProvider CreateServiceLinkedRole CreateServiceSpecificCredential CreateUser CreateVirtualMFADevice
    CreateWorkloadIdentityProvider CreateWorkloadIdentityProviderOutboundSigner CreateWorkloadIdentityTemplate
    DeactivateMFADevice DeleteAccessKey DeleteAccountAlias DeleteAccountPasswordPolicy DeleteGroup
    DeleteGroupPolicy DeleteInstanceProfile DeleteLoginProfile DeleteOpenIDConnectProvider DeletePolicy
    DeletePolicyVersion DeleteRole DeleteRolePermissionsBoundary DeleteRolePolicy DeleteSAMLProvider
    DeleteSSHPublicKey DeleteServerCertificate DeleteServiceLinkedRole DeleteServiceSpecificCredential
    DeleteSigningCertificate DeleteUser DeleteUserPermissionsBoundary DeleteUserPolicy DeleteVirtualMFADevice
    DeleteWorkloadIdentityProvider DeleteWorkloadIdentityProviderOutboundSigner
    DeleteWorkloadIdentityProviderResourcePolicy DeleteWorkloadIdentityTemplate
    DeleteWorkloadIdentityTemplateAttestationPolicy DetachGroupPolicy DetachRolePolicy DetachUserPolicy
    DisableOrganizationLevelResources DisableOrganizationsRootCredentialsManagement
    DisableOrganizationsRootSessions DisableOutboundWebIdentityFederation
    DisableWorkloadIdentityProviderOutboundSigner EnableMFADevice EnableOrganizationLevelResources
    EnableOrganizationsRootCredentialsManagement EnableOrganizationsRootSessions
    EnableOutboundWebIdentityFederation EnableWorkloadIdentityProviderOutboundSigner GenerateCredentialReport
    GenerateOrganizationsAccessReport GenerateServiceLastAccessedDetails GetAccessKeyLastUsed
    GetAccountAuthorizationDetails GetAccountPasswordPolicy GetAccountProperties GetAccountSummary
    GetContextKeysForCustomPolicy GetContextKeysForPrincipalPolicy GetCredentialReport GetDelegationRequest
    GetGroup GetGroupPolicy GetHumanReadableSummary GetInstanceProfile GetLoginProfile GetMFADevice
    GetOpenIDConnectProvider GetOrganizationsAccessReport GetOutboundWebIdentityFederationInfo GetPolicy
    GetPolicyVersion GetRole GetRolePolicy GetRoleTemplateVersion GetSAMLProvider GetSSHPublicKey
    GetServerCertificate GetServiceLastAccessedDetails GetServiceLastAccessedDetailsWithEntities
    GetServiceLinkedRoleDeletionStatus GetUser GetUserPolicy GetWorkloadIdentityProvider
    GetWorkloadIdentityProviderDeletionStatus GetWorkloadIdentityProviderResourcePolicy
    GetWorkloadIdentityTemplate GetWorkloadIdentityTemplateAttestationPolicy ListAccessKeys ListAccountAliases
    ListAttachedGroupPolicies ListAttachedRolePolicies ListAttachedUserPolicies ListDelegationRequests
    ListEntitiesForPolicy ListGroupPolicies ListGroups ListGroupsForUser ListInstanceProfileTags
    ListInstanceProfiles ListInstanceProfilesForRole ListMFADeviceTags ListMFADevices
    ListOpenIDConnectProviderTags ListOpenIDConnectProviders ListOrganizationsFeatures ListPolicies
    ListPoliciesGrantingServiceAccess ListPolicyTags ListPolicyVersions ListRolePolicies ListRoleTags ListRoles
    ListSAMLProviderTags ListSAMLProviders ListSSHPublicKeys ListServerCertificateTags ListServerCertificates
    ListServiceSpecificCredentials ListSigningCertificates ListUserPolicies ListUserTags ListUsers
    ListVirtualMFADevices ListWorkloadIdentityProviderOutboundSigners ListWorkloadIdentityProviderTags
    ListWorkloadIdentityProviders ListWorkloadIdentityTemplateTags ListWorkloadIdentityTemplates PassRole
    PutAccountProperties PutGroupPolicy PutRolePermissionsBoundary PutRolePolicy PutUserPermissionsBoundary
    PutUserPolicy PutWorkloadIdentityProviderResourcePolicy PutWorkloadIdentityTemplateAttestationPolicy
    RejectDelegationRequest RemoveClientIDFromOpenIDConnectProvider RemoveRoleFromInstanceProfile
    RemoveUserFromGroup ResetServiceSpecificCredential ResyncMFADevice SendDelegationToken
    SetDefaultPolicyVersion SetSecurityTokenServicePreferences SetUserEnabled SimulateCustomPolicy
    SimulatePrincipalPolicy
    TagInstanceProfile TagMFADevice TagOpenIDConnectProvider TagPolicy TagRole TagSAMLProvider
    TagServerCertificate TagUser TagWorkloadIdentityProvider TagWorkloadIdentityTemplate UntagInstanceProfile
    UntagMFADevice UntagOpenIDConnectProvider UntagPolicy UntagRole UntagSAMLProvider UntagServerCertificate
    UntagUser UntagWorkloadIdentityProvider UntagWorkloadIdentityTemplate UpdateAccessKey
    UpdateAccountPasswordPolicy UpdateAssumeRolePolicy UpdateDelegationRequest UpdateGroup UpdateLoginProfile
    UpdateOpenIDConnectProvider UpdateOpenIDConnectProviderThumbprint UpdateRole UpdateRoleDescription
    UpdateSAMLProvider UpdateSSHPublicKey UpdateServerCertificate UpdateServiceSpecificCredential
    UpdateSigningCertificate UpdateUser UpdateWorkloadIdentityProviderOutboundSigner UploadSSHPublicKey
    UploadServerCertificate UploadSigningCertificate
    """,
    "sts": """
    AssumeRole AssumeRoleWithSAML AssumeRoleWithWebIdentity AssumeRoot DecodeAuthorizationMessage
    GetAccessKeyInfo GetCallerIdentity GetCertificate GetDelegatedAccessToken GetFederationToken
    GetScopedCredentials GetSessionToken GetTrustBundles GetWebIdentityToken IssueWorkloadIdentityContext
    SetContext SetSourceIdentity TagSession AssumeRoleWithLDAPIdentity
    """,
    "admin": """
    AcceptDrive AddDrive AddPool AttachPolicy AuditPolicies ConfirmClock
    CopyIdentities CreateAccount CreateBackup CreateKey
    CreateMasterKey CreateUser DeleteAccount DeleteKey DeletePolicy DeleteUser DetachPolicy DrainPool
    ExportIdentities FinalizeUpgrade FinishMigration GetCensus GetCluster GetConfig GetDiagnosis GetLogs
    GetMigration GetRepair GetReplication GetScrub GetStanding GetTrace InviteNode
    ListAccounts ListBuckets ListJobs ListKeys
    ListLocks ListMasterKeys ListPolicies ListPools ListUnreadable ListUploads ListUsers PauseRepair PutPolicy
    RebuildDrive ReleaseLock RemoveDrive RemoveNode RemovePool ReplaceNode RestartNode RestoreBackup
    RotateMasterKey SetBucketQuota SetLayout
    StartCensus StartMigration StartResync StartScrub StopNode TestAlerts UpdateJob UpdateKey UpdateUser
    DiscardUnsent FollowPrimary InviteStandby ListUnsent PromoteStandby RemoveStandby SetStandbyAddress VerifyStandby
    """,
}
KNOWN = {
    f"{service}:{name}".lower(): f"{service}:{name}"
    for service, names in _ACTIONS.items()
    for name in names.split()
}
# In lower case. No policy can grant these, because they reveal or set the secrets or data of every account.
ROOT_ACTIONS = frozenset(
    {"admin:createbackup", "admin:restorebackup", "admin:exportidentities", "admin:copyidentities"}
    | {"admin:invitenode", "admin:invitestandby", "admin:followprimary", "admin:promotestandby"}
    | {"admin:removestandby", "admin:setstandbyaddress", "admin:listunsent", "admin:discardunsent"}
)
_MAX_SUGGESTIONS = 10  # per policy; each takes milliseconds
_SIMILARITY_CUTOFF = 0.75  # difflib similarity cutoff; "GetObjekt" scores 0.9 against "GetObject"


def policy_warnings(document: Document) -> tuple[str, ...]:
    named = {action for statement in document.statements for action in statement.actions}
    if document.minio:
        named = {each for each in named if not _is_minio_action(each)}
    return tuple(
        f"unknown action {action}{_suggest_action(action) if number < _MAX_SUGGESTIONS else ''}"
        for number, action in enumerate(filter(_is_unknown_action, sorted(named)))
    )


def _is_minio_action(action: str) -> bool:
    pattern = action.lower()
    return is_administrative(action) or any(map(compile_glob(parse_wildcards(pattern)), S3_ACTIONS))


def policy_text_warnings(text: str) -> tuple[str, ...]:
    """Like `policy_warnings`, for a policy's text. A malformed policy gives none; it is rejected elsewhere."""
    try:
        return policy_warnings(parse(text))
    except MalformedPolicy:
        return ()


def changed_policy_warnings(before: Directory, after: Directory) -> dict[str, tuple[str, ...]]:
    """Returns the warnings for policies that a directory change added or modified, by policy name."""
    return run_steps(find_changed_policy_warnings(before, after))


def find_changed_policy_warnings(
    before: Directory, after: Directory
) -> Steps[dict[str, tuple[str, ...]]]:
    found = {}
    for _, old, new in iter_entity_changes(before.rows, after.rows):
        known = {text for _, text in _iter_policy_texts(old)}
        for name, text in _iter_policy_texts(new):
            if text not in known and (warnings := policy_text_warnings(text)):
                found[name] = warnings
        yield
    return found


def _iter_policy_texts(entity: Entity | None) -> Iterator[tuple[str, str]]:
    if isinstance(entity, Policy):
        yield entity.name, entity.document
    elif isinstance(entity, User | Group | Role):
        for inline in entity.inline:
            yield f"{entity.name}/{inline.name}", inline.document


def _is_unknown_action(action: str) -> bool:
    pattern = action.lower()
    if pattern.partition(":")[0] not in _ACTIONS or pattern in KNOWN:
        return False
    return not any(map(compile_glob(parse_wildcards(pattern)), KNOWN))


def _suggest_action(action: str) -> str:
    near = difflib.get_close_matches(action.lower(), KNOWN, n=1, cutoff=_SIMILARITY_CUTOFF)
    return f": did you mean {KNOWN[near[0]]}?" if near else ""


# Former names, kept for code that imports them.
doubts = policy_warnings
doubts_of = policy_text_warnings
new_doubts = changed_policy_warnings
