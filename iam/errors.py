"""Exceptions raised by the IAM library. Each carries the data needed to build an error response."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

_NO_DETAILS: Mapping[str, str] = MappingProxyType({})


class IamError(Exception):
    """Base class of this package's errors."""


class AuthError(IamError):
    """A request failed authentication, or its signed body is invalid.

    ``code`` and ``message`` are S3's. ``details`` are extra elements of the S3 error document (``StringToSign``,
    ``Region``, ``Expires`` and so on); they are for the client and must not be logged.
    """

    def __init__(self, code: str, message: str, details: Mapping[str, str] = _NO_DETAILS) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message
        self.details = details


class MalformedPolicy(IamError):
    """A policy document is invalid. ``where`` is a path inside it, such as ``Statement[0].Action``."""

    def __init__(self, message: str, where: str = "") -> None:
        # The path quotes the document, and JSON can express surrogates that no response can encode.
        message, where = (
            text.encode(errors="backslashreplace").decode() for text in (message, where)
        )
        super().__init__(f"{where}: {message}" if where else message)
        self.message = message
        self.where = where


class DirectoryError(IamError):
    """A directory change was rejected. ``kind`` and ``name`` identify the entity concerned."""

    def __init__(self, kind: str, name: str, message: str) -> None:
        super().__init__(message)
        self.kind = kind
        self.name = name
        self.message = message


class InvalidName(DirectoryError):
    """The name has a length or a character that is not allowed."""


class NoSuchUser(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("user", name, f"user {name!r} does not exist")


class UserExists(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("user", name, f"user {name!r} already exists")


class NoSuchGroup(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("group", name, f"group {name!r} does not exist")


class GroupExists(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("group", name, f"group {name!r} already exists")


class GroupInUse(DirectoryError):
    """The group still has members (``members``)."""

    def __init__(self, name: str, members: tuple[str, ...]) -> None:
        super().__init__("group", name, f"the group {name!r} still has {len(members)} members")
        self.members = members


class NoSuchRole(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("role", name, f"role {name!r} does not exist")


class RoleExists(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("role", name, f"role {name!r} already exists")


class NoSuchProvider(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("provider", name, f"identity provider {name!r} does not exist")


class ProviderExists(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("provider", name, f"identity provider {name!r} already exists")


class NodesTooOld(DirectoryError):
    """The change needs a stored format that some nodes (``nodes``) could not read."""

    def __init__(self, level: int, nodes: tuple[str, ...]) -> None:
        problem = f"this needs feature level {level}, which is not supported by {', '.join(nodes)}"
        remedy = "upgrade these nodes first, or unset their HOLDFAST_FEATURE_LEVEL"
        super().__init__("directory", "", f"{problem}: {remedy}")
        self.nodes = nodes


class NoSuchAccount(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("account", name, f"account {name!r} does not exist")


class AccountExists(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("account", name, f"an account or user named {name!r} already exists")


class AccountInUse(DirectoryError):
    """The account still has users, groups, roles or policies."""

    def __init__(self, name: str) -> None:
        super().__init__(
            "account", name, f"the account {name!r} still has users, groups, roles or policies"
        )


class LastAccessKey(DirectoryError):
    """The account would have no active access key left."""

    def __init__(self, name: str) -> None:
        super().__init__(
            "account",
            name,
            f"this is the last active access key of the account {name!r}: add another one first",
        )


class NoSuchInlinePolicy(DirectoryError):
    def __init__(self, name: str, holder: str) -> None:
        super().__init__("policy", name, f"{holder!r} has no inline policy named {name!r}")
        self.holder = holder


class NoSuchPolicy(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("policy", name, f"policy {name!r} does not exist")


class PolicyExists(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("policy", name, f"policy {name!r} already exists")


class PolicyInUse(DirectoryError):
    """The policy is still attached to the listed ``users``, ``groups`` and ``roles``."""

    def __init__(
        self,
        name: str,
        users: tuple[str, ...],
        groups: tuple[str, ...],
        roles: tuple[str, ...] = (),
        *,
        has_more: bool = False,
    ) -> None:
        holders = f"{len(users)} users, {len(groups)} groups and {len(roles)} roles"
        if has_more:
            holders = f"more than {len(users) + len(groups) + len(roles)} identities"
        super().__init__("policy", name, f"the policy {name!r} is still attached to {holders}")
        self.users = users
        self.groups = groups
        self.roles = roles


class PolicyIsBuiltIn(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("policy", name, f"the policy {name!r} is built in and cannot be changed")


class NotAttached(DirectoryError):
    """The policy ``name`` is not attached to ``holder``."""

    def __init__(self, name: str, holder: str) -> None:
        super().__init__("policy", name, f"the policy {name!r} is not attached to {holder!r}")
        self.holder = holder


class NotAMember(DirectoryError):
    """The user ``name`` is not in ``group``."""

    def __init__(self, name: str, group: str) -> None:
        super().__init__("user", name, f"the user {name!r} is not in the group {group!r}")
        self.group = group


class NoSuchAccessKey(DirectoryError):
    def __init__(self, access_key_id: str) -> None:
        super().__init__(
            "access key", access_key_id, f"access key {access_key_id!r} does not exist"
        )


class NoSuchMfaDevice(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__(
            "MFA device", name, f"MFA device {name!r} does not exist or belongs to another user"
        )


class MfaDeviceExists(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("MFA device", name, f"MFA device {name!r} already exists")


class MfaDeviceInUse(DirectoryError):
    def __init__(self, name: str, user: str) -> None:
        super().__init__("MFA device", name, f"the MFA device {name!r} is in use by {user!r}")


class WrongCode(DirectoryError):
    """The MFA code is incorrect or was already used."""

    def __init__(self, name: str) -> None:
        super().__init__(
            "MFA device",
            name,
            f"the code for the MFA device {name!r} is incorrect or was already used",
        )


class NoSuchMasterKey(DirectoryError):
    def __init__(self, name: str) -> None:
        super().__init__("master key", name, f"master key {name!r} does not exist")


class AccessKeyExists(DirectoryError):
    def __init__(self, access_key_id: str) -> None:
        super().__init__(
            "access key", access_key_id, f"access key {access_key_id!r} already exists"
        )


class LimitExceeded(DirectoryError):
    """The change would exceed a directory ``limit``."""

    def __init__(self, kind: str, name: str, limit: int) -> None:
        super().__init__(kind, name, f"{name!r} would exceed the limit of {limit} ({kind})")
        self.limit = limit


class CorruptDirectory(IamError):
    """The stored bytes are not a directory that this version can read."""


class SecretError(IamError):
    """Base class of errors about keys and encrypted data."""


class WrongSecret(SecretError):
    """The cluster secret cannot unwrap the data key."""

    def __init__(self) -> None:
        super().__init__(
            "the cluster secret cannot decrypt this cluster's identity data. If it was generated, holdfast.env "
            "is missing or wrong: restore that file to a drive and restart the node. Otherwise, start this node "
            "with the same HOLDFAST_CLUSTER_SECRET as the other nodes; if it was just "
            "changed, also set the previous one in HOLDFAST_CLUSTER_SECRET_PREVIOUS. Without a "
            "cluster secret, the root password is the secret, so set the previous password there, or in "
            "MINIO_ROOT_PASSWORD_OLD on a node that uses MinIO's variables"
        )


class SealBroken(SecretError):
    """Encrypted data was modified, truncated, moved to another location or written by a newer version."""
