"""The IAM data model: the `Directory`, and the users, groups, roles, access keys and policies that it contains.

A directory is immutable; ``directory`` and ``accounts`` return new ones of the same class. Lookups and changes use
sorted rows (``iam.rows``) that successive versions share. A `DirectoryView` holds nothing else, so a lookup, a page or
a change costs the same whatever the number of identities.

The top-level directory is the default account's, and each other account has a nested one. Buckets and objects are
owned by a name: "root", or the owner name of an account or of a user in the default account.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Set
from functools import cached_property
from itertools import chain, takewhile
from typing import Any

import msgspec

from . import rows as layout
from .bucket_grants import load_inline_policies
from .entities import (
    ACCOUNT_ID,
    ACCOUNT_SEPARATOR,
    ANONYMOUS,
    AWS,
    BUILT_IN_POLICIES,
    ROOT,
    AccessKey,
    AccountDocument,
    AccountRecord,
    Credential,
    DirectoryDocument,
    Group,
    Holder,
    Ids,
    InlinePolicy,
    KeyStatus,
    MasterKey,
    MfaDevice,
    Policy,
    PolicyVersion,
    Principal,
    PrincipalKind,
    Provider,
    Role,
    Tags,
    User,
    account_display_name,
    build_signed_in_principal,
    canonical_id,
    derive_unique_id,
    iam_arn,
    owner_display_name,
    principal_id,
    unique_owner_name,
)
from .evaluate import CompiledPolicy, load_policy
from .row_documents import order_like, read_document, write_document
from .row_map import RowMap, Steps, run_steps
from .rows import E, Entity, Header, Index, Kind, RowEditor, read_count, read_text, scan_table
from .sized_cache import SizedDict
from .tables import Lookup, PolicyTable, Table

__all__ = [
    "ACCOUNT_ID", "ANONYMOUS", "AWS", "BUILT_IN_POLICIES", "ROOT", "AccessKey", "Account",
    "Credential", "Directory", "DirectoryView", "Group", "Holder", "Ids", "InlinePolicy", "KeyStatus", "MasterKey",
    "MfaDevice", "Policy", "PolicyVersion", "Principal", "PrincipalKind", "Provider", "Role",
    "Tags", "User", "canonical_id", "derive_unique_id", "iam_arn", "owner_display_name",
    "owner_of_its_own", "owner_shown", "principal_id", "unique_id", "unique_owner_name",
]  # fmt: skip

OWNERS_KEPT = 4096  # owner names whose account ids are cached per directory


class Account(msgspec.Struct, frozen=True, kw_only=True):
    """An additional account, with its own identities and with access keys that have full access to it."""

    id: str  # 12 digits
    name: str  # the owner name, which no other account ever has
    access_keys: tuple[AccessKey, ...] = ()
    created_s: float
    identities: Directory

    @property
    def display_name(self) -> str:
        return account_display_name(self.name)

    def to_document(self) -> AccountDocument:
        fields = msgspec.structs.asdict(self)
        fields["identities"] = self.identities.to_document()
        return AccountDocument(**fields)


class Directory(msgspec.Struct, frozen=True, kw_only=True, dict=True):
    """All identities of one account. The default account's directory also contains the other accounts.

    ``version`` increases by one with each change. ``owner`` is the account's owner name, and is empty in the
    default account, whose users are owners themselves. Each change builds all fields again, unless this is a
    `DirectoryView`.
    """

    version: int = 0
    users: tuple[User, ...] = ()
    policies: tuple[Policy, ...] = ()  # without the built-in ones
    groups: tuple[Group, ...] = ()
    master_keys: tuple[MasterKey, ...] = ()
    roles: tuple[Role, ...] = ()
    providers: tuple[Provider, ...] = ()
    account: str = ACCOUNT_ID
    owner: str = ""
    accounts: tuple[Account, ...] = ()
    mfa_devices: tuple[MfaDevice, ...] = ()
    alias: str = ""

    @staticmethod
    def from_rows(rows: RowMap, account: str = ACCOUNT_ID, *, is_nested: bool = False) -> Directory:
        # msgspec bypasses a view's properties. This value makes it refuse to encode one, rather than omit everything.
        return DirectoryView(account=account, users=NotImplemented)._bind(rows, is_nested)

    def _bind(self, rows: RowMap, is_nested: bool) -> Directory:
        self.__dict__.update(
            rows=rows, is_nested=is_nested, principal_policies_cache=SizedDict(), _account_ids={}
        )
        return self

    @cached_property
    def rows(self) -> RowMap:
        """The rows of all accounts."""
        return run_steps(write_document(RowMap(), self.to_document()))

    @cached_property
    def is_nested(self) -> bool:
        return False

    @cached_property
    def principal_policies_cache(self) -> SizedDict[Any]:
        return SizedDict()

    @cached_property
    def _account_ids(self) -> dict[str, str]:
        return {}

    def to_document(self) -> DirectoryDocument:
        fields = msgspec.structs.asdict(self)
        fields["accounts"] = tuple(each.to_document() for each in self.accounts)
        return DirectoryDocument(**fields)

    # ---- new versions ---------------------------------------------------------------------------
    def with_rows(self, rows: RowMap) -> Directory:
        return _build_directory(rows, read_document(rows, self.account), self, self.is_nested)

    def start_next_version(self, **header: str) -> RowEditor:
        """Returns an editor in which the version is already increased. Pass its result to `with_rows`."""
        editor, old = RowEditor(self.rows), self._header
        editor.set_header(
            self.account, msgspec.structs.replace(old, version=old.version + 1, **header)
        )
        return editor

    def with_changes(
        self,
        *put: Entity,
        remove: Iterable[Entity] = (),
        join: Iterable[tuple[str, str]] = (),
        leave: Iterable[tuple[str, str]] = (),
    ) -> Directory:
        """Returns the next version, in which the entities `put` replace those of the same names.

        `join` and `leave` are pairs of a group and a user; nothing else changes the members of a group.
        """
        return run_steps(self.with_changes_in_steps(put, remove, join, leave))

    def with_changes_in_steps(
        self,
        put: Iterable[Entity],
        remove: Iterable[Entity] = (),
        join: Iterable[tuple[str, str]] = (),
        leave: Iterable[tuple[str, str]] = (),
    ) -> Steps[Directory]:
        editor = self.start_next_version()
        for entity in remove:
            editor.remove(self.account, entity)
        for entity in put:
            editor.put(self.account, entity)
            yield
        for is_member, pairs in ((False, leave), (True, join)):
            for group, user in pairs:
                editor.set_member(self.account, group, user, is_member)
                yield
        return self.with_rows((yield from editor.finish_in_steps()))

    @property
    def _header(self) -> Header:
        return layout.read_header(self.rows, self.account) or Header()

    # ---- every entity of a kind -----------------------------------------------------------------
    @property
    def policy_holders(self) -> tuple[Holder, ...]:
        return (*self.users, *self.groups, *self.roles)

    @property
    def owner_names(self) -> frozenset[str]:
        firsts = (user.stable_name for user in self.users)
        return frozenset((ROOT.name, *self.user_index, *firsts, *self.account_index))

    # ---- by name --------------------------------------------------------------------------------
    def _open_table(self, kind: Kind[E]) -> Table[E]:
        return Table(self.rows, self.account, kind, kind.decode)

    @property
    def user_index(self) -> Table[User]:
        return self._open_table(layout.USERS)

    @property
    def group_index(self) -> Table[Group]:
        def decode(value: bytes) -> Group:
            group = layout.GROUPS.decode(value)
            members = layout.list_members(self.rows, self.account, group.name)
            return msgspec.structs.replace(group, members=members)

        return Table(self.rows, self.account, layout.GROUPS, decode)

    @property
    def groups_without_members(self) -> Table[Group]:
        """The groups with `members` left empty, which is faster for a large group."""
        return self._open_table(layout.GROUPS)

    @property
    def role_index(self) -> Table[Role]:
        return self._open_table(layout.ROLES)

    @property
    def provider_index(self) -> Table[Provider]:
        return self._open_table(layout.PROVIDERS)

    @property
    def policy_index(self) -> Table[Policy]:
        return PolicyTable(self.rows, self.account, layout.POLICIES, layout.POLICIES.decode)

    @property
    def custom_policy_index(self) -> Table[Policy]:
        return self._open_table(layout.POLICIES)

    @property
    def mfa_device_index(self) -> Table[MfaDevice]:
        return self._open_table(layout.MFA_DEVICES)

    @property
    def master_key_index(self) -> Table[MasterKey]:
        return self._open_table(layout.MASTER_KEYS)

    def list_owner_spellings(self, name: str) -> set[str]:
        """Returns the `owner_names` and the accounts' display names that equal `name` if case is ignored."""
        found = {*self.user_index.list_spellings(name), *self.account_index.list_spellings(name)}
        found.update(map(account_display_name, self._list_suffixed_accounts(name)))
        found.update(self._list_names(Index.RESERVED_NAMES, name.lower()))
        return found | {ROOT.name} if name.lower() == ROOT.name else found

    def list_group_names(self, user: str) -> tuple[str, ...]:
        return self._list_names(Index.USER_GROUPS, user)

    def list_groups_without_members(self, user: str) -> tuple[Group, ...]:
        return tuple(self.groups_without_members[name] for name in self.list_group_names(user))

    def list_mfa_devices(self, user: str) -> tuple[MfaDevice, ...]:
        names = self._list_names(Index.USER_DEVICES, user)
        return tuple(self.mfa_device_index[name] for name in names)

    def is_member(self, group: str, user: str) -> bool:
        name = layout.join(user, group)
        return read_text(self.rows, self.account, Index.USER_GROUPS, name) is not None

    def iter_members(self, group: str, after: str = "") -> Iterator[str]:
        """Yields the members that follow `after` in IAM's order, which ignores case."""
        found = scan_table(self.rows, self.account, Index.MEMBERS, group, after=layout.fold(after))
        return (layout.unfold(name) for name, _ in found)

    def count(self, *counter: str) -> int:
        """Returns a counter that `iam.rows` defines."""
        return read_count(self.rows, self.account, *counter)

    def _list_names(self, index: Index, within: str) -> tuple[str, ...]:
        return tuple(name for name, _ in scan_table(self.rows, self.account, index, within))

    def _iter_shared_names(self, index: Index) -> Iterator[str]:
        return (name for name, _ in scan_table(self.rows, "", index))

    @property
    def groups_by_user(self) -> Mapping[str, tuple[Group, ...]]:
        def find(user: str) -> tuple[Group, ...] | None:
            return tuple(self.group_index[name] for name in self.list_group_names(user)) or None

        return Lookup(find, lambda: self.user_index)

    @property
    def names_by_canonical_id(self) -> Mapping[str, str]:
        if self.account != ACCOUNT_ID:  # the users of other accounts own nothing, and have no index
            users = {canonical_id(user.stable_name): user.name for user in self.users}
            return users | {canonical_id(ROOT.name): ROOT.name}
        indexes, root = (Index.CANONICAL_ACCOUNTS, Index.CANONICAL_USERS), canonical_id(ROOT.name)

        def find(identifier: str) -> str | None:
            names = (read_text(self.rows, "", index, identifier) for index in indexes)
            return ROOT.name if identifier == root else next(filter(None, names), None)

        return Lookup(find, lambda: chain((root,), *map(self._iter_shared_names, indexes)))

    # ---- accounts -------------------------------------------------------------------------------
    @property
    def account_index(self) -> Table[Account]:
        def decode(value: bytes) -> Account:
            record = layout.ACCOUNTS.decode(value)
            identities = self._open_account(record.id)
            return Account(**msgspec.structs.asdict(record), identities=identities)

        return Table(self.rows, self.account, layout.ACCOUNTS, decode)

    @property
    def account_records(self) -> Table[AccountRecord]:
        return self._open_table(layout.ACCOUNTS)

    def find_account(self, name: str) -> Account | None:
        """Returns the account with this display name or owner name."""
        spellings = self._list_suffixed_accounts(name)
        owners = (name, *(each for each in spellings if account_display_name(each) == name))
        return next(filter(None, map(self.account_index.get, owners)), None)

    def _list_suffixed_accounts(self, name: str) -> list[str]:
        """Returns the owner names with a suffix whose display name equals `name` if case is ignored."""
        prefix = name.lower() + ACCOUNT_SEPARATOR
        later = self.account_records.iter_names_ignoring_case(prefix)
        return list(takewhile(lambda each: each.lower().startswith(prefix), later))

    def iter_accounts_after(self, name: str) -> Iterator[AccountRecord]:
        """Yields the accounts whose display names follow `name`, in order."""
        return self.account_records.iter_after(f"{name}{ACCOUNT_SEPARATOR}~")  # after every suffix

    @cached_property
    def has_other_accounts(self) -> bool:
        return bool(self.account_records)

    @property
    def directories_by_account(self) -> Mapping[str, Directory]:
        return Lookup(
            self._find_directory,
            lambda: (self.account, *(each.id for each in self.account_records.iter_after())),
        )

    def _find_directory(self, account: str) -> Directory | None:
        if account == self.account:
            return self
        if self.is_nested or layout.read_header(self.rows, account) is None:
            return None
        return self._open_account(account)

    def _open_account(self, account: str) -> Directory:
        return self._nested_directories[account]

    @cached_property
    def _nested_directories(self) -> dict[str, Directory]:
        """The other accounts' directories by id, which share this one's rows."""
        rows = self.rows
        return {
            each.id: _build_directory(rows, read_document(rows, each.id), each.identities, True)
            for each in self.accounts
        }

    @property
    def arns_by_principal_id(self) -> Mapping[str, str]:
        def find(identifier: str) -> str | None:
            arn = read_text(self.rows, "", Index.PRINCIPAL_IDS, identifier)
            return None if arn and self.is_nested and arn.split(":")[4] != self.account else arn

        return Lookup(find, lambda: self._iter_shared_names(Index.PRINCIPAL_IDS))

    def get_account_id(self, owner: str) -> str:
        found = self._account_ids.get(owner)
        if found is None:
            if len(self._account_ids) >= OWNERS_KEPT:
                self._account_ids.clear()
            record = self.account_records.get(owner)
            found = self._account_ids[owner] = self.account if record is None else record.id
        return found

    # ---- access keys ----------------------------------------------------------------------------
    def _find_key_owner(self, identifier: str) -> tuple[str, str] | None:
        """Returns an access key's account and user. The user is empty for the account's own key."""
        found = read_text(self.rows, "", Index.ACCESS_KEYS, identifier)
        if found is None:
            return None
        account, _, user = found.partition(layout.SEPARATOR)
        return account, user

    @property
    def key_index(self) -> Mapping[str, tuple[User, AccessKey]]:
        """The access keys of this account's users."""

        def find(identifier: str) -> tuple[User, AccessKey] | None:
            account, name = self._find_key_owner(identifier) or ("", "")
            if account != self.account or not name:
                return None
            user = self.user_index[name]
            return user, next(key for key in user.access_keys if key.id == identifier)

        return Lookup(find, lambda: (key.id for user in self.users for key in user.access_keys))

    @property
    def all_access_key_ids(self) -> Set[str]:
        """The ids that are in use in any account, also for a nested directory."""
        return Lookup(
            self._find_key_owner, lambda: self._iter_shared_names(Index.ACCESS_KEYS)
        ).keys()

    @property
    def credential_index(self) -> Mapping[str, Credential]:
        """The credentials that may be used now: active keys of enabled users, and of accounts."""
        return Lookup(self._find_credential, lambda: self._iter_shared_names(Index.ACCESS_KEYS))

    def _find_credential(self, identifier: str) -> Credential | None:
        account, name = self._find_key_owner(identifier) or ("", "")
        identities = self._find_directory(account) if account else None
        if identities is None or (self.is_nested and not name):
            return None
        owner = identities.owner
        user = identities.user_index[name] if name else None
        keys = (user or self.account_records[owner]).access_keys
        key = next(each for each in keys if each.id == identifier)
        if key.status is not KeyStatus.ACTIVE or (user is not None and not user.enabled):
            return None
        if user is None:
            arn = f"arn:aws:iam::{account}:root"
            principal = Principal(
                kind=PrincipalKind.OWNER,
                name=account_display_name(owner),
                arn=arn,
                account=account,
                owner=owner,
            )
            return Credential(
                principal=principal,
                access_key_id=key.id,
                secret=key.secret,
                created_s=key.created_s,
            )
        principal = Principal(
            kind=PrincipalKind.USER,
            name=user.name,
            arn=iam_arn(account, "user", user.name, user.path),
            account=account,
            owner=owner or user.stable_name,
            key_policy=key.policy,
            key_expires_s=key.expires_s,
        )
        if key.provider:
            sign_in = user.find_sign_in(key.provider)
            if account != ACCOUNT_ID or sign_in is None or sign_in.is_revoked:
                return None
            principal = build_signed_in_principal(sign_in, key.policy)
        return Credential(
            principal=principal,
            access_key_id=key.id,
            secret=key.secret,
            expires_s=key.expires_s,
            created_s=key.created_s,
        )

    # ---- policies -------------------------------------------------------------------------------
    def compiled_policies(self, holder: User | Role) -> tuple[CompiledPolicy, ...]:
        """Returns the policies of a user or role, including those of the user's groups."""
        holders: list[Holder] = [holder]
        if isinstance(holder, User):
            holders += self.list_groups_without_members(holder.name)
        names = dict.fromkeys(name for each in holders for name in each.policies)
        documents = [self.policy_index[name].document for name in names]
        own = load_inline_policies(holder) if isinstance(holder, User) else ()
        others = (each for each in holders if not isinstance(each, User))
        documents += [policy.document for each in others for policy in each.inline]
        return (*map(load_policy, documents), *own)

    # Former names.
    account_of = get_account_id
    identities = property(lambda self: self.directories_by_account)
    holders = property(lambda self: self.policy_holders)
    principal_index = property(lambda self: self.arns_by_principal_id)
    canonical_index = property(lambda self: self.names_by_canonical_id)
    own_facts = property(lambda self: self.principal_policies_cache)
    taken_keys = property(lambda self: self.all_access_key_ids)
    groups_of = property(lambda self: self.groups_by_user)


def _header_field(name: str) -> Any:
    return property(lambda self: getattr(self._header, name))


def _table_field(table: str) -> Any:
    return property(lambda self: tuple(getattr(self, table).iter_after()))


class DirectoryView(Directory, frozen=True):
    """A directory that reads its fields from the rows on use, in the order of the entities' names.

    Nodes use only these. The functions of `msgspec.structs` do not work on one.
    """

    version = _header_field("version")
    owner = _header_field("owner")
    alias = _header_field("alias")
    users = _table_field("user_index")
    policies = _table_field("custom_policy_index")
    groups = _table_field("group_index")
    master_keys = _table_field("master_key_index")
    roles = _table_field("role_index")
    providers = _table_field("provider_index")
    accounts = _table_field("account_index")
    mfa_devices = _table_field("mfa_device_index")

    def to_document(self) -> DirectoryDocument:
        return read_document(self.rows, self.account)

    def with_rows(self, rows: RowMap) -> Directory:
        return Directory.from_rows(rows, self.account, is_nested=self.is_nested)

    def _open_account(self, account: str) -> Directory:
        return Directory.from_rows(self.rows, account, is_nested=True)

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Directory):
            return False
        return self.to_document() == read_document(other.rows, other.account)

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash((self.account, self.version))

    def __repr__(self) -> str:
        return f"DirectoryView(account={self.account!r}, version={self.version})"


def _build_directory(
    rows: RowMap, document: DirectoryDocument, old: Directory | None, is_nested: bool
) -> Directory:
    """Returns the `document` of `rows` as a directory. Entities keep their order in `old`, and new ones follow."""
    if old is not None:
        document = order_like(document, old.to_document())
    known = {} if old is None else {each.id: each.identities for each in old.accounts}

    def build_account(account: AccountDocument) -> Account:
        fields = msgspec.structs.asdict(account)
        fields["identities"] = _build_directory(
            rows, account.identities, known.get(account.id), True
        )
        return Account(**fields)

    fields = msgspec.structs.asdict(document)
    fields["accounts"] = tuple(map(build_account, document.accounts))
    return Directory(**fields)._bind(rows, is_nested)


# Former names, kept for code that imports them.
owner_of_its_own = unique_owner_name
owner_shown = owner_display_name
unique_id = derive_unique_id
