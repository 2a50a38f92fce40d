"""The table of IAM and STS actions, with their handlers and parameters.

A contract test compares it with botocore's models: every parameter must be implemented or rejected by name.
"""

from __future__ import annotations

from collections.abc import Mapping

from node.api.iam.handlers import (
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
from node.api.iam.types import ActionSpec, Handler

VERSIONS = {"iam": "2010-05-08", "sts": "2011-06-15"}

_PAGE = " Marker MaxItems"
# An action whose first parameter is one of these is authorized on the resource that the parameter names.
_RESOURCE_PARAMETERS = frozenset(
    {"UserName", "GroupName", "RoleName", "AccessKeyId", "SerialNumber"}
    | {"PolicyArn", "PolicySourceArn", "OpenIDConnectProviderArn"}
)


def _define_action(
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


def _define_policy_actions(kind: str) -> tuple[ActionSpec, ...]:
    holder = f"{kind}Name!"
    managed, inline = f"{holder} PolicyArn!", f"{holder} PolicyName!"
    actions: tuple[tuple[str, Handler, str], ...] = (
        ("Attach%sPolicy", policies.attach_policy, managed),
        ("Detach%sPolicy", policies.detach_policy, managed),
        ("ListAttached%sPolicies", policies.list_attached_policies, f"{holder} PathPrefix" + _PAGE),
        ("Put%sPolicy", inline_policies.put_inline_policy, f"{inline} PolicyDocument!"),
        ("Get%sPolicy", inline_policies.get_inline_policy, inline),
        ("Delete%sPolicy", inline_policies.delete_inline_policy, inline),
        ("List%sPolicies", inline_policies.list_policy_names, holder + _PAGE),
    )
    return tuple(_define_action(name % kind, handler, names) for name, handler, names in actions)


def _define_boundary_actions(kind: str) -> tuple[ActionSpec, ...]:
    name, holder = f"{kind}PermissionsBoundary", f"{kind}Name!"
    return (
        _define_action(f"Put{name}", boundaries.set_boundary, f"{holder} PermissionsBoundary!"),
        _define_action(f"Delete{name}", boundaries.set_boundary, holder),
    )


def _define_tag_actions(kind: str, target_parameter: str) -> tuple[ActionSpec, ...]:
    return (
        _define_action(f"Tag{kind}", tags.add_tags, f"{target_parameter}! Tags!"),
        _define_action(f"Untag{kind}", tags.remove_tags, f"{target_parameter}! TagKeys!"),
        _define_action(f"List{kind}Tags", tags.list_tags, f"{target_parameter}!" + _PAGE),
    )


_TWO_CODES = "SerialNumber! AuthenticationCode1! AuthenticationCode2!"
_SIMULATION = (
    " PermissionsBoundaryPolicyInputList ActionNames! ResourceArns ResourcePolicy ContextEntries"
    + _PAGE
)
_NOT_SIMULATED = "CallerArn ResourceHandlingOption ResourceOwner"

_IAM = (
    _define_action("CreateUser", users.create_user, "UserName! Path PermissionsBoundary Tags"),
    _define_action("GetUser", users.get_user, "UserName"),
    _define_action("ListUsers", users.list_users, "PathPrefix" + _PAGE),
    _define_action("UpdateUser", users.update_user, "UserName! NewPath NewUserName"),
    _define_action("DeleteUser", users.delete_user, "UserName!"),
    _define_action("GetLoginProfile", users.raise_no_login_profile, "UserName"),
    _define_action("DeleteLoginProfile", users.raise_no_login_profile, "UserName"),
    _define_action(
        "ListSSHPublicKeys", users.make_empty_list_handler("SSHPublicKeys"), "UserName" + _PAGE
    ),
    _define_action(
        "ListSigningCertificates", users.make_empty_list_handler("Certificates"), "UserName" + _PAGE
    ),
    _define_action(
        "ListServiceSpecificCredentials",
        users.make_empty_list_handler("ServiceSpecificCredentials"),
        "UserName ServiceName AllUsers" + _PAGE,
    ),
    _define_action("CreateAccessKey", access_keys.create_key, "UserName"),
    _define_action("ListAccessKeys", access_keys.list_keys, "UserName" + _PAGE),
    _define_action("GetAccessKeyLastUsed", access_keys.get_key_last_used, "AccessKeyId!"),
    _define_action("UpdateAccessKey", access_keys.update_key, "UserName AccessKeyId! Status!"),
    _define_action("DeleteAccessKey", access_keys.delete_key, "UserName AccessKeyId!"),
    _define_action("CreateGroup", groups.create_group, "GroupName! Path"),
    _define_action("GetGroup", groups.get_group, "GroupName!" + _PAGE),
    _define_action("ListGroups", groups.list_groups, "PathPrefix" + _PAGE),
    _define_action("ListGroupsForUser", groups.list_groups_for_user, "UserName!" + _PAGE),
    _define_action("AddUserToGroup", groups.add_user_to_group, "GroupName! UserName!"),
    _define_action("RemoveUserFromGroup", groups.remove_user_from_group, "GroupName! UserName!"),
    _define_action("UpdateGroup", groups.update_group, "GroupName! NewPath NewGroupName"),
    _define_action("DeleteGroup", groups.delete_group, "GroupName!"),
    _define_action(
        "CreateRole",
        roles.create_role,
        "RoleName! AssumeRolePolicyDocument! Path Description MaxSessionDuration "
        "PermissionsBoundary Tags",
        unsupported="MaxSigninSessionDuration",
    ),
    _define_action("GetRole", roles.get_role, "RoleName!"),
    _define_action("ListRoles", roles.list_roles, "PathPrefix" + _PAGE),
    _define_action(
        "UpdateRole",
        roles.update_role,
        "RoleName! Description MaxSessionDuration",
        unsupported="MaxSigninSessionDuration ResetMaxSigninSessionDuration",
    ),
    _define_action("UpdateRoleDescription", roles.update_description, "RoleName! Description!"),
    _define_action(
        "UpdateAssumeRolePolicy", roles.update_trust_policy, "RoleName! PolicyDocument!"
    ),
    _define_action("DeleteRole", roles.delete_role, "RoleName!"),
    # Clients call this before deleting a role. The list is always empty.
    _define_action(
        "ListInstanceProfilesForRole", roles.list_instance_profiles, "RoleName!" + _PAGE
    ),
    _define_action(
        "CreatePolicy", policies.create_policy, "PolicyName! PolicyDocument! Path Description Tags"
    ),
    _define_action("GetPolicy", policies.get_policy, "PolicyArn!"),
    _define_action(
        "ListPolicies",
        policies.list_policies,
        "Scope OnlyAttached PathPrefix PolicyUsageFilter" + _PAGE,
    ),
    _define_action("DeletePolicy", policies.delete_policy, "PolicyArn!"),
    _define_action(
        "CreatePolicyVersion", policies.create_version, "PolicyArn! PolicyDocument! SetAsDefault"
    ),
    _define_action("GetPolicyVersion", policies.get_version, "PolicyArn! VersionId!"),
    _define_action("ListPolicyVersions", policies.list_versions, "PolicyArn!" + _PAGE),
    _define_action(
        "SetDefaultPolicyVersion", policies.set_default_version, "PolicyArn! VersionId!"
    ),
    _define_action("DeletePolicyVersion", policies.delete_version, "PolicyArn! VersionId!"),
    _define_action(
        "ListEntitiesForPolicy",
        policies.list_entities_for_policy,
        "PolicyArn! EntityFilter PathPrefix PolicyUsageFilter" + _PAGE,
    ),
    *_define_policy_actions("User"),
    *_define_policy_actions("Group"),
    *_define_policy_actions("Role"),
    *_define_boundary_actions("User"),
    *_define_boundary_actions("Role"),
    *_define_tag_actions("User", "UserName"),
    *_define_tag_actions("Role", "RoleName"),
    *_define_tag_actions("Policy", "PolicyArn"),
    *_define_tag_actions("OpenIDConnectProvider", "OpenIDConnectProviderArn"),
    _define_action("CreateVirtualMFADevice", mfa.create_device, "VirtualMFADeviceName! Path Tags"),
    _define_action("ListVirtualMFADevices", mfa.list_devices, "AssignmentStatus" + _PAGE),
    _define_action("DeleteVirtualMFADevice", mfa.delete_device, "SerialNumber!"),
    _define_action("EnableMFADevice", mfa.enable_device, f"UserName! {_TWO_CODES}"),
    _define_action("ResyncMFADevice", mfa.resync_device, f"UserName! {_TWO_CODES}"),
    _define_action("DeactivateMFADevice", mfa.deactivate_device, "UserName SerialNumber!"),
    _define_action("ListMFADevices", mfa.list_user_devices, "UserName" + _PAGE),
    _define_action(
        "CreateOpenIDConnectProvider",
        oidc_providers.create_provider,
        "Url! ClientIDList ThumbprintList Tags",
        unsupported="ContextProvider IdentityCenterInstanceArn",
    ),
    _define_action(
        "GetOpenIDConnectProvider", oidc_providers.get_provider, "OpenIDConnectProviderArn!"
    ),
    _define_action("ListOpenIDConnectProviders", oidc_providers.list_providers),
    _define_action(
        "AddClientIDToOpenIDConnectProvider",
        oidc_providers.add_client_id,
        "OpenIDConnectProviderArn! ClientID!",
    ),
    _define_action(
        "RemoveClientIDFromOpenIDConnectProvider",
        oidc_providers.remove_client_id,
        "OpenIDConnectProviderArn! ClientID!",
    ),
    _define_action(
        "UpdateOpenIDConnectProviderThumbprint",
        oidc_providers.set_thumbprints,
        "OpenIDConnectProviderArn! ThumbprintList!",
    ),
    _define_action(
        "DeleteOpenIDConnectProvider", oidc_providers.delete_provider, "OpenIDConnectProviderArn!"
    ),
    _define_action(
        "SimulatePrincipalPolicy",
        simulation.simulate_principal_policy,
        "PolicySourceArn! PolicyInputList" + _SIMULATION,
        unsupported=f"{_NOT_SIMULATED} PolicyExclusionList",
    ),
    _define_action(
        "SimulateCustomPolicy",
        simulation.simulate_custom_policy,
        "PolicyInputList!" + _SIMULATION,
        unsupported=f"{_NOT_SIMULATED} OrderedOrganizationPolicyInputList",
    ),
    _define_action("GetAccountSummary", users.get_account_summary),
    _define_action("CreateAccountAlias", users.create_alias, "AccountAlias!"),
    _define_action("DeleteAccountAlias", users.delete_alias, "AccountAlias!"),
    _define_action("ListAccountAliases", users.list_aliases, "Marker MaxItems"),
)

_STS = (
    _define_action("GetCallerIdentity", sessions.get_caller_identity, service="sts", free=True),
    _define_action(
        "GetSessionToken",
        sessions.get_session_token,
        "DurationSeconds SerialNumber TokenCode",
        unsupported="MinimumSessionTokenSize",
        service="sts",
        free=True,
    ),
    _define_action(
        "AssumeRole",
        sessions.assume_role,
        "RoleArn! RoleSessionName! Policy PolicyArns DurationSeconds ExternalId Tags "
        "TransitiveTagKeys SerialNumber TokenCode",
        unsupported="MinimumSessionTokenSize ProvidedContexts SourceIdentity",
        service="sts",
        free=True,
    ),
    _define_action(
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
