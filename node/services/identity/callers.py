"""Value types that describe the authenticated caller of a request."""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from iam.model import ANONYMOUS, Principal
from iam.sigv4 import Authentication, Verified


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """The sender of a request. `access_key` and `name` are empty for anonymous callers."""

    access_key: str
    name: str
    is_root: bool = False
    anonymous: bool = False
    principal: Principal = ANONYMOUS
    # Of its stored access key, or its session's parent key. An open request ends if that is replaced.
    key_secret: str = field(default="", repr=False, compare=False)
    # Distinguishes that key from a later one with the same id and secret, which must not revive its sessions.
    key_created_s: float = field(default=0.0, compare=False)

    @property
    def owner(self) -> str:
        """The owner name for buckets and objects that the caller creates. Root's does not depend on its access key."""
        return self.principal.owner

    @property
    def display_name(self) -> str:
        return self.name if self.principal.sign_in is None else self.principal.sign_in.name

    @property
    def owns_created_objects(self) -> bool:
        return self.principal.owns_created_objects


ANONYMOUS_CALLER = Caller(access_key="", name="", anonymous=True)


class AuthenticatedRequest(msgspec.Struct, frozen=True, kw_only=True):
    """An authenticated request. `verification` seeds the check of an aws-chunked body and is None if anonymous."""

    caller: Caller
    verification: Verified | None
    auth: Authentication


@dataclass(frozen=True, slots=True)
class Credential:
    """An active access key: the caller that it authenticates, and its secret."""

    caller: Caller
    secret: str = field(repr=False)
    expires_s: float = 0.0  # 0: never


@dataclass(frozen=True, slots=True, kw_only=True)
class SigningScope:
    """The services, and the regions other than the cluster's own, that a signature may be scoped to."""

    services: tuple[str, ...]
    regions: frozenset[str] = frozenset()
    sigv2_header: bool = False  # Signature Version 2 is accepted in the Authorization header
    any_region: bool = False  # even if the cluster requires its own


S3 = SigningScope(services=("s3",))
