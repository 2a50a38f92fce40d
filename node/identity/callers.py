"""Who asks, as the rest of the node sees it: values without any behaviour of their own."""

from __future__ import annotations

from dataclasses import dataclass, field

import msgspec

from iam.model import ANONYMOUS, Principal
from iam.sigv4 import Authentication, Verified


@dataclass(frozen=True, slots=True, kw_only=True)
class Caller:
    """Who asks. `access_key` and `name` are empty for anonymous callers."""

    access_key: str
    name: str
    is_root: bool = False
    anonymous: bool = False
    principal: Principal = ANONYMOUS

    @property
    def owner(self) -> str:
        """The name under which the caller owns what it makes; root's survives a change of its access key."""
        return self.principal.owner

    @property
    def speaks_for_owner(self) -> bool:
        """Whether the caller is that owner, and not a user or a role of an account that is."""
        return self.principal.speaks_for_owner


NOBODY = Caller(access_key="", name="", anonymous=True)


class Authenticated(msgspec.Struct, frozen=True, kw_only=True):
    """A request whose claim holds. `verification` seeds an aws-chunked body, None for anonymous."""

    caller: Caller
    verification: Verified | None
    auth: Authentication


@dataclass(frozen=True, slots=True)
class Credential:
    """An access key in use: whom it proves, and with what."""

    caller: Caller
    secret: str = field(repr=False)
    expires_s: float = 0.0  # 0: never


@dataclass(frozen=True, slots=True, kw_only=True)
class Scope:
    """What a signature may be meant for: services, and regions beside the cluster's own."""

    services: tuple[str, ...]
    regions: frozenset[str] = frozenset()


S3 = Scope(services=("s3",))
