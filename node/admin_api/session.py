"""Console sessions without a store, and the brake on guessing.

A session is a cookie: who (the access key), until when, eight random bytes, and a MAC. The MAC's key
is derived of the cluster's secret and of the caller's own secret key; so every node accepts what
another one signed, and a session ends when its key is deleted, switched off or replaced, or when the
root password changes. The CSRF token of a session is a second MAC over the same bytes.

Temporary credentials have their sealed token in the cookie: no node keeps that either. The token of a
user with many groups is longer than a cookie may be, so `split` spreads the value over several.
"""

from __future__ import annotations

import base64
import binascii
import hmac
import ipaddress
import re
from collections import OrderedDict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from iam.session import MAX_TOKEN_BYTES
from node import limits

_COOKIE = "holdfast_session"
PURPOSE = "console"
_FORMAT = 1
_COOKIE_CHARS = 3800  # browsers keep cookies of 4 KiB
_MAX_COOKIES = 2 + MAX_TOKEN_BYTES * 4 // 3 // _COOKIE_CHARS  # one to round up, one to spare
_MAX_TOKEN_CHARS = _MAX_COOKIES * _COOKIE_CHARS
_MAC_BYTES = 32
NONCE_BYTES = 8


class _Claim(msgspec.Struct, frozen=True, array_like=True):
    format: int
    access_key: str
    expires_s: int
    nonce: bytes
    session_token: str = ""


@dataclass(frozen=True, slots=True)
class Claimed:
    """What a cookie says; nothing of it is proved before `proves`."""

    access_key: str
    expires_s: float
    payload: bytes
    mac: bytes
    session_token: str = ""

    @property
    def mark(self) -> bytes:
        """By which the session is known once it was ended."""
        return self.mac[:16]


def cookie_name(scheme: str) -> str:
    """Under TLS one that browsers take from this very host alone: no neighbour in its domain can set it."""
    return f"__Host-{_COOKIE}" if scheme == "https" else _COOKIE


def cookie_names(scheme: str) -> list[str]:
    """The names of all cookies that a session may occupy, in order."""
    first = cookie_name(scheme)
    return [first, *(f"{first}_{number}" for number in range(2, _MAX_COOKIES + 1))]


def split(scheme: str, token: str) -> dict[str, str]:
    """Returns the cookies for a session, by name.

    The first of several begins with their number, so that `join` ignores what an earlier session left.
    """
    parts = [token[at : at + _COOKIE_CHARS] for at in range(0, len(token), _COOKIE_CHARS)]
    if len(parts) > 1:
        parts[0] = f"{len(parts)}.{parts[0]}"
    return dict(zip(cookie_names(scheme)[: len(parts)], parts, strict=True))


def join(scheme: str, cookies: Mapping[str, str]) -> str:
    """Returns the value that `split` spread over these cookies."""
    first, *others = (cookies.get(name, "") for name in cookie_names(scheme))
    several = re.fullmatch(r"([2-9])\.(.*)", first)
    return first if several is None else several[2] + "".join(others[: int(several[1]) - 1])


def issue(
    keys: Sequence[bytes],
    access_key: str,
    secret: str,
    *,
    now_s: float,
    nonce: bytes,
    session_token: str = "",
) -> tuple[str, str, float]:
    """A new session: (cookie value, CSRF token, when it ends in seconds since 1970)."""
    expires_s = int(now_s + limits.SESSION_S)
    claim = _Claim(_FORMAT, access_key, expires_s, nonce, session_token)
    payload = msgspec.msgpack.encode(claim)
    mac = _mac(keys[0], secret, b"session", payload)
    token = base64.urlsafe_b64encode(payload + mac).decode("ascii").rstrip("=")
    return token, csrf_token(keys[0], secret, payload), float(expires_s)


def read(token: str) -> Claimed | None:
    """The claim of a cookie; None when it is none of ours."""
    if not token or len(token) > _MAX_TOKEN_CHARS or not token.isascii():
        return None
    try:
        data = base64.b64decode(token + "=" * (-len(token) % 4), altchars=b"-_", validate=True)
        payload, mac = data[:-_MAC_BYTES], data[-_MAC_BYTES:]
        claim = msgspec.msgpack.decode(payload, type=_Claim)
    except (binascii.Error, ValueError, msgspec.DecodeError):
        return None
    if claim.format != _FORMAT:
        return None
    return Claimed(claim.access_key, float(claim.expires_s), payload, mac, claim.session_token)


def prove(claimed: Claimed, keys: Sequence[bytes], secret: str, *, now_s: float) -> str | None:
    """The session's CSRF token; None when it has ended or was not signed by this cluster."""
    if now_s >= claimed.expires_s:
        return None
    for key in keys:
        if hmac.compare_digest(_mac(key, secret, b"session", claimed.payload), claimed.mac):
            return csrf_token(key, secret, claimed.payload)
    return None


def csrf_token(key: bytes, secret: str, payload: bytes) -> str:
    return _mac(key, secret, b"csrf", payload).hex()


def _mac(key: bytes, secret: str, purpose: bytes, payload: bytes) -> bytes:
    bound = hmac.digest(key, secret.encode(), "sha256")
    return hmac.digest(bound, purpose + b"\0" + payload, "sha256")


class LoginBrake:
    """Bounds guessing: each source has a few attempts, and gets one back now and then.

    An attempt that succeeded is given back, so people and monitors never meet the brake.
    """

    def __init__(self) -> None:
        self._sources: OrderedDict[str, tuple[float, float]] = OrderedDict()  # tokens, as of

    def take(self, source: str, now: float) -> float:
        """0.0: go on (and `give_back` on success); else the seconds until the next attempt is free."""
        tokens = self._tokens(source, now)
        if tokens < 1.0:
            return (1.0 - tokens) * limits.LOGIN_REFILL_S
        self._keep(source, tokens - 1.0, now)
        return 0.0

    def give_back(self, source: str, now: float) -> None:
        self._keep(source, min(self._tokens(source, now) + 1.0, limits.LOGIN_BURST), now)

    def _tokens(self, source: str, now: float) -> float:
        tokens, since = self._sources.get(source, (float(limits.LOGIN_BURST), now))
        return min(tokens + (now - since) / limits.LOGIN_REFILL_S, float(limits.LOGIN_BURST))

    def _keep(self, source: str, tokens: float, now: float) -> None:
        self._sources[source] = (tokens, now)
        self._sources.move_to_end(source)
        while len(self._sources) > limits.LOGIN_SOURCES:
            self._sources.popitem(last=False)


def source_of(address: str, forwarded: Sequence[str], trusted_proxies: Sequence[str]) -> str:
    """Whom an attempt counts against: the socket's address, or the one that a trusted proxy names.

    Of IPv6 the network counts: one customer has a whole /64.
    """
    if _within(address, trusted_proxies):
        for candidate in reversed(forwarded):
            if not _within(candidate, trusted_proxies):
                address = candidate
                break
    try:
        found = ipaddress.ip_address(address)
    except ValueError:
        return address[:64]
    if found.version == 6:
        return str(ipaddress.ip_network((found, 64), strict=False))
    return str(found)


def _within(address: str, networks: Sequence[str]) -> bool:
    try:
        found = ipaddress.ip_address(address)
    except ValueError:
        return False
    return any(found in ipaddress.ip_network(network) for network in networks)
