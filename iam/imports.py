"""Plans the import of another server's users, groups, keys and policies as one atomic directory change.

An existing name must refer to the same entity: a user with the same secret, a policy with the same text, or a group
with the same policies. It then only gains what it is missing, so an import can be repeated. Anything else is a
conflict for the operator to resolve, so that no user receives permissions meant for a namesake.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec

from .actions import policy_text_warnings
from .directory import (
    IMPORTED_NAME,
    MAX_GROUPS,
    MAX_IMPORTED_ACCESS_KEYS,
    MAX_MEMBERS,
    MAX_USERS,
    USER_NAME,
    check_imported_access_key,
    check_limit,
    check_name,
)
from .errors import IamError, MalformedPolicy
from .foreign_policies import (
    GENERAL_DIFFERENCES,
    are_equivalent,
    encode_native_policy,
    list_minio_differences,
    translate_policy,
)
from .legacy_translation import reproduce_legacy_translation
from .minio_built_in_policies import is_restricted, is_unchanged_built_in_policy
from .model import (
    BUILT_IN_POLICIES,
    ROOT,
    AccessKey,
    Directory,
    Group,
    KeyStatus,
    Policy,
    User,
    unique_owner_name,
)
from .policies import MAX_IMPORTED_ATTACHED, MAX_POLICIES, check_policy_name
from .row_map import Steps, run_steps
from .rows import LDAP_MAPPINGS, Entity
from .tables import Overlay

# MinIO's built-in policies, which are imported only if they are attached.
_MINIO_BUILT_IN = frozenset({"consoleAdmin", "diagnostics", "readonly", "readwrite", "writeonly"})
# MinIO's built-in policies that are equivalent to one of Holdfast's.
_ADMIN_POLICY = "admin"
SAME = {"consoleAdmin": _ADMIN_POLICY}
_PREFIX = "minio-"  # for an imported policy whose name a different built-in policy has


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignUser:
    """A user exported from another server. The user name is also the access key id."""

    secret: str = field(repr=False)
    enabled: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignGroup:
    members: tuple[str, ...]
    enabled: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignKey:
    """An exported service account (an additional access key). `policy` is its own policy as parsed JSON, or None."""

    owner: str
    secret: str = field(repr=False)
    enabled: bool
    policy: Any = None
    expires_s: float = 0.0
    title: str = ""
    description: str = ""
    is_external: bool = False  # its owner belongs to an LDAP or OpenID provider


@dataclass(frozen=True, slots=True, kw_only=True)
class IamExport:
    """Another server's identities. `attached` has the policy names of each user, `groups_have` of each group."""

    policies: Mapping[str, Any]
    users: Mapping[str, ForeignUser]
    groups: Mapping[str, ForeignGroup]
    keys: Mapping[str, ForeignKey]
    attached: Mapping[str, tuple[str, ...]]
    groups_have: Mapping[str, tuple[str, ...]]
    others: tuple[str, ...] = ()  # LDAP or OpenID principals that have policies but are not users
    ours: bool = False  # exported by Holdfast, so its policies need no translation
    # The policy names by "user" or "group" and DN, for `iam.ldap_imports`.
    ldap_mappings: Mapping[tuple[str, str], tuple[str, ...]] = field(default_factory=dict)


class ImportStep(NamedTuple):
    """One step of an import: its IAM action, that action's parameters (`given`) and a description (`said`)."""

    action: str
    given: Mapping[str, str]
    said: str


class OutdatedPolicy(NamedTuple):
    """A stored policy that an older Holdfast version mistranslated. With `owner`, `name` is an access key."""

    name: str
    text: str  # the replacement text
    owner: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class ImportPlan:
    """The outcome that an import would have. `directory` must not be used if there are `conflicts`."""

    directory: Directory
    deeds: tuple[ImportStep, ...]  # the released name of `steps`
    lost: tuple[str, ...]  # items that cannot be imported
    conflicts: tuple[str, ...]
    differences: tuple[str, ...] = ()  # what MinIO allows and Holdfast refuses
    surplus: tuple[str, ...] = ()  # permissions that existing users have here but not on the source
    outdated: tuple[OutdatedPolicy, ...] = ()
    policy_names: Mapping[str, str] = field(default_factory=dict)  # here, by the name there

    @property
    def steps(self) -> tuple[ImportStep, ...]:
        return self.deeds


def plan_import(
    directory: Directory, export: IamExport, *, root: str, root_key: str, now_s: float
) -> ImportPlan:
    """Plans an import. `root` is the source's root user, whose service accounts go to a new administrator of that
    name. `root_key` is this cluster's root access key, which no imported user may have.
    """
    return run_steps(plan_import_in_steps(directory, export, root, root_key, now_s))


def plan_import_in_steps(
    directory: Directory, export: IamExport, root: str, root_key: str, now_s: float
) -> Steps[ImportPlan]:
    planner = _ImportPlanner(directory, export, root, root_key, now_s)
    yield from planner.import_policies()
    planner.find_users_to_disable()
    yield from planner.import_users()
    yield from planner.import_access_keys()
    yield from planner.import_groups()
    for name in export.others:
        planner.lost.append(
            f"the policies of {name!r}, who belongs to an external identity provider"
        )
    return ImportPlan(
        directory=(yield from planner.build_directory()),
        deeds=tuple(planner.steps),
        lost=tuple(planner.lost),
        conflicts=tuple(planner.conflicts),
        differences=(*planner.differences, *(() if export.ours else GENERAL_DIFFERENCES)),
        surplus=tuple(planner.surplus),
        outdated=tuple(planner.outdated),
        policy_names=planner.local_names,
    )


def get_imported_policy_name(name: str) -> str:
    return _PREFIX + name if name in BUILT_IN_POLICIES or name in SAME else name


class _ImportPlanner:
    def __init__(
        self, directory: Directory, export: IamExport, root: str, root_key: str, now_s: float
    ) -> None:
        self._before = directory
        self._export = export
        self._root = root
        self._translate = encode_native_policy if export.ours else translate_policy
        self._now_s = now_s
        self._users = Overlay(directory.user_index)
        self._groups = Overlay(directory.group_index)
        self._policies = Overlay(directory.custom_policy_index)
        self._new_keys = {root_key}
        self.local_names: dict[str, str] = {}  # local name of each imported policy
        self.steps: list[ImportStep] = []
        self.lost: list[str] = []
        self.conflicts: list[str] = []
        self.differences: list[str] = []
        self.surplus: list[str] = []
        self.outdated: list[OutdatedPolicy] = []
        self._blocked: dict[str, str] = {}  # users who must not be enabled here, with the reason
        self._skipped: set[str] = set()  # blocked users who are already enabled here

    def build_directory(self) -> Steps[Directory]:
        if not self.steps:
            return self._before
        groups = self._groups.changed.values()
        changed: list[Entity] = [
            *self._users.changed.values(),
            *self._policies.changed.values(),
            *groups,
        ]
        members = ((group.name, member) for group in groups for member in group.members)
        return (yield from self._before.with_changes_in_steps(changed, join=members))

    def _is_key_taken(self, identifier: str) -> bool:
        return identifier in self._new_keys or identifier in self._before.all_access_key_ids

    def _find_owner_spelling(self, name: str) -> str:
        """MinIO reserves no name and tells upper from lower case, so neither root nor its own users are namesakes."""
        others = (
            each
            for each in self._before.list_owner_spellings(name) - {ROOT.name}
            if not (each in self._users and (each in self._export.users or each == self._root))
        )
        return min(others, default="")

    def _add_step(self, description: str, action: str, **given: str) -> None:
        self.steps.append(ImportStep(f"iam:{action}", given, description))

    def _passes_check(self, what: str, check: Callable[[], object]) -> bool:
        """Runs a validation check and returns whether it passed. A failure is recorded in `lost`."""
        try:
            check()
        except IamError as error:
            self.lost.append(f"{what}: {error}")
            return False
        return True

    # ---- policies -------------------------------------------------------------------------------
    def import_policies(self) -> Steps[None]:
        export = self._export
        used = {
            name
            for names in (*export.attached.values(), *export.groups_have.values())
            for name in names
        }
        for name, document in export.policies.items():
            # The claim of an OpenID user can name a policy that is not attached.
            if name in used or name not in _MINIO_BUILT_IN or is_restricted(document):
                self._import_policy(name, document)
                yield
        for name in sorted(used - export.policies.keys()):
            self.lost.append(f"the policy {name!r}, which is attached but not in the archive")

    def _import_policy(self, name: str, document: Any) -> None:
        if is_unchanged_built_in_policy(name, document):
            self.local_names[name] = SAME.get(name, name)
            return
        try:
            text, lost = self._translate(document)
        except MalformedPolicy as error:
            self.lost.append(f"the policy {name!r}: {error}")
            return
        built_in = BUILT_IN_POLICIES.get(name)
        if built_in and self._export.ours:
            self.local_names[name] = name
            return
        ours = get_imported_policy_name(name)
        if not self._passes_check(f"the policy {name!r}", lambda: check_policy_name(ours, text)):
            return
        lost = (*lost, *policy_text_warnings(text))
        self.lost += [f"a part of the policy {name!r}: {each}" for each in lost]
        self.differences += [
            f"the policy {name!r}: {each}" for each in list_minio_differences(text)
        ]
        self.local_names[name] = ours
        existing = self._policies.get(ours)
        if existing is None:
            check_limit("policy", ours, len(self._policies), MAX_POLICIES)
            self._policies[ours] = Policy(name=ours, document=text, created_s=self._now_s)
            called = f" as {ours}" if ours != name else ""
            self._add_step(f"policy {name}{called}", "CreatePolicy", PolicyName=ours)
        elif self._is_legacy_translation(existing.document, document):
            self.outdated.append(OutdatedPolicy(ours, text))
        elif not are_equivalent(existing.document, text):
            self.conflicts.append(f"the policy {ours!r} already exists with a different document")

    def _is_legacy_translation(self, stored: str, document: Any) -> bool:
        if self._export.ours or document is None:
            return False
        return are_equivalent(stored, reproduce_legacy_translation(document))

    def _map_policy_names(self, names: tuple[str, ...]) -> tuple[str, ...]:
        return tuple(
            dict.fromkeys(self.local_names[name] for name in names if name in self.local_names)
        )

    def _may_contain_deny(self, policy: str) -> bool:
        document = self._export.policies.get(policy)
        return document is None or '"Deny"' in json.dumps(document)

    # ---- users ----------------------------------------------------------------------------------
    def find_users_to_disable(self) -> None:
        """Finds the users whose other policies would allow here what is denied to them there."""
        export = self._export
        for name, policies in export.attached.items():
            for policy in policies:
                if policy not in self.local_names and self._may_contain_deny(policy):
                    self._blocked[name] = f"the policy {policy!r} is not imported and may deny"
        for name, group in export.groups.items():
            reason = ""
            if not group.enabled:
                reason = f"MinIO denies everything to the disabled group {name!r}"
            for policy in export.groups_have.get(name, ()):
                is_imported = policy in self.local_names and IMPORTED_NAME.fullmatch(name)
                if not is_imported and self._may_contain_deny(policy):
                    what = f"the policy {policy!r} of the group {name!r}"
                    reason = f"{what} is not imported and may deny"
            if reason:
                self._blocked |= dict.fromkeys(group.members, reason)

    def import_users(self) -> Steps[None]:
        for name, user in self._export.users.items():
            yield
            if not self._import_user(name, user):
                continue
            policies = self._map_policy_names(self._export.attached.get(name, ()))
            here = self._users[name]
            if name in self._blocked if user.enabled else here.enabled:
                reason = self._blocked[name] if user.enabled else "the archive has them disabled"
                if here.enabled:
                    self._skipped.add(name)
                    self.surplus.append(f"the user {name!r} is enabled here, although {reason}")
                    self.lost.append(
                        f"new policies, groups and keys of the user {name!r}: {reason}"
                    )
                    continue
                self.lost.append(f"the access of the user {name!r}, who is disabled here: {reason}")
            self.surplus += [
                f"the user {name!r} has the policy {each!r} here and not in the archive"
                for each in here.policies
                if each not in policies
            ]
            self._attach_policies(name, policies)

    def _import_user(self, name: str, user: ForeignUser) -> bool:
        """Imports a user, and returns whether the user now exists here."""
        key = AccessKey(id=name, secret=user.secret, created_s=self._now_s)
        existing = self._before.user_index.get(name)
        if existing is not None:
            if self._is_same_user(existing, user):
                return True
            self.conflicts.append(f"the user {name!r} already exists with a different secret")
            return False
        if other := self._find_owner_spelling(name):
            self.conflicts.append(f"the name {name!r} is already used by {other!r}")
            return False
        if self._is_key_taken(name):
            self.conflicts.append(
                f"the access key {name!r} already exists and belongs to another user"
            )
            return False
        if not self._passes_check(f"the user {name!r}", lambda: _check_name_and_key(name, key)):
            return False
        self._add_user(
            name, (key,) if user.secret else (), user.enabled and name not in self._blocked
        )
        return True

    def _is_same_user(self, existing: User, exported: ForeignUser) -> bool:
        """Compares users by the secret of the key with their name or, if the archive has none, of any other key."""
        here = {key.id: key.secret for key in existing.access_keys}
        if exported.secret:
            return here.get(existing.name) == exported.secret
        keys = self._export.keys.items()
        return any(key.owner == existing.name and here.get(id_) == key.secret for id_, key in keys)

    def _add_user(self, name: str, keys: tuple[AccessKey, ...], enabled: bool) -> None:
        check_limit("user", name, len(self._users), MAX_USERS)
        user = User(name=name, access_keys=keys, enabled=enabled, created_s=self._now_s)
        if name == ROOT.name or not USER_NAME.fullmatch(name):
            # The name may be another owner's. The commit assigns an owner name only at some feature levels.
            user = msgspec.structs.replace(user, made_as=unique_owner_name(user))
        self._users[name] = user
        self._new_keys |= {key.id for key in keys}
        off = "" if enabled else ", disabled"
        self._add_step(f"user {name}{off}", "CreateUser", UserName=name)
        if keys:
            self._add_create_key_step(name, name)

    def _add_create_key_step(self, key: str, user: str) -> None:
        description = f"access key {key} of {user}"
        self._add_step(description, "CreateAccessKey", UserName=user, AccessKeyId=key)

    def _attach_policies(self, name: str, policies: tuple[str, ...]) -> None:
        user = self._users[name]
        new = tuple(each for each in policies if each not in user.policies)
        check_limit(
            "attached policy", name, len(user.policies) + len(new) - 1, MAX_IMPORTED_ATTACHED
        )
        self._users[name] = msgspec.structs.replace(user, policies=(*user.policies, *new))
        for each in new:
            self._add_step(
                f"policy {each} for {name}", "AttachUserPolicy", UserName=name, PolicyName=each
            )

    # ---- service accounts -----------------------------------------------------------------------
    def import_access_keys(self) -> Steps[None]:
        keys = self._export.keys
        external = {*self._export.others, *(key.owner for key in keys.values() if key.is_external)}
        if self._root in external:  # their keys would become an administrator's
            self.conflicts.append(
                f"{self._root!r} belongs to an external identity provider, and is not the source's root user"
            )
        for identifier, key in keys.items():
            yield
            owner = key.owner
            what = f"the access key {identifier!r} of {owner!r}"
            if owner in self._export.users:
                if owner in self._users:
                    self._import_access_key(identifier, key)
                else:
                    self.lost.append(f"{what}, who is not imported")
            elif owner in external:
                self.lost.append(f"{what}, who belongs to an external identity provider")
            elif owner != self._root:
                remedy = "if that is the source's root user, specify it as root"
                self.lost.append(f"{what}, who is not a user in the archive: {remedy}")
            elif self._ensure_root_user():
                self._import_access_key(identifier, key)

    def _ensure_root_user(self) -> bool:
        """Creates the source's root as an administrator if necessary, and returns whether it now exists as one."""
        name = self._root
        if (existing := self._users.get(name)) is None and not self._find_owner_spelling(name):
            if not self._passes_check(
                f"the root {name!r}", lambda: check_name(IMPORTED_NAME, "user", name)
            ):
                return False
            self._add_user(name, (), enabled=True)
            self._attach_policies(name, (_ADMIN_POLICY,))
        elif existing is None or _ADMIN_POLICY not in existing.policies:
            self.conflicts.append(
                f"the name {name!r} is already used by a user who is not an administrator"
            )
            return False
        return True

    def _import_access_key(self, identifier: str, exported: ForeignKey) -> None:
        what, policy = f"the access key {identifier!r}", ""
        owner = self._users[exported.owner]
        existing = next((each for each in owner.access_keys if each.id == identifier), None)
        if existing is None and owner.name in self._skipped:
            return
        if exported.policy is not None:
            try:
                policy, lost = self._translate(exported.policy)
            except MalformedPolicy as error:
                self.lost.append(f"{what}, whose own policy is not supported: {error}")
                return
            self.lost += [f"a part of the policy of {what}: {each}" for each in lost]
            self.differences += [
                f"the policy of {what}: {each}" for each in list_minio_differences(policy)
            ]
            if owner.name not in self._export.users and "aws:principaltype" in policy:
                self.lost.append(
                    f"{what}, whose policy uses aws:principaltype, which identifies root only on the source"
                )
                return
        key = AccessKey(
            id=identifier,
            secret=exported.secret,
            status=KeyStatus.ACTIVE if exported.enabled else KeyStatus.INACTIVE,
            created_s=self._now_s,
            policy=policy,
            expires_s=exported.expires_s,
            title=exported.title,
            description=exported.description,
        )
        if existing is not None:
            if existing.secret == key.secret and self._is_legacy_translation(
                existing.policy, exported.policy
            ):
                self.outdated.append(OutdatedPolicy(identifier, policy, owner.name))
            elif existing.secret != key.secret or not are_equivalent(existing.policy, key.policy):
                self.conflicts.append(f"{what} already exists with a different secret or policy")
            elif _outlasts(existing, key):
                self.surplus.append(f"{what} is disabled or expires earlier in the archive")
            return
        if self._is_key_taken(identifier):
            self.conflicts.append(f"{what} already exists and belongs to another user")
            return
        if len(owner.access_keys) >= MAX_IMPORTED_ACCESS_KEYS:
            self.lost.append(
                f"{what}: {owner.name!r} already has the maximum of {MAX_IMPORTED_ACCESS_KEYS:,} access keys"
            )
            return
        if self._passes_check(what, lambda: check_imported_access_key(key)):
            self._new_keys.add(identifier)
            keys = (*owner.access_keys, key)
            self._users[owner.name] = msgspec.structs.replace(owner, access_keys=keys)
            self._add_create_key_step(identifier, owner.name)

    # ---- groups ---------------------------------------------------------------------------------
    def import_groups(self) -> Steps[None]:
        for name, group in self._export.groups.items():
            exported = self._export.groups_have.get(name, ())
            policies = self._map_policy_names(exported)
            if policies and not group.enabled:
                self.lost.append(
                    f"the policies of the group {name!r}, which is disabled on the source"
                )
                policies = ()
            self._import_group(name, group, policies)
            yield

    def _import_group(self, name: str, exported: ForeignGroup, policies: tuple[str, ...]) -> None:
        what, existing = f"the group {name!r}", self._groups.get(name)
        if existing is not None and not _is_same_group(existing, exported, policies):
            self.conflicts.append(f"{what} already exists with different policies")
            return
        if existing is None:
            stored = self._before.group_index.list_spellings(name)
            if other := min(
                (each for each in stored if each not in self._export.groups), default=""
            ):
                self.conflicts.append(
                    f"the group {other!r} already exists and differs from {name!r} only in case"
                )
                return
            if not self._passes_check(what, lambda: check_name(IMPORTED_NAME, "group", name)):
                return
            groups = len(self._groups) - self._before.count(LDAP_MAPPINGS)
            check_limit("group", name, groups, MAX_GROUPS)
            existing = Group(name=name, created_s=self._now_s)
            self._add_step(f"group {name}", "CreateGroup", GroupName=name)
        if not existing.policies:
            check_limit("attached policy", name, len(policies) - 1, MAX_IMPORTED_ATTACHED)
            existing = msgspec.structs.replace(existing, policies=policies)
            for each in policies:
                description = f"policy {each} for the group {name}"
                self._add_step(description, "AttachGroupPolicy", GroupName=name, PolicyName=each)
        members = dict.fromkeys(existing.members)
        for member in exported.members:
            if member not in self._export.users or member not in self._users:
                self.lost.append(f"the member {member!r} of {what}, who is not imported")
            elif member not in members and member not in self._skipped:
                check_limit("member", name, len(members), MAX_MEMBERS)
                members[member] = None
                description = f"{member} in the group {name}"
                self._add_step(description, "AddUserToGroup", GroupName=name, UserName=member)
        self._groups[name] = msgspec.structs.replace(existing, members=tuple(members))


def _outlasts(key: AccessKey, other: AccessKey) -> bool:
    # Archives have whole seconds.
    expires_later = other.expires_s > 0 and not 0 < key.expires_s < other.expires_s + 1
    return key.status is KeyStatus.ACTIVE and (
        other.status is not KeyStatus.ACTIVE or expires_later
    )


def _check_name_and_key(name: str, key: AccessKey) -> None:
    check_name(IMPORTED_NAME, "user", name)
    if key.secret:
        check_imported_access_key(key)


def _is_same_group(existing: Group, exported: ForeignGroup, policies: tuple[str, ...]) -> bool:
    """An earlier import may have left the group without its policies; then its members show that it is the same."""
    if existing.inline:
        return False
    if existing.policies or not policies:
        return {*existing.policies} == {*policies}
    return bool(existing.members) and {*existing.members} <= {*exported.members}


# Former names, kept for code that imports them.
Deed = ImportStep
plan = plan_import
Plan = ImportPlan
Export = IamExport
