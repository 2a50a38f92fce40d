"""What the S3 layer needs of its surroundings, as protocols; node.app.compose hands the real ones in."""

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
    """Who asks (node.identity.service.Caller)."""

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
        """The name under which the caller owns what it makes; root's survives a change of its access key."""
        ...

    @property
    def speaks_for_owner(self) -> bool:
        """Whether the caller is that owner, and not a user or a role of an account that is."""
        ...


class Authenticated(Protocol):
    """A request whose claim was checked (node.identity.service.Authenticated)."""

    @property
    def caller(self) -> Caller: ...
    @property
    def verification(self) -> Verified | None: ...
    @property
    def auth(self) -> Authentication: ...


class ServiceRoles(Protocol):
    """Roles that S3 takes on itself (node.identity.service_roles)."""

    async def find(self, arn: str, *, deadline: float) -> str:
        """The id of the role with this ARN, "" for none. AccessDenied where it does not let S3 take it on."""
        ...

    async def assume(self, identifier: str, *, deadline: float) -> Any:
        """S3 in that role, as a caller; None when that is over."""
        ...


class Identity(Protocol):
    @property
    def service_roles(self) -> ServiceRoles: ...

    async def authenticate(self, parts: RequestParts, *, deadline: float) -> Authenticated:
        """Raises iam.errors.AuthError; Unavailable when the identities cannot be known now."""
        ...

    async def authenticate_form(
        self, fields: Mapping[str, str], *, deadline: float
    ) -> tuple[Authenticated, PostPolicy | None]:
        """The sender of an upload by a form (iam.post_policy), and what its policy allows; as above."""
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
        """By the caller's policies and the bucket's, which belongs to `owner`. Raises
        iam.patterns.ObjectTagsNeeded."""
        ...

    def has_minio_policy(self, caller: Any) -> bool:
        """Returns whether one of the caller's policies is in MinIO's dialect."""
        ...

    def check_dialect_level(self) -> None:
        """Raises iam.errors.NodesTooOld unless every node can read policies in MinIO's dialect."""
        ...

    def account_of(self, owner: str) -> str:
        """The id of the account that an owner belongs to."""
        ...

    async def principals_of(self, document: Document, *, deadline: float) -> ResolvedPrincipals:
        """Whom a policy names."""
        ...

    def policy_shown(self, text: str, principals: Ids) -> str:
        """The policy with the names that its principals have now."""
        ...

    async def name_of(self, canonical_id: str, *, deadline: float) -> str:
        """Whose canonical id that is; "" where nobody has it."""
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
    """Each answers (fine, details) from what this node knows; no peer is asked."""

    def live(self) -> tuple[bool, dict[str, Any]]: ...
    def ready(self) -> tuple[bool, dict[str, Any]]: ...
    def ready_write(self) -> tuple[bool, dict[str, Any]]: ...
    def cluster(self, maintenance: bool) -> tuple[bool, dict[str, Any]]: ...
    def cluster_read(self) -> tuple[bool, dict[str, Any]]: ...
