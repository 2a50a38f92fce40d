"""Keeps a credential from creating more than it has, in rights or in lifetime (decision 0093).

A user's or role's policies say what it may grant. These rules cover the limits of the credential itself, which a new
key or session would not have. `iam.decide` asks `find_refusal` about every action, and every change of an account's
identities passes `check_new_keys`.
"""

from __future__ import annotations

import math

from .canonical import format_iso_date
from .errors import AuthError
from .model import AccessKey, Directory, Principal, User
from .own_keys import is_own_holder
from .rows import iter_entity_changes

# Actions are in lower case.
_IDENTITY_ACTIONS = ("iam:", "organizations:")
# Every other action can widen someone's access, even a deletion: of a Deny, a boundary or a disabled person.
_GRANT_NOTHING = (
    "iam:get",
    "iam:list",
    "iam:simulate",
    "iam:deleteaccesskey",
    "organizations:list",
)
# These open a way in that cannot be given an expiry.
_NEVER_EXPIRE = frozenset(
    {
        "organizations:createaccount",
        "iam:createopenidconnectprovider",
        "iam:addclientidtoopenidconnectprovider",
    }
)
_NARROWED = "an access key or session with a policy of its own"


def is_narrowed(principal: Principal) -> bool:
    session = principal.session
    return bool(principal.key_policy) or (session is not None and session.has_session_policies)


def find_refusal(principal: Principal, action: str) -> str:
    """Returns why the credential cannot perform the action whatever the policies say, or ""."""
    session = principal.session
    if session is None and not principal.key_policy and not principal.key_expires_s:
        return ""
    action = action.lower()
    if not action.startswith(_IDENTITY_ACTIONS):
        return ""
    if session is not None and session.parent and not principal.mfa_s:  # as at AWS
        return "temporary credentials without a role or an MFA code cannot use IAM"
    if is_narrowed(principal) and not action.startswith(_GRANT_NOTHING):
        return f"{_NARROWED} cannot change identities or pass roles"
    return find_lasting_refusal(principal) if action in _NEVER_EXPIRE else ""


def explain_denial(principal: Principal, action: str) -> str:
    """Returns a clause for the error message if the action is refused here, so that no one searches the policies."""
    reason = find_refusal(principal, action)
    return reason and f" because {reason}"


def find_role_refusal(principal: Principal) -> str:
    """Returns why the credential cannot assume any role, or ""."""
    if principal.sign_in is not None:  # the role's session would outlive the bounds of the sign-in
        return "an LDAP or OpenID user cannot assume a role"
    return f"{_NARROWED} cannot assume a role" if is_narrowed(principal) else ""


def find_lasting_refusal(principal: Principal) -> str:
    """Returns why the credential cannot obtain one that may never expire, or ""."""
    if _get_latest_key_expiry(principal) == math.inf:
        return ""
    return "credentials that expire cannot obtain access that outlasts them"


def get_expiry(principal: Principal) -> float:
    """Returns when the credential stops working, or infinity."""
    session = principal.session
    return min(principal.key_expires_s or math.inf, session.expires_s if session else math.inf)


def check_new_keys(old: Directory, new: Directory, principal: Principal) -> None:
    """Raises AuthError if a change creates or extends an access key that outlives the principal's credential."""
    latest_s = _get_latest_key_expiry(principal)
    if latest_s == math.inf:
        return
    for _, _, user in iter_entity_changes(old.rows, new.rows):
        # `own_keys.bind_keys` ties a person's own keys to their logins instead.
        if not isinstance(user, User) or is_own_holder(principal, user.name):
            continue
        for key in user.access_keys:
            if _get_end(key) > latest_s and _is_new_or_extended(old, key):
                raise AuthError(
                    "AccessDenied",
                    f"Access Denied: your credentials expire at {format_iso_date(latest_s)}, so a key that "
                    "they create or extend must expire by then. Give it that expiry, or use credentials "
                    "that do not expire.",
                )


def _get_latest_key_expiry(principal: Principal) -> float:
    """A login stands for a person, whose access does not end with it. So does a session with their MFA code."""
    session = principal.session
    if session is not None and (session.is_login or (session.parent and principal.mfa_s)):
        return principal.key_expires_s or math.inf
    return get_expiry(principal)


def _get_end(key: AccessKey) -> float:
    return key.expires_s if key.expires_s > 0 else math.inf


def _is_new_or_extended(old: Directory, key: AccessKey) -> bool:
    _, before = old.key_index.get(key.id, (None, None))
    return (
        before is None
        or (before.secret, before.created_s) != (key.secret, key.created_s)
        or before.provider != key.provider
        or _get_end(before) < _get_end(key)
    )
