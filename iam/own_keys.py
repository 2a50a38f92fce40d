"""The access keys of people who sign in through an OpenID provider (decision 0061).

Each key carries a `SignIn`, from which it gets its rights. The keys of one person belong to an IAM user, the holder,
which is named after the person's id and is created with the first key.
"""

from __future__ import annotations

import json

from msgspec.structs import replace

from . import directory as ops
from .errors import AuthError
from .model import ACCOUNT_ID, AccessKey, Directory, Principal
from .session import SignIn

# What every sign-in session without a session policy may do, unless a policy denies it.
SELF_SERVICE_POLICY = json.dumps(
    {
        "Version": "2012-10-17",
        "Statement": {
            "Effect": "Allow",
            "Action": [f"iam:{verb}AccessKey" for verb in ("Create", "Update", "Delete")]
            + ["iam:ListAccessKeys"],
            "Resource": f"arn:aws:iam::{ACCOUNT_ID}:user/${{aws:username}}",
        },
    }
)


def may_manage_own_keys(principal: Principal) -> bool:
    """A key or a restricted session may not, because a new key would exceed or outlive it."""
    session = principal.session
    return session is not None and session.sign_in is not None and not session.policy


def is_own_holder(principal: Principal, user: str) -> bool:
    return principal.sign_in is not None and user == principal.name


def list_keys(directory: Directory, principal: Principal, user: str) -> tuple[AccessKey, ...]:
    """Returns a user's keys. Raises NoSuchUser, except for a person who has not created a key yet."""
    if is_own_holder(principal, user) and user not in directory.user_index:
        return ()
    return ops.get_user(directory, user).access_keys


def add_key(directory: Directory, principal: Principal, user: str, key: AccessKey) -> Directory:
    """Adds a key to a user, and first creates the principal's own holder if that is meant."""
    if is_own_holder(principal, user) and user not in directory.user_index:
        directory = ops.add_user(directory, user, now_s=key.created_s)
    return ops.add_access_key(directory, user, key)


def bind_keys(old: Directory, new: Directory, principal: Principal) -> Directory:
    """Binds the keys that a signed-in person has just added to their holder. Raises AuthError.

    Every change by such a person passes through here, so no API can give them a key without bounds.
    """
    sign_in, holder = principal.sign_in, new.user_index.get(principal.name)
    if sign_in is None or holder is None:
        return new
    before = {key.id: key for key in list_keys(old, principal, holder.name)}
    changed = [key for key in holder.access_keys if key != before.get(key.id)]
    if not changed:
        return new
    if not may_manage_own_keys(principal):
        raise AuthError(
            "AccessDenied",
            "Access Denied: only a sign-in without a session policy can create or change its access keys",
        )
    own = {key.id: key.sign_in for key in before.values() if _is_of_provider(key, sign_in)}
    if any(key.id in before and key.id not in own for key in changed):
        raise AuthError(
            "AccessDenied", "Access Denied: this access key was not created through this provider"
        )
    # An older session must not bring back rights that a later sign-in has removed.
    known = (*filter(None, own.values()), sign_in)
    newest = max(known, key=lambda each: (each.issued_s, each.verified_s))
    keys = (replace(key, sign_in=newest) if key in changed else key for key in holder.access_keys)
    return ops.update_holder(new, holder, access_keys=tuple(keys))


def renew_keys(directory: Directory, sign_in: SignIn, resolution_s: float) -> Directory:
    """Gives the person's keys the rights of a new sign-in.

    Returns `directory` itself if their rights stay the same and were confirmed within `resolution_s`.
    """

    def renew(key: AccessKey) -> AccessKey:
        old = key.sign_in
        if old is None or old.provider != sign_in.provider or sign_in.issued_s < old.issued_s:
            return key
        is_same = (old.policies, old.claims) == (sign_in.policies, sign_in.claims)
        if is_same and sign_in.verified_s - old.verified_s < resolution_s:
            return key
        return replace(key, sign_in=sign_in)

    holder = directory.user_index.get(sign_in.user)
    if holder is None or (keys := tuple(map(renew, holder.access_keys))) == holder.access_keys:
        return directory
    return ops.update_holder(directory, holder, access_keys=keys)


def _is_of_provider(key: AccessKey, sign_in: SignIn) -> bool:
    return key.sign_in is not None and key.sign_in.provider == sign_in.provider
