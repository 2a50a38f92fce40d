"""OpenID Connect: tokens of issuers that an account trusts, proved by the keys that the issuer publishes.

Keys are read when a token needs them and kept for OPENID_KEYS_S. An unknown key id makes them be read again, at
most every OPENID_KEYS_SPACING_S, so that rotation is noticed and wrong tokens cause no storm. An issuer that cannot
be reached costs nobody the keys that are known.

Source: "OpenID Connect Discovery 1.0", "OpenID Connect Core 1.0" (ID token validation), RFC 7517, RFC 8725.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol, TypeAlias

import jwt
from jwt.types import Options

from iam.condition_keys import CLAIMS
from iam.errors import AuthError
from iam.model import Provider
from node import limits
from node.errors import HoldfastError
from node.guard.guard import Guard
from node.guard.policy import ADMIN
from node.runtime.ports import Clock

# Signatures alone: a shared secret would make every client an issuer.
_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")  # fmt: skip
_UNCHECKED: Options = {  # by the library, which would ask the system's clock
    "verify_exp": False,
    "verify_nbf": False,
    "verify_iat": False,
    "verify_aud": False,
    "verify_iss": False,
    "verify_sub": False,
    "verify_jti": False,
}
_UNPROVED: Options = {**_UNCHECKED, "verify_signature": False}

Claims: TypeAlias = dict[str, str | tuple[str, ...]]

_TAGS = "https://aws.amazon.com/tags"  # the claim that has the tags of a session


class Fetch(Protocol):
    """node.runtime.http.fetch"""

    def __call__(self, url: str, *, max_bytes: int) -> Awaitable[bytes]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class WebIdentity:
    """Whom a token proves. `conditions` are the claims as condition keys name them, `tags` are for the session."""

    provider: Provider
    subject: str
    audience: str
    conditions: Claims
    tags: Claims
    transitive: tuple[str, ...]  # names of tags that go on to further roles


@dataclass(slots=True)
class _Keys:
    by_id: dict[str, jwt.PyJWK] = field(default_factory=dict)
    read_at: float = float("-inf")
    tried_at: float = float("-inf")
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)


class Issuers:
    def __init__(self, fetch: Fetch, guard: Guard, clock: Clock) -> None:
        self._fetch = fetch
        self._guard = guard
        self._clock = clock
        self._keys: dict[str, _Keys] = {}

    async def prove(
        self, token: str, providers: Mapping[str, Provider], *, deadline: float
    ) -> WebIdentity:
        """Raises AuthError InvalidIdentityToken, ExpiredTokenException or IDPCommunicationError."""
        try:
            header = jwt.get_unverified_header(token)
            claimed = jwt.decode(token, options=_UNPROVED)
        except (jwt.PyJWTError, ValueError, TypeError, RecursionError):
            raise _invalid("it is no JSON Web Token") from None
        issuer = claimed.get("iss")
        name = issuer.rstrip("/").partition("://")[2] if isinstance(issuer, str) else ""
        provider = providers.get(name)
        if provider is None or provider.url != str(issuer).rstrip("/"):
            raise _invalid("no identity provider of this account issued it")
        algorithm, key_id = header.get("alg"), header.get("kid", "")
        if algorithm not in _ALGORITHMS or not isinstance(key_id, str):
            raise _invalid("it is not signed in a way that is accepted")
        key = await self._key(provider.url, key_id, deadline)
        try:
            claims = jwt.decode(token, key, algorithms=[algorithm], options=_UNCHECKED)
        except (jwt.PyJWTError, ValueError, TypeError):
            raise _invalid("its signature is wrong") from None
        self._check_time(claims)
        return _identity(provider, claims)

    def _check_time(self, claims: Mapping[str, Any]) -> None:
        now_s = self._clock.now()
        for name in ("exp", "nbf", "iat"):
            if not isinstance(claims.get(name, 0), int | float):
                raise _invalid(f"its claim {name} is no number")
        if "exp" not in claims:
            raise _invalid("it never expires")
        if now_s >= claims["exp"]:
            raise AuthError("ExpiredTokenException", "The web identity token has expired.")
        if max(claims.get("nbf", 0), claims.get("iat", 0)) > now_s + limits.OPENID_SKEW_S:
            raise _invalid("it is not valid yet")

    # ---- keys -----------------------------------------------------------------------------------------
    async def _key(self, issuer: str, key_id: str, deadline: float) -> jwt.PyJWK:
        if len(self._keys) >= limits.OPENID_ISSUERS:
            self._keys.clear()
        keys = self._keys.setdefault(issuer, _Keys())
        now = self._clock.monotonic()
        if now - keys.read_at > limits.OPENID_KEYS_S or _find(keys, key_id) is None:
            async with keys.reading:
                if self._clock.monotonic() - keys.tried_at > limits.OPENID_KEYS_SPACING_S:
                    await self._read(issuer, keys, deadline)
        found = _find(keys, key_id)
        if found is None:
            raise _invalid("its issuer has no such key")
        return found

    async def _read(self, issuer: str, keys: _Keys, deadline: float) -> None:
        keys.tried_at = self._clock.monotonic()
        try:
            published = await self._guard.run(
                "admin", "issuer_keys", ADMIN["issuer_keys"], None,
                lambda until: self._published(issuer), deadline=deadline,
            )  # fmt: skip
        except HoldfastError as error:
            if keys.by_id:
                return
            keys.tried_at = float("-inf")  # nothing is known: whoever comes next may ask at once
            raise AuthError(
                "IDPCommunicationError", f"The identity provider could not be asked: {error}"
            ) from None
        keys.by_id, keys.read_at = published, self._clock.monotonic()

    async def _published(self, issuer: str) -> dict[str, jwt.PyJWK]:
        place = address_in(await self.configuration(issuer), issuer, "jwks_uri")
        try:
            found = jwt.PyJWKSet.from_dict(await self._json(place)).keys
        except (jwt.PyJWTError, ValueError, TypeError, KeyError, AttributeError) as error:
            raise HoldfastError(f"{place} has no keys that can be used: {error}") from None
        return {str(key.key_id or ""): key for key in found}

    async def configuration(self, issuer: str) -> dict[str, Any]:
        """What the issuer publishes of itself. HoldfastError where it does not, or is another one."""
        found = await self._json(f"{issuer}/.well-known/openid-configuration")
        if str(found.get("issuer")).rstrip("/") != issuer:
            raise HoldfastError(f"{issuer} publishes the configuration of another issuer")
        return found

    async def _json(self, url: str) -> dict[str, Any]:
        data = await self._fetch(url, max_bytes=limits.OPENID_DOCUMENT_BYTES)
        try:
            found = json.loads(data)
        except (ValueError, RecursionError):
            found = None
        if not isinstance(found, dict):
            raise HoldfastError(f"{url} did not answer with a JSON object")
        return found


def address_in(configuration: Mapping[str, Any], issuer: str, name: str) -> str:
    """One of the addresses that an issuer publishes; as secure as its own."""
    place = configuration.get(name)
    if not isinstance(place, str):
        raise HoldfastError(f"{issuer} publishes no {name}")
    if not place.startswith(
        ("https://", "http://" if issuer.startswith("http://") else "https://")
    ):
        raise HoldfastError(f"{issuer} publishes {place[:200]} as its {name}, which is not secure")
    return place


def _find(keys: _Keys, key_id: str) -> jwt.PyJWK | None:
    if not key_id and len(keys.by_id) == 1:
        return next(iter(keys.by_id.values()))
    return keys.by_id.get(key_id)


def _identity(provider: Provider, claims: Mapping[str, Any]) -> WebIdentity:
    audience = claims.get("aud")
    audiences = [audience] if isinstance(audience, str) else audience
    if not isinstance(audiences, list):
        raise _invalid("it has no audience")
    meant = [client for client in audiences if client in provider.clients]
    subject = claims.get("sub")
    if not meant:
        raise _invalid("it is meant for a client that the identity provider does not have here")
    if not isinstance(subject, str) or not subject or len(subject) > limits.OPENID_CLAIM_CHARS:
        raise _invalid("it has no subject")
    conditions: Claims = {}
    for name in CLAIMS:
        if (said := _said(claims.get(name))) is not None:
            conditions[f"{provider.name}:{name}"] = said
    tags = _tags(claims.get(_TAGS))
    return WebIdentity(
        provider=provider,
        subject=subject,
        audience=str(meant[0]),
        conditions=conditions,
        tags=tags,
        transitive=_transitive(claims.get(_TAGS), tags),
    )


def _said(value: object) -> str | tuple[str, ...] | None:
    """The text of a claim, or its texts; None: it has none."""
    values = value if isinstance(value, list) else [value]
    texts = tuple(
        text
        for text in values[: limits.OPENID_CLAIM_VALUES]
        if isinstance(text, str) and len(text) <= limits.OPENID_CLAIM_CHARS
    )
    return texts if len(texts) > 1 else next(iter(texts), None)


def _tags(value: object) -> Claims:
    tags = value.get("principal_tags", {}) if isinstance(value, dict) else {}
    found: Claims = {}
    for name, values in tags.items() if isinstance(tags, dict) else ():
        if (said := _said(values)) is None or len(found) == limits.OPENID_TAGS:
            raise _invalid("it has too many tags, or one without a text")
        found[name] = said
    return found


def _transitive(value: object, tags: Claims) -> tuple[str, ...]:
    names = value.get("transitive_tag_keys", []) if isinstance(value, dict) else []
    if not isinstance(names, list) or not all(
        isinstance(name, str) and name in tags for name in names
    ):
        raise _invalid("its transitive tags are not among its tags")
    return tuple(dict.fromkeys(names))


def _invalid(why: str) -> AuthError:
    return AuthError("InvalidIdentityToken", f"The web identity token is not accepted: {why}.")
