"""Translates between the DNs and login names that MinIO's clients use and the IAM users that hold LDAP users' keys."""

from __future__ import annotations

from collections.abc import Callable

from iam import ldap_users, own_keys
from iam.errors import AuthError
from iam.model import Directory, User
from iam.session import LDAP, SignIn
from node.api.iam import ldap_lookups
from node.api.iam.local_client import AuthorizedDirectory
from node.api.minio.types import MinioAdminError, MinioAdminRequest

# Which holder a name stands for is known only after a search, so that needs the permission for all of them.
ANY_HOLDER = "ldap-*"


def find_own_record(call: MinioAdminRequest) -> SignIn | None:
    sign_in = call.caller.principal.sign_in
    return sign_in if sign_in is not None and sign_in.provider == LDAP else None


def is_caller(call: MinioAdminRequest, name: str) -> bool:
    """Returns whether an LDAP user means themselves."""
    record = find_own_record(call)
    return record is not None and (
        name in ("", call.caller.access_key) or ldap_lookups.is_named(record, name)
    )


def is_plain_holder(directory: Directory, user: User) -> bool:
    """Returns whether a user only stands for an LDAP user, and so is left out of the lists of built-in users."""
    has_own = user.policies or user.inline or directory.list_group_names(user.name)
    return user.find_sign_in(LDAP) is not None and not has_own


async def authorize_new_key(
    call: MinioAdminRequest, allowed: AuthorizedDirectory, name: str, expires_s: float
) -> tuple[str, Callable[[Directory], Directory]]:
    """Asks the server for the user. Returns their holder's name, and the change that stores the response."""
    principal, ldap = call.caller.principal, call.services.authorizer.ldap
    given = {"KeyExpiry": str(expires_s)}
    allowed.require_allowed("iam:CreateAccessKey", UserName=ANY_HOLDER, **given)
    ldap_lookups.require_default_account(allowed)
    if principal.sign_in and not own_keys.may_manage_own_keys(principal):
        raise AuthError(
            "AccessDenied",
            "Access Denied: an LDAP or OpenID user's key cannot create the access keys of LDAP users",
        )
    user = await ldap_lookups.look_up_user(ldap, name, call.deadline)
    before, service = allowed.directory, ldap_lookups.require_configured(ldap)
    stored = ldap_users.find_holder(before, user)  # an imported one has another name
    for holder in {user.holder_name, stored.name if stored else user.holder_name}:
        allowed.require_allowed("iam:CreateAccessKey", UserName=holder, **given)
    if not ldap_users.list_mappings(before, ldap_users.build_sign_in(user, allowed.now_s)):
        raise MinioAdminError(
            "XMinioAdminNoSuchUser", f"no policy is attached to {user.dn} or to their groups"
        )
    return user.holder_name, lambda directory: service.confirm_user(directory, before, user)
