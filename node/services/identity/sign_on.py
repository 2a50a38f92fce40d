"""Turns a `SignIn` of any identity provider into a principal, and OpenID claims into a `SignIn`. No I/O."""

from __future__ import annotations

import base64
import hashlib
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from msgspec.structs import replace

from iam import decide
from iam.condition_keys import SIGN_IN_CLAIMS
from iam.entities import build_signed_in_principal
from iam.errors import AuthError
from iam.imports import get_imported_policy_name
from iam.model import AccessKey, Credential, Directory, Policy, Principal, User
from iam.patterns import UNVERIFIED
from iam.session import LDAP, Session, SignIn
from node.base.config.openid_providers import SignOnProvider
from node.services.identity import openid
from node.services.identity.providers import IdentityProvider, LdapProvider, OpenIdProvider

_NEVER_KEPT = (
    "jwt:jti",
)  # it differs in every token, so each sign-in would rewrite the person's user


class PolicyNaming(Protocol):
    """Implemented by `node.api.minio.policy_names.PolicyNames`."""

    @property
    def minio_compatible(self) -> bool: ...
    @property
    def defaults(self) -> Mapping[str, Policy]: ...
    @property
    def reserved(self) -> frozenset[str]: ...
    def from_minio(self, name: str) -> str: ...
    def find_policy(self, directory: Directory, name: str) -> Policy | None: ...


@dataclass(frozen=True, slots=True)
class SignOnRules:
    """The configured identity providers. `providers` has the OpenID ones by name, and `max_age_s` is theirs."""

    providers: Mapping[str, SignOnProvider] = field(default_factory=dict)
    max_age_s: float = math.inf
    naming: PolicyNaming | None = None  # set if there are providers
    ldap: LdapProvider | None = None

    def build_sign_in(
        self,
        provider: SignOnProvider,
        claims: Mapping[str, Any],
        directory: Directory,
        now_s: float,
    ) -> SignIn:
        """Describes the person whom verified claims identify. Raises AuthError if a claim is not acceptable."""
        subject = openid.parse_subject(claims)
        openid.reject_distributed_claims(claims, provider.claim)
        named: list[str] = []
        if not provider.role_policies:
            values = openid.parse_claim_values(
                f"claim {provider.claim}", claims.get(provider.claim)
            )
            named = [name.strip() for value in values for name in value.split(",")]
        conditions = _build_condition_keys(claims)
        email = None if openid.email_is_unverified(claims) else conditions.get("jwt:email")
        name = email or conditions.get("jwt:preferred_username")
        # The id that MinIO gives the person, because policies may use it as ${aws:username}.
        digest = hashlib.sha256(f"openid:{subject}:{claims['iss']}".encode()).digest()
        return SignIn(
            provider=provider.id,
            user=base64.urlsafe_b64encode(digest).decode().rstrip("="),
            name=name if isinstance(name, str) else subject,
            policies=self._select_policies(directory, named),
            claims=conditions,
            issued_s=float(claims.get("iat", 0)),
            expires_s=float(claims.get("exp", 0)),
            verified_s=now_s,
        )

    def _select_policies(self, directory: Directory, names: Iterable[str]) -> tuple[str, ...]:
        """Returns the stored names of the policies that exist.

        A claim may list all of a person's groups. One named like a built-in policy that MinIO lacks, such as
        AdministratorAccess, must not start to grant it. Nor is a stored name such as readwrite@minio a second name.
        """
        naming = self.naming
        assert naming is not None
        found = (
            naming.find_policy(directory, self._get_stored_name(directory, name))
            for name in names
            if name not in naming.reserved
        )
        usable = (
            each for each in found if each and not (each.built_in and naming.minio_compatible)
        )
        return tuple(sorted({policy.name for policy in usable}))

    def _get_stored_name(self, directory: Directory, name: str) -> str:
        """A policy that was replaced or imported under the name of a built-in one takes its place."""
        assert self.naming is not None
        candidates = self.naming.from_minio(name), get_imported_policy_name(name)
        return next((n for n in candidates if n in directory.custom_policy_index), candidates[0])

    def require_policies(self, sign_in: SignIn, directory: Directory) -> None:
        provider = self.find_provider(sign_in)
        assert self.naming is not None and provider is not None
        if not any(
            self.naming.find_policy(directory, each)
            for each in self.list_policies(directory, sign_in)
        ):
            raise AuthError(
                "AccessDenied",
                f"You authenticated as {sign_in.name}, but {provider.no_policy_reason}.",
            )

    def find_principal(self, directory: Directory, sign_in: SignIn) -> Principal | None:
        """Returns the person's principal, or None if their provider is no longer configured."""
        return self._apply_settings(directory, build_signed_in_principal(sign_in))

    def find_session_principal(self, directory: Directory, session: Session) -> Principal | None:
        """Returns None if the session has ended with its provider or its user."""
        assert session.sign_in is not None
        holder = directory.user_index.get(session.sign_in.user)
        if session.holder_created_s not in (0.0, holder and holder.created_s):
            return None
        provider = self.find_provider(session.sign_in)
        sign_in = None if provider is None else provider.update_session(session.sign_in, holder)
        principal = None if sign_in is None else self.find_principal(directory, sign_in)
        if principal is None or (holder is not None and not holder.enabled):
            return None
        return replace(principal, session=session)

    def find_credential(self, directory: Directory, access_key: str) -> Credential | None:
        """Like `decide.find_credential`, within the bounds of a key that a signed-in person created."""
        found = decide.find_credential(directory, access_key)
        if found is None or (sign_in := found.principal.sign_in) is None:
            return found
        if (principal := self._apply_settings(directory, found.principal)) is None:
            return None
        expires_s = self._bound(found.expires_s, sign_in)
        principal = replace(principal, key_expires_s=expires_s)
        return replace(found, principal=principal, expires_s=expires_s)

    def get_key_expiry(self, user: User, key: AccessKey) -> float:
        """Returns when a key stops unless its user signs in again, or 0 for never."""
        if not key.provider:
            return key.expires_s
        sign_in = user.find_sign_in(key.provider)
        if sign_in is None or self.find_provider(sign_in) is None:
            return key.created_s  # it has stopped, at an unknown time
        return self._bound(key.expires_s, sign_in)

    def _bound(self, expires_s: float, sign_in: SignIn) -> float:
        provider = self.find_provider(sign_in)
        max_age_s = 0.0 if provider is None or sign_in.is_revoked else provider.max_age_s
        return min(expires_s or math.inf, sign_in.verified_s + max_age_s)

    def list_policies(self, directory: Directory, sign_in: SignIn) -> tuple[str, ...]:
        """Returns the names of the policies that a sign-in has under the current settings."""
        provider = self.find_provider(sign_in)
        return () if provider is None else provider.list_policies(directory, sign_in)

    def find_provider(self, sign_in: SignIn) -> IdentityProvider | None:
        if sign_in.provider == LDAP:
            return self.ldap
        for each in self.providers.values():
            if each.id == sign_in.provider:
                return OpenIdProvider(
                    self.max_age_s, each.claim, each.role_policies, self._get_stored_name
                )
        return None

    def _apply_settings(self, directory: Directory, principal: Principal) -> Principal | None:
        sign_in = principal.sign_in
        if sign_in is None or self.naming is None or self.find_provider(sign_in) is None:
            return None
        if sign_in.provider != LDAP:  # `iam.decide` reads mappings, so that it never has stale ones
            sign_in = replace(sign_in, policies=self.list_policies(directory, sign_in))
        return replace(principal, sign_in=sign_in, default_policies=self.naming.defaults)


def _build_condition_keys(claims: Mapping[str, Any]) -> openid.Claims:
    """A claim that cannot be kept is marked as unverified, so that it neither allows nor escapes a Deny."""
    found: openid.Claims = {}
    unverified = list(_NEVER_KEPT)
    for name in SIGN_IN_CLAIMS:
        try:
            values = openid.parse_claim_values(f"claim {name}", claims.get(name))
        except AuthError:
            if name == "groups":
                raise
            unverified.append(f"jwt:{name}")
            continue
        if values:
            found[f"jwt:{name}"] = values[0] if len(values) == 1 else values
    if openid.email_is_unverified(claims):
        unverified.append("jwt:email")
    return found | {UNVERIFIED: tuple(unverified)}


NO_PROVIDERS = SignOnRules()
