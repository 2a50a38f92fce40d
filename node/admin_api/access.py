"""Who asks the console: a session of a browser, or a signed request of a program.

Either way the caller is looked up in this node's identities, and waited for no longer than
CONSOLE_ANSWER_S: an answer that cannot be had is 503 within a second, not a page that hangs.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from fastapi import Request, Response

from iam.errors import AuthError
from iam.model import Directory
from iam.sigv4 import AuthKind, PayloadKind, RequestParts, content_sha256_mismatch
from node import limits
from node.admin_api import session
from node.admin_api.errors import LoginRefused, NotLoggedIn, TooManyAttempts
from node.admin_api.models import Credentials
from node.admin_api.ports import Allowed
from node.admin_api.services import Services, deadline_of
from node.errors import CodedError, HoldfastError
from node.http.proxies import sender
from node.identity.callers import Caller, Credential
from node.observe import audit

_SAFE_METHODS = frozenset({"GET", "HEAD"})
_HOST = re.compile(r"([A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:\d+)?")


@dataclass(frozen=True, slots=True)
class Visitor:
    """A caller that was proved. `csrf` is empty for signed requests, which need none; so are the credentials
    of a session, with which the console signs URLs for its holder."""

    caller: Caller
    csrf: str
    secret: str = field(default="", repr=False)
    session_token: str = field(default="", repr=False)


class Access:
    def __init__(self, services: Services) -> None:
        self._services = services

    # ---- sessions --------------------------------------------------------------------------------------
    async def log_in(self, request: Request, given: Credentials) -> tuple[Caller, str, str, float]:
        """(caller, cookie value, CSRF token, when it ends). One error for wrong key and wrong secret."""
        services = self._services
        _refuse_foreign_site(request)
        source = self.source(request)
        now = services.clock.monotonic()
        wait_s = services.brake.take(source, now)
        if wait_s:
            raise TooManyAttempts(wait_s)
        identity = services.identity
        try:
            caller = await identity.log_in(
                given.access_key, given.secret_key, deadline=self._until(request)
            )
        except AuthError:
            services.log.warning("login refused", source=source)
            raise LoginRefused from None
        except HoldfastError:  # nothing was learned about the guess
            services.brake.give_back(source, now)
            raise
        services.brake.give_back(source, now)
        token, csrf, expires_s = self.begin(caller, given.secret_key)
        services.log.info("logged in", user=caller.name, source=source)
        return caller, token, csrf, expires_s

    def source(self, request: Request) -> str:
        """Whom an attempt to log in counts against."""
        return session.source_of(
            request.client.host if request.client else "",
            [part.strip() for part in request.headers.get("x-forwarded-for", "").split(",")],
            self._services.settings.trusted_proxies,
        )

    def begin(self, caller: Caller, secret: str, session_token: str = "") -> tuple[str, str, float]:
        """A session of somebody who was proved: (cookie value, CSRF token, when it ends). With temporary
        credentials it ends with them."""
        services = self._services
        audit.by(caller.principal.arn, caller.access_key)
        return session.issue(
            services.identity.session_keys(session.PURPOSE),
            caller.access_key,
            secret,
            now_s=services.clock.now(),
            nonce=services.rng.bytes(session.NONCE_BYTES),
            session_token=session_token,
        )

    def set_cookie(self, request: Request, response: Response, token: str) -> None:
        """The session's, for this very browser alone; without a `token` it is taken away."""
        scheme = self.scheme(request)
        stale = {name: "" for name in session.cookie_names(scheme) if name in request.cookies}
        cookies = {session.cookie_name(scheme): ""} | stale | session.split(scheme, token)
        for name, value in cookies.items():
            response.set_cookie(
                name,
                value,
                max_age=int(limits.SESSION_S) if value else 0,
                httponly=True,
                samesite="strict",
                secure=scheme == "https",
            )

    async def visitor(self, request: Request, *, csrf: str = "") -> Visitor:
        """Whoever sends this request, proved; NotLoggedIn, AuthError or Unavailable otherwise.

        `csrf`: the token where a form brings it, which can send no header.
        """
        if "authorization" in request.headers:
            found = await self._signed(request)
            audit.by(found.caller.principal.arn, found.caller.access_key)
            return found
        found = await self._by_cookie(request)
        audit.by(found.caller.principal.arn, found.caller.access_key)
        if request.method not in _SAFE_METHODS:
            _refuse_foreign_site(request)
            given = request.headers.get("x-csrf-token", csrf)
            if not hmac.compare_digest(given.encode(), found.csrf.encode()):
                raise CodedError("AccessDenied", "the X-CSRF-Token header is missing or wrong")
        return found

    async def _by_cookie(self, request: Request) -> Visitor:
        services, identity = self._services, self._services.identity
        claimed = self._claimed(request)
        if claimed is None:
            raise NotLoggedIn
        try:
            credential = await self._credential(claimed, self._until(request))
        except AuthError:
            raise NotLoggedIn from None
        csrf = session.prove(
            claimed,
            identity.session_keys(session.PURPOSE),
            credential.secret,
            now_s=services.clock.now(),
        )
        if csrf is None or await services.endings.has(
            claimed.mark, claimed.expires_s, deadline=self._until(request)
        ):
            raise NotLoggedIn
        return Visitor(credential.caller, csrf, credential.secret, claimed.session_token)

    async def _credential(self, claimed: session.Claimed, deadline: float) -> Credential:
        identity, token = self._services.identity, claimed.session_token
        if token:
            return await identity.sessions.credential(claimed.access_key, token, deadline=deadline)
        return await identity.credential(claimed.access_key, deadline=deadline)

    async def log_out(self, request: Request) -> None:
        """The session ends on every node, wherever its cookie was copied to."""
        visitor = await self.visitor(request)
        claimed = self._claimed(request)
        if claimed is not None and visitor.csrf:
            until = self._until(request)
            await self._services.endings.end(claimed.mark, claimed.expires_s, deadline=until)
        self._services.log.info("logged out", user=visitor.caller.name)

    def _claimed(self, request: Request) -> session.Claimed | None:
        return session.read(session.join(self.scheme(request), request.cookies))

    def scheme(self, request: Request) -> str:
        return sender(request.scope, self._services.settings.trusted_proxies).scheme

    def s3_url(self, request: Request) -> str:
        """Where the visitor's browser reaches S3: as set, or at the S3 port of the host that it asks now."""
        settings = self._services.settings
        if settings.s3_url:
            return settings.s3_url
        host = _HOST.fullmatch(request.headers.get("host", ""))
        port = settings.s3_listen[1]
        return f"{self.scheme(request)}://{host[1].lower()}:{port}" if host else ""

    async def _signed(self, request: Request) -> Visitor:
        """The same credentials and signatures as on the S3 port; the body must be under the signature."""
        scope = request.scope
        parts = RequestParts(
            request.method,
            scope.get("raw_path") or scope["path"].encode(),
            scope["query_string"],
            scope["headers"],
        )
        found = await self._services.identity.authenticate(parts, deadline=self._until(request))
        if found.auth.kind is not AuthKind.HEADER:
            raise AuthError("AccessDenied", "Access Denied")
        body = b"" if _is_transfer(request) else await request.body()
        digest = hashlib.sha256(body).hexdigest()
        if found.auth.payload is PayloadKind.SIGNED and not _is_transfer(request):
            if not hmac.compare_digest(found.auth.payload_sha256, digest):
                raise content_sha256_mismatch(found.auth.payload_sha256, digest)
        elif body or found.auth.payload is not PayloadKind.UNSIGNED:
            raise AuthError("AccessDenied", "sign the SHA-256 of the body: x-amz-content-sha256")
        return Visitor(found.caller, "")

    def _until(self, request: Request) -> float:
        soon = self._services.clock.monotonic() + limits.CONSOLE_ANSWER_S
        return min(deadline_of(request), soon)

    # ---- what a visitor may do ---------------------------------------------------------------------------
    def may(self, request: Request, visitor: Visitor, action: str) -> bool:
        """Whether the visitor may do this to the cluster."""
        return self._services.judge.may(request.scope, visitor.caller, action)

    def admin(self, action: str) -> Callable[[Request], Awaitable[Visitor]]:
        """A dependency: whoever asks may do this to the cluster. An `action` without a service is one of `admin:`.
        Changes are written to the log."""
        full = action if ":" in action else f"admin:{action}"

        async def dependency(request: Request) -> Visitor:
            visitor = await self.visitor(request)
            if not self.may(request, visitor, full):
                raise AuthError("AccessDenied", "Access Denied")
            self._note(request, visitor, full)
            return visitor

        return dependency

    async def identities(
        self, request: Request, action: str | Callable[[Directory], str], **given: str
    ) -> Allowed:
        """The identities of the visitor's account, if he may do what is asked for: see Judge.identities."""
        visitor = await self.visitor(request)
        allowed = await self._services.judge.identities(
            request.scope, visitor.caller, action, given, deadline=deadline_of(request)
        )
        self._note(request, visitor, allowed.action)
        return allowed

    async def perform(
        self, request: Request, action: str, given: Mapping[str, Any]
    ) -> Mapping[str, Any]:
        """A deed of IAM as its API does it: see Judge.perform."""
        visitor = await self.visitor(request)
        return await self._services.judge.perform(
            request.scope, visitor.caller, action, given, deadline=deadline_of(request)
        )

    def _note(self, request: Request, visitor: Visitor, action: str) -> None:
        audit.does(action)
        if not action.partition(":")[2].startswith(("Get", "List")):
            self._services.log.info(
                "admin change",
                action=action.removeprefix("admin:"),
                user=visitor.caller.name,
                path=request.url.path,
            )


def _is_transfer(request: Request) -> bool:
    return request.method == "PUT" and request.url.path.endswith("/object")


def _refuse_foreign_site(request: Request) -> None:
    """A change that another site's page sends along with our cookie, or a login it forces on somebody."""
    if request.headers.get("sec-fetch-site", "same-origin") not in ("same-origin", "none"):
        raise CodedError("AccessDenied", "this request comes from another site")
