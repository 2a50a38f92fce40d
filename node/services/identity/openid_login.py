"""Browser login through OpenID Connect: the authorization code flow with PKCE, state and nonce.

Nodes keep no state during a login. The browser stores a ticket (login name, expiry and 16 random bytes). State,
nonce and code verifier are MACs of the ticket under a key that only nodes have. Any node can therefore finish a
login that another began, an attacker cannot forge a state for their own ticket, and only this browser can use the
code.

Sources: "OpenID Connect Core 1.0" (3.1), RFC 7636 (PKCE), RFC 9207 (issuer identification), RFC 6749 (4.1, 2.3.1).
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import quote, urlencode

import jwt
import msgspec

from node.base import limits
from node.base.config.openid_providers import SignOnProvider
from node.base.config.options import OpenIdProviderConfig, Secret
from node.base.errors import CodedError, HoldfastError, Unavailable
from node.runtime.guard.guard import Guard
from node.runtime.guard.policy import ADMIN
from node.runtime.interfaces import Clock, Rng
from node.services.identity.openid import (
    NO_USERINFO,
    HttpSender,
    IdTokenVerifier,
    Issuer,
    UserInfo,
    email_is_unverified,
    fetch_userinfo,
    get_discovered_endpoint,
    is_same_issuer,
)

PURPOSE = "openid login"  # key derivation label
_DEFAULT_SCOPES = ("openid", "profile", "email")
# The console needs no refresh token, and Keycloak allows its `service_account` only to clients that log in themselves.
_UNNEEDED_SCOPES = ("offline_access", "service_account")
_STARTED_ELSEWHERE = "it was not started in this browser, or not at this address. Start again here"
_FORM_HEADERS = {"content-type": "application/x-www-form-urlencoded", "accept": "application/json"}
_AFTER_USERINFO_S = 1.0  # of the request's time, to finish a login whose UserInfo hangs


@dataclass(frozen=True, slots=True, kw_only=True)
class _Client:
    """The console's registration at a provider. It has `roles` if it comes from HOLDFAST_OPENID_LOGINS."""

    issuer: Issuer
    client: str
    secret: Secret | None
    scopes: tuple[str, ...]
    roles: tuple[str, ...] = ()


class _PendingLogin(msgspec.Struct, frozen=True, array_like=True):
    login: str
    expires_s: int
    seed: bytes
    then: str
    attempt: int = 0  # how often the issuer has refused the scopes


@dataclass(frozen=True, slots=True)
class LoginRedirect:
    """The issuer's URL to redirect the browser to, and the ticket that the browser stores until it returns."""

    address: str
    ticket: str


@dataclass(frozen=True, slots=True)
class LoginResult:
    """The ID token that the issuer returned for this login. STS verifies its signature.

    `name` is the issuer's name for the user and becomes the session name. `then` is the page to open next.
    `userinfo` is read only for a login with `roles`.
    """

    token: str
    name: str
    roles: tuple[str, ...]
    then: str
    access_token: str
    userinfo: UserInfo


class OpenIdLoginFlow:
    def __init__(
        self,
        logins: Mapping[str, OpenIdProviderConfig],
        issuers: IdTokenVerifier,
        send: HttpSender,
        guard: Guard,
        clock: Clock,
        rng: Rng,
        providers: Mapping[str, SignOnProvider] | None = None,
    ) -> None:
        self.providers = providers or {}
        self._logins = {
            name: _Client(
                issuer=Issuer(each.issuer),
                client=each.client,
                secret=each.secret,
                scopes=each.scopes,
                roles=each.roles,
            )
            for name, each in logins.items()
        } | {
            name: _Client(
                issuer=Issuer(config_url=each.config_url),
                client=each.client_id,
                secret=Secret(each.client_secret) if each.client_secret else None,
                scopes=each.scopes,
            )
            for name, each in self.providers.items()
        }
        self._issuers = issuers
        self._send = send
        self._guard = guard
        self._clock = clock
        self._rng = rng
        # By issuer: fetch time, configuration.
        self._configurations: dict[Issuer, tuple[float, dict[str, Any]]] = {}

    @property
    def login_provider_names(self) -> tuple[str, ...]:
        return tuple(self._logins)

    async def start_login(
        self,
        name: str,
        redirect_uri: str,
        next_page: str,
        keys: Sequence[bytes],
        *,
        deadline: float,
        attempt: int = 0,
    ) -> LoginRedirect:
        """Starts a login. `next_page` is the page to open afterwards."""
        login = self._get_login_settings(name)
        discovery = await self._get_discovery_document(login.issuer, deadline)
        expires_s = int(self._clock.now() + limits.OPENID_LOGIN_TIMEOUT_S)
        ticket = msgspec.msgpack.encode(
            _PendingLogin(name, expires_s, self._rng.bytes(16), next_page, attempt)
        )
        choices = _list_scope_choices(login, discovery)
        challenge = hashlib.sha256(_compute_mac(keys[0], b"verifier", ticket).encode()).digest()
        request = {
            "response_type": "code",
            "client_id": login.client,
            "redirect_uri": redirect_uri,
            "scope": choices[min(attempt, len(choices) - 1)],
            "state": _compute_mac(keys[0], b"state", ticket),
            "nonce": _compute_mac(keys[0], b"nonce", ticket),
            "code_challenge": _encode_base64url(challenge),
            "code_challenge_method": "S256",
        }
        address = get_discovered_endpoint(
            discovery, login.issuer.location, "authorization_endpoint"
        )
        joined = "&" if "?" in address else "?"
        return LoginRedirect(f"{address}{joined}{urlencode(request)}", _encode_base64url(ticket))

    async def finish_login(
        self,
        name: str,
        ticket: str,
        redirect_uri: str,
        given: Mapping[str, str],
        keys: Sequence[bytes],
        *,
        deadline: float,
    ) -> LoginResult | LoginRedirect:
        """Finishes a login from the callback's query parameters (`given`). Raises CodedError if it is invalid.

        If the issuer refused the default scopes, it starts the login again with fewer.
        """
        login, (raw_ticket, started) = self._get_login_settings(name), _decode_ticket(ticket)
        state = given.get("state", "").encode()
        key = next(
            (k for k in keys if _constant_time_equal(state, _compute_mac(k, b"state", raw_ticket))),
            None,
        )
        if key is None or started.login != name:
            raise _login_error(_STARTED_ELSEWHERE)
        if self._clock.now() >= started.expires_s:
            raise _login_error("it timed out")
        discovery = await self._get_discovery_document(login.issuer, deadline)
        issuer = discovery["issuer"]
        if not is_same_issuer(given.get("iss", issuer), issuer):
            raise _login_error("the response came from another issuer")
        if "code" not in given:
            reason = (given.get("error_description") or given.get("error") or "nothing")[:300]
            if given.get("error") == "invalid_scope":
                # Nodes do not remember a refusal, because any browser can claim one.
                if (attempt := started.attempt + 1) < len(_list_scope_choices(login, discovery)):
                    return await self.start_login(
                        name, redirect_uri, started.then, keys, deadline=deadline, attempt=attempt
                    )
                reason += f". {_describe_scope_setting(login)}"
            raise _login_error(f"{name} returned an error: {reason}")
        token, access_token = await self._exchange_code_for_token(
            login, given["code"], redirect_uri, key, raw_ticket, deadline
        )
        claims = _decode_claims(token)
        if not _constant_time_equal(
            str(claims.get("nonce", "")).encode(), _compute_mac(key, b"nonce", raw_ticket)
        ):
            raise _login_error("the token belongs to another login")
        audience = claims.get("aud")
        if login.client not in (audience if isinstance(audience, list) else [audience]):
            raise _login_error("the token's audience is another client")
        if claims.get("azp", login.client) != login.client:
            raise _login_error("the token was issued to another client")
        if not is_same_issuer(claims.get("iss"), issuer):
            raise _login_error("the token comes from another issuer")
        userinfo = NO_USERINFO
        if login.roles:
            userinfo = await self._read_userinfo(login, access_token, claims.get("sub"), deadline)
        # UserInfo supplies no name: it is part of `aws:userid`, which must not change while UserInfo fails.
        is_unverified = email_is_unverified(claims) or email_is_unverified(userinfo.claims)
        email = None if is_unverified else claims.get("email")
        who = email or claims.get("preferred_username") or claims.get("sub")
        return LoginResult(token, str(who), login.roles, started.then, access_token, userinfo)

    async def _read_userinfo(
        self, login: _Client, access_token: str, subject: object, deadline: float
    ) -> UserInfo:
        """Returns a failure instead of raising it, because a role may test no claim that the token lacks."""
        discovery = await self._get_discovery_document(login.issuer, deadline)
        if not discovery.get("userinfo_endpoint"):
            return NO_USERINFO
        try:
            url = get_discovered_endpoint(discovery, login.issuer.location, "userinfo_endpoint")
            # It has its own permits, so that requests which hang here do not block the token endpoint.
            claims = await self._guard.run_with_retries(
                "admin", "issuer_keys", ADMIN["issuer_keys"], None,
                lambda until: fetch_userinfo(self._send, url, access_token),
                deadline=deadline - _AFTER_USERINFO_S, server=f"{login.issuer.location} UserInfo",
            )  # fmt: skip
        except HoldfastError as error:
            return UserInfo(failure=str(error) or type(error).__name__)
        if not claims:
            return UserInfo(failure="it refused the access token")
        if claims.get("sub") != subject:
            return UserInfo(failure="it describes another user")
        return UserInfo(claims)

    def _get_login_settings(self, name: str) -> _Client:
        login = self._logins.get(name)
        if login is None:
            raise CodedError("NoSuchPage", f"login provider {name} does not exist")
        return login

    async def _get_discovery_document(self, issuer: Issuer, deadline: float) -> dict[str, Any]:
        read_at, found = self._configurations.get(issuer, (float("-inf"), {}))
        if self._clock.monotonic() - read_at > limits.OPENID_KEYS_TTL_S:
            found = await self._call_issuer(
                issuer, lambda: self._issuers.fetch_discovery_document(issuer), deadline
            )
            self._configurations[issuer] = self._clock.monotonic(), found
        return found

    async def _exchange_code_for_token(
        self,
        login: _Client,
        code: str,
        redirect_uri: str,
        key: bytes,
        ticket: bytes,
        deadline: float,
    ) -> tuple[str, str]:
        """Returns the ID token and the access token."""
        discovery = await self._get_discovery_document(login.issuer, deadline)
        form = {
            "grant_type": "authorization_code",
            "code": code,
            "redirect_uri": redirect_uri,
            "code_verifier": _compute_mac(key, b"verifier", ticket),
        }
        address = get_discovered_endpoint(discovery, login.issuer.location, "token_endpoint")
        reasons: list[str] = []
        for headers, fields in _list_client_authentications(login, discovery):
            data = urlencode(form | fields).encode()
            request = partial(
                self._send, "POST", address, _FORM_HEADERS | headers, data,
                max_bytes=limits.OPENID_DOCUMENT_BYTES,
            )  # fmt: skip
            response = await self._call_issuer(login.issuer, request, deadline)
            try:
                body = json.loads(response.body)
            except ValueError, RecursionError:
                body = None
            body = body if isinstance(body, dict) else {}
            if response.status == 200 and isinstance(token := body.get("id_token"), str):
                return token, str(body.get("access_token", ""))
            reason = body.get("error_description") or body.get("error")
            reasons.append(str(reason or f"status {response.status}")[:300])
            if response.status not in (400, 401, 403) or body.get("error") == "invalid_grant":
                break  # the client's authentication was not the problem
        raise _login_error(f"the issuer returned no token: {'; '.join(dict.fromkeys(reasons))}")

    async def _call_issuer[T](
        self, issuer: Issuer, request: Callable[[], Awaitable[T]], deadline: float
    ) -> T:
        try:
            return await self._guard.run_with_retries(
                "admin", "issuer_keys", ADMIN["issuer_keys"], None,
                lambda until: request(), deadline=deadline, server=issuer.location,
            )  # fmt: skip
        except HoldfastError as error:
            raise Unavailable(f"the identity provider cannot be used: {error}") from error


def get_login_name(ticket: str) -> str:
    """Returns the login that a ticket claims to belong to, which `finish_login` verifies."""
    return _decode_ticket(ticket)[1].login


def _list_scope_choices(login: _Client, discovery: Mapping[str, Any]) -> list[str]:
    """Returns the `scope` of each attempt: only the configured one, or else ever fewer of the offered scopes.

    An issuer advertises the scopes of all its clients. Keycloak refuses a login that requests another client's.
    """
    if login.scopes:
        return [_join_scopes(login.scopes)]
    offered = discovery.get("scopes_supported")
    if not isinstance(offered, list):
        return [_join_scopes(_DEFAULT_SCOPES)]
    groups = ["groups"] if "groups" in offered else []  # not a standard scope
    choices: list[Sequence[str]] = [(*_DEFAULT_SCOPES, *groups), _DEFAULT_SCOPES]
    if not login.roles:
        # As at MinIO, because any of them may carry the policy claim.
        every = [str(scope) for scope in offered if scope not in _UNNEEDED_SCOPES]
        choices = [every, *([s for s in every if s in fewer] for fewer in choices)]
    return list(dict.fromkeys(map(_join_scopes, choices)))


def _join_scopes(scopes: Sequence[str]) -> str:
    return " ".join(dict.fromkeys(("openid", *scopes)))


def _describe_scope_setting(login: _Client) -> str:
    setting = '"scopes" in HOLDFAST_OPENID_PROVIDERS'
    if login.roles:
        setting = "scope= in HOLDFAST_OPENID_LOGINS"
    return f"Allow the client these scopes at the provider, or list the allowed ones as {setting}"


def _list_client_authentications(
    login: _Client, discovery: Mapping[str, Any]
) -> list[tuple[dict[str, str], dict[str, str]]]:
    """Returns the headers and form fields to try. An issuer that offers both ways may allow a client only one."""
    if login.secret is None:
        return [({}, {"client_id": login.client})]
    pair = f"{quote(login.client, safe='')}:{quote(login.secret.value, safe='')}"
    ways: list[tuple[dict[str, str], dict[str, str]]] = [
        ({"authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"}, {}),
        ({}, {"client_id": login.client, "client_secret": login.secret.value}),
    ]
    offered = discovery.get("token_endpoint_auth_methods_supported")
    lacks_basic = isinstance(offered, list) and offered and "client_secret_basic" not in offered
    return ways[1:] if lacks_basic else ways


def _compute_mac(key: bytes, purpose: bytes, ticket: bytes) -> str:
    return _encode_base64url(hmac.digest(key, purpose + b"\0" + ticket, "sha256"))


def _constant_time_equal(given: bytes, expected: str) -> bool:
    return hmac.compare_digest(given, expected.encode())


def _encode_base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _decode_ticket(ticket: str) -> tuple[bytes, _PendingLogin]:
    try:
        data = base64.b64decode(ticket + "=" * (-len(ticket) % 4), altchars=b"-_", validate=True)
        return data, msgspec.msgpack.decode(data, type=_PendingLogin)
    except ValueError, msgspec.MsgspecError:
        raise _login_error(_STARTED_ELSEWHERE) from None


def _decode_claims(token: str) -> dict[str, Any]:
    """Returns the token's claims without checking its signature, which STS does before it grants a role."""
    try:
        found: dict[str, Any] = jwt.decode(token, options={"verify_signature": False})
    except jwt.PyJWTError, ValueError, TypeError, RecursionError:
        raise _login_error("the issuer's token is malformed") from None
    return found


def _login_error(why: str) -> CodedError:
    return CodedError("LoginRefused", f"The login was not completed: {why}.")
