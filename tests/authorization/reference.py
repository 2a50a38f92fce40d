"""A slow, obvious policy evaluator. It supports only what the generator produces.

Comments that start with "AWS" name a page of the IAM User Guide or of an API reference. Comments that start with
"Deviation" mark the differences from AWS that docs/operate/security.md documents.
"""

import ipaddress
import re
from enum import Enum
from types import SimpleNamespace

from tests.authorization.model import Access, Policy, account_arn

POLICY_ACTIONS = ("s3:GetBucketPolicy", "s3:PutBucketPolicy", "s3:DeleteBucketPolicy")
VARIABLE = re.compile(r"\$\{(.*?)\}")


class Rule(Enum):
    """The rule that decides an access."""

    INVALID_CREDENTIALS = "deny: the credentials are disabled, expired or deleted"
    ROOT = "allow: root"
    IAM_WITHOUT_MFA = "deny: GetSessionToken credentials need MFA for IAM"
    NARROWED = "deny: a credential with its own policy changes no identity and assumes no role"
    FOREIGN_BUCKET_POLICY = "deny: only a bucket's account manages its policy"
    NO_LOCKOUT = "allow: an account's owner always manages its bucket policies"
    RESOURCE_DENY = "deny: a Deny in the bucket or trust policy"
    IDENTITY_DENY = "deny: a Deny in an identity policy"
    BOUNDARY_DENY = "deny: a Deny in the permissions boundary"
    SESSION_DENY = "deny: a Deny in a session policy"
    KEY_DENY = "deny: a Deny in the key's policy"
    OUTSIDE_KEY = "deny: the key's policy does not allow it"
    PUBLIC = "allow: granted to everyone"
    NOT_PUBLIC = "deny: not granted to everyone"
    NOT_TRUSTED = "deny: the trust policy does not allow it"
    NOT_SHARED = "deny: the resource's account does not allow it"
    OWNER = "allow: an account's owner needs no identity policy"
    GRANTED_TO_CALLER = "allow: the resource policy names the user or session"
    NO_ALLOW = "deny: no identity policy allows it"
    OUTSIDE_BOUNDARY = "deny: the permissions boundary does not allow it"
    OUTSIDE_SESSION = "deny: no session policy allows it"
    GRANTED_INDIRECTLY = "allow: the resource policy names the role or everyone"
    IDENTITY_ALLOW = "allow: an identity policy allows it"
    BOTH_ACCOUNTS_ALLOW = "allow: both accounts allow it"

    @property
    def allows(self):
        return self.value.startswith("allow")


def decide_request(request):
    """Returns the first rule that denies a part of the request, or else the rule that allows its first part."""
    rules = [decide(request.caller, access) for access in request.needs]
    return next((rule for rule in rules if not rule.allows), rules[0])


def decide(caller, access):
    """AWS, "Policy evaluation logic" and "Cross-account policy evaluation logic"."""
    context = {key.lower(): value for key, value in build_context(caller, access).items()}
    same_account = caller.account == access.target.account

    def matching(effect, policies):
        statements = [each for policy in policies for each in policy.statements]
        return [s for s in statements if s["Effect"] == effect and applies(s, access, context)]

    def named_as(effect):
        policy = access.target.policy
        statements = matching(effect, [policy] if policy else [])
        return {way for each in statements for way in match_principal(each, caller, policy.deleted)}

    if caller.state != "active":
        return Rule.INVALID_CREDENTIALS
    # Deviation: no policy limits root, in any account.
    if caller.kind == "root":
        return Rule.ROOT
    # AWS, "GetSessionToken".
    if caller.kind == "token" and access.action.startswith("iam:") and not caller.has_mfa:
        return Rule.IAM_WITHOUT_MFA
    # Deviation: what it created would not have that policy.
    is_narrowed = caller.key_policies or caller.session_policies
    if is_narrowed and access.action in ("iam:UntagUser", "sts:AssumeRole"):
        return Rule.NARROWED
    # AWS, "PutBucketPolicy". An account's owner is what AWS calls its root user.
    if access.action in POLICY_ACTIONS and not same_account:
        return Rule.FOREIGN_BUCKET_POLICY
    if access.action in POLICY_ACTIONS and caller.kind == "owner":
        return Rule.NO_LOCKOUT

    if named_as("Deny"):
        return Rule.RESOURCE_DENY
    if matching("Deny", identity_policies(caller)):
        return Rule.IDENTITY_DENY
    if matching("Deny", caller.boundaries):
        return Rule.BOUNDARY_DENY
    if matching("Deny", caller.session_policies):
        return Rule.SESSION_DENY
    # Deviation: AWS has no restricted keys. A key never exceeds its policy, whatever grants the access.
    if matching("Deny", caller.key_policies):
        return Rule.KEY_DENY
    if caller.key_policies and not matching("Allow", caller.key_policies):
        return Rule.OUTSIDE_KEY

    granted_to = named_as("Allow")
    if caller.kind == "anonymous":
        return Rule.PUBLIC if granted_to else Rule.NOT_PUBLIC
    # Deviation (docs/deploy/openid.md): a person assumes no role.
    if access.action == "sts:AssumeRole" and (caller.person or not granted_to):
        return Rule.NOT_TRUSTED
    if not same_account and not granted_to:
        return Rule.NOT_SHARED
    if caller.kind == "owner":
        return Rule.OWNER
    # Deviation: at AWS, a grant to everyone also exceeds boundaries and session policies.
    if same_account and "caller" in granted_to:
        return Rule.GRANTED_TO_CALLER

    # A grant to an account only delegates to that account's identity policies.
    is_granted = same_account and granted_to & {"role", "everyone"}
    if not is_granted and not matching("Allow", identity_policies(caller)):
        return Rule.NO_ALLOW
    if caller.boundaries and not matching("Allow", caller.boundaries):
        return Rule.OUTSIDE_BOUNDARY
    if caller.session_policies and not matching("Allow", caller.session_policies):
        return Rule.OUTSIDE_SESSION
    if is_granted:
        return Rule.GRANTED_INDIRECTLY
    return Rule.IDENTITY_ALLOW if same_account else Rule.BOTH_ACCOUNTS_ALLOW


def may_sign_in(caller):
    """Deviation (docs/deploy/openid.md): as at MinIO, a sign-in needs no Allow, but a Deny refuses it."""
    everything = SimpleNamespace(arn="*", account=caller.account, policy=None)
    kind = "LDAP" if caller.person.entry else "Web"
    access = Access(f"sts:AssumeRoleWith{kind}Identity", everything)
    return decide(caller, access) is not Rule.IDENTITY_DENY


def current_sign_in(caller):
    """Deviation (docs/deploy/openid.md): a session keeps its own sign-in, and a key follows the latest."""
    return caller.person.sign_ins[caller.sign_in_number if caller.kind == "sign-in" else -1]


def person_policies(caller):
    """Deviation (docs/deploy/ldap.md): sessions and keys of an LDAP user follow the server and the mappings."""
    if entry := caller.person.entry:
        return [policy for each in (entry, *entry.groups) for policy in each.policies]
    return current_sign_in(caller).policies


def identity_policies(caller):
    if not caller.person:
        return caller.identity_policies
    policies = [*person_policies(caller), *caller.identity_policies]
    # Deviation: a person's session manages their keys, unless it has a session policy.
    if caller.kind == "sign-in" and not caller.key_policy:
        actions = [
            "iam:ListAccessKeys",
            *(f"iam:{v}AccessKey" for v in ("Create", "Update", "Delete")),
        ]
        own_keys = {"Effect": "Allow", "Action": actions, "Resource": caller.arn}
        policies.append(Policy("implicit", "own keys", [own_keys]))
    return policies


def match_principal(statement, caller, deleted):
    """Returns the ways in which a statement is about the caller. AWS, "Principal" and "NotPrincipal"."""
    element = statement.get("Principal") or statement["NotPrincipal"]
    listed = ["*"] if element == "*" else as_list(element["AWS"])
    # Principals are bound by id, as at AWS, so the ARN of a deleted one does not match its successor.
    arns = {account_arn(each) if each.isdigit() else each for each in listed} - deleted
    names = {"caller": caller.arn, "account": account_arn(caller.account)}
    if caller.kind == "session":
        names["role"] = caller.identity.arn
    if "NotPrincipal" in statement:
        # Deviation: AWS never exempts a caller that has a permissions boundary.
        is_exempt = arns >= set(names.values())
        return set() if is_exempt else {"everyone"}
    return {way for way, name in {**names, "everyone": "*"}.items() if name in arns}


def build_context(caller, access):
    """AWS, "Global condition context keys". None stands for an absent key."""
    identity, is_user = caller.identity, caller.kind in ("key", "token")
    is_temporary = caller.kind in ("token", "session")
    types = {"key": "User", "token": "User", "session": "AssumedRole", "anonymous": "Anonymous"}
    return {
        "aws:SourceIp": "127.0.0.1",
        "aws:SecureTransport": "false",
        "aws:PrincipalType": types.get(caller.kind, "Account"),
        "aws:PrincipalAccount": caller.account or "anonymous",
        "aws:PrincipalArn": identity.arn if identity else caller.arn,
        "aws:PrincipalTag/team": identity and identity.team,
        "aws:ResourceAccount": access.target.account,
        "aws:username": identity.name if is_user else None,
        "aws:MultiFactorAuthPresent": str(caller.has_mfa).lower() if is_temporary else None,
        "aws:MultiFactorAuthAge": "0" if caller.has_mfa else None,
        **(build_person_context(caller) if caller.person else {}),
        **access.context,
    }


def build_person_context(caller):
    context = {
        "aws:PrincipalType": "FederatedUser",
        "aws:username": caller.identity.name,
        "aws:MultiFactorAuthPresent": "false" if caller.kind == "sign-in" else None,
    }
    if entry := caller.person.entry:
        return context | {
            "ldap:user": entry.dn,
            "ldap:username": caller.person.subject,
            "ldap:groups": [group.dn for group in entry.groups] or None,
        }
    return context | {"jwt:sub": caller.person.subject, "jwt:groups": current_sign_in(caller).group}


def applies(statement, access, context):
    """Whether a statement's actions, resources and conditions match."""
    actions = as_list(statement.get("Action") or statement["NotAction"])
    has_action = any(is_like(access.action.lower(), each.lower()) for each in actions)
    if has_action == ("NotAction" in statement):
        return False
    # A trust policy has neither element, and is about its role.
    resources = substitute(statement.get("Resource") or statement.get("NotResource", "*"), context)
    if any(is_like(access.resource, each) for each in resources) == ("NotResource" in statement):
        return False
    # Deviation: an absent variable never widens an Allow. At AWS, that value would just exclude nothing.
    excluded = excluded_values(statement, context)
    if statement["Effect"] == "Allow" and len(substitute(excluded, context)) < len(excluded):
        return False
    return all(
        condition_holds(operator, context.get(key.lower()), substitute(values, context))
        for operator, tests in statement.get("Condition", {}).items()
        for key, values in tests.items()
    )


def excluded_values(statement, context):
    """Returns the values of NotResource and of negated conditions on keys that the request has."""
    elements = [statement.get("NotResource", [])]
    for operator, tests in statement.get("Condition", {}).items():
        if "Not" in operator:
            elements += [tests[key] for key in tests if context.get(key.lower()) is not None]
    return [value for element in elements for value in as_list(element)]


def condition_holds(operator, actual, values):
    """AWS, "Condition operators"."""
    if operator == "Null":
        return str(actual is None).lower() in values
    # AWS, "Single-valued vs. multivalued context keys".
    quantifier, _, single = operator.rpartition(":")
    if quantifier:
        combine = {"ForAnyValue": any, "ForAllValues": all}[quantifier]
        return combine(condition_holds(single, each, values) for each in actual or ())
    is_negated = "Not" in operator
    if actual is None:
        return is_negated or operator.endswith("IfExists")
    compare = COMPARISONS[operator.replace("Not", "").removesuffix("IfExists")]
    return any(compare(actual, value) for value in values) != is_negated


def substitute(values, context):
    """AWS, "Variables and tags". A value whose variable is absent matches nothing, so it is left out."""
    return [
        VARIABLE.sub(lambda found: context[found[1].lower()], value)
        for value in as_list(values)
        if all(context.get(name.lower()) is not None for name in VARIABLE.findall(value))
    ]


def is_like(text, pattern):
    return bool(re.fullmatch(re.escape(pattern).replace(r"\*", ".*").replace(r"\?", "."), text))


def as_list(value):
    return value if isinstance(value, list) else [value]


COMPARISONS = {
    "StringEquals": lambda actual, value: actual == value,
    "StringEqualsIgnoreCase": lambda actual, value: actual.lower() == value.lower(),
    "StringLike": is_like,
    "ArnLike": lambda actual, value: all(
        map(is_like, actual.split(":", 5), value.split(":", 5), strict=False)
    ),
    "Bool": lambda actual, value: actual == value,
    "NumericLessThan": lambda actual, value: int(actual) < int(value),
    "IpAddress": lambda actual, value: ipaddress.ip_address(actual) in ipaddress.ip_network(value),
}
