"""Protocols for the dependencies of the S3 layer. node.app.compose provides the implementations."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Protocol

from iam.document import Document
from iam.evaluate import CompiledPolicy, Decision
from iam.ids import ResolvedPrincipals
from iam.model import Ids, Principal
from iam.post_policy import PostPolicy
from iam.sigv4 import Authentication, RequestParts, Verified


class Caller(Protocol):
    """The principal that sent a request. Implemented by `node.identity.callers.Caller`."""

    @property
    def access_key(self) -> str: ...
    @property
    def name(self) -> str: ...
    @property
    def is_root(self) -> bool: ...
    @property
    def anonymous(self) -> bool: ...
    @property
    def principal(self) -> Principal: ...
    @property
    def owner(self) -> str:
        """The owner name for resources that the caller creates. Root's does not depend on its access key."""
        ...

    @property
    def speaks_for_owner(self) -> bool:
        """Whether the caller is the owner itself, rather than a user or role in the owner's account."""
        ...


class Authenticated(Protocol):
    """The result of authenticating a request."""

    @property
    def caller(self) -> Caller: ...
    @property
    def verification(self) -> Verified | None: ...
    @property
    def auth(self) -> Authentication: ...


class ServiceRoles(Protocol):
    """Roles that the S3 service assumes. Implemented in node.identity.service_roles."""

    async def find(self, arn: str, *, deadline: float) -> str:
        """Returns the role's id, or "" if it does not exist. Raises AuthError if S3 may not assume it."""
        ...

    async def assume(self, identifier: str, *, deadline: float) -> Any:
        """Returns a caller that acts as S3 in the role, or None if S3 can no longer assume it."""
        ...


class Identity(Protocol):
    @property
    def service_roles(self) -> ServiceRoles: ...

    async def authenticate(self, parts: RequestParts, *, deadline: float) -> Authenticated:
        """Authenticates a request. Raises AuthError, or Unavailable if the identities cannot be read."""
        ...

    async def authenticate_form(
        self, fields: Mapping[str, str], *, deadline: float
    ) -> tuple[Authenticated, PostPolicy | None]:
        """Authenticates a form upload (iam.post_policy) and returns its policy. Raises like `authenticate`."""
        ...

    def decide(
        self,
        caller: Any,
        action: str,
        resource_arn: str,
        context: dict[str, Any],
        *,
        resource_policy: CompiledPolicy | None = None,
        owner: str = "",
    ) -> Decision:
        """Evaluates the caller's policies and the bucket policy of `owner`. Raises iam.patterns.ObjectTagsNeeded."""
        ...

    def has_minio_policy(self, caller: Any) -> bool:
        """Returns whether one of the caller's policies is in MinIO's dialect."""
        ...

    def check_dialect_level(self) -> None:
        """Raises iam.errors.NodesTooOld unless every node can read policies in MinIO's dialect."""
        ...

    def account_of(self, owner: str) -> str:
        """Returns the id of the owner's account."""
        ...

    async def principals_of(self, document: Document, *, deadline: float) -> ResolvedPrincipals:
        """Resolves the principals that a policy names."""
        ...

    def policy_shown(self, text: str, principals: Ids) -> str:
        """Returns the policy with its principals' current names."""
        ...

    async def name_of(self, canonical_id: str, *, deadline: float) -> str:
        """Returns the display name for a canonical id, or "" if it is unknown."""
        ...


class Metrics(Protocol):
    def request(
        self, operation: str, status: int, seconds: float, first_byte_s: float | None = None
    ) -> None: ...
    def received(self, size_bytes: int) -> int: ...
    def sent(self, size_bytes: int) -> int: ...
    def in_flight(self, operation: str, delta: int) -> None: ...
    def shed(self, what: str) -> None: ...
    def admission(self, traffic: str, state: str, delta: int) -> None: ...
    def refused(self, traffic: str) -> None: ...
    def render(self) -> bytes: ...


class Health(Protocol):
    """Health checks. Each returns (healthy, details) from local state, without contacting a peer."""

    def live(self) -> tuple[bool, dict[str, Any]]: ...
    def ready(self) -> tuple[bool, dict[str, Any]]: ...
    def ready_write(self) -> tuple[bool, dict[str, Any]]: ...
    def cluster(self, maintenance: bool) -> tuple[bool, dict[str, Any]]: ...
    def cluster_read(self) -> tuple[bool, dict[str, Any]]: ...
