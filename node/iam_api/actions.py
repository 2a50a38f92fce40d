"""The table of IAM and STS actions, with their handlers and parameters.

A contract test compares it with botocore's models: every parameter must be implemented or rejected by name.
"""

from __future__ import annotations

from collections.abc import Mapping

from node.iam_api.handlers import (
    access_keys,
    boundaries,
    groups,
    inline_policies,
    mfa,
    oidc_providers,
    policies,
    roles,
    sessions,
    simulation,
    tags,
    users,
)
from node.iam_api.types import ActionSpec, Handler

VERSIONS = {"iam": "2010-05-08", "sts": "2011-06-15"}

_PAGE = " Marker MaxItems"
# An action whose first parameter is one of these is authorized on the resource that the parameter names.
_RESOURCE_PARAMETERS = frozenset(
    {"UserName", "GroupName", "RoleName", "AccessKeyId", "SerialNumber"}
    | {"PolicyArn", "PolicySourceArn", "OpenIDConnectProviderArn"}
)


def _action(
    name: str,
    handler: Handler,
    parameters: str = "",
    *,
    unsupported: str = "",
    service: str = "iam",
    signed: bool = True,
    free: bool = False,
) -> ActionSpec:
    """Builds an action. `parameters` and `unsupported` are space-separated names; "!" marks a required parameter."""
    required = {each.rstrip("!"): each.endswith("!") for each in parameters.split()}
    first = next(iter(required), "")
    return ActionSpec(
        name=name,
        service=service,
        handler=handler,
        parameters=required,
        unsupported=frozenset(unsupported.split()),
        resource=first if first in _RESOURCE_PARAMETERS else "",
        signed=signed,
        skips_authorization=free,
    )


def _policy_actions(kind: str) -> tuple[ActionSpec, ...]:
    on = f"{kind}Name"
    return (
        _action(f"Attach{kind}Policy", policies.attach_policy, f"{on}! PolicyArn!"),
        _action(f"Detach{kind}Policy", policies.detach_policy, f"{on}! PolicyArn!"),
        _action(
            f"ListAttached{kind}Policies",
            policies.list_attached_policies,
            f"{on}! PathPrefix" + _PAGE,
        ),
        _action(
            f"Put{kind}Policy",
            inline_policies.put_inline_policy,
            f"{on}! PolicyName! PolicyDocument!",
        ),
        _action(f"Get{kind}Policy", inline_policies.get_inline_policy, f"{on}! PolicyName!"),
        _action(f"Delete{kind}Policy", inline_policies.delete_inline_policy, f"{on}! PolicyName!"),
        _action(f"List{kind}Policies", inline_policies.list_policy_names, f"{on}!" + _PAGE),
    )


def _boundary_actions(kind: str) -> tuple[ActionSpec, ...]:
    on = f"{kind}Name"
    return (
        _action(
            f"Put{kind}PermissionsBoundary", boundaries.set_boundary, f"{on}! PermissionsBoundary!"
        ),
        _action(f"Delete{kind}PermissionsBoundary", boundaries.set_boundary, f"{on}!"),
    )


def _tag_actions(kind: str, on: str) -> tuple[ActionSpec, ...]:
    return (
        _action(f"Tag{kind}", tags.add_tags, f"{on}! Tags!"),
        _action(f"Untag{kind}", tags.remove_tags, f"{on}! TagKeys!"),
        _action(f"List{kind}Tags", tags.list_tags, f"{on}!" + _PAGE),
    )


_TWO_CODES = "SerialNumber! AuthenticationCode1! AuthenticationCode2!"
_SIMULATION = (
    " PermissionsBoundaryPolicyInputList ActionNames! ResourceArns ResourcePolicy ContextEntries"
    + _PAGE
)
_NOT_SIMULATED = "CallerArn ResourceHandlingOption ResourceOwner"

_IAM = (
    _action("CreateUser", users.create_user, "UserName! Path PermissionsBoundary Tags"),
    _action("GetUser", users.get_user, "UserName"),
    _action("ListUsers", users.list_users, "PathPrefix" + _PAGE),
    _action("UpdateUser", users.update_user, "UserName! NewPath NewUserName"),
    _action("DeleteUser", users.delete_user, "UserName!"),
    _action("GetLoginProfile", users.reject_login_profile, "UserName"),
    _action("DeleteLoginProfile", users.reject_login_profile, "UserName"),
    _action("ListSSHPublicKeys", users.empty_list_handler("SSHPublicKeys"), "UserName" + _PAGE),
    _action(
        "ListSigningCertificates", users.empty_list_handler("Certificates"), "UserName" + _PAGE
    ),
    _action(
        "ListServiceSpecificCredentials",
        users.empty_list_handler("ServiceSpecificCredentials"),
        "UserName ServiceName AllUsers" + _PAGE,
    ),
    _action("CreateAccessKey", access_keys.create_key, "UserName"),
    _action("ListAccessKeys", access_keys.list_keys, "UserName" + _PAGE),
    _action("GetAccessKeyLastUsed", access_keys.get_last_used, "AccessKeyId!"),
    _action("UpdateAccessKey", access_keys.update_key, "UserName AccessKeyId! Status!"),
    _action("DeleteAccessKey", access_keys.delete_key, "UserName AccessKeyId!"),
    _action("CreateGroup", groups.create_group, "GroupName! Path"),
    _action("GetGroup", groups.get_group, "GroupName!" + _PAGE),
    _action("ListGroups", groups.list_groups, "PathPrefix" + _PAGE),
    _action("ListGroupsForUser", groups.list_groups_for_user, "UserName!" + _PAGE),
    _action("AddUserToGroup", groups.add_user_to_group, "GroupName! UserName!"),
    _action("RemoveUserFromGroup", groups.remove_user_from_group, "GroupName! UserName!"),
    _action("UpdateGroup", groups.update_group, "GroupName! NewPath NewGroupName"),
    _action("DeleteGroup", groups.delete_group, "GroupName!"),
    _action(
        "CreateRole",
        roles.create_role,
        "RoleName! AssumeRolePolicyDocument! Path Description MaxSessionDuration "
        "PermissionsBoundary Tags",
        unsupported="MaxSigninSessionDuration",
    ),
    _action("GetRole", roles.get_role, "RoleName!"),
    _action("ListRoles", roles.list_roles, "PathPrefix" + _PAGE),
    _action(
        "UpdateRole",
        roles.update_role,
        "RoleName! Description MaxSessionDuration",
        unsupported="MaxSigninSessionDuration ResetMaxSigninSessionDuration",
    ),
    _action("UpdateRoleDescription", roles.update_description, "RoleName! Description!"),
    _action("UpdateAssumeRolePolicy", roles.update_trust_policy, "RoleName! PolicyDocument!"),
    _action("DeleteRole", roles.delete_role, "RoleName!"),
    # Clients call this before deleting a role. The list is always empty.
    _action("ListInstanceProfilesForRole", roles.list_instance_profiles, "RoleName!" + _PAGE),
    _action(
        "CreatePolicy", policies.create_policy, "PolicyName! PolicyDocument! Path Description Tags"
    ),
    _action("GetPolicy", policies.get_policy, "PolicyArn!"),
    _action(
        "ListPolicies",
        policies.list_policies,
        "Scope OnlyAttached PathPrefix PolicyUsageFilter" + _PAGE,
    ),
    _action("DeletePolicy", policies.delete_policy, "PolicyArn!"),
    _action(
        "CreatePolicyVersion", policies.create_version, "PolicyArn! PolicyDocument! SetAsDefault"
    ),
    _action("GetPolicyVersion", policies.get_version, "PolicyArn! VersionId!"),
    _action("ListPolicyVersions", policies.list_versions, "PolicyArn!" + _PAGE),
    _action("SetDefaultPolicyVersion", policies.set_default_version, "PolicyArn! VersionId!"),
    _action("DeletePolicyVersion", policies.delete_version, "PolicyArn! VersionId!"),
    _action(
        "ListEntitiesForPolicy",
        policies.list_entities,
        "PolicyArn! EntityFilter PathPrefix PolicyUsageFilter" + _PAGE,
    ),
    *_policy_actions("User"),
    *_policy_actions("Group"),
    *_policy_actions("Role"),
    *_boundary_actions("User"),
    *_boundary_actions("Role"),
    *_tag_actions("User", "UserName"),
    *_tag_actions("Role", "RoleName"),
    *_tag_actions("Policy", "PolicyArn"),
    _action("CreateVirtualMFADevice", mfa.create_device, "VirtualMFADeviceName! Path Tags"),
    _action("ListVirtualMFADevices", mfa.list_devices, "AssignmentStatus" + _PAGE),
    _action("DeleteVirtualMFADevice", mfa.delete_device, "SerialNumber!"),
    _action("EnableMFADevice", mfa.enable_device, f"UserName! {_TWO_CODES}"),
    _action("ResyncMFADevice", mfa.resync_device, f"UserName! {_TWO_CODES}"),
    _action("DeactivateMFADevice", mfa.deactivate_device, "UserName SerialNumber!"),
    _action("ListMFADevices", mfa.list_user_devices, "UserName" + _PAGE),
    _action(
        "CreateOpenIDConnectProvider",
        oidc_providers.create_provider,
        "Url! ClientIDList ThumbprintList",
        unsupported="ContextProvider IdentityCenterInstanceArn Tags",
    ),
    _action("GetOpenIDConnectProvider", oidc_providers.get_provider, "OpenIDConnectProviderArn!"),
    _action("ListOpenIDConnectProviders", oidc_providers.list_providers),
    _action(
        "AddClientIDToOpenIDConnectProvider",
        oidc_providers.add_client_id,
        "OpenIDConnectProviderArn! ClientID!",
    ),
    _action(
        "RemoveClientIDFromOpenIDConnectProvider",
        oidc_providers.remove_client_id,
        "OpenIDConnectProviderArn! ClientID!",
    ),
    _action(
        "UpdateOpenIDConnectProviderThumbprint",
        oidc_providers.set_thumbprints,
        "OpenIDConnectProviderArn! ThumbprintList!",
    ),
    _action(
        "DeleteOpenIDConnectProvider", oidc_providers.delete_provider, "OpenIDConnectProviderArn!"
    ),
    _action(
        "SimulatePrincipalPolicy",
        simulation.simulate_principal_policy,
        "PolicySourceArn! PolicyInputList" + _SIMULATION,
        unsupported=f"{_NOT_SIMULATED} PolicyExclusionList",
    ),
    _action(
        "SimulateCustomPolicy",
        simulation.simulate_custom_policy,
        "PolicyInputList!" + _SIMULATION,
        unsupported=f"{_NOT_SIMULATED} OrderedOrganizationPolicyInputList",
    ),
    _action("GetAccountSummary", users.get_account_summary),
    _action("CreateAccountAlias", users.create_alias, "AccountAlias!"),
    _action("DeleteAccountAlias", users.delete_alias, "AccountAlias!"),
    _action("ListAccountAliases", users.list_aliases, "Marker MaxItems"),
)

_STS = (
    _action("GetCallerIdentity", sessions.get_caller_identity, service="sts", free=True),
    _action(
        "GetSessionToken",
        sessions.get_session_token,
        "DurationSeconds SerialNumber TokenCode",
        unsupported="MinimumSessionTokenSize",
        service="sts",
        free=True,
    ),
    _action(
        "AssumeRole",
        sessions.assume_role,
        "RoleArn! RoleSessionName! Policy PolicyArns DurationSeconds ExternalId Tags "
        "TransitiveTagKeys SerialNumber TokenCode",
        unsupported="MinimumSessionTokenSize ProvidedContexts SourceIdentity",
        service="sts",
        free=True,
    ),
    _action(
        "AssumeRoleWithWebIdentity",
        sessions.assume_role_with_web_identity,
        "RoleArn! RoleSessionName WebIdentityToken! Policy PolicyArns DurationSeconds",
        unsupported="MinimumSessionTokenSize ProviderId",
        service="sts",
        signed=False,
        free=True,
    ),
)

ACTIONS: Mapping[str, ActionSpec] = {row.name: row for row in (*_IAM, *_STS)}
