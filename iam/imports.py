"""Identities that another server gave out, and what becomes of them here: all of them in one change, or none.

A name that exists here already has to mean the same, which a user shows by his secret, a policy by its text and a
group by its policies. Then it gets what it lacks, and nothing else happens to it: so an import can be repeated.
Everything else is a conflict, and whoever imports decides: nobody gets what was meant for another of his name.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgspec

from .actions import doubts_of
from .directory import (
    MAX_ACCESS_KEYS,
    MAX_GROUPS,
    MAX_MEMBERS,
    MAX_USERS,
    OTHER_NAME,
    USER_NAME,
    changed,
    check_key,
    check_name,
    check_room,
)
from .earlier_policies import stored_earlier
from .errors import IamError, MalformedPolicy
from .foreign_policies import (
    ALL_OF_MINIO,
    ALL_OF_S3,
    GENERAL_DIFFERENCES,
    as_written,
    differences,
    says_the_same,
    translated,
)
from .model import BUILT_IN_POLICIES, AccessKey, Directory, Group, KeyStatus, Policy, User
from .policies import MAX_ATTACHED, MAX_POLICIES

# Policies that their servers bring along: those that nobody has are left there.
_THEIR_BUILT_IN = frozenset({"consoleAdmin", "diagnostics", "readonly", "readwrite", "writeonly"})
# Built-in policies of theirs and of ours that give the same.
_ALL_RIGHTS = "admin"
SAME = {"consoleAdmin": _ALL_RIGHTS}
_PREFIX = "minio-"  # for a policy of theirs whose name ours has for something else
_EQUIVALENT = {"consoleAdmin": (ALL_OF_MINIO, ALL_OF_MINIO[::2]), "readwrite": ((ALL_OF_S3,),)}


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignUser:
    """His access key has his name."""

    secret: str = field(repr=False)
    enabled: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignGroup:
    members: tuple[str, ...]
    enabled: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class ForeignKey:
    """An access key that is not its owner's first: a service account. `policy`: its own as JSON has it, or None."""

    owner: str
    secret: str = field(repr=False)
    enabled: bool
    policy: Any = None
    expires_s: float = 0.0
    title: str = ""
    description: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Export:
    """All identities of another server, by name. `attached` are policies of users, `groups_have` those of groups."""

    policies: Mapping[str, Any]
    users: Mapping[str, ForeignUser]
    groups: Mapping[str, ForeignGroup]
    keys: Mapping[str, ForeignKey]
    attached: Mapping[str, tuple[str, ...]]
    groups_have: Mapping[str, tuple[str, ...]]
    others: tuple[str, ...] = ()  # who has policies there and is no user: of LDAP or OpenID
    ours: bool = False  # by Holdfast: its policies are in our language


class Deed(NamedTuple):
    """A part of the change, as IAM calls it, with what it concerns."""

    action: str
    given: Mapping[str, str]
    said: str


class Outdated(NamedTuple):
    """A policy that is stored as an earlier version translated it. With `owner`, `name` is an access key."""

    name: str
    text: str  # what is to replace it
    owner: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Plan:
    """What an import would do. With `conflicts`, `directory` is no use."""

    directory: Directory
    deeds: tuple[Deed, ...]
    lost: tuple[str, ...]  # what has no counterpart here
    conflicts: tuple[str, ...]
    differences: tuple[str, ...] = ()  # what MinIO allows and Holdfast refuses
    surplus: tuple[str, ...] = ()  # what existing users may do here and not there
    outdated: tuple[Outdated, ...] = ()


def plan(directory: Directory, export: Export, *, root: str, root_key: str, now_s: float) -> Plan:
    """`root`: the name of the root there, whose access keys become those of a user with all rights. `root_key`: the
    access key of the root here, which nobody else can have."""
    work = _Work(directory, export, root, root_key, now_s)
    work.take_policies()
    work.find_blocked_users()
    work.take_users()
    work.take_keys()
    work.take_groups()
    for name in export.others:
        work.lost.append(
            f"the policies of {name!r}, who is no user but of another identity provider"
        )
    return Plan(
        directory=work.result(),
        deeds=tuple(work.deeds),
        lost=tuple(work.lost),
        conflicts=tuple(work.conflicts),
        differences=(*work.differences, *(() if export.ours else GENERAL_DIFFERENCES)),
        surplus=tuple(work.surplus),
        outdated=tuple(work.outdated),
    )


class _Work:
    """An import while it is planned: the new values of the directory by name."""

    def __init__(
        self, directory: Directory, export: Export, root: str, root_key: str, now_s: float
    ) -> None:
        self._before = directory
        self._export = export
        self._root = root
        self._said = as_written if export.ours else translated
        self._now_s = now_s
        self._users = dict(directory.user_index)
        self._groups = dict(directory.group_index)
        self._policies = {policy.name: policy for policy in directory.policies}
        self._taken_keys = {*directory.taken_keys, root_key}
        self._named = {name.lower(): name for name in directory.owner_names}
        self._groups_named = {name.lower(): name for name in directory.group_index}
        self._here: dict[str, str] = {}  # their policies by name, and what these are called here
        self.deeds: list[Deed] = []
        self.lost: list[str] = []
        self.conflicts: list[str] = []
        self.differences: list[str] = []
        self.surplus: list[str] = []
        self.outdated: list[Outdated] = []
        self._blocked: dict[str, str] = {}  # users who must not be enabled here, with the reason
        self._skipped: set[str] = set()  # those of them who are enabled here already

    def result(self) -> Directory:
        if not self.deeds:
            return self._before
        return changed(
            self._before,
            users=tuple(self._users.values()),
            groups=tuple(self._groups.values()),
            policies=tuple(self._policies.values()),
        )

    def _do(self, said: str, action: str, **given: str) -> None:
        self.deeds.append(Deed(f"iam:{action}", given, said))

    def _try(self, what: str, check: Callable[[], object]) -> bool:
        """Whether the directory can have it; what it cannot is told as lost."""
        try:
            check()
        except IamError as error:
            self.lost.append(f"{what}: {error}")
            return False
        return True

    # ---- policies -------------------------------------------------------------------------------
    def take_policies(self) -> None:
        export = self._export
        used = {
            name
            for names in (*export.attached.values(), *export.groups_have.values())
            for name in names
        }
        for name, document in export.policies.items():
            if name in used or name not in _THEIR_BUILT_IN:
                self._take_policy(name, document)
        for name in sorted(used - export.policies.keys()):
            self.lost.append(f"the policy {name!r}, which is attached but not in the archive")

    def _take_policy(self, name: str, document: Any) -> None:
        if _is_unchanged_built_in(name, document):
            self._here[name] = SAME.get(name, name)
            return
        try:
            text, lost = self._said(document)
        except MalformedPolicy as error:
            self.lost.append(f"the policy {name!r}: {error}")
            return
        built_in = BUILT_IN_POLICIES.get(name)
        if built_in and self._export.ours:
            self._here[name] = name
            return
        ours = _PREFIX + name if built_in or name in SAME else name
        if not self._try(f"the policy {name!r}", lambda: check_name(OTHER_NAME, "policy", ours)):
            return
        lost = (*lost, *doubts_of(text))
        self.lost += [f"a part of the policy {name!r}: {each}" for each in lost]
        self.differences += [f"the policy {name!r}: {each}" for each in differences(text)]
        self._here[name] = ours
        there = self._policies.get(ours)
        if there is None:
            check_room("policy", ours, len(self._policies), MAX_POLICIES)
            self._policies[ours] = Policy(name=ours, document=text, created_s=self._now_s)
            called = f" as {ours}" if ours != name else ""
            self._do(f"policy {name}{called}", "CreatePolicy", PolicyName=ours)
        elif self._is_outdated(there.document, document):
            self.outdated.append(Outdated(ours, text))
        elif not says_the_same(there.document, text):
            self.conflicts.append(f"a policy {ours!r} exists here with another text")

    def _is_outdated(self, stored: str, document: Any) -> bool:
        if self._export.ours or document is None:
            return False
        return says_the_same(stored, stored_earlier(document))

    def _attached(self, names: tuple[str, ...]) -> tuple[str, ...]:
        """Returns what the policies that are not lost are called here."""
        return tuple(dict.fromkeys(self._here[name] for name in names if name in self._here))

    def _may_deny(self, policy: str) -> bool:
        document = self._export.policies.get(policy)
        return document is None or '"Deny"' in json.dumps(document)

    # ---- users ----------------------------------------------------------------------------------
    def find_blocked_users(self) -> None:
        """Finds the users whose other policies would allow here what is denied to them there."""
        export = self._export
        for name, policies in export.attached.items():
            for policy in policies:
                if policy not in self._here and self._may_deny(policy):
                    self._blocked[name] = f"the policy {policy!r} is not imported and may deny"
        for name, group in export.groups.items():
            reason = (
                "" if group.enabled else f"MinIO denies everything to the disabled group {name!r}"
            )
            for policy in export.groups_have.get(name, ()):
                if not (policy in self._here and OTHER_NAME.fullmatch(name)) and self._may_deny(
                    policy
                ):
                    reason = (
                        f"the policy {policy!r} of the group {name!r} is not imported and may deny"
                    )
            if reason:
                self._blocked |= dict.fromkeys(group.members, reason)

    def take_users(self) -> None:
        for name, user in self._export.users.items():
            if not self._take_user(name, user):
                continue
            policies = self._attached(self._export.attached.get(name, ()))
            here = self._users[name]
            if name in self._blocked and user.enabled:
                reason = self._blocked[name]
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
            self._give(name, policies)

    def _take_user(self, name: str, user: ForeignUser) -> bool:
        """Whether he is here now."""
        key = AccessKey(id=name, secret=user.secret, created_s=self._now_s)
        there = self._before.user_index.get(name)
        if there is not None:
            if self._is_same(there, user):
                return True
            self.conflicts.append(f"a user {name!r} exists here with another secret")
            return False
        if other := self._named.get(name.lower()):
            self.conflicts.append(f"the name {name!r} is taken here by {other!r}")
            return False
        if name in self._taken_keys:
            self.conflicts.append(f"the access key {name!r} exists here and is somebody else's")
            return False
        if not self._try(f"the user {name!r}", lambda: _check_user(name, key)):
            return False
        self._add_user(
            name, (key,) if user.secret else (), user.enabled and name not in self._blocked
        )
        return True

    def _is_same(self, there: User, theirs: ForeignUser) -> bool:
        """By the access key that has his name; where he has none in the archive, by any other."""
        here = {key.id: key.secret for key in there.access_keys}
        if theirs.secret:
            return here.get(there.name) == theirs.secret
        keys = self._export.keys.items()
        return any(key.owner == there.name and here.get(id_) == key.secret for id_, key in keys)

    def _add_user(self, name: str, keys: tuple[AccessKey, ...], enabled: bool) -> None:
        check_room("user", name, len(self._users), MAX_USERS)
        self._users[name] = User(
            name=name, access_keys=keys, enabled=enabled, created_s=self._now_s
        )
        self._named[name.lower()] = name
        self._taken_keys |= {key.id for key in keys}
        off = "" if enabled else ", switched off"
        self._do(f"user {name}{off}", "CreateUser", UserName=name)
        if keys:
            self._do(
                f"access key {name} of {name}", "CreateAccessKey", UserName=name, AccessKeyId=name
            )

    def _give(self, name: str, policies: tuple[str, ...]) -> None:
        user = self._users[name]
        new = tuple(each for each in policies if each not in user.policies)
        check_room("attached policy", name, len(user.policies) + len(new) - 1, MAX_ATTACHED)
        self._users[name] = msgspec.structs.replace(user, policies=(*user.policies, *new))
        for each in new:
            self._do(
                f"policy {each} for {name}", "AttachUserPolicy", UserName=name, PolicyName=each
            )

    # ---- service accounts -----------------------------------------------------------------------
    def take_keys(self) -> None:
        for identifier, key in self._export.keys.items():
            owner = key.owner
            if owner in self._export.users:
                if owner in self._users:
                    self._take_key(identifier, key)
                else:
                    self.lost.append(f"the access key {identifier!r} of {owner!r}, who is lost")
            elif owner != self._root:
                self.lost.append(
                    f"the access key {identifier!r} of {owner!r}, who is no user in the archive: "
                    "if he is the root of that server, say so"
                )
            elif self._has_root():
                self._take_key(identifier, key)

    def _has_root(self) -> bool:
        """Whether the root of that server is a user here now, with all rights."""
        name = self._root
        if (there := self._users.get(name)) is None and name.lower() not in self._named:
            if not self._try(f"the root {name!r}", lambda: check_name(USER_NAME, "user", name)):
                return False
            self._add_user(name, (), enabled=True)
            self._give(name, (_ALL_RIGHTS,))
        elif there is None or _ALL_RIGHTS not in there.policies:
            self.conflicts.append(f"the name {name!r} is taken here, by a user without all rights")
            return False
        return True

    def _take_key(self, identifier: str, theirs: ForeignKey) -> None:
        what, policy = f"the access key {identifier!r}", ""
        owner = self._users[theirs.owner]
        there = next((each for each in owner.access_keys if each.id == identifier), None)
        if there is None and owner.name in self._skipped:
            return
        if theirs.policy is not None:
            try:
                policy, lost = self._said(theirs.policy)
            except MalformedPolicy as error:
                self.lost.append(f"{what}, whose own policy cannot be said here: {error}")
                return
            self.lost += [f"a part of the policy of {what}: {each}" for each in lost]
            self.differences += [f"the policy of {what}: {each}" for each in differences(policy)]
            if owner.name not in self._export.users and "aws:principaltype" in policy:
                self.lost.append(f"{what}, whose aws:principaltype is that of a root only there")
                return
        key = AccessKey(
            id=identifier,
            secret=theirs.secret,
            status=KeyStatus.ACTIVE if theirs.enabled else KeyStatus.INACTIVE,
            created_s=self._now_s,
            policy=policy,
            expires_s=theirs.expires_s,
            title=theirs.title,
            description=theirs.description,
        )
        if there is not None:
            if there.secret == key.secret and self._is_outdated(there.policy, theirs.policy):
                self.outdated.append(Outdated(identifier, policy, owner.name))
            elif there.secret != key.secret or not says_the_same(there.policy, key.policy):
                self.conflicts.append(f"{what} exists here with another secret or policy")
            return
        if identifier in self._taken_keys:
            self.conflicts.append(f"{what} exists here and is somebody else's")
            return
        if len(owner.access_keys) >= MAX_ACCESS_KEYS:
            self.lost.append(
                f"{what}: {owner.name!r} has {MAX_ACCESS_KEYS} already, the most that a user can have"
            )
            return
        if self._try(what, lambda: check_key(key)):
            self._taken_keys.add(identifier)
            keys = (*owner.access_keys, key)
            self._users[owner.name] = msgspec.structs.replace(owner, access_keys=keys)
            said, given = f"access key {identifier} of {owner.name}", {"AccessKeyId": identifier}
            self._do(said, "CreateAccessKey", UserName=owner.name, **given)

    # ---- groups ---------------------------------------------------------------------------------
    def take_groups(self) -> None:
        for name, group in self._export.groups.items():
            theirs = self._export.groups_have.get(name, ())
            policies = self._attached(theirs)
            if policies and not group.enabled:
                self.lost.append(f"the policies of the group {name!r}, which is switched off there")
                policies = ()
            self._take_group(name, group, policies)

    def _take_group(self, name: str, theirs: ForeignGroup, policies: tuple[str, ...]) -> None:
        there = self._groups.get(name)
        if there is not None and not _is_same_group(there, theirs, policies):
            self.conflicts.append(f"a group {name!r} exists here with other policies")
            return
        if there is None:
            if other := self._groups_named.get(name.lower()):
                self.conflicts.append(
                    f"a group {other!r} exists here, and {name!r} differs by case alone"
                )
                return
            if not self._try(f"the group {name!r}", lambda: check_name(OTHER_NAME, "group", name)):
                return
            check_room("group", name, len(self._groups), MAX_GROUPS)
            there = Group(name=name, created_s=self._now_s)
            self._groups_named[name.lower()] = name
            self._do(f"group {name}", "CreateGroup", GroupName=name)
        if not there.policies:
            check_room("attached policy", name, len(policies) - 1, MAX_ATTACHED)
            there = msgspec.structs.replace(there, policies=policies)
            for each in policies:
                self._do(
                    f"policy {each} for the group {name}",
                    "AttachGroupPolicy",
                    GroupName=name,
                    PolicyName=each,
                )
        for member in theirs.members:
            if member not in self._export.users or member not in self._users:
                self.lost.append(
                    f"the member {member!r} of the group {name!r}, who is not imported"
                )
            elif member not in there.members and member not in self._skipped:
                check_room("member", name, len(there.members), MAX_MEMBERS)
                there = msgspec.structs.replace(there, members=(*there.members, member))
                self._do(
                    f"{member} in the group {name}",
                    "AddUserToGroup",
                    GroupName=name,
                    UserName=member,
                )
        self._groups[name] = there


def _check_user(name: str, key: AccessKey) -> None:
    check_name(USER_NAME, "user", name)
    if key.secret:
        check_key(key)


def _is_same_group(there: Group, theirs: ForeignGroup, policies: tuple[str, ...]) -> bool:
    """An earlier import may have left the group without its policies; then its members show that it is the same."""
    if there.inline:
        return False
    if there.policies or not policies:
        return {*there.policies} == {*policies}
    return bool(there.members) and {*there.members} <= {*theirs.members}


def _is_unchanged_built_in(name: str, document: Any) -> bool:
    """MinIO lets administrators overwrite its built-in policies, so the name alone proves nothing."""
    try:
        return any(
            says_the_same(translated(document).text, translated({"Statement": [*each]}).text)
            for each in _EQUIVALENT.get(name, ())
        )
    except MalformedPolicy:
        return False
