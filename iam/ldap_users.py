"""What the LDAP server has last confirmed about each of its users who logged in or has keys (decision 0089).

Like a user of an OpenID provider, each has an IAM user with a `SignIn` (`iam.own_keys`). Here the sessions follow that
record too, so one write ends or changes all their access. Nothing in this module deletes a user or a key.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from itertools import takewhile

import msgspec
from msgspec.structs import replace

from . import directory as ops
from .distinguished_names import fold_dn, normalize_dn
from .ldap_mappings import list_user_mappings
from .model import Directory, Group, User
from .session import LDAP, SignIn

DN_KEY, USERNAME_KEY, GROUPS_KEY = "ldap:user", "ldap:username", "ldap:groups"  # as at MinIO
_PREFIX = "ldap-"


class LdapUser(msgspec.Struct, frozen=True, kw_only=True):
    """An entry that may log in. The DNs have the server's spelling."""

    dn: str
    username: str  # in lower case, and the same however the user spelled it
    unique_id: str = ""  # such as the entryUUID; empty if it is unknown
    groups: tuple[str, ...] = ()

    @property
    def holder_name(self) -> str:
        """The name of their IAM user. It follows the entry, so a later entry with the same DN inherits no keys."""
        return _derive_name(f"id {self.unique_id}" if self.unique_id else f"dn {fold_dn(self.dn)}")


def _derive_name(identity: str) -> str:
    return _PREFIX + hashlib.sha256(identity.encode()).hexdigest()[:32]


def build_sign_in(user: LdapUser, now_s: float) -> SignIn:
    """Raises InvalidName if a DN is malformed."""
    groups = tuple(sorted({*map(normalize_dn, user.groups)}))
    return SignIn(
        provider=LDAP,
        user=user.holder_name,
        name=user.username,
        policies=(),
        claims={DN_KEY: normalize_dn(user.dn), USERNAME_KEY: user.username, GROUPS_KEY: groups},
        issued_s=0.0,
        expires_s=0.0,
        verified_s=now_s,
    )


def strip_for_session(record: SignIn) -> SignIn:
    """A session needs only to find its record, and hundreds of groups would not fit into its token."""
    return replace(record, claims={})


def find_record(directory: Directory, holder_name: str) -> SignIn | None:
    holder = directory.user_index.get(holder_name)
    return None if holder is None else holder.find_sign_in(LDAP)


def get_dn(sign_in: SignIn) -> str:
    return str(sign_in.claims[DN_KEY])


def get_groups(sign_in: SignIn) -> tuple[str, ...]:
    return tuple(sign_in.claims[GROUPS_KEY])


def list_mappings(directory: Directory, sign_in: SignIn) -> list[Group]:
    return list_user_mappings(directory, get_dn(sign_in), get_groups(sign_in))


def iter_records(directory: Directory, after: str = "") -> Iterator[SignIn]:
    """Yields the stored sign-ins, revoked ones too, in the order of their IAM users' names."""
    users = directory.user_index.iter_after(after or _PREFIX)
    named = takewhile(lambda user: user.name.startswith(_PREFIX), users)
    return filter(None, (user.find_sign_in(LDAP) for user in named))


def find_holder(directory: Directory, user: LdapUser) -> User | None:
    """Returns the entry's IAM user, or else the one that was stored under its DN before its id was known."""
    users = directory.user_index
    return users.get(user.holder_name) or users.get(replace(user, unique_id="").holder_name)


def is_current(record: SignIn, new: SignIn, max_age_s: float) -> bool:
    """Returns whether a stored record says the same as `new`, and is younger than `max_age_s`."""
    age_s = abs(new.verified_s - record.verified_s)  # the last writer's clock may be ahead
    is_same = record.user == new.user and record.has_same_rights(new)
    return is_same and not record.is_revoked and age_s < max_age_s


def confirm_user(
    directory: Directory, user: LdapUser, now_s: float, resolution_s: float
) -> Directory:
    """Stores the entry, and creates its IAM user if necessary.

    Returns `directory` itself if the same entry was confirmed within `resolution_s`.
    """
    new, holder = build_sign_in(user, now_s), find_holder(directory, user)
    old = None if holder is None else holder.find_sign_in(LDAP)
    if holder is None:
        directory = ops.add_user(directory, new.user, now_s=now_s)
    elif holder.name != new.user:
        directory = _rename(directory, holder, new.user)
    elif old is not None and is_current(old, new, resolution_s):
        return directory
    return _store(directory, replace(new, revocations=old.revocations if old else 0))


def revoke_user(directory: Directory, holder_name: str, now_s: float) -> Directory:
    """Ends the user's sessions, and stops their keys until the next `confirm_user`."""
    old = find_record(directory, holder_name)
    if old is None or old.is_revoked:
        return directory
    revoked = replace(old, is_revoked=True, revocations=old.revocations + 1, verified_s=now_s)
    return _store(directory, revoked)


def is_named_by_dn(record: SignIn) -> bool:
    """Returns whether the entry's id is unknown, so that any entry with this DN would get the keys."""
    return record.user == LdapUser(dn=get_dn(record), username=record.name).holder_name


def release_dn(directory: Directory, holder_name: str) -> Directory:
    """Gives a revoked user a name that no entry has, so that a later entry with the same DN inherits nothing."""
    if (record := find_record(directory, holder_name)) is None:
        return directory
    holder = directory.user_index[holder_name]
    name = _derive_name(f"former {holder_name} {holder.created_s!r}")
    return _store(_rename(directory, holder, name), replace(record, user=name))


def _rename(directory: Directory, holder: User, name: str) -> Directory:
    """Drops the record, with which `rename_user` would refuse. The caller stores it again."""
    return ops.rename_user(ops.update_holder(directory, holder, sign_ins=()), holder.name, name)


def _store(directory: Directory, sign_in: SignIn) -> Directory:
    """Also binds the keys that the user got in another way, such as by an import."""
    holder = directory.user_index[sign_in.user]
    keys = tuple(replace(key, provider=LDAP) for key in holder.access_keys)
    return ops.update_holder(directory, holder, sign_ins=(sign_in,), access_keys=keys)
