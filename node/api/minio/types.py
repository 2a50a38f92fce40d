"""Types of the MinIO admin API: a parsed request, a route, and the services that handlers use."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import KW_ONLY, dataclass, field
from typing import Any

import msgspec

from iam.distinguished_names import is_dn
from iam.errors import AuthError
from iam.ldap_mappings import MappingKind
from iam.model import ACCOUNT_ID, Directory
from node.api.admin.interfaces import BucketAdmin, ClusterView, MonitoringControl
from node.api.http.asgi import Scope
from node.api.iam.ldap_mappings import LdapMappings
from node.api.iam.local_client import AuthorizedDirectory, LocalIamClient
from node.api.iam.types import find_identity
from node.api.minio.policy_names import PolicyNames
from node.api.minio.rolling_restart import RollingRestart
from node.api.s3.local_client import LocalS3Client
from node.base import limits
from node.base.errors import CodedError
from node.runtime.interfaces import Clock
from node.services.identity.callers import Caller


class MinioAdminError(CodedError):
    """A rejected request. `code` is a MinIO error code."""


def invalid_argument_error(message: str) -> MinioAdminError:
    return MinioAdminError("XMinioAdminInvalidArgument", message)


@dataclass(frozen=True, slots=True, kw_only=True)
class HandlerDependencies:
    get_store: Callable[[], BucketAdmin]  # raises Unavailable until the node is ready
    authorizer: LocalIamClient
    view: ClusterView
    monitoring: MonitoringControl
    restarts: RollingRestart
    clock: Clock
    region: str
    s3: LocalS3Client
    is_stopping: Callable[[], bool]
    minio_compatible: bool

    @property
    def store(self) -> BucketAdmin:
        return self.get_store()


@dataclass(slots=True, kw_only=True)
class MinioAdminRequest:
    """An authenticated request. `body` is already decrypted."""

    query: Mapping[str, Sequence[str]]
    body: bytes = field(repr=False)
    caller: Caller
    scope: Scope
    services: HandlerDependencies
    deadline: float
    cluster_permissions: frozenset[str] = frozenset()  # granted so far; a stream checks them again

    @property
    def policy_names(self) -> PolicyNames:
        return PolicyNames(self.services.minio_compatible)

    @property
    def ldap_mappings(self) -> LdapMappings:
        ldap, attach = self.services.authorizer.ldap, self.policy_names.attach
        return LdapMappings(self.authorize_iam_action, ldap, self.deadline, attach)

    def is_ldap_name(self, allowed: AuthorizedDirectory, kind: MappingKind, name: str) -> bool:
        """Returns whether a call for built-in users and groups means an LDAP entry. A built-in one comes first."""
        directory, is_user = allowed.directory, kind is MappingKind.USER
        if directory.account != ACCOUNT_ID or find_identity(directory, kind, name) is not None:
            return False
        return is_dn(name) or (is_user and self.services.authorizer.ldap is not None)

    def __getitem__(self, name: str) -> str:
        value = self.get_parameter(name)
        if not value:
            raise invalid_argument_error(f"the parameter {name} is missing")
        return value

    def get_parameter(self, name: str) -> str:
        return self.query.get(name, ("",))[0]

    @asynccontextmanager
    async def changing_buckets(self) -> AsyncIterator[None]:
        """Passes an authorized change through the write gate. Changes of identities have their own check."""
        gate = self.services.s3.services.write_gate
        if gate is None:
            yield
            return
        await gate.admit(self.deadline)
        with closing(gate.open_request()) as change:
            yield
            await gate.confirm(change, self.deadline)

    def parse_body[T](self, kind: type[T]) -> T:
        try:
            return msgspec.json.decode(self.body, type=kind)
        except (msgspec.DecodeError, RecursionError) as error:
            raise invalid_argument_error(f"the request body is not valid: {error}") from None

    async def authorize_iam_action(
        self,
        action: str | Callable[[Directory], str],
        given: Mapping[str, str] | None = None,
        **named: str,
    ) -> AuthorizedDirectory:
        """Authorizes `action` and returns the identities. Raises AuthError. A callable `action` may update `given`."""
        authorizer, given = self.services.authorizer, named if given is None else given
        return await authorizer.authorize(
            self.scope, self.caller, action, given, deadline=self.deadline
        )

    def require_cluster_permission(self, action: str) -> None:
        if not self.services.authorizer.is_allowed(self.scope, self.caller, action):
            raise AuthError("AccessDenied", f"Access Denied: {action} is not allowed")
        self.cluster_permissions |= {action}


Handler = Callable[[MinioAdminRequest], Awaitable[Any]]


@dataclass(frozen=True, slots=True)
class Route:
    """One route of the API. `status` is the success status that clients expect.

    The handler returns a value to encode as JSON, raw bytes, a `RecordStream`, or None.
    """

    handler: Handler
    _: KW_ONLY
    encrypted_request: bool = False
    encrypted_response: bool = False
    status: int = 200
    max_bytes: int = limits.ADMIN_BODY_BYTES
