"""Names of actions, to find the misspelt ones in policies.

A policy may name actions that nobody here asks for: AWS has more services, and more actions next year. So an unknown
name is stored, and told: a Deny with a typo protects nothing, and looks as if it did.

Sources: "Actions, resources, and condition keys for Amazon S3" in the service authorization reference; the
operations of the IAM and STS APIs; the administration API.
"""

from __future__ import annotations

import difflib
from collections.abc import Iterator
from fnmatch import fnmatchcase

from .document import Document, parse
from .errors import MalformedPolicy
from .minio.actions import S3_ACTIONS, is_administrative
from .model import Directory, Holder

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
    SetContext SetSourceIdentity TagSession
    """,
    "admin": """
    AcceptDrive AddPool AttachPolicy CreateAccount CreateKey CreateMasterKey CreateUser DeleteAccount DeleteKey
    DeletePolicy DeleteUser DetachPolicy DrainPool FinishMigration GetCensus GetCluster GetConfig GetDiagnosis
    GetLogs GetMigration GetRepair GetReplication GetScrub GetStanding GetTrace ListAccounts ListBuckets
    ListKeys ListLocks ListMasterKeys ListPolicies ListPools ListUsers PauseRepair PutPolicy RebuildDrive
    ReleaseLock RemovePool ReplaceNode RestartNode RotateMasterKey SetBucketQuota StartCensus StartMigration
    StartResync StartScrub StopNode UpdateKey UpdateUser
    """,
}
KNOWN = {
    f"{service}:{name}".lower(): f"{service}:{name}"
    for service, names in _ACTIONS.items()
    for name in names.split()
}
_ALIKE = 0.75  # of difflib: "GetObjekt" is 0.9 like "GetObject"


def doubts(document: Document) -> tuple[str, ...]:
    """What to tell of actions that no request asks for, one sentence each."""
    named = {action for statement in document.statements for action in statement.actions}
    if document.minio:
        named = {each for each in named if not _is_of_minio(each)}
    return tuple(filter(None, map(_doubt, sorted(named))))


def _is_of_minio(action: str) -> bool:
    pattern = action.lower()
    return is_administrative(action) or any(fnmatchcase(each, pattern) for each in S3_ACTIONS)


def doubts_of(text: str) -> tuple[str, ...]:
    """The same of a policy's text; nothing of one that is malformed, which others refuse."""
    try:
        return doubts(parse(text))
    except MalformedPolicy:
        return ()


def new_doubts(before: Directory, after: Directory) -> dict[str, tuple[str, ...]]:
    """What a change of identities brings: the doubtful policies by name."""
    known = {text for _, text in _documents(before)}
    found = {name: doubts_of(text) for name, text in _documents(after) if text not in known}
    return {name: said for name, said in found.items() if said}


def _documents(directory: Directory) -> Iterator[tuple[str, str]]:
    """Managed policies and those inside users, groups and roles, of all accounts."""
    for policy in directory.policies:
        yield policy.name, policy.document
    holders: tuple[Holder, ...] = (*directory.users, *directory.groups, *directory.roles)
    for holder in holders:
        for inline in holder.inline:
            yield f"{holder.name}/{inline.name}", inline.document
    for account in directory.accounts:
        yield from _documents(account.identities)


def _doubt(action: str) -> str:
    pattern = action.lower()
    service, _, name = pattern.partition(":")
    if service not in _ACTIONS or "*" in service or pattern in KNOWN:
        return ""
    if ("*" in name or "?" in name) and any(fnmatchcase(known, pattern) for known in KNOWN):
        return ""
    near = difflib.get_close_matches(pattern, KNOWN, n=1, cutoff=_ALIKE)
    hint = f": did you mean {KNOWN[near[0]]}?" if near else ""
    return f"no request asks for the action {action}{hint}"
