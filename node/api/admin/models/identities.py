"""JSON models for users, groups, roles, access keys, policies, accounts and master keys."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from node.api.admin.models.base import ApiModel

_END_OF_YEAR_9999_S = 253_402_300_799  # later times cannot be formatted as dates


class User(ApiModel):
    """An IAM user. Lists that the caller may not read are None. `canonical_id` identifies the user in ACLs.

    `person` names the OpenID or LDAP user whose access keys it holds, if any. An LDAP user has an `ldap_dn`, and is
    `ldap_revoked` while the LDAP server has removed or disabled them.
    """

    name: str
    enabled: bool
    policies: tuple[str, ...] | None
    inline_policies: tuple[str, ...] | None = None
    groups: tuple[str, ...] | None = None
    keys: tuple[str, ...] | None
    created_s: float
    canonical_id: str
    person: str = ""
    ldap_dn: str = ""
    ldap_revoked: bool = False


class Group(ApiModel):
    """An IAM group. Lists that the caller may not read are None.

    With an `ldap_dn`, it holds the policies of that LDAP "user" or "group" (`ldap_kind`), and cannot have members.
    """

    name: str
    created_s: float
    members: tuple[str, ...] | None
    policies: tuple[str, ...] | None
    inline_policies: tuple[str, ...] | None = None
    ldap_dn: str = ""
    ldap_kind: str = ""


class LdapEntry(ApiModel):
    dn: str


class LdapMapping(ApiModel):
    """The managed policies of an LDAP "user" or "group". `group` is the IAM group that stores them."""

    kind: str
    dn: str
    policies: tuple[str, ...]
    group: str


class LdapPolicies(LdapEntry):
    """The mappings that apply to an entry, without those that the caller may not read."""

    mappings: tuple[LdapMapping, ...]


class Groups(ApiModel):
    groups: tuple[Group, ...]


class NewGroup(ApiModel):
    name: str


class Role(ApiModel):
    """An IAM role. `trust` is its trust policy. Values that the caller may not read are None."""

    name: str
    created_s: float
    description: str = ""
    max_session_s: int
    trust: dict[str, object] | None
    policies: tuple[str, ...] | None
    inline_policies: tuple[str, ...] | None = None


class Roles(ApiModel):
    roles: tuple[Role, ...]


class NewRole(ApiModel):
    """Creates a role. `trust` is the trust policy, as an object or a JSON string."""

    name: str
    trust: dict[str, object] | str
    description: str = ""
    max_session_s: int = Field(default=3600, ge=3600, le=43200)


class Users(ApiModel):
    users: tuple[User, ...]


class SetEnabledRequest(ApiModel):
    enabled: bool


class NewAccessKey(ApiModel):
    """Creates an access key. An omitted ID or secret is generated.

    `name` is a label without control characters. `expires_s` is a Unix time in the future, or None for never.
    """

    access_key: str = ""
    secret_key: str = ""
    name: str = Field(default="", max_length=128, pattern=r"^[^\x00-\x1f\x7f-\x9f]*$")
    expires_s: float | None = Field(default=None, le=_END_OF_YEAR_9999_S, allow_inf_nan=False)


class AccessKeyPair(ApiModel):
    """A new access key with its secret. `expires_s` is None if the key never expires."""

    access_key: str
    secret_key: str
    name: str = ""
    expires_s: float | None = None


class NewUser(ApiModel):
    """Creates a user, optionally with managed policies, group memberships and an access key."""

    name: str
    policies: tuple[str, ...] = Field(default=(), max_length=100)
    groups: tuple[str, ...] = Field(default=(), max_length=100)
    key: NewAccessKey | None = None


class CreatedUser(User):
    """A new user. `key` is their access key, if the request asked for one."""

    key: AccessKeyPair | None = None


class AccessKeyInfo(ApiModel):
    """An access key without its secret. `used_s` is its last recorded use, accurate to 15 minutes.

    `expires_s` is None if the key never expires. An expired key is rejected even if it is `enabled`.
    """

    access_key: str
    enabled: bool
    created_s: float
    used_s: float | None = None
    name: str = ""
    expires_s: float | None = None
    expired: bool = False


class AccessKeyList(ApiModel):
    keys: tuple[AccessKeyInfo, ...]


class ImportResult(ApiModel):
    """The result of an import, one line per item.

    `lost` items have no equivalent in Holdfast, `conflicts` already exist with another meaning, and `differences`
    are permissions that differ from those in MinIO.
    """

    done: tuple[str, ...]
    lost: tuple[str, ...]
    conflicts: tuple[str, ...] = ()
    differences: tuple[str, ...] = ()


class MasterKey(ApiModel):
    """A key that wraps the data keys of encrypted objects. The key material is never returned."""

    name: str
    versions: int = 1


class MasterKeys(ApiModel):
    master_keys: tuple[MasterKey, ...]


class Account(ApiModel):
    """An account other than the default one. `id` is its S3 canonical ID."""

    id: str
    account_id: str
    display_name: str
    access_keys: tuple[str, ...]
    created_s: float


class Accounts(ApiModel):
    accounts: tuple[Account, ...]


class NewAccount(ApiModel):
    name: str


class CreatedAccount(ApiModel):
    """A new account with its access key."""

    id: str
    account_id: str
    display_name: str
    access_key: str
    secret_key: str


class Policy(ApiModel):
    """A managed policy. `document` is an object or a JSON string, or None if the caller may not read it."""

    name: str
    document: dict[str, object] | str | None
    built_in: bool = False


class Policies(ApiModel):
    policies: tuple[Policy, ...]


class PolicyText(ApiModel):
    """A policy document, as an object or a JSON string."""

    document: dict[str, object] | str


class PolicyWarnings(ApiModel):
    """Warnings about a policy: one for each unknown action."""

    doubts: tuple[str, ...] = ()


class PolicyCompletions(ApiModel):
    """Autocomplete values for the policy editor."""

    actions: tuple[str, ...]
    conditions: tuple[str, ...]
    resources: tuple[str, ...]


class SimulationRequest(ApiModel):
    """Simulates `actions` on `resources` for the principal `name`, the policy `document`, or both together."""

    kind: Literal["user", "group", "role"] = "user"
    name: str = ""
    document: dict[str, object] | str | None = None
    actions: tuple[str, ...] = Field(min_length=1)
    resources: tuple[str, ...] = ()


class SimulationResult(ApiModel):
    """One result of a simulation. `implicitDeny` means that no policy allows the action."""

    action: str
    resource: str
    decision: Literal["allowed", "explicitDeny", "implicitDeny"]


class SimulationResults(ApiModel):
    decisions: tuple[SimulationResult, ...]


class LoginRequest(ApiModel):
    access_key: str = Field(max_length=256)
    secret_key: str = Field(max_length=256)


class ConsoleSession(ApiModel):
    """A console session. Send `csrf` in the X-CSRF-Token header of every request that changes data."""

    name: str
    root: bool
    csrf: str
    expires_s: float
