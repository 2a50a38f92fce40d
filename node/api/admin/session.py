"""Stateless console sessions in signed cookies.

A cookie holds the access key, the expiry, an 8-byte nonce and a MAC. The MAC key is derived from the cluster secret
and the user's secret key. Any node can therefore verify a session, and it ends when the access key is deleted,
deactivated or replaced, or the root password changes. The CSRF token is a second MAC over the same bytes.

For temporary credentials the cookie also holds the session token. The token of a user with many groups exceeds the
cookie size limit, so `split_into_cookies` spreads the value over several cookies.
"""

from __future__ import annotations

import base64
import binascii
import hmac
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from iam.session import MAX_TOKEN_BYTES
from node.api.http.proxies import is_trusted_proxy
from node.base import limits
from node.services.identity.login_throttle import reduce_address

_COOKIE = "holdfast_session"
PURPOSE = "console"
_FORMAT = 1
_COOKIE_CHARS = 3800  # browsers limit a cookie to 4 KiB
_MAX_COOKIES = 2 + MAX_TOKEN_BYTES * 4 // 3 // _COOKIE_CHARS  # one to round up, one to spare
_MAX_TOKEN_CHARS = _MAX_COOKIES * _COOKIE_CHARS
_MAC_BYTES = 32
NONCE_BYTES = 8


class _CookiePayload(msgspec.Struct, frozen=True, array_like=True):
    format: int
    access_key: str
    expires_s: int
    nonce: bytes
    session_token: str = ""
    key_created_s: float = 0.0  # 0 in cookies before 0.3.0
    # False before 0.5.0, whose cookies a stored page could read. Not a new format, so that older nodes accept new ones.
    is_isolated: bool = False


@dataclass(frozen=True, slots=True)
class SessionClaims:
    """The decoded contents of a session cookie. They are untrusted until `verify_session` accepts them."""

    access_key: str
    expires_s: float
    payload: bytes
    mac: bytes
    session_token: str = ""
    key_created_s: float = 0.0

    @property
    def session_id(self) -> bytes:
        return self.mac[:16]


def get_cookie_prefix(scheme: str, base: str) -> str:
    """With TLS, __Host- keeps sibling domains from setting a cookie. Browsers accept it only for the path "/"."""
    if scheme != "https":
        return ""
    return "__Secure-" if base else "__Host-"


def first_cookie_name(scheme: str, base: str = "") -> str:
    return get_cookie_prefix(scheme, base) + _COOKIE


def all_cookie_names(scheme: str, base: str = "") -> list[str]:
    first = first_cookie_name(scheme, base)
    return [first, *(f"{first}_{number}" for number in range(2, _MAX_COOKIES + 1))]


def split_into_cookies(scheme: str, token: str, base: str = "") -> dict[str, str]:
    """Returns the cookies for a session, by name.

    The first of several begins with their number, so that `join_cookies` ignores what an earlier session left.
    """
    parts = [token[at : at + _COOKIE_CHARS] for at in range(0, len(token), _COOKIE_CHARS)]
    if len(parts) > 1:
        parts[0] = f"{len(parts)}.{parts[0]}"
    return dict(zip(all_cookie_names(scheme, base)[: len(parts)], parts, strict=True))


def join_cookies(scheme: str, cookies: Mapping[str, str], base: str = "") -> str:
    first, *others = (cookies.get(name, "") for name in all_cookie_names(scheme, base))
    several = re.fullmatch(r"([2-9])\.(.*)", first)
    return first if several is None else several[2] + "".join(others[: int(several[1]) - 1])


def issue_session(
    keys: Sequence[bytes],
    access_key: str,
    secret: str,
    *,
    now_s: float,
    nonce: bytes,
    session_token: str = "",
    key_created_s: float = 0.0,
) -> tuple[str, str, float]:
    """Returns (cookie value, CSRF token, expiry in Unix time) of a new session."""
    expires_s = int(now_s + limits.SESSION_S)
    claim = _CookiePayload(
        _FORMAT, access_key, expires_s, nonce, session_token, key_created_s, is_isolated=True
    )
    payload = msgspec.msgpack.encode(claim)
    mac = _compute_mac(keys[0], secret, b"session", payload)
    token = base64.urlsafe_b64encode(payload + mac).decode("ascii").rstrip("=")
    return token, derive_csrf_token(keys[0], secret, payload), float(expires_s)


def decode_session(token: str) -> SessionClaims | None:
    """Decodes a cookie value without verifying it. Returns None if it is malformed."""
    if not token or len(token) > _MAX_TOKEN_CHARS or not token.isascii():
        return None
    try:
        data = base64.b64decode(token + "=" * (-len(token) % 4), altchars=b"-_", validate=True)
        payload, mac = data[:-_MAC_BYTES], data[-_MAC_BYTES:]
        claim = msgspec.msgpack.decode(payload, type=_CookiePayload)
    except binascii.Error, ValueError, msgspec.DecodeError:
        return None
    if claim.format != _FORMAT or not claim.is_isolated:
        return None
    return SessionClaims(
        claim.access_key,
        float(claim.expires_s),
        payload,
        mac,
        claim.session_token,
        claim.key_created_s,
    )


def verify_session(
    claims: SessionClaims, keys: Sequence[bytes], secret: str, *, now_s: float
) -> str | None:
    """Returns the session's CSRF token, or None if the session has expired or its MAC is invalid."""
    if now_s >= claims.expires_s:
        return None
    for key in keys:
        if hmac.compare_digest(_compute_mac(key, secret, b"session", claims.payload), claims.mac):
            return derive_csrf_token(key, secret, claims.payload)
    return None


def derive_csrf_token(key: bytes, secret: str, payload: bytes) -> str:
    return _compute_mac(key, secret, b"csrf", payload).hex()


def _compute_mac(key: bytes, secret: str, purpose: bytes, payload: bytes) -> bytes:
    bound = hmac.digest(key, secret.encode(), "sha256")
    return hmac.digest(bound, purpose + b"\0" + payload, "sha256")


def resolve_client_address(
    address: str, forwarded: Sequence[str], trusted_proxies: tuple[str, ...]
) -> str:
    """Returns the address to throttle: that of the socket, or the one that a trusted proxy forwarded."""
    if is_trusted_proxy(address, trusted_proxies):
        for candidate in reversed(forwarded):
            if not is_trusted_proxy(candidate, trusted_proxies):
                address = candidate
                break
    return reduce_address(address)
