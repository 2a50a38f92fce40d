"""Names that stand for others: actions of Holdfast's own for those of AWS, and built-in policies with two names.

A deed has one name, whatever door it comes through: AWS's where AWS has one. Policies that were written with
the names of the admin API go on saying the same; and a rule about a policy holds for its other name too.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

from .patterns import Wild, glob, parse_tokens

# What each action of the admin API is at AWS. Those that are not here concern the cluster: AWS has no name for them.
STANDS_FOR: Mapping[str, tuple[str, ...]] = {
    "admin:ListUsers": ("iam:ListUsers", "iam:ListAttachedUserPolicies", "iam:ListAccessKeys"),
    "admin:CreateUser": ("iam:CreateUser",),
    # To switch a user off has no name at AWS, but is nothing for those who are kept from iam:*.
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

# Built-in policies that are one, under the name that scripts for AWS attach.
SAME_POLICY: Mapping[str, str] = {
    "admin": "AdministratorAccess",
    "readwrite": "AmazonS3FullAccess",
    "readonly": "AmazonS3ReadOnlyAccess",
}
_ARN = "arn:aws:iam::aws:policy/"
_SAME_ARNS = tuple((_ARN + name, _ARN + other) for name, other in SAME_POLICY.items())
_POLICY_KEYS = frozenset({"iam:policyarn", "iam:permissionsboundary"})


def actions_behind(named: Callable[[str], bool]) -> set[str]:
    """What a statement says beside the actions that it names, in lower case."""
    return {action for name, actions in _STANDS_FOR.items() if named(name) for action in actions}


def with_other_names(operator: str, key: str, values: Sequence[str]) -> Sequence[str]:
    """The values of a condition; one that means a built-in policy means it by both its names."""
    if key.lower() not in _POLICY_KEYS:
        return values
    wild = "Like" in operator or "Arn" in operator
    more = [
        arn for both in _SAME_ARNS if any(_means(v, both, wild) for v in values) for arn in both
    ]
    return (*values, *more)


def _means(value: str, arns: tuple[str, str], wild: bool) -> bool:
    if not wild:
        return value in arns
    tokens = parse_tokens(value, wildcards=True, variables=False)
    matches = glob([token for token in tokens if isinstance(token, str | Wild)])
    return any(matches(arn) for arn in arns)
