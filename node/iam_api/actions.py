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
    tags,
    users,
)
from node.iam_api.handlers import simulation as simulated
from node.iam_api.types import Action, Handler

VERSIONS = {"iam": "2010-05-08", "sts": "2011-06-15"}

_PAGE = " Marker MaxItems"


def _row(
    name: str,
    handler: Handler,
    parameters: str = "",
    *,
    unsupported: str = "",
    on: str = "",
    service: str = "iam",
    signed: bool = True,
    free: bool = False,
) -> Action:
    """Builds an action. `parameters` and `unsupported` are space-separated names; "!" marks a required parameter."""
    return Action(
        name=name,
        service=service,
        handler=handler,
        parameters={each.rstrip("!"): each.endswith("!") for each in parameters.split()},
        unsupported=frozenset(unsupported.split()),
        resource=on,
        signed=signed,
        free=free,
    )


def _policy_actions(kind: str) -> tuple[Action, ...]:
    """Returns the actions on the policies of a user, group or role."""
    on = f"{kind}Name"
    return (
        _row(f"Attach{kind}Policy", policies.attach, f"{on}! PolicyArn!", on=on),
        _row(f"Detach{kind}Policy", policies.detach, f"{on}! PolicyArn!", on=on),
        _row(
            f"ListAttached{kind}Policies",
            policies.list_attached,
            f"{on}! PathPrefix" + _PAGE,
            on=on,
        ),
        _row(f"Put{kind}Policy", inline_policies.put, f"{on}! PolicyName! PolicyDocument!", on=on),
        _row(f"Get{kind}Policy", inline_policies.get, f"{on}! PolicyName!", on=on),
        _row(f"Delete{kind}Policy", inline_policies.delete, f"{on}! PolicyName!", on=on),
        _row(f"List{kind}Policies", inline_policies.list_policy_names, f"{on}!" + _PAGE, on=on),
    )


def _boundary_actions(kind: str) -> tuple[Action, ...]:
    on = f"{kind}Name"
    return (
        _row(f"Put{kind}PermissionsBoundary", boundaries.put, f"{on}! PermissionsBoundary!", on=on),
        _row(f"Delete{kind}PermissionsBoundary", boundaries.delete, f"{on}!", on=on),
    )


def _tag_actions(kind: str, on: str) -> tuple[Action, ...]:
    return (
        _row(f"Tag{kind}", tags.tag, f"{on}! Tags!", on=on),
        _row(f"Untag{kind}", tags.untag, f"{on}! TagKeys!", on=on),
        _row(f"List{kind}Tags", tags.list_tags, f"{on}!" + _PAGE, on=on),
    )


_TWO_CODES = "SerialNumber! AuthenticationCode1! AuthenticationCode2!"
_SIMULATION = (
    " PermissionsBoundaryPolicyInputList ActionNames! ResourceArns ResourcePolicy ContextEntries"
    + _PAGE
)
_NOT_SIMULATED = "CallerArn ResourceHandlingOption ResourceOwner"

_IAM = (
    _row("CreateUser", users.create, "UserName! Path PermissionsBoundary Tags", on="UserName"),
    _row("GetUser", users.get, "UserName", on="UserName"),
    _row("ListUsers", users.list_users, "PathPrefix" + _PAGE),
    _row("UpdateUser", users.update, "UserName! NewPath NewUserName", on="UserName"),
    _row("DeleteUser", users.delete, "UserName!", on="UserName"),
    _row("GetLoginProfile", users.login_profile, "UserName", on="UserName"),
    _row("DeleteLoginProfile", users.login_profile, "UserName", on="UserName"),
    _row(
        "ListSSHPublicKeys", users.empty_listing("SSHPublicKeys"), "UserName" + _PAGE, on="UserName"
    ),
    _row(
        "ListSigningCertificates",
        users.empty_listing("Certificates"),
        "UserName" + _PAGE,
        on="UserName",
    ),
    _row(
        "ListServiceSpecificCredentials",
        users.empty_listing("ServiceSpecificCredentials"),
        "UserName ServiceName AllUsers" + _PAGE,
        on="UserName",
    ),
    _row("CreateAccessKey", keys.create, "UserName", on="UserName"),
    _row("ListAccessKeys", keys.list_keys, "UserName" + _PAGE, on="UserName"),
    _row("GetAccessKeyLastUsed", keys.last_used, "AccessKeyId!", on="AccessKeyId"),
    _row("UpdateAccessKey", keys.update, "UserName AccessKeyId! Status!", on="UserName"),
    _row("DeleteAccessKey", keys.delete, "UserName AccessKeyId!", on="UserName"),
    _row("CreateGroup", groups.create, "GroupName! Path", on="GroupName"),
    _row("GetGroup", groups.get, "GroupName!" + _PAGE, on="GroupName"),
    _row("ListGroups", groups.list_groups, "PathPrefix" + _PAGE),
    _row("ListGroupsForUser", groups.list_for_user, "UserName!" + _PAGE, on="UserName"),
    _row("AddUserToGroup", groups.add_user, "GroupName! UserName!", on="GroupName"),
    _row("RemoveUserFromGroup", groups.remove_user, "GroupName! UserName!", on="GroupName"),
    _row("UpdateGroup", groups.update, "GroupName! NewPath NewGroupName", on="GroupName"),
    _row("DeleteGroup", groups.delete, "GroupName!", on="GroupName"),
    _row(
        "CreateRole",
        roles.create,
        "RoleName! AssumeRolePolicyDocument! Path Description MaxSessionDuration "
        "PermissionsBoundary Tags",
        unsupported="MaxSigninSessionDuration",
        on="RoleName",
    ),
    _row("GetRole", roles.get, "RoleName!", on="RoleName"),
    _row("ListRoles", roles.list_roles, "PathPrefix" + _PAGE),
    _row(
        "UpdateRole",
        roles.update,
        "RoleName! Description MaxSessionDuration",
        unsupported="MaxSigninSessionDuration ResetMaxSigninSessionDuration",
        on="RoleName",
    ),
    _row(
        "UpdateRoleDescription", roles.update_description, "RoleName! Description!", on="RoleName"
    ),
    _row("UpdateAssumeRolePolicy", roles.update_trust, "RoleName! PolicyDocument!", on="RoleName"),
    _row("DeleteRole", roles.delete, "RoleName!", on="RoleName"),
    # Clients call this before deleting a role. The list is always empty.
    _row(
        "ListInstanceProfilesForRole", roles.instance_profiles, "RoleName!" + _PAGE, on="RoleName"
    ),
    _row("CreatePolicy", policies.create, "PolicyName! PolicyDocument! Path Description Tags"),
    _row("GetPolicy", policies.get, "PolicyArn!", on="PolicyArn"),
    _row(
        "ListPolicies",
        policies.list_policies,
        "Scope OnlyAttached PathPrefix PolicyUsageFilter" + _PAGE,
    ),
    _row("DeletePolicy", policies.delete, "PolicyArn!", on="PolicyArn"),
    _row(
        "CreatePolicyVersion",
        policies.create_version,
        "PolicyArn! PolicyDocument! SetAsDefault",
        on="PolicyArn",
    ),
    _row("GetPolicyVersion", policies.get_version, "PolicyArn! VersionId!", on="PolicyArn"),
    _row("ListPolicyVersions", policies.list_versions, "PolicyArn!" + _PAGE, on="PolicyArn"),
    _row("SetDefaultPolicyVersion", policies.set_default, "PolicyArn! VersionId!", on="PolicyArn"),
    _row("DeletePolicyVersion", policies.delete_version, "PolicyArn! VersionId!", on="PolicyArn"),
    _row(
        "ListEntitiesForPolicy",
        policies.list_entities,
        "PolicyArn! EntityFilter PathPrefix PolicyUsageFilter" + _PAGE,
        on="PolicyArn",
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
    _row("DeleteVirtualMFADevice", mfa.delete, "SerialNumber!", on="SerialNumber"),
    _row("EnableMFADevice", mfa.enable, f"UserName! {_TWO_CODES}", on="UserName"),
    _row("ResyncMFADevice", mfa.resync, f"UserName! {_TWO_CODES}", on="UserName"),
    _row("DeactivateMFADevice", mfa.deactivate, "UserName SerialNumber!", on="UserName"),
    _row("ListMFADevices", mfa.list_for_user, "UserName" + _PAGE, on="UserName"),
    _row(
        "CreateOpenIDConnectProvider",
        providers.create,
        "Url! ClientIDList ThumbprintList",
        unsupported="ContextProvider IdentityCenterInstanceArn Tags",
    ),
    _row(
        "GetOpenIDConnectProvider",
        providers.get,
        "OpenIDConnectProviderArn!",
        on="OpenIDConnectProviderArn",
    ),
    _row("ListOpenIDConnectProviders", providers.list_providers),
    _row(
        "AddClientIDToOpenIDConnectProvider",
        providers.add_client,
        "OpenIDConnectProviderArn! ClientID!",
        on="OpenIDConnectProviderArn",
    ),
    _row(
        "RemoveClientIDFromOpenIDConnectProvider",
        providers.remove_client,
        "OpenIDConnectProviderArn! ClientID!",
        on="OpenIDConnectProviderArn",
    ),
    _row(
        "UpdateOpenIDConnectProviderThumbprint",
        providers.set_thumbprints,
        "OpenIDConnectProviderArn! ThumbprintList!",
        on="OpenIDConnectProviderArn",
    ),
    _row(
        "DeleteOpenIDConnectProvider",
        providers.delete,
        "OpenIDConnectProviderArn!",
        on="OpenIDConnectProviderArn",
    ),
    _row(
        "SimulatePrincipalPolicy",
        simulated.simulate_principal_policy,
        "PolicySourceArn! PolicyInputList" + _SIMULATION,
        unsupported=f"{_NOT_SIMULATED} PolicyExclusionList",
        on="PolicySourceArn",
    ),
    _row(
        "SimulateCustomPolicy",
        simulated.simulate_custom_policy,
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
        "TransitiveTagKeys "
        "SerialNumber TokenCode",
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
