"""The table of IAM and STS actions, with their handlers and parameters.

A contract test compares it with botocore's models: every parameter must be implemented or rejected by name.
"""

from __future__ import annotations

from collections.abc import Mapping

from node.iam_api.handlers import (
    boundaries,
    groups,
    inline_policies,
    keys,
    mfa,
    policies,
    providers,
    roles,
    sessions,
    simulation,
    tags,
    users,
)
from node.iam_api.types import Action, Handler

VERSIONS = {"iam": "2010-05-08", "sts": "2011-06-15"}

_PAGE = " Marker MaxItems"
# An action whose first parameter is one of these is authorized on the resource that the parameter names.
_RESOURCE_PARAMETERS = frozenset(
    {"UserName", "GroupName", "RoleName", "AccessKeyId", "SerialNumber"}
    | {"PolicyArn", "PolicySourceArn", "OpenIDConnectProviderArn"}
)


def _row(
    name: str,
    handler: Handler,
    parameters: str = "",
    *,
    unsupported: str = "",
    service: str = "iam",
    signed: bool = True,
    free: bool = False,
) -> Action:
    """Builds an action. `parameters` and `unsupported` are space-separated names; "!" marks a required parameter."""
    required = {each.rstrip("!"): each.endswith("!") for each in parameters.split()}
    first = next(iter(required), "")
    return Action(
        name=name,
        service=service,
        handler=handler,
        parameters=required,
        unsupported=frozenset(unsupported.split()),
        resource=first if first in _RESOURCE_PARAMETERS else "",
        signed=signed,
        free=free,
    )


def _policy_actions(kind: str) -> tuple[Action, ...]:
    """Returns the actions on the policies of a user, group or role."""
    on = f"{kind}Name"
    return (
        _row(f"Attach{kind}Policy", policies.attach, f"{on}! PolicyArn!"),
        _row(f"Detach{kind}Policy", policies.detach, f"{on}! PolicyArn!"),
        _row(f"ListAttached{kind}Policies", policies.list_attached, f"{on}! PathPrefix" + _PAGE),
        _row(f"Put{kind}Policy", inline_policies.put, f"{on}! PolicyName! PolicyDocument!"),
        _row(f"Get{kind}Policy", inline_policies.get, f"{on}! PolicyName!"),
        _row(f"Delete{kind}Policy", inline_policies.delete, f"{on}! PolicyName!"),
        _row(f"List{kind}Policies", inline_policies.list_policy_names, f"{on}!" + _PAGE),
    )


def _boundary_actions(kind: str) -> tuple[Action, ...]:
    on = f"{kind}Name"
    return (
        _row(
            f"Put{kind}PermissionsBoundary", boundaries.set_boundary, f"{on}! PermissionsBoundary!"
        ),
        _row(f"Delete{kind}PermissionsBoundary", boundaries.set_boundary, f"{on}!"),
    )


def _tag_actions(kind: str, on: str) -> tuple[Action, ...]:
    return (
        _row(f"Tag{kind}", tags.tag, f"{on}! Tags!"),
        _row(f"Untag{kind}", tags.untag, f"{on}! TagKeys!"),
        _row(f"List{kind}Tags", tags.list_tags, f"{on}!" + _PAGE),
    )


_TWO_CODES = "SerialNumber! AuthenticationCode1! AuthenticationCode2!"
_SIMULATION = (
    " PermissionsBoundaryPolicyInputList ActionNames! ResourceArns ResourcePolicy ContextEntries"
    + _PAGE
)
_NOT_SIMULATED = "CallerArn ResourceHandlingOption ResourceOwner"

_IAM = (
    _row("CreateUser", users.create, "UserName! Path PermissionsBoundary Tags"),
    _row("GetUser", users.get, "UserName"),
    _row("ListUsers", users.list_users, "PathPrefix" + _PAGE),
    _row("UpdateUser", users.update, "UserName! NewPath NewUserName"),
    _row("DeleteUser", users.delete, "UserName!"),
    _row("GetLoginProfile", users.login_profile, "UserName"),
    _row("DeleteLoginProfile", users.login_profile, "UserName"),
    _row("ListSSHPublicKeys", users.empty_listing("SSHPublicKeys"), "UserName" + _PAGE),
    _row("ListSigningCertificates", users.empty_listing("Certificates"), "UserName" + _PAGE),
    _row(
        "ListServiceSpecificCredentials",
        users.empty_listing("ServiceSpecificCredentials"),
        "UserName ServiceName AllUsers" + _PAGE,
    ),
    _row("CreateAccessKey", keys.create, "UserName"),
    _row("ListAccessKeys", keys.list_keys, "UserName" + _PAGE),
    _row("GetAccessKeyLastUsed", keys.last_used, "AccessKeyId!"),
    _row("UpdateAccessKey", keys.update, "UserName AccessKeyId! Status!"),
    _row("DeleteAccessKey", keys.delete, "UserName AccessKeyId!"),
    _row("CreateGroup", groups.create, "GroupName! Path"),
    _row("GetGroup", groups.get, "GroupName!" + _PAGE),
    _row("ListGroups", groups.list_groups, "PathPrefix" + _PAGE),
    _row("ListGroupsForUser", groups.list_for_user, "UserName!" + _PAGE),
    _row("AddUserToGroup", groups.add_user, "GroupName! UserName!"),
    _row("RemoveUserFromGroup", groups.remove_user, "GroupName! UserName!"),
    _row("UpdateGroup", groups.update, "GroupName! NewPath NewGroupName"),
    _row("DeleteGroup", groups.delete, "GroupName!"),
    _row(
        "CreateRole",
        roles.create,
        "RoleName! AssumeRolePolicyDocument! Path Description MaxSessionDuration "
        "PermissionsBoundary Tags",
        unsupported="MaxSigninSessionDuration",
    ),
    _row("GetRole", roles.get, "RoleName!"),
    _row("ListRoles", roles.list_roles, "PathPrefix" + _PAGE),
    _row(
        "UpdateRole",
        roles.update,
        "RoleName! Description MaxSessionDuration",
        unsupported="MaxSigninSessionDuration ResetMaxSigninSessionDuration",
    ),
    _row("UpdateRoleDescription", roles.update_description, "RoleName! Description!"),
    _row("UpdateAssumeRolePolicy", roles.update_trust, "RoleName! PolicyDocument!"),
    _row("DeleteRole", roles.delete, "RoleName!"),
    # Clients call this before deleting a role. The list is always empty.
    _row("ListInstanceProfilesForRole", roles.instance_profiles, "RoleName!" + _PAGE),
    _row("CreatePolicy", policies.create, "PolicyName! PolicyDocument! Path Description Tags"),
    _row("GetPolicy", policies.get, "PolicyArn!"),
    _row(
        "ListPolicies",
        policies.list_policies,
        "Scope OnlyAttached PathPrefix PolicyUsageFilter" + _PAGE,
    ),
    _row("DeletePolicy", policies.delete, "PolicyArn!"),
    _row("CreatePolicyVersion", policies.create_version, "PolicyArn! PolicyDocument! SetAsDefault"),
    _row("GetPolicyVersion", policies.get_version, "PolicyArn! VersionId!"),
    _row("ListPolicyVersions", policies.list_versions, "PolicyArn!" + _PAGE),
    _row("SetDefaultPolicyVersion", policies.set_default, "PolicyArn! VersionId!"),
    _row("DeletePolicyVersion", policies.delete_version, "PolicyArn! VersionId!"),
    _row(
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
    _row("CreateVirtualMFADevice", mfa.create, "VirtualMFADeviceName! Path Tags"),
    _row("ListVirtualMFADevices", mfa.list_devices, "AssignmentStatus" + _PAGE),
    _row("DeleteVirtualMFADevice", mfa.delete, "SerialNumber!"),
    _row("EnableMFADevice", mfa.enable, f"UserName! {_TWO_CODES}"),
    _row("ResyncMFADevice", mfa.resync, f"UserName! {_TWO_CODES}"),
    _row("DeactivateMFADevice", mfa.deactivate, "UserName SerialNumber!"),
    _row("ListMFADevices", mfa.list_for_user, "UserName" + _PAGE),
    _row(
        "CreateOpenIDConnectProvider",
        providers.create,
        "Url! ClientIDList ThumbprintList",
        unsupported="ContextProvider IdentityCenterInstanceArn Tags",
    ),
    _row("GetOpenIDConnectProvider", providers.get, "OpenIDConnectProviderArn!"),
    _row("ListOpenIDConnectProviders", providers.list_providers),
    _row(
        "AddClientIDToOpenIDConnectProvider",
        providers.add_client,
        "OpenIDConnectProviderArn! ClientID!",
    ),
    _row(
        "RemoveClientIDFromOpenIDConnectProvider",
        providers.remove_client,
        "OpenIDConnectProviderArn! ClientID!",
    ),
    _row(
        "UpdateOpenIDConnectProviderThumbprint",
        providers.set_thumbprints,
        "OpenIDConnectProviderArn! ThumbprintList!",
    ),
    _row("DeleteOpenIDConnectProvider", providers.delete, "OpenIDConnectProviderArn!"),
    _row(
        "SimulatePrincipalPolicy",
        simulation.simulate_principal_policy,
        "PolicySourceArn! PolicyInputList" + _SIMULATION,
        unsupported=f"{_NOT_SIMULATED} PolicyExclusionList",
    ),
    _row(
        "SimulateCustomPolicy",
        simulation.simulate_custom_policy,
        "PolicyInputList!" + _SIMULATION,
        unsupported=f"{_NOT_SIMULATED} OrderedOrganizationPolicyInputList",
    ),
    _row("GetAccountSummary", users.summary),
    _row("CreateAccountAlias", users.create_alias, "AccountAlias!"),
    _row("DeleteAccountAlias", users.delete_alias, "AccountAlias!"),
    _row("ListAccountAliases", users.aliases, "Marker MaxItems"),
)

_STS = (
    _row("GetCallerIdentity", sessions.caller_identity, service="sts", free=True),
    _row(
        "GetSessionToken",
        sessions.session_token,
        "DurationSeconds SerialNumber TokenCode",
        unsupported="MinimumSessionTokenSize",
        service="sts",
        free=True,
    ),
    _row(
        "AssumeRole",
        sessions.assume_role,
        "RoleArn! RoleSessionName! Policy PolicyArns DurationSeconds ExternalId Tags "
        "TransitiveTagKeys SerialNumber TokenCode",
        unsupported="MinimumSessionTokenSize ProvidedContexts SourceIdentity",
        service="sts",
        free=True,
    ),
    _row(
        "AssumeRoleWithWebIdentity",
        sessions.assume_role_with_web_identity,
        "RoleArn! RoleSessionName WebIdentityToken! Policy PolicyArns DurationSeconds",
        unsupported="MinimumSessionTokenSize ProviderId",
        service="sts",
        signed=False,
        free=True,
    ),
)

ACTIONS: Mapping[str, Action] = {row.name: row for row in (*_IAM, *_STS)}
