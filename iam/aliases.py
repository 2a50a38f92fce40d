"""Maps AWS action names to Holdfast's equivalents, and resolves the alternative names of built-in policies.

Every API authorizes an operation under one action name, which is AWS's if there is one. Policies that use the admin
API's names keep their meaning, and a condition on a built-in policy also applies to its other name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from .patterns import compile_glob, parse_wildcards

# The AWS equivalents of admin API actions. The others concern the cluster and have no AWS name.
STANDS_FOR: Mapping[str, tuple[str, ...]] = {
    "admin:ListUsers": ("iam:ListUsers", "iam:ListAttachedUserPolicies", "iam:ListAccessKeys"),
    "admin:CreateUser": ("iam:CreateUser",),
    # AWS has no action to disable a user. This name ensures that a Deny of iam:* covers it.
    "admin:UpdateUser": ("iam:SetUserEnabled",),
    "admin:DeleteUser": ("iam:DeleteUser",),
    "admin:AttachPolicy": ("iam:AttachUserPolicy",),
    "admin:DetachPolicy": ("iam:DetachUserPolicy",),
    "admin:ListKeys": ("iam:ListAccessKeys", "iam:GetAccessKeyLastUsed"),
    "admin:CreateKey": ("iam:CreateAccessKey",),
    "admin:UpdateKey": ("iam:UpdateAccessKey",),
    "admin:DeleteKey": ("iam:DeleteAccessKey",),
    "admin:ListPolicies": ("iam:ListPolicies", "iam:GetPolicyVersion"),
    "admin:PutPolicy": ("iam:CreatePolicy", "iam:CreatePolicyVersion"),
    "admin:DeletePolicy": ("iam:DeletePolicy",),
    "admin:ListAccounts": ("organizations:ListAccounts",),
    "admin:CreateAccount": ("organizations:CreateAccount",),
    "admin:DeleteAccount": ("organizations:CloseAccount",),
    "admin:ListMasterKeys": ("kms:ListKeys",),
    "admin:CreateMasterKey": ("kms:CreateKey",),
    "admin:RotateMasterKey": ("kms:RotateKeyOnDemand",),
}
_STANDS_FOR = {
    name.lower(): tuple(action.lower() for action in actions)
    for name, actions in STANDS_FOR.items()
}

# The AWS name of each built-in policy that has two names.
SAME_POLICY: Mapping[str, str] = {
    "admin": "AdministratorAccess",
    "readwrite": "AmazonS3FullAccess",
    "readonly": "AmazonS3ReadOnlyAccess",
}
_ARN = "arn:aws:iam::aws:policy/"
_SAME_ARNS = tuple((_ARN + name, _ARN + other) for name, other in SAME_POLICY.items())
_POLICY_KEYS = frozenset({"iam:policyarn", "iam:permissionsboundary"})


def expand_admin_actions(named: Callable[[str], bool]) -> set[str]:
    """Returns, in lower case, the AWS equivalents of the admin actions that `named` matches."""
    return {action for name, actions in _STANDS_FOR.items() if named(name) for action in actions}


def add_policy_aliases(operator: str, key: str, values: Sequence[str]) -> Sequence[str]:
    """Returns a condition's values, adding both ARNs of each built-in policy that one of them matches."""
    if key.lower() not in _POLICY_KEYS:
        return values
    wildcards = "Like" in operator or "Arn" in operator
    found = list(values)
    for both in _SAME_ARNS:
        if any(_matches_policy_arns(v, both, wildcards) for v in values):
            found += both
    return tuple(found)


def _matches_policy_arns(value: str, arns: tuple[str, str], wildcards: bool) -> bool:
    if not wildcards:
        return value in arns
    return any(map(compile_glob(parse_wildcards(value)), arns))


# Former names, kept for code that imports them.
actions_behind = expand_admin_actions
with_other_names = add_policy_aliases
