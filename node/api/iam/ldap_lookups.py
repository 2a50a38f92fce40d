"""Finds the LDAP user whom an administrator names, at the server or among the stored users. Authorize first."""

from __future__ import annotations

from collections.abc import Iterable

from iam import ldap_users
from iam.distinguished_names import fold_dn, is_dn
from iam.errors import AuthError, DirectoryError, NoSuchGroup, NoSuchUser
from iam.ldap_users import LdapUser
from iam.model import ACCOUNT_ID, Directory
from iam.session import SignIn
from node.api.iam.local_client import AuthorizedDirectory
from node.base.errors import CodedError
from node.runtime.ldap.interface import LdapUserRefused
from node.services.identity.ldap_service import LdapService
from node.services.identity.steps import iter_in_steps


class LookupRefused(CodedError):
    """The server cannot be asked, or its response cannot be used."""


class NoSuchLdapUser(NoSuchUser):
    def __init__(self, name: str) -> None:
        message = f"the LDAP server has no enabled user {name!r} within user_bases that matches user_filter"
        DirectoryError.__init__(self, "user", name, message)


class NoSuchLdapGroup(NoSuchGroup):
    def __init__(self, dn: str) -> None:
        message = (
            f"the LDAP server has no group {dn!r} within group_bases that matches group_filter"
        )
        DirectoryError.__init__(self, "group", dn, message)


def require_default_account(allowed: AuthorizedDirectory) -> None:
    """Another account's administrator has every IAM permission, but must not learn about the server's entries."""
    if allowed.directory.account != ACCOUNT_ID:
        raise AuthError("AccessDenied", "Access Denied: LDAP users belong to the default account")


def require_configured(ldap: LdapService | None) -> LdapService:
    if ldap is None:
        raise LookupRefused(
            "NotImplemented",
            "LDAP is not configured; on every node, set HOLDFAST_LDAP, or with `holdfast server` MINIO_IDENTITY_LDAP_*",
        )
    return ldap


async def look_up_user(ldap: LdapService | None, name: str, deadline: float) -> LdapUser:
    """Takes a DN or a login name. Raises NoSuchUser, also for a disabled user, LookupRefused or Unavailable."""
    try:
        found = await require_configured(ldap).find_user(name, deadline=deadline)
    except LdapUserRefused as error:
        raise LookupRefused("InvalidRequest", str(error)) from None
    if found is None:
        raise NoSuchLdapUser(name)
    return found


def is_named(record: SignIn, name: str) -> bool:
    return _fold(name) in _list_names(record)


async def find_records(directory: Directory, names: Iterable[str]) -> list[SignIn]:
    """Returns the stored users with these DNs or login names. A name that was reused has several."""
    wanted = {*map(_fold, names)}
    records = iter_in_steps(ldap_users.iter_records(directory))
    return [each async for each in records if not wanted.isdisjoint(_list_names(each))]


def _list_names(record: SignIn) -> tuple[str, str]:
    return fold_dn(ldap_users.get_dn(record)), record.name


def _fold(name: str) -> str:
    return fold_dn(name) if is_dn(name) else name.lower()
