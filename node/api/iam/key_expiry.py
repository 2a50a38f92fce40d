"""The expiry of an access key, as the admin APIs show it."""

from __future__ import annotations

from iam.model import AccessKey, User
from iam.session import LDAP
from node.api.iam.local_client import AuthorizedDirectory


def get_shown_expiry(allowed: AuthorizedDirectory, user: User, key: AccessKey) -> float:
    """Returns 0 for never. The limit of an LDAP key advances automatically, so it shows only once it has passed."""
    expires_s = allowed.get_key_expiry(user, key)
    return key.expires_s if key.provider == LDAP and expires_s > allowed.now_s else expires_s
