"""Directory operations on managed policies, attachments, inline policies and permissions boundaries.

As in ``directory``, each returns a new directory or raises an IamError.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice

import msgspec

from .directory import (
    OTHER_NAME,
    check_limit,
    check_name,
    check_path,
    get_holder,
    remove_name,
    update_holder,
)
from .document import parse
from .errors import (
    NoSuchInlinePolicy,
    NoSuchPolicy,
    NotAttached,
    PolicyExists,
    PolicyInUse,
    PolicyIsBuiltIn,
)
from .model import Directory, Holder, InlinePolicy, Policy, Role, User
from .rows import HOLDER_TYPES, Index, fold, scan_table, unfold
from .strict_validation import parse_submitted_policy

MAX_POLICIES = 100_000
MAX_VERSIONS = 5  # per policy
MAX_ATTACHED = 20
MAX_IMPORTED_ATTACHED = 100  # MinIO has no limit, but each request evaluates them all
MAX_INLINE = 20  # per user, group or role
MAX_HOLDERS_REPORTED = 1_000  # in PolicyInUse
# Not "/", which separates the path in an ARN, and no wildcards.
_MINIO_POLICY_NAME = re.compile(r"(?! )[\w+=,.@:\- ]{1,128}(?<! )")


def check_policy_name(name: str, document: str) -> None:
    """A policy in MinIO's dialect may also have colons, spaces and letters of any script in its name."""
    is_minio = not OTHER_NAME.fullmatch(name) and parse(document).minio
    check_name(_MINIO_POLICY_NAME if is_minio else OTHER_NAME, "policy", name)


def put_policy(
    directory: Directory, name: str, document: str | bytes, *, now_s: float = 0.0
) -> Directory:
    """Creates or replaces a managed policy. Raises MalformedPolicy for an invalid document."""
    check_name(OTHER_NAME, "policy", name)
    text = parse_submitted_policy(document).text
    if name in directory.policy_index:
        old = get_custom_policy(directory, name)
        return replace_policy(directory, msgspec.structs.replace(old, document=text))
    return add_policy(directory, Policy(name=name, document=text, created_s=now_s))


def add_policy(directory: Directory, policy: Policy) -> Directory:
    check_policy_name(policy.name, policy.document)
    if policy.name in directory.policy_index:
        raise PolicyExists(policy.name)
    check_limit("policy", policy.name, len(directory.custom_policy_index), MAX_POLICIES)
    _check_policy(policy)
    return directory.with_changes(policy)


def replace_policy(directory: Directory, policy: Policy) -> Directory:
    _check_policy(policy, get_custom_policy(directory, policy.name))
    return directory.with_changes(policy)


def _check_policy(policy: Policy, old: Policy | None = None) -> None:
    check_path(policy.path)
    known = () if old is None else _version_documents(old)
    for document in _version_documents(policy):
        if document not in known:
            parse_submitted_policy(document)


def _version_documents(policy: Policy) -> tuple[str, ...]:
    return (policy.document, *(version.document for version in policy.others))


def remove_policy(directory: Directory, name: str) -> Directory:
    policy = get_custom_policy(directory, name)
    found = [each for each, _ in islice(iter_holders(directory, name), MAX_HOLDERS_REPORTED + 1)]
    if found:
        users, groups, roles = (
            tuple(each[1:] for each in found[:MAX_HOLDERS_REPORTED] if int(each[0]) == position)
            for position in range(len(HOLDER_TYPES))
        )
        raise PolicyInUse(name, users, groups, roles, has_more=len(found) > MAX_HOLDERS_REPORTED)
    return directory.with_changes(remove=(policy,))


def iter_holders(directory: Directory, policy: str, after: str = "") -> Iterator[tuple[str, str]]:
    """Yields the holders of a policy that follow `after`, in IAM's order, with their usage (see `iam.rows`).

    A holder's name has its position in HOLDER_TYPES in front.
    """
    found = scan_table(
        directory.rows, directory.account, Index.POLICY_HOLDERS, policy, after=fold(after)
    )
    return ((unfold(name), usage.decode()) for name, usage in found)


def attach(
    directory: Directory, policy: str, *, user: str = "", group: str = "", role: str = ""
) -> Directory:
    """Attaches a policy to one user, group or role. Does nothing if it is already attached."""
    if policy not in directory.policy_index:
        raise NoSuchPolicy(policy)
    holder = get_holder(directory, user=user, group=group, role=role)
    if policy in holder.policies:
        return directory
    check_limit("attached policy", holder.name, len(holder.policies), MAX_ATTACHED)
    return update_holder(directory, holder, policies=(*holder.policies, policy))


def detach(
    directory: Directory, policy: str, *, user: str = "", group: str = "", role: str = ""
) -> Directory:
    if policy not in directory.policy_index:
        raise NoSuchPolicy(policy)
    holder = get_holder(directory, user=user, group=group, role=role)
    if policy not in holder.policies:
        raise NotAttached(policy, holder.name)
    return update_holder(directory, holder, policies=remove_name(holder.policies, policy))


def put_inline_policy(
    directory: Directory, holder: Holder, name: str, document: str | bytes
) -> Directory:
    check_name(OTHER_NAME, "policy", name)
    others = tuple(policy for policy in holder.inline if policy.name != name)
    check_limit("inline policy", holder.name, len(others), MAX_INLINE)
    policy = InlinePolicy(name=name, document=parse_submitted_policy(document).text)
    return update_holder(directory, holder, inline=(*others, policy))


def remove_inline_policy(directory: Directory, holder: Holder, name: str) -> Directory:
    others = tuple(policy for policy in holder.inline if policy.name != name)
    if len(others) == len(holder.inline):
        raise NoSuchInlinePolicy(name, holder.name)
    return update_holder(directory, holder, inline=others)


def set_boundary(directory: Directory, holder: User | Role, policy: str) -> Directory:
    """Sets the permissions boundary of a user or role, or removes it if `policy` is ""."""
    if policy and policy not in directory.policy_index:
        raise NoSuchPolicy(policy)
    return update_holder(directory, holder, boundary=policy)


def get_custom_policy(directory: Directory, name: str) -> Policy:
    """Returns a policy that may be changed. Raises PolicyIsBuiltIn or NoSuchPolicy."""
    policy = directory.policy_index.get(name)
    if policy is None:
        raise NoSuchPolicy(name)
    if policy.built_in:
        raise PolicyIsBuiltIn(name)
    return policy


# Former names, kept for code that imports them.
with_policy = replace_policy
stored_policy = get_custom_policy
put_inline = put_inline_policy
remove_inline = remove_inline_policy
