"""The immutable values that an IAM directory contains: users, groups, roles, access keys and policies.

`iam.model` exports them together with the `Directory`. A holder is an identity that can have policies: a user, group
or role.
"""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Mapping
from enum import StrEnum
from functools import lru_cache

import msgspec

from .session import Session, SignIn

ACCOUNT_ID = "000000000000"  # the default account
_OWNER_SEPARATOR = (
    "#"  # precedes the suffix of an owner name; a user with one in the name has a suffix
)
# Precedes the suffix of an account's owner name. It sorts before every character of a name, and it is not
# _OWNER_SEPARATOR, by which 0.4.0 recognizes a user of the default account.
ACCOUNT_SEPARATOR = "!"
_SUFFIX_CHARACTERS = 17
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
    provider: str = ""  # set if a signed-in person created it; see `iam.own_keys`

    def __repr__(self) -> str:
        return f"AccessKey(id={self.id!r}, status={self.status.value})"


type Tags = tuple[tuple[str, str], ...]  # names and values
type Ids = tuple[tuple[str, str], ...]  # principals as a policy names them, and their ids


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
    sign_ins: tuple[SignIn, ...] = ()  # the newest through each identity provider

    def find_sign_in(self, provider: str) -> SignIn | None:
        """A renamed user has none, because no further sign-in would find it to restrict its keys."""
        own = (each for each in self.sign_ins if each.user == self.name)
        return next((each for each in own if each.provider == provider), None)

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
    ldap_dn: str = (
        ""  # set if it holds the policies of an LDAP user or group; see `iam.ldap_mappings`
    )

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


Holder = User | Group | Role


def derive_unique_id(prefix: str, account: str, name: str, created_s: float) -> str:
    """Returns an id that differs from that of any later entity with the same name."""
    seed = f"{prefix} {account} {name} {created_s!r}".encode()
    return (
        prefix
        + base64.b32encode(hashlib.sha256(seed).digest()).decode("ascii")[:_SUFFIX_CHARACTERS]
    )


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
    tags: Tags = ()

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
    SIGNED_IN = "FederatedUser"  # a person with a `SignIn`, by a session or by their own key
    ANONYMOUS = "Anonymous"


@lru_cache(maxsize=1024)
def canonical_id(name: str) -> str:
    """Returns an owner's S3 canonical user id: the SHA-256 of the owner name, as 64 hex digits."""
    return hashlib.sha256(b"holdfast-owner:" + name.encode()).hexdigest()


def unique_owner_name(user: User) -> str:
    return derive_unique_id(f"{user.name}{_OWNER_SEPARATOR}", ACCOUNT_ID, user.name, user.created_s)


def unique_account_owner_name(name: str, first_key: AccessKey, created_s: float) -> str:
    """The key's id is random, so the result is new even if the clock has been set back."""
    return derive_unique_id(name + ACCOUNT_SEPARATOR, first_key.id, name, created_s)


def is_unique_user_owner_name(owner: str) -> bool:
    return _OWNER_SEPARATOR in owner


def account_display_name(owner: str) -> str:
    """Returns the name that an account was given. Accounts from before 0.5.0 have no suffix."""
    end = -_SUFFIX_CHARACTERS - 1
    return owner[:end] if owner[end : end + 1] == ACCOUNT_SEPARATOR else owner


def owner_display_name(owner: str) -> str:
    """Returns an owner's display name. Two owners may share one, but their canonical ids differ."""
    if _OWNER_SEPARATOR in owner:
        return owner.rsplit(_OWNER_SEPARATOR, 1)[0]
    return account_display_name(owner)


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
    key_expires_s: float = 0.0  # when that key stops working; 0: never
    sign_in: SignIn | None = None
    default_policies: Mapping[
        str, Policy
    ] = {}  # those that `sign_in` can name without being stored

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


def build_signed_in_principal(sign_in: SignIn, key_policy: str = "") -> Principal:
    """Like a role, the person creates buckets and objects for the account, and so gains no rights as their owner."""
    return Principal(
        kind=PrincipalKind.SIGNED_IN,
        name=sign_in.user,
        arn=iam_arn(ACCOUNT_ID, "user", sign_in.user),
        owner=ROOT.owner,
        key_policy=key_policy,
        sign_in=sign_in,
    )


class Credential(msgspec.Struct, frozen=True, kw_only=True):
    """An access key's secret and the principal that it authenticates, as ``find_credential`` returns them."""

    principal: Principal
    access_key_id: str
    secret: str
    expires_s: float = 0.0  # 0: never
    created_s: float = 0.0

    def __repr__(self) -> str:
        return f"Credential({self.access_key_id!r} of {self.principal.name!r})"


class MasterKey(msgspec.Struct, frozen=True, kw_only=True):
    """A key that wraps the keys of encrypted objects. The last of `versions` (32 bytes each) wraps new ones."""

    name: str
    versions: tuple[bytes, ...]

    def __repr__(self) -> str:
        return f"MasterKey({self.name!r}, {len(self.versions)} versions)"


class AccountRecord(msgspec.Struct, frozen=True, kw_only=True):
    """An additional account without its identities."""

    id: str  # 12 digits
    name: str  # the owner name, which no other account ever has
    access_keys: tuple[AccessKey, ...] = ()
    created_s: float

    @property
    def display_name(self) -> str:
        return account_display_name(self.name)


class AccountDocument(AccountRecord, frozen=True, kw_only=True):
    identities: DirectoryDocument


class DirectoryDocument(msgspec.Struct, frozen=True, kw_only=True):
    """The complete contents of a directory as plain values, as `iam.stored` writes them."""

    version: int = 0
    users: tuple[User, ...] = ()
    policies: tuple[Policy, ...] = ()  # without the built-in ones
    groups: tuple[Group, ...] = ()
    master_keys: tuple[MasterKey, ...] = ()
    roles: tuple[Role, ...] = ()
    providers: tuple[Provider, ...] = ()
    account: str = ACCOUNT_ID
    owner: str = ""
    accounts: tuple[AccountDocument, ...] = ()
    mfa_devices: tuple[MfaDevice, ...] = ()
    alias: str = ""
