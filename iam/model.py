"""The IAM data model: users, groups, roles, access keys, policies, and the `Directory` that contains them.

A directory is immutable; ``directory`` and ``accounts`` return new ones. Its indexes are built on first use, once
per version, and are not part of its value.

The top-level directory is the default account's, and each other account has a nested one. Buckets and objects are
owned by a name: "root", the owner name of a user in the default account, or an account name.

A holder is an identity that can have policies: a user, group or role.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Mapping
from enum import StrEnum
from functools import cached_property, lru_cache
from typing import Any, TypeAlias

import msgspec

from .evaluate import CompiledPolicy, load_policy
from .session import Session

ACCOUNT_ID = "000000000000"  # the default account
_OWNER_SEPARATOR = "#"  # separates user name and suffix in an owner name; not valid in user names
AWS = "aws"  # stands for the account in the ARNs of built-in policies


def iam_arn(account: str, kind: str, name: str, path: str = "/") -> str:
    """Builds an IAM ARN. ``kind`` is user, group, role or policy, and ``path`` begins and ends with a slash."""
    return f"arn:aws:iam::{account}:{kind}{path}{name}"


class KeyStatus(StrEnum):
    ACTIVE = "Active"
    INACTIVE = "Inactive"


class AccessKey(msgspec.Struct, frozen=True, kw_only=True):
    id: str
    secret: str
    status: KeyStatus = KeyStatus.ACTIVE
    created_s: float  # Unix time, like all times in this module
    policy: str = ""  # an optional document that restricts the user's permissions for this key
    expires_s: float = 0.0  # 0: never
    title: str = ""  # display name
    description: str = ""

    def __repr__(self) -> str:
        return f"AccessKey(id={self.id!r}, status={self.status.value})"


Tags: TypeAlias = tuple[tuple[str, str], ...]  # names and values
Ids: TypeAlias = tuple[tuple[str, str], ...]  # principals as a policy names them, and their ids


class InlinePolicy(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    document: str


class User(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    access_keys: tuple[AccessKey, ...] = ()
    policies: tuple[str, ...] = ()  # names, in the order of attachment
    enabled: bool = True
    created_s: float
    path: str = "/"
    inline: tuple[InlinePolicy, ...] = ()
    tags: Tags = ()
    boundary: str = ""  # the name of the permissions boundary policy
    made_as: str = ""  # the owner name, if it differs from `name`

    @property
    def stable_name(self) -> str:
        return self.made_as or self.name

    first_name = stable_name  # former name


class Group(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    members: tuple[str, ...] = ()
    policies: tuple[str, ...] = ()
    created_s: float
    path: str = "/"
    inline: tuple[InlinePolicy, ...] = ()
    made_as: str = ""

    @property
    def stable_name(self) -> str:
        return self.made_as or self.name

    first_name = stable_name  # former name


class MfaDevice(msgspec.Struct, frozen=True, kw_only=True):
    """A virtual MFA device (an authenticator app), which shares the 20-byte ``secret``."""

    name: str
    path: str = "/"
    secret: bytes
    created_s: float
    user: str = ""  # set once the device is enabled
    enabled_s: float = 0.0
    ahead_steps: int = 0  # its clock offset, in steps of 30 s
    used_step: int = 0  # time step of the last accepted code
    tags: Tags = ()

    def __repr__(self) -> str:
        return f"MfaDevice({self.name!r}, user={self.user!r})"


class Role(msgspec.Struct, frozen=True, kw_only=True):
    name: str
    trust: str  # a trust policy, JSON as it was written
    policies: tuple[str, ...] = ()
    created_s: float
    path: str = "/"
    inline: tuple[InlinePolicy, ...] = ()
    description: str = ""
    max_session_s: int = 3600
    tags: Tags = ()
    boundary: str = ""
    # Ids of the principals in ``trust`` (``iam.ids``); None if unresolved.
    principals: Ids | None = None


Holder: TypeAlias = User | Group | Role


def derive_unique_id(prefix: str, account: str, name: str, created_s: float) -> str:
    """Returns an id that differs from that of any later entity with the same name."""
    seed = f"{prefix} {account} {name} {created_s!r}".encode()
    return prefix + base64.b32encode(hashlib.sha256(seed).digest()).decode("ascii")[:17]


def principal_id(account: str, holder: Holder) -> str:
    """Returns the unique id of a user, group or role, which a rename does not change."""
    prefix = {User: "AIDA", Group: "AGPA", Role: "AROA"}[type(holder)]
    name = holder.name if isinstance(holder, Role) else holder.stable_name
    return derive_unique_id(prefix, account, name, holder.created_s)


class PolicyVersion(msgspec.Struct, frozen=True, kw_only=True):
    number: int
    document: str
    created_s: float


class Policy(msgspec.Struct, frozen=True, kw_only=True):
    """A managed policy. ``document`` and ``number`` are its default version, and ``others`` the remaining ones."""

    name: str
    document: str  # JSON as it was written
    built_in: bool = False
    created_s: float = 0.0
    path: str = "/"
    description: str = ""
    number: int = 1
    newest: int = 1  # version numbers are never reused
    changed_s: float = 0.0
    others: tuple[PolicyVersion, ...] = ()
    tags: Tags = ()


class Provider(msgspec.Struct, frozen=True, kw_only=True):
    """An OpenID Connect identity provider, whose tokens are accepted if their audience is one of `clients`."""

    url: str  # with its scheme, without a slash at the end
    clients: tuple[str, ...] = ()
    thumbprints: tuple[str, ...] = ()  # kept for tools that read back what they wrote
    created_s: float

    @property
    def name(self) -> str:
        """The issuer as ARNs and condition keys name it: without the scheme."""
        return self.url.partition("://")[2]


def _built_in_policy(name: str, *actions: str) -> Policy:
    statement = {"Effect": "Allow", "Action": list(actions), "Resource": "*"}
    document = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
    return Policy(name=name, document=document, built_in=True)


# Not stored: each version of Holdfast defines its own.
BUILT_IN_POLICIES: Mapping[str, Policy] = {
    policy.name: policy
    for policy in (
        _built_in_policy("readonly", "s3:Get*", "s3:List*"),
        _built_in_policy("readwrite", "s3:*"),
        _built_in_policy(
            "writeonly",
            "s3:PutObject",
            "s3:PutObjectTagging",
            "s3:AbortMultipartUpload",
            "s3:ListMultipartUploadParts",
        ),
        _built_in_policy("admin", "*"),
        _built_in_policy("diagnostics", "admin:Get*", "admin:List*"),
        # The names of the equivalent AWS managed policies.
        _built_in_policy("AdministratorAccess", "*"),
        _built_in_policy("AmazonS3FullAccess", "s3:*"),
        _built_in_policy("AmazonS3ReadOnlyAccess", "s3:Get*", "s3:List*"),
        _built_in_policy("IAMFullAccess", "iam:*"),
        _built_in_policy("IAMReadOnlyAccess", "iam:Get*", "iam:List*", "iam:Simulate*"),
    )
}


class PrincipalKind(StrEnum):
    ROOT = "Account"  # the cluster's root user, exempt from policies
    OWNER = "Owner"  # an account's owner, with full access to that account
    USER = "User"
    ROLE = "AssumedRole"
    ANONYMOUS = "Anonymous"


@lru_cache(maxsize=1024)
def canonical_id(name: str) -> str:
    """Returns an owner's S3 canonical user id: the SHA-256 of the owner name, as 64 hex digits."""
    return hashlib.sha256(b"holdfast-owner:" + name.encode()).hexdigest()


def unique_owner_name(user: User) -> str:
    return derive_unique_id(f"{user.name}{_OWNER_SEPARATOR}", ACCOUNT_ID, user.name, user.created_s)


def owner_display_name(owner: str) -> str:
    """Returns an owner's display name. Two owners may share one, but their canonical ids differ."""
    return owner.partition(_OWNER_SEPARATOR)[0]


class Principal(msgspec.Struct, frozen=True, kw_only=True):
    """An authenticated caller. ``arn`` is empty for anonymous requests."""

    kind: PrincipalKind
    name: str = ""
    arn: str = ""
    account: str = ACCOUNT_ID
    owner: str = ""  # the owner name for buckets and objects that it creates
    mfa_s: float = 0.0  # when it authenticated with MFA, or 0
    session: Session | None = None  # set for temporary credentials
    key_policy: str = ""  # the policy of the access key that it used

    @property
    def is_root(self) -> bool:
        return self.kind is PrincipalKind.ROOT

    @property
    def owns_created_objects(self) -> bool:
        """Whether it is ``owner`` itself, rather than a user or role that creates objects on an account's behalf."""
        if self.kind is PrincipalKind.USER:
            return self.account == ACCOUNT_ID
        return self.kind in (PrincipalKind.ROOT, PrincipalKind.OWNER)

    speaks_for_owner = owns_created_objects  # former name


ROOT = Principal(
    kind=PrincipalKind.ROOT, name="root", arn=f"arn:aws:iam::{ACCOUNT_ID}:root", owner="root"
)
ANONYMOUS = Principal(kind=PrincipalKind.ANONYMOUS)


class Credential(msgspec.Struct, frozen=True, kw_only=True):
    """An access key's secret and the principal that it authenticates, as ``find_credential`` returns them."""

    principal: Principal
    access_key_id: str
    secret: str
    expires_s: float = 0.0  # 0: never

    def __repr__(self) -> str:
        return f"Credential({self.access_key_id!r} of {self.principal.name!r})"


class MasterKey(msgspec.Struct, frozen=True, kw_only=True):
    """A key that wraps the keys of encrypted objects. The last of `versions` (32 bytes each) wraps new ones."""

    name: str
    versions: tuple[bytes, ...]

    def __repr__(self) -> str:
        return f"MasterKey({self.name!r}, {len(self.versions)} versions)"


class Account(msgspec.Struct, frozen=True, kw_only=True):
    """An additional account, with its own identities and with access keys that have full access to it."""

    id: str  # 12 digits
    name: str
    access_keys: tuple[AccessKey, ...] = ()
    created_s: float
    identities: Directory


class Directory(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """All identities of one account. The default account's directory also contains the other accounts.

    ``version`` increases by one with each change.
    """

    version: int = 0
    users: tuple[User, ...] = ()
    policies: tuple[Policy, ...] = ()  # without the built-in ones
    groups: tuple[Group, ...] = ()
    master_keys: tuple[MasterKey, ...] = ()
    roles: tuple[Role, ...] = ()
    providers: tuple[Provider, ...] = ()
    account: str = ACCOUNT_ID
    # the account name; empty in the default account, whose users are owners themselves
    owner: str = ""
    accounts: tuple[Account, ...] = ()
    mfa_devices: tuple[MfaDevice, ...] = ()
    alias: str = ""  # the account alias

    # ---- by name --------------------------------------------------------------------------------
    @cached_property
    def user_index(self) -> Mapping[str, User]:
        return {user.name: user for user in self.users}

    @cached_property
    def names_by_canonical_id(self) -> Mapping[str, str]:
        users = {canonical_id(user.stable_name): user.name for user in self.users}
        others = (ROOT.name, *self.account_index)
        return users | {canonical_id(name): name for name in others}

    @cached_property
    def owner_names(self) -> frozenset[str]:
        firsts = (user.stable_name for user in self.users)
        return frozenset((ROOT.name, *self.user_index, *firsts, *self.account_index))

    @cached_property
    def group_index(self) -> Mapping[str, Group]:
        return {group.name: group for group in self.groups}

    @cached_property
    def role_index(self) -> Mapping[str, Role]:
        return {role.name: role for role in self.roles}

    @property
    def policy_holders(self) -> tuple[Holder, ...]:
        return (*self.users, *self.groups, *self.roles)

    @cached_property
    def provider_index(self) -> Mapping[str, Provider]:
        return {provider.name: provider for provider in self.providers}

    @cached_property
    def policy_index(self) -> Mapping[str, Policy]:
        """Policies by name. A stored policy shadows a built-in one that a later version introduced."""
        return dict(BUILT_IN_POLICIES) | {policy.name: policy for policy in self.policies}

    @cached_property
    def key_index(self) -> Mapping[str, tuple[User, AccessKey]]:
        return {key.id: (user, key) for user in self.users for key in user.access_keys}

    # ---- accounts -------------------------------------------------------------------------------
    @cached_property
    def account_index(self) -> Mapping[str, Account]:
        return {account.name: account for account in self.accounts}

    @cached_property
    def directories_by_account(self) -> Mapping[str, Directory]:
        return {self.account: self} | {each.id: each.identities for each in self.accounts}

    @cached_property
    def arns_by_principal_id(self) -> Mapping[str, str]:
        return {
            principal_id(account, holder): iam_arn(account, kind, holder.name, holder.path)
            for account, each in self.directories_by_account.items()
            for kind, holders in (("user", each.users), ("role", each.roles))
            for holder in holders
        }

    def get_account_id(self, owner: str) -> str:
        found = self.account_index.get(owner)
        return self.account if found is None else found.id

    @cached_property
    def all_access_key_ids(self) -> frozenset[str]:
        return frozenset(self.key_index).union(
            *(account.identities.key_index for account in self.accounts),
            *((key.id for key in account.access_keys) for account in self.accounts),
        )

    @cached_property
    def credential_index(self) -> Mapping[str, Credential]:
        """The credentials that may be used now: active keys of enabled users, and of accounts."""
        found = {
            key.id: Credential(
                principal=Principal(
                    kind=PrincipalKind.USER,
                    name=user.name,
                    arn=iam_arn(self.account, "user", user.name, user.path),
                    account=self.account,
                    owner=self.owner or user.stable_name,
                    key_policy=key.policy,
                ),
                access_key_id=key.id,
                secret=key.secret,
                expires_s=key.expires_s,
            )
            for user in self.users
            if user.enabled
            for key in user.access_keys
            if key.status is KeyStatus.ACTIVE
        }
        for account in self.accounts:
            found |= account.identities.credential_index
            owner = Principal(
                kind=PrincipalKind.OWNER,
                name=account.name,
                arn=f"arn:aws:iam::{account.id}:root",
                account=account.id,
                owner=account.name,
            )
            found |= {
                key.id: Credential(principal=owner, access_key_id=key.id, secret=key.secret)
                for key in account.access_keys
                if key.status is KeyStatus.ACTIVE
            }
        return found

    # ---- policies -------------------------------------------------------------------------------
    @cached_property
    def groups_by_user(self) -> Mapping[str, tuple[Group, ...]]:
        found: dict[str, list[Group]] = {}
        for group in self.groups:
            for member in group.members:
                found.setdefault(member, []).append(group)
        return {name: tuple(groups) for name, groups in found.items()}

    @cached_property
    def principal_policies_cache(self) -> dict[str, Any]:
        return {}

    @cached_property
    def _compiled_policies_cache(self) -> dict[str, tuple[CompiledPolicy, ...]]:
        return {}

    def compiled_policies(self, holder: User | Role) -> tuple[CompiledPolicy, ...]:
        """Returns the policies of a user or role, including those of the user's groups."""
        key = f"{type(holder).__name__}/{holder.name}"
        found = self._compiled_policies_cache.get(key)
        if found is None:
            holders: list[Holder] = [holder]
            if isinstance(holder, User):
                holders += self.groups_by_user.get(holder.name, ())
            names = dict.fromkeys(name for each in holders for name in each.policies)
            documents = [self.policy_index[name].document for name in names]
            documents += [policy.document for each in holders for policy in each.inline]
            found = self._compiled_policies_cache[key] = tuple(
                load_policy(document) for document in documents
            )
        return found

    # Former names.
    account_of = get_account_id
    identities = property(lambda self: self.directories_by_account)
    holders = property(lambda self: self.policy_holders)
    principal_index = property(lambda self: self.arns_by_principal_id)
    canonical_index = property(lambda self: self.names_by_canonical_id)
    own_facts = property(lambda self: self.principal_policies_cache)
    taken_keys = property(lambda self: self.all_access_key_ids)
    groups_of = property(lambda self: self.groups_by_user)


# Former names, kept for code that imports them.
owner_of_its_own = unique_owner_name
owner_shown = owner_display_name
unique_id = derive_unique_id
