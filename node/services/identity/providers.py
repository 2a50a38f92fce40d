"""The interface that OpenID providers and the LDAP server share (decisions 0061 and 0089). No I/O."""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

from iam import ldap_users
from iam.model import Directory, User
from iam.session import LDAP, SignIn
from node.runtime.interfaces import Clock

WEB_IDENTITY, LDAP_IDENTITY = "AssumeRoleWithWebIdentity", "AssumeRoleWithLDAPIdentity"


class IdentityProvider(Protocol):
    """A source of `SignIn`s. Sessions, access keys and authorization treat the people of all sources alike."""

    @property
    def action(self) -> str:
        """The STS action of a login."""

    @property
    def max_age_s(self) -> float:
        """How long keys work after the provider last confirmed their user."""

    @property
    def longest_session_s(self) -> float: ...

    @property
    def no_policy_reason(self) -> str:
        """Why a person without any policy has none."""

    def list_policies(self, directory: Directory, sign_in: SignIn) -> tuple[str, ...]:
        """Returns the stored names of the managed policies that a sign-in has now."""

    def update_session(self, sign_in: SignIn, holder: User | None) -> SignIn | None:
        """Returns what applies now to a session that was issued for `sign_in`, or None if it has ended."""


@dataclass(frozen=True, slots=True)
class OpenIdProvider:
    """It reports nothing after a login, so a session keeps what its token said."""

    max_age_s: float
    claim: str
    role_policies: tuple[str, ...]
    get_stored_name: Callable[[Directory, str], str]
    action: str = WEB_IDENTITY

    @property
    def longest_session_s(self) -> float:
        return self.max_age_s

    @property
    def no_policy_reason(self) -> str:
        if self.role_policies:
            return "the role policy names no policy that exists"
        return f"the claim {self.claim} is missing from the token, or names no policy that exists"

    def list_policies(self, directory: Directory, sign_in: SignIn) -> tuple[str, ...]:
        of_role = tuple(self.get_stored_name(directory, each) for each in self.role_policies)
        return of_role or sign_in.policies

    def update_session(self, sign_in: SignIn, holder: User | None) -> SignIn | None:
        return sign_in


@dataclass(frozen=True, slots=True)
class LdapProvider:
    """A job keeps each user's record current, and sessions follow it."""

    max_age_s: float
    clock: Clock
    action: str = LDAP_IDENTITY
    longest_session_s: float = math.inf
    no_policy_reason: str = "no policy is attached to you or to your LDAP groups"

    def list_policies(self, directory: Directory, sign_in: SignIn) -> tuple[str, ...]:
        mappings = ldap_users.list_mappings(directory, sign_in)
        return tuple(dict.fromkeys(name for each in mappings for name in each.policies))

    def update_session(self, sign_in: SignIn, holder: User | None) -> SignIn | None:
        record = None if holder is None else holder.find_sign_in(LDAP)
        if record is None or record.is_revoked or record.revocations != sign_in.revocations:
            return None
        return record if self.clock.now() < record.verified_s + self.max_age_s else None
