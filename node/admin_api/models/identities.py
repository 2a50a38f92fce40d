"""Users, keys, policies, accounts and master keys."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from node.admin_api.models.base import Facts


class User(Facts):
    """`policies`, `groups` and `keys` are None for who may not ask for them. `canonical_id`: as ACLs name the user."""

    name: str
    enabled: bool
    policies: tuple[str, ...] | None
    inline_policies: tuple[str, ...] | None = None
    groups: tuple[str, ...] | None = None
    keys: tuple[str, ...] | None
    created_s: float
    canonical_id: str


class Group(Facts):
    """`members` and `policies` are None for who may not ask for them."""

    name: str
    created_s: float
    members: tuple[str, ...] | None
    policies: tuple[str, ...] | None
    inline_policies: tuple[str, ...] | None = None


class Groups(Facts):
    groups: tuple[Group, ...]


class NewGroup(Facts):
    name: str


class Role(Facts):
    """`trust` (who may take it on) and `policies` are None for who may not ask for them."""

    name: str
    created_s: float
    description: str = ""
    max_session_s: int
    trust: dict[str, object] | None
    policies: tuple[str, ...] | None
    inline_policies: tuple[str, ...] | None = None


class Roles(Facts):
    roles: tuple[Role, ...]


class NewRole(Facts):
    """`trust`: the document, or a text that holds it."""

    name: str
    trust: dict[str, object] | str
    description: str = ""
    max_session_s: int = Field(default=3600, ge=3600, le=43200)


class Users(Facts):
    users: tuple[User, ...]


class NewUser(Facts):
    name: str


class UserChange(Facts):
    enabled: bool


class NewKey(Facts):
    """Left out: random ones are made."""

    access_key: str = ""
    secret_key: str = ""


class Key(Facts):
    access_key: str
    secret_key: str


class KeyFacts(Facts):
    """An access key without its secret. `used_s`: when it was last used, within a quarter of an hour; None: never."""

    access_key: str
    enabled: bool
    created_s: float
    used_s: float | None = None


class Keys(Facts):
    keys: tuple[KeyFacts, ...]


class Import(Facts):
    """What an import does, one line each. `lost`: what is in the archive and has no counterpart here; `conflicts`:
    what exists here and means something else; `differences`: rights that differ from those at MinIO."""

    done: tuple[str, ...]
    lost: tuple[str, ...]
    conflicts: tuple[str, ...] = ()
    differences: tuple[str, ...] = ()


class MasterKey(Facts):
    """A key that wraps the keys of encrypted objects. It is never shown."""

    name: str
    versions: int = 1


class MasterKeys(Facts):
    master_keys: tuple[MasterKey, ...]


class Account(Facts):
    """An owner of buckets beside the first account. `id` is its canonical id, as S3 shows it."""

    id: str
    account_id: str
    display_name: str
    access_keys: tuple[str, ...]
    created_s: float


class Accounts(Facts):
    accounts: tuple[Account, ...]


class NewAccount(Facts):
    name: str


class AccountKey(Facts):
    """A new account with its access key."""

    id: str
    account_id: str
    display_name: str
    access_key: str
    secret_key: str


class Policy(Facts):
    """`document`: the policy's JSON; a text that holds it is taken as well. None for who may not read it."""

    name: str
    document: dict[str, object] | str | None
    built_in: bool = False


class Policies(Facts):
    policies: tuple[Policy, ...]


class PolicyText(Facts):
    """A document, or a text that holds it."""

    document: dict[str, object] | str


class PolicyDoubts(Facts):
    """One sentence for each action that no request asks for."""

    doubts: tuple[str, ...] = ()


class PolicyWords(Facts):
    """What may stand in a policy."""

    actions: tuple[str, ...]
    conditions: tuple[str, ...]
    resources: tuple[str, ...]


class Question(Facts):
    """May the `name` do `actions` to `resources`? `document`: with this policy too; without a name with it alone."""

    kind: Literal["user", "group", "role"] = "user"
    name: str = ""
    document: dict[str, object] | str | None = None
    actions: tuple[str, ...] = Field(min_length=1)
    resources: tuple[str, ...] = ()


class Decision(Facts):
    """`implicitDeny`: nothing allows it."""

    action: str
    resource: str
    decision: Literal["allowed", "explicitDeny", "implicitDeny"]


class Decisions(Facts):
    decisions: tuple[Decision, ...]


class Credentials(Facts):
    access_key: str = Field(max_length=256)
    secret_key: str = Field(max_length=256)


class Session(Facts):
    """`csrf` goes into the X-CSRF-Token header of every change."""

    name: str
    root: bool
    csrf: str
    expires_s: float
