"""Adds the access keys of MinIO's LDAP users to a directory, without asking the LDAP server. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

from iam import directory as ops
from iam import ldap_users
from iam.distinguished_names import fold_dn
from iam.errors import IamError
from iam.ldap_users import LdapUser
from iam.model import Directory
from iam.session import LDAP
from node.migration.minio_drives.stored_identities import LdapKey, build_access_key


def add_ldap_keys(
    directory: Directory, keys: Mapping[str, LdapKey], now_s: float
) -> tuple[Directory, list[str]]:
    """Returns the directory, and what could not be added. The first check by the server replaces what MinIO knew."""
    by_dn: dict[str, dict[str, LdapKey]] = defaultdict(dict)
    lost = []
    for name, each in keys.items():
        try:
            by_dn[fold_dn(each.key.owner)][name] = each
        except IamError as error:
            lost.append(describe_lost_key(name, error))
    # If an earlier attempt was interrupted, the server may have confirmed or revoked its users since.
    holders = {
        fold_dn(ldap_users.get_dn(record)): record.user
        for record in ldap_users.iter_records(directory)
    }
    for dn, own in by_dn.items():
        for name, each in own.items():
            if name in directory.all_access_key_ids:
                continue
            try:
                new, holder = (
                    (directory, holders[dn]) if dn in holders else _add_user(directory, own, now_s)
                )
                key = build_access_key(name, each.key, LDAP, now_s)
                directory = ops.add_access_key(new, holder, key, is_imported=True)
                holders[dn] = holder
            except IamError as error:
                lost.append(describe_lost_key(name, error))
    return directory, lost


def describe_lost_key(name: str, reason: object) -> str:
    return f"the access key {name!r} of an LDAP user: {reason}"


def _add_user(
    directory: Directory, keys: Mapping[str, LdapKey], now_s: float
) -> tuple[Directory, str]:
    """MinIO stores the name and the groups with each key, and here the keys share them.

    If they differ, any choice could add an Allow or drop a Deny, so the keys wait for the first check.
    """
    usable = [
        each for each in keys.values() if each.key.enabled and not 0 < each.key.expires_s <= now_s
    ]
    first = (usable or [*keys.values()])[0]
    user = LdapUser(dn=first.key.owner, username=first.username, groups=first.groups)
    directory = ldap_users.confirm_user(directory, user, now_s, 0)
    rights = {(each.username, frozenset(map(fold_dn, each.groups))) for each in usable}
    if len(rights) != 1 or not user.username:
        directory = ldap_users.revoke_user(directory, user.holder_name, now_s)
    return directory, user.holder_name
