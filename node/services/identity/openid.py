"""Verifies OpenID Connect tokens from trusted issuers against the keys that the issuers publish.

Keys are fetched on demand and cached for OPENID_KEYS_TTL_S. An unknown key id triggers another fetch, at most every
OPENID_KEYS_MIN_INTERVAL_S, so key rotation is noticed and invalid tokens cannot flood the issuer. Cached keys stay
in use while an issuer is unreachable.

Source: "OpenID Connect Discovery 1.0", "OpenID Connect Core 1.0" (ID token validation), RFC 7517, RFC 8725.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Awaitable, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol

import jwt
from jwt.types import Options

from iam.condition_keys import CLAIMS
from iam.errors import AuthError
from iam.model import Provider
from iam.patterns import UNVERIFIED, normalize_condition_key
from node.base import limits
from node.base.config.openid_providers import SignOnProvider
from node.base.config.redaction import strip_url_credentials
from node.base.errors import HoldfastError, Unavailable
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN
from node.runtime.interfaces import Clock
from node.runtime.network.http_client import HttpResponse

MAX_CACHED_ISSUERS = 1000  # issuers whose keys are cached
SESSION_TAGS = "aws:principaltag/"  # as a value of UNVERIFIED: a session whose tags are unknown
OPENID_SKEW_S = 60.0  # how far an issuer's clock may be ahead

# Asymmetric algorithms only: with a shared secret, every client could issue tokens.
_ALGORITHMS = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")  # fmt: skip
_UNCHECKED: Options = {  # checked here instead, because the library would use the system clock
    "verify_exp": False,
    "verify_nbf": False,
    "verify_iat": False,
    "verify_aud": False,
    "verify_iss": False,
    "verify_sub": False,
    "verify_jti": False,
}
_NO_VERIFICATION: Options = {**_UNCHECKED, "verify_signature": False}

type Claims = dict[str, str | tuple[str, ...]]
type _Jwk = dict[str, Any]  # as published, because `jwt.PyJWK` assumes a missing algorithm

_TAGS = "https://aws.amazon.com/tags"  # the claim that holds session tags
_EMAIL_VERIFIED = ("email_verified", "xms_edov")  # the second is Entra ID's
_TOKEN_ONLY = ("iss", "sub", "aud", "oaud", "azp", "exp", "nbf", "iat")  # never from UserInfo
_NOT_PUBLIC = (
    "it must be readable without credentials; in Kubernetes, bind the cluster role "
    "system:service-account-issuer-discovery to the group system:unauthenticated"
)
_WELL_KNOWN = "/.well-known/openid-configuration"
_LATEST_S = 1e18  # excludes NaN, and integers that no float can hold
_BEARER_TOKEN = re.compile("[!-~]+")
_SURROGATE = re.compile("[\ud800-\udfff]")  # JSON can carry one, UTF-8 cannot


class UrlFetcher(Protocol):
    """Downloads a URL; implemented by `node.runtime.network.http_client.HttpClient.get`."""

    def __call__(self, url: str, *, max_bytes: int) -> Awaitable[bytes]: ...


class HttpSender(Protocol):
    """Sends an HTTP request; implemented by `node.runtime.network.http_client.HttpClient.send`."""

    def __call__(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes, *, max_bytes: int
    ) -> Awaitable[HttpResponse]: ...


class Issuer(NamedTuple):
    """An issuer's `url`, or the `config_url` of a discovery document that names it, perhaps by another host."""

    url: str = ""
    config_url: str = ""

    @property
    def location(self) -> str:
        """The issuer's name in messages."""
        return self.url or strip_url_credentials(self.config_url)


@dataclass(frozen=True, slots=True)
class UserInfo:
    """The claims of a UserInfo endpoint. After a `failure`, the claims that the ID token lacks are unknown."""

    claims: Mapping[str, Any] = field(default_factory=dict)
    failure: str = ""


NO_USERINFO = UserInfo()


@dataclass(frozen=True, slots=True, kw_only=True)
class WebIdentity:
    """The identity in a verified token. `conditions` holds its claims as condition keys, `tags` its session tags."""

    provider: Provider
    subject: str
    audience: str
    conditions: Claims
    tags: Claims
    transitive: tuple[str, ...]  # names of tags that persist through role chaining
    unknown: tuple[str, ...]  # normalized condition keys that only the failed UserInfo could supply


@dataclass(slots=True)
class _CachedSigningKeys:
    by_id: dict[str, _Jwk] = field(default_factory=dict)
    discovery: dict[str, Any] = field(default_factory=dict)
    read_at: float = float("-inf")
    tried_at: float = float("-inf")
    failure: str = ""  # of the last fetch
    reading: asyncio.Lock = field(default_factory=asyncio.Lock)


class IdTokenVerifier:
    def __init__(
        self, fetch: UrlFetcher, guard: Guard, clock: Clock, send: HttpSender | None = None
    ) -> None:
        """`send` is needed for providers whose claims come from the UserInfo endpoint."""
        self._send = send
        self._fetch = fetch
        self._guard = guard
        self._clock = clock
        self._keys: dict[Issuer, _CachedSigningKeys] = {}

    async def verify(
        self,
        token: str,
        providers: Mapping[str, Provider],
        userinfo: UserInfo = NO_USERINFO,
        *,
        deadline: float,
    ) -> WebIdentity:
        """Verifies a token. Raises AuthError: InvalidIdentityToken, ExpiredTokenException or IDPCommunicationError."""
        header, claimed = decode_unverified(token)
        issuer = claimed.get("iss")
        name = issuer.rstrip("/").partition("://")[2] if isinstance(issuer, str) else ""
        provider = providers.get(name)
        if provider is None or provider.url != str(issuer).rstrip("/"):
            raise _invalid_token_error("its issuer is not an identity provider of this account")
        claims, _ = await self._verify_token(token, header, Issuer(provider.url), deadline)
        return _parse_identity(provider, claims, userinfo)

    async def verify_for_provider(
        self, token: str, access_token: str, provider: SignOnProvider, deadline: float
    ) -> dict[str, Any]:
        """Returns the verified claims of a provider in HOLDFAST_OPENID_PROVIDERS. Raises like `verify`."""
        issuer, header = Issuer(config_url=provider.config_url), decode_unverified(token)[0]
        claims, discovery = await self._verify_token(token, header, issuer, deadline)
        if not is_same_issuer(claims.get("iss"), discovery["issuer"]):
            raise _invalid_token_error(f"its issuer is not {discovery['issuer']}")
        if not is_for(claims, provider.client_id):
            raise _invalid_token_error("its audience is another client")
        if not provider.userinfo:
            return claims
        if not _BEARER_TOKEN.fullmatch(access_token):
            raise _invalid_token_error("this provider needs a WebIdentityAccessToken with it")
        send = self._send
        assert send is not None
        try:
            url = get_discovered_endpoint(discovery, issuer.location, "userinfo_endpoint")
            more = await self._guard.run_with_retries(
                "admin", "issuer_keys", ADMIN["issuer_keys"], None,
                lambda until: fetch_userinfo(send, url, access_token), deadline=deadline, server=issuer.location,
            )  # fmt: skip
        except HoldfastError as error:
            raise _unreachable_error(str(error)) from None
        if more.get("sub") != parse_subject(claims):
            raise _invalid_token_error("its access token is invalid, or belongs to another user")
        return merge_userinfo(claims, more)

    async def _verify_token(
        self, token: str, header: Mapping[str, Any], issuer: Issuer, deadline: float
    ) -> tuple[dict[str, Any], dict[str, Any]]:
        """Checks the signature and the times. Returns the claims and the issuer's discovery document."""
        algorithm, key_id = header.get("alg"), header.get("kid", "")
        if algorithm not in _ALGORITHMS or not isinstance(key_id, str):
            raise _invalid_token_error("its signature algorithm is not supported")
        key, discovery = await self._get_signing_key(issuer, key_id, deadline)
        try:
            # This refuses an algorithm that does not fit the key's type, or is not the one that the key names.
            bound = jwt.PyJWK(key, key.get("alg") or algorithm)
            claims = jwt.decode(token, bound, algorithms=[algorithm], options=_UNCHECKED)
        except jwt.PyJWTError, ValueError, TypeError:
            raise _invalid_token_error("its signature is invalid") from None
        self._check_validity_period(claims)
        return claims, discovery

    def _check_validity_period(self, claims: Mapping[str, Any]) -> None:
        now_s = self._clock.now()
        for name in ("exp", "nbf", "iat"):
            value = claims.get(name, 0)
            if not isinstance(value, int | float) or not abs(value) < _LATEST_S:
                raise _invalid_token_error(f"its claim {name} is not a number")
        if "exp" not in claims:
            raise _invalid_token_error("it has no expiration time")
        if now_s >= claims["exp"]:
            raise AuthError("ExpiredTokenException", "The web identity token has expired.")
        if max(claims.get("nbf", 0), claims.get("iat", 0)) > now_s + OPENID_SKEW_S:
            raise _invalid_token_error("it is not valid yet")

    async def _get_signing_key(
        self, issuer: Issuer, key_id: str, deadline: float
    ) -> tuple[_Jwk, dict[str, Any]]:
        if len(self._keys) >= MAX_CACHED_ISSUERS:
            self._keys.clear()
        keys = self._keys.setdefault(issuer, _CachedSigningKeys())
        found = _find_key(keys, key_id)
        if keys.reading.locked():
            # Requests must not pile up behind an issuer that hangs.
            if found is None and not keys.failure:
                async with keys.reading:
                    if not keys.failure:  # the fetch may have been cancelled
                        await self._refresh_keys(issuer, keys, deadline)
        elif found is None or self._clock.monotonic() - keys.read_at > limits.OPENID_KEYS_TTL_S:
            async with keys.reading:
                await self._refresh_keys(issuer, keys, deadline)
        found = _find_key(keys, key_id)
        if found is None and keys.failure:
            raise _unreachable_error(keys.failure)
        if found is None:
            raise _invalid_token_error("its signing key is not published by its issuer")
        return found, keys.discovery

    async def _refresh_keys(
        self, issuer: Issuer, keys: _CachedSigningKeys, deadline: float
    ) -> None:
        now = self._clock.monotonic()
        if keys.by_id and now - keys.tried_at <= limits.OPENID_KEYS_MIN_INTERVAL_S:
            return
        keys.tried_at = now
        try:
            published, discovery = await self._guard.run_with_retries(
                "admin", "issuer_keys", ADMIN["issuer_keys"], None,
                lambda until: self._fetch_jwks(issuer), deadline=deadline, server=issuer.location,
            )  # fmt: skip
        except HoldfastError as error:
            keys.failure = str(error)
        else:
            keys.by_id, keys.read_at, keys.failure = published, self._clock.monotonic(), ""
            keys.discovery = discovery

    async def _fetch_jwks(self, issuer: Issuer) -> tuple[dict[str, _Jwk], dict[str, Any]]:
        discovery = await self.fetch_discovery_document(issuer)
        url = get_discovered_endpoint(discovery, issuer.location, "jwks_uri")
        try:
            published = await self._fetch_json(url)
            jwt.PyJWKSet.from_dict(published)
        except (jwt.PyJWTError, ValueError, TypeError, KeyError, AttributeError) as error:
            raise HoldfastError(f"{url} has no usable keys: {error}") from None
        return {str(k.get("kid") or ""): k for k in published["keys"] if _is_usable(k)}, discovery

    async def fetch_discovery_document(self, issuer: Issuer) -> dict[str, Any]:
        """Returns the issuer's discovery document. Raises HoldfastError if it is missing or names another issuer."""
        found = await self._fetch_json(issuer.config_url or issuer.url + _WELL_KNOWN)
        if not isinstance(found.get("issuer"), str):
            raise HoldfastError(
                f"{issuer.location} publishes no issuer; a discovery URL ends in {_WELL_KNOWN}"
            )
        if issuer.url and not is_same_issuer(found["issuer"], issuer.url):
            other = found["issuer"][:200]
            raise HoldfastError(
                f"{issuer.url} publishes the configuration of another issuer, {other!r}"
            )
        return found

    async def _fetch_json(self, url: str) -> dict[str, Any]:
        try:
            data = await self._fetch(url, max_bytes=limits.OPENID_DOCUMENT_BYTES)
        except Unavailable as error:
            if str(error).endswith(("status 401", "status 403")):
                raise Unavailable(f"{error}: {_NOT_PUBLIC}") from error
            raise
        return _parse_json_object(url, data)


async def fetch_userinfo(send: HttpSender, url: str, access_token: str) -> dict[str, Any]:
    """Returns no claims if the provider refuses the access token, which is no failure of the provider."""
    if not _BEARER_TOKEN.fullmatch(access_token):
        return {}
    headers = {"authorization": f"Bearer {access_token}", "accept": "application/json"}
    response = await send("GET", url, headers, b"", max_bytes=limits.OPENID_DOCUMENT_BYTES)
    if response.status in (400, 401, 403):
        return {}
    if response.status != 200:
        raise Unavailable(f"{url} returned status {response.status}")
    return _parse_json_object(url, response.body)


def merge_userinfo(token: Mapping[str, Any], userinfo: Mapping[str, Any]) -> dict[str, Any]:
    """Adds UserInfo's claims to the token's, which take precedence unless that would hide a reason to deny."""
    merged = dict(token)
    for name, value in userinfo.items():
        if name not in _TOKEN_ONLY and token.get(name) in (None, "", [], {}):
            merged[name] = value
    if token.get("groups") and userinfo.get("groups"):
        lists = (parse_claim_values("claim groups", each["groups"]) for each in (token, userinfo))
        merged["groups"] = list(dict.fromkeys(group for each in lists for group in each))
    if email_is_unverified(token) or email_is_unverified(userinfo):
        merged["email_verified"] = False
    return merged


def _parse_json_object(url: str, data: bytes) -> dict[str, Any]:
    try:
        found = json.loads(data)
    except ValueError, RecursionError:
        found = None
    if not isinstance(found, dict):
        raise HoldfastError(f"{strip_url_credentials(url)} did not return a JSON object")
    return found


def is_same_issuer(claimed: object, expected: str) -> bool:
    return isinstance(claimed, str) and claimed.rstrip("/") == expected.rstrip("/")


def get_discovered_endpoint(configuration: Mapping[str, Any], issuer: str, name: str) -> str:
    """Returns an endpoint from the discovery document. It must use HTTPS if the issuer does."""
    url = configuration.get(name)
    if not isinstance(url, str):
        raise HoldfastError(f"{issuer} publishes no {name}")
    if not url.startswith(("https://", "http://" if issuer.startswith("http://") else "https://")):
        raise HoldfastError(f"{issuer} publishes {url[:200]} as its {name}, which is not secure")
    return url


def _is_usable(key: _Jwk) -> bool:
    try:
        jwt.PyJWK(key)
    except jwt.PyJWTError, ValueError, TypeError, KeyError, AttributeError:
        return False
    return True


def _find_key(keys: _CachedSigningKeys, key_id: str) -> _Jwk | None:
    if not key_id and len(keys.by_id) == 1:
        return next(iter(keys.by_id.values()))
    return keys.by_id.get(key_id)


def email_is_unverified(claims: Mapping[str, Any]) -> bool:
    """Returns whether the issuer marks the email address as unverified.

    A missing claim counts as verified, as in Kubernetes: many issuers that manage the addresses themselves do not
    send it. Amazon Cognito sends the flag as a string.
    """
    return any(claims.get(name, True) not in (True, "true") for name in _EMAIL_VERIFIED)


def decode_unverified(token: str) -> tuple[dict[str, Any], dict[str, Any]]:
    """Returns a token's header and claims, only to choose the keys that verify it."""
    try:
        return jwt.get_unverified_header(token), jwt.decode(token, options=_NO_VERIFICATION)
    except jwt.PyJWTError, ValueError, TypeError, RecursionError:
        raise _invalid_token_error("it is not a JSON Web Token") from None


def is_for(claims: Mapping[str, Any], client: str) -> bool:
    """Returns whether a token is for the client. Keycloak's access tokens name it only in `azp`."""
    audience = claims.get("aud")
    return client in (*(audience if isinstance(audience, list) else [audience]), claims.get("azp"))


def parse_subject(claims: Mapping[str, Any]) -> str:
    subject = claims.get("sub")
    if not isinstance(subject, str) or not subject:
        raise _invalid_token_error("it has no subject")
    return parse_claim_values("claim sub", subject)[0]


def _parse_identity(
    provider: Provider, token: Mapping[str, Any], userinfo: UserInfo
) -> WebIdentity:
    claims = merge_userinfo(token, userinfo.claims)
    reject_distributed_claims(claims)
    values = {name: parse_claim_values(f"claim {name}", claims.get(name)) for name in CLAIMS}
    if not values["aud"]:
        raise _invalid_token_error("it has no audience")
    meant = [client for client in values["aud"] if client in provider.clients]
    if not meant:
        raise _invalid_token_error("its audience is not a client ID of the identity provider")
    subject = parse_subject(claims)
    conditions: Claims = {
        f"{provider.name}:{name}": _unwrap_single_value(texts)
        for name, texts in values.items()
        if texts
    }
    tags = _parse_session_tags(claims.get(_TAGS))
    unknown: list[str] = []
    if userinfo.failure:
        absent = (name for name in CLAIMS if not values[name] and name not in _TOKEN_ONLY)
        unknown = [normalize_condition_key(f"{provider.name}:{name}") for name in absent]
        unknown += [] if tags else [SESSION_TAGS]
    unverified = list(unknown)
    if values["email"] and email_is_unverified(claims):
        unverified.append(normalize_condition_key(f"{provider.name}:email"))
    if unverified:
        conditions[UNVERIFIED] = _unwrap_single_value(tuple(unverified))
    return WebIdentity(
        provider=provider,
        subject=subject,
        audience=meant[0],
        conditions=conditions,
        tags=tags,
        transitive=_parse_transitive_tag_keys(claims.get(_TAGS), tags),
        unknown=tuple(unknown),
    )


def reject_distributed_claims(claims: Mapping[str, Any], *more: str) -> None:
    """Refuses a token that only refers to a claim, because a Deny on that claim would not apply.

    Entra ID sends such a reference, or `hasgroups`, for a user with too many groups.
    """
    elsewhere = claims.get("_claim_names") or {}
    if not isinstance(elsewhere, dict):
        raise _invalid_token_error("its claim _claim_names is not an object")
    missing = [name for name in (*CLAIMS, *_EMAIL_VERIFIED, _TAGS, *more) if name in elsewhere]
    if claims.get("hasgroups") in (True, "true") and not claims.get("groups"):
        missing.append("groups")
    if missing:
        raise _invalid_token_error(
            f"its issuer left out the claim {missing[0]}, as Entra ID does for a user with more than "
            "200 groups; have the issuer send only the groups that are assigned to the application"
        )


def parse_claim_values(what: str, claim: object) -> tuple[str, ...]:
    """Returns every value of a claim. Refuses the token rather than drop one: a Deny may name it."""
    if claim is None:
        return ()
    values: list[Any] = claim if isinstance(claim, list) else [claim]
    if len(values) > limits.OPENID_CLAIM_VALUES:
        raise _invalid_token_error(
            f"its {what} has {len(values)} values, and the limit is {limits.OPENID_CLAIM_VALUES}"
        )
    for value in values:
        if not isinstance(value, str) or _SURROGATE.search(value):
            raise _invalid_token_error(f"its {what} has a value that is not a string")
        if len(value) > limits.OPENID_CLAIM_CHARS:
            raise _invalid_token_error(
                f"its {what} has a value of {len(value)} characters, and the limit is "
                f"{limits.OPENID_CLAIM_CHARS}"
            )
    return tuple(values)


def _unwrap_single_value(texts: tuple[str, ...]) -> str | tuple[str, ...]:
    return texts[0] if len(texts) == 1 else texts


def _parse_session_tags(claim: object) -> Claims:
    if claim is None:
        return {}
    tags = claim.get("principal_tags", {}) if isinstance(claim, dict) else None
    if not isinstance(tags, dict):
        raise _invalid_token_error("its session tags are not an object with principal_tags")
    if len(tags) > limits.OPENID_TAGS:
        raise _invalid_token_error(
            f"it has {len(tags)} session tags, and the limit is {limits.OPENID_TAGS}"
        )
    found: Claims = {}
    for name in parse_claim_values("list of session tags", list(tags)):
        texts = parse_claim_values(f"session tag {name}", tags[name])
        if not texts:
            raise _invalid_token_error(f"its session tag {name} has no value")
        found[name] = _unwrap_single_value(texts)
    return found


def _parse_transitive_tag_keys(value: object, tags: Claims) -> tuple[str, ...]:
    names = value.get("transitive_tag_keys", []) if isinstance(value, dict) else []
    if not isinstance(names, list) or not all(
        isinstance(name, str) and name in tags for name in names
    ):
        raise _invalid_token_error("its transitive tags are not among its tags")
    return tuple(dict.fromkeys(names))


def _unreachable_error(why: str) -> AuthError:
    return AuthError("IDPCommunicationError", f"The identity provider could not be reached: {why}")


def _invalid_token_error(why: str) -> AuthError:
    return AuthError("InvalidIdentityToken", f"The web identity token is not accepted: {why}.")
