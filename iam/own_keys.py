"""The access keys of people who sign in through an OpenID provider (decision 0061).

A person has an IAM user, the holder, which is named after their id and stores their newest `SignIn` through each
provider. A key names only its provider, and gets its rights from that record. Only a sign-in writes the record, so a
session cannot bring back the rights that it began with.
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
    """Returns a user's keys. Raises NoSuchUser, except for a person whose user could not be stored."""
    if is_own_holder(principal, user) and user not in directory.user_index:
        return ()
    return ops.get_user(directory, user).access_keys


def add_key(directory: Directory, principal: Principal, user: str, key: AccessKey) -> Directory:
    if is_own_holder(principal, user):
        _require_record(directory, principal)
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
    if any(key.id in before and key.provider != sign_in.provider for key in changed):
        raise AuthError(
            "AccessDenied", "Access Denied: this access key was not created through this provider"
        )
    _require_record(new, principal)
    keys = (
        replace(key, provider=sign_in.provider) if key in changed else key
        for key in holder.access_keys
    )
    return ops.update_holder(new, holder, access_keys=tuple(keys))


def find_record(directory: Directory, sign_in: SignIn) -> SignIn | None:
    """Returns the stored sign-in of the same person through the same provider."""
    holder = directory.user_index.get(sign_in.user)
    return None if holder is None else holder.find_sign_in(sign_in.provider)


def record_sign_in(directory: Directory, sign_in: SignIn, resolution_s: float) -> Directory:
    """Stores a sign-in as the person's newest, and creates their user if necessary.

    Returns `directory` itself if it has a newer one, or the same rights confirmed within `resolution_s`.
    """
    if old := find_record(directory, sign_in):
        is_recent = sign_in.verified_s - old.verified_s < resolution_s
        if sign_in.is_older_than(old) or (is_recent and sign_in.has_same_rights(old)):
            return directory
    if sign_in.user not in directory.user_index:
        directory = ops.add_user(directory, sign_in.user, now_s=sign_in.verified_s)
    holder = directory.user_index[sign_in.user]
    others = (each for each in holder.sign_ins if each.provider != sign_in.provider)
    return ops.update_holder(directory, holder, sign_ins=(*others, sign_in))


def _require_record(directory: Directory, principal: Principal) -> None:
    # The session has the sign-in as it is stored, without the role policies of the settings.
    sign_in = None if principal.session is None else principal.session.sign_in
    if sign_in is None:  # a key, which `bind_keys` refuses
        return
    stored = find_record(directory, sign_in)
    if stored is None or (stored.is_older_than(sign_in) and not stored.has_same_rights(sign_in)):
        raise AuthError(
            "AccessDenied",
            "Access Denied: log in again. This login could not be stored, which needs a quorum, "
            "feature level 7 and room for another user",
        )
