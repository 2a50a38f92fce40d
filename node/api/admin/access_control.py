"""Authenticates and authorizes console and admin API requests, by session cookie or by SigV4 signature.

The caller is looked up in this node's copy of the identities. The lookup has a short timeout, so that an
unavailable cluster causes a 503 within a second instead of a page that hangs.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from fastapi import Request, Response, params

from iam.actions import ROOT_ACTIONS
from iam.delegation import explain_denial
from iam.errors import AuthError
from iam.model import Directory
from iam.sigv4 import AuthKind, PayloadKind, RequestParts, content_sha256_mismatch
from node.api.admin import session
from node.api.admin.errors import LoginRefused, NotLoggedIn
from node.api.admin.gated_changes import admit_change, needs_primary
from node.api.admin.models import LoginRequest
from node.api.admin.services import TRANSFER, RouteServices, get_request_deadline
from node.api.http.proxies import resolve_client_origin
from node.api.iam.local_client import AuthorizedDirectory
from node.api.s3.console_isolation import ConsoleOrigin
from node.base import limits
from node.base.errors import CodedError, HoldfastError, Shed
from node.runtime.guard.policy import ADMIN
from node.runtime.guard.shares import SharedLimit
from node.runtime.observe import audit
from node.services.identity.callers import AuthenticatedRequest, Caller, Credential
from node.services.identity.ldap_service import WrongLdapPassword
from node.services.identity.login_throttle import TooManyAttempts

_SAFE_METHODS = frozenset({"GET", "HEAD"})
_MARK_CHARACTERS = 16
_HOST = re.compile(r"([A-Za-z0-9.-]+|\[[0-9A-Fa-f:.]+\])(:\d+)?")


@dataclass(frozen=True, slots=True)
class Requester:
    """An authenticated caller.

    `csrf` and the credentials, with which the console presigns URLs, are set for browser sessions only.
    """

    caller: Caller
    csrf: str
    secret: str = field(default="", repr=False)
    session_token: str = field(default="", repr=False)


class AccessControl:
    """Logs users in and out, identifies the caller of a request, and checks their permissions."""

    def __init__(self, services: RouteServices) -> None:
        self._services = services
        self._transfers = SharedLimit("console transfers", ADMIN["transfer"].max_running)

    @property
    def base_path(self) -> str:
        return self._services.settings.console_base_path

    # ---- sessions --------------------------------------------------------------------------------------
    async def log_in(self, request: Request, given: LoginRequest) -> tuple[Caller, str, str, float]:
        """Returns (caller, cookie value, CSRF token, expiry). A wrong key and a wrong secret raise the same error."""
        services = self._services
        _reject_cross_site(request)
        source = self.get_client_address(request)
        now = services.clock.monotonic()
        wait_s = services.throttle.take_token_or_get_delay(source, now)
        if wait_s:
            raise TooManyAttempts(wait_s)
        try:
            caller = await services.identity.log_in(
                given.access_key, given.secret_key, deadline=self._get_identity_deadline(request)
            )
            secret, session_token = given.secret_key, ""
        except (AuthError, HoldfastError) as error:
            if (found := await self._log_in_through_ldap(request, given)) is None:
                if not isinstance(error, AuthError):  # the access key was not checked
                    services.throttle.refund_token(source, now)
                    raise
                services.log.warning("console login failed", source=source)
                raise LoginRefused from None
            caller, secret, session_token = found[0].caller, found[0].secret, found[1]
        services.throttle.refund_token(source, now)
        token, csrf, expires_s = self.start_session(caller, secret, session_token)
        services.log.info("console login succeeded", user=caller.name, source=source)
        return caller, token, csrf, expires_s

    async def _log_in_through_ldap(
        self, request: Request, given: LoginRequest
    ) -> tuple[Credential, str] | None:
        """Also for the id of an access key, or any user could lock out another by creating a key with their name."""
        services = self._services
        if services.settings.ldap is None or given.access_key == services.settings.root_user:
            return None
        try:
            return await services.authorizer.sign_in_with_password(
                request.scope,
                given.access_key,
                given.secret_key,
                deadline=get_request_deadline(request),
            )
        except WrongLdapPassword:
            return None

    def get_client_address(self, request: Request) -> str:
        return session.resolve_client_address(
            request.client.host if request.client else "",
            [part.strip() for part in request.headers.get("x-forwarded-for", "").split(",")],
            self._services.settings.trusted_proxies,
        )

    def start_session(
        self, caller: Caller, secret: str, session_token: str = ""
    ) -> tuple[str, str, float]:
        """Returns (cookie value, CSRF token, expiry) of a new session, which cannot outlive temporary credentials."""
        services = self._services
        audit.record_caller(caller.principal.arn, caller.access_key)
        return session.issue_session(
            services.identity.derive_session_keys(session.PURPOSE),
            caller.access_key,
            secret,
            now_s=services.clock.now(),
            nonce=services.rng.bytes(session.NONCE_BYTES),
            session_token=session_token,
            key_created_s=caller.key_created_s,
        )

    def set_session_cookies(self, request: Request, response: Response, token: str) -> None:
        """Sets the session cookies, or deletes them if `token` is empty."""
        if token:
            self._reject_origin_of_stored_pages(request)
        scheme, base = self.get_client_url_scheme(request), self.base_path
        stale = {
            name: "" for name in session.all_cookie_names(scheme, base) if name in request.cookies
        }
        cookies = {session.first_cookie_name(scheme, base): ""} | stale
        cookies |= session.split_into_cookies(scheme, token, base)
        for name, value in cookies.items():
            response.set_cookie(
                name,
                value,
                max_age=int(limits.SESSION_S) if value else 0,
                path=base or "/",
                httponly=True,
                samesite="strict",
                secure=scheme == "https",
            )

    def _reject_origin_of_stored_pages(self, request: Request) -> None:
        """The S3 port adds its sandbox only where the settings tell it to expect the console."""
        settings = self._services.settings
        # A proxy may drop the port from Host, so the browser's own word comes first.
        host = request.headers.get("origin", "").partition("://")[2]
        if not host and not settings.console_url:
            host = request.headers.get("host", "")
        if ConsoleOrigin(settings).serves_pages_at(host):
            raise CodedError(
                "AccessDenied",
                "This address also serves stored objects, which could use your session. "
                "Set HOLDFAST_CONSOLE_URL to the console's URL on every node.",
            )

    async def authenticate(self, request: Request, *, csrf: str = "") -> Requester:
        """Returns the authenticated caller. Raises NotLoggedIn, AuthError or Unavailable.

        `csrf` is the token from an HTML form, which cannot send it as a header.
        """
        if "authorization" in request.headers:
            found = await self._authenticate_sigv4(request)
            audit.record_caller(found.caller.principal.arn, found.caller.access_key)
            self._take_transfer_share(request, found.caller)
            return found
        found = await self._authenticate_cookie(request)
        audit.record_caller(found.caller.principal.arn, found.caller.access_key)
        if not _is_link_to_page(request):
            _reject_cross_site(request)
            _reject_unmarked_navigation(request, found.csrf)
        given = request.headers.get("x-csrf-token", csrf)
        if not hmac.compare_digest(given.encode(), found.csrf.encode()):
            if request.method not in _SAFE_METHODS:
                raise CodedError("AccessDenied", "the X-CSRF-Token header is missing or wrong")
            if "x-csrf-token" in request.headers:  # the cookie was replaced under an open page
                raise NotLoggedIn
        self._take_transfer_share(request, found.caller)
        return found

    def _take_transfer_share(self, request: Request, caller: Caller) -> None:
        """Refuses a transfer beyond the account's share. If it waited, it would occupy the slot all the same."""
        cleanup = request.scope.pop(TRANSFER, None)
        if cleanup is not None:
            share = self._services.data.get_share(caller)
            if not self._transfers.try_acquire(share):
                raise Shed("the account has used up its share of console transfers")
            cleanup.callback(self._transfers.release, share)

    async def _authenticate_cookie(self, request: Request) -> Requester:
        services = self._services
        claims = self._read_session_claims(request)
        if claims is None:
            raise NotLoggedIn
        try:
            credential = await self._lookup_credential(claims, self._get_identity_deadline(request))
        except AuthError:
            raise NotLoggedIn from None
        keys = services.identity.derive_session_keys(session.PURPOSE)
        csrf = session.verify_session(claims, keys, credential.secret, now_s=services.clock.now())
        if csrf is None or claims.key_created_s not in (0.0, credential.caller.key_created_s):
            raise NotLoggedIn
        await self._reject_revoked(claims, credential.caller, self._get_identity_deadline(request))
        return Requester(credential.caller, csrf, credential.secret, claims.session_token)

    async def check_not_logged_out(
        self, request: Request, requester: Requester, deadline: float
    ) -> None:
        """Raises NotLoggedIn if the session of a running request was ended by a logout."""
        claims = self._read_session_claims(request)
        if claims is not None and requester.csrf:
            await self._reject_revoked(claims, requester.caller, deadline)

    async def _reject_revoked(
        self, claims: session.SessionClaims, caller: Caller, deadline: float
    ) -> None:
        if await self._services.revoked_sessions.is_revoked(
            claims.session_id, claims.expires_s, caller, deadline=deadline
        ):
            raise NotLoggedIn

    async def _lookup_credential(
        self, claims: session.SessionClaims, deadline: float
    ) -> Credential:
        identity, token = self._services.identity, claims.session_token
        if token:
            return await identity.token_service.verify_token(
                claims.access_key, token, deadline=deadline
            )
        return await identity.get_credential(claims.access_key, deadline=deadline)

    async def log_out(self, request: Request) -> None:
        """Revokes the session on every node, which also invalidates copies of its cookie."""
        requester = await self.authenticate(request)
        claims = self._read_session_claims(request)
        if claims is not None and requester.csrf:
            until = self._get_identity_deadline(request)
            await self._services.revoked_sessions.revoke(
                claims.session_id, claims.expires_s, requester.caller, deadline=until
            )
        self._services.log.info("console logout", user=requester.caller.name)

    def _read_session_claims(self, request: Request) -> session.SessionClaims | None:
        return session.decode_session(
            session.join_cookies(
                self.get_client_url_scheme(request), request.cookies, self.base_path
            )
        )

    def get_client_url_scheme(self, request: Request) -> str:
        return resolve_client_origin(request.scope, self._services.settings.trusted_proxies).scheme

    def get_browser_s3_url(self, request: Request) -> str:
        """Returns the S3 endpoint for the browser: the configured URL, or the request's host with the S3 port."""
        settings = self._services.settings
        if settings.s3_url:
            return settings.s3_url
        host = _HOST.fullmatch(request.headers.get("host", ""))
        port = settings.s3_listen[1]
        return f"{self.get_client_url_scheme(request)}://{host[1].lower()}:{port}" if host else ""

    async def _authenticate_sigv4(self, request: Request) -> Requester:
        """Authenticates a SigV4 request as the S3 port does. The signature must cover the body."""
        path = request.scope.get("raw_path") or request.scope["path"].encode()
        try:
            found = await self._verify_signature(request, path)
        except AuthError as error:
            if error.code != "SignatureDoesNotMatch" or not self.base_path:
                raise
            # A proxy may have removed the base path, which the client signed.
            found = await self._verify_signature(request, self.base_path.encode() + path)
        if found.auth.kind is not AuthKind.HEADER:
            raise AuthError("AccessDenied", "Access Denied")
        body = b"" if _is_object_upload(request) else await request.body()
        digest = hashlib.sha256(body).hexdigest()
        if found.auth.payload is PayloadKind.SIGNED and not _is_object_upload(request):
            if not hmac.compare_digest(found.auth.payload_sha256, digest):
                raise content_sha256_mismatch(found.auth.payload_sha256, digest)
        elif body or found.auth.payload is not PayloadKind.UNSIGNED:
            raise AuthError(
                "AccessDenied", "The body must be signed. Send its SHA-256 in x-amz-content-sha256."
            )
        return Requester(found.caller, "")

    async def _verify_signature(self, request: Request, path: bytes) -> AuthenticatedRequest:
        scope, deadline = request.scope, self._get_identity_deadline(request)
        parts = RequestParts(request.method, path, scope["query_string"], scope["headers"])
        return await self._services.identity.authenticate(parts, deadline=deadline)

    def _get_identity_deadline(self, request: Request) -> float:
        soon = self._services.clock.monotonic() + limits.CONSOLE_IDENTITY_TIMEOUT_S
        return min(get_request_deadline(request), soon)

    # ---- authorization ----------------------------------------------------------------------------------
    def is_allowed(self, request: Request, requester: Requester, action: str) -> bool:
        return self._services.authorizer.is_allowed(request.scope, requester.caller, action)

    def make_permission_dependency(self, action: str) -> Callable[[Request], Awaitable[Requester]]:
        """Returns a FastAPI dependency that requires `action` (default service: `admin:`) and logs changes."""
        full = action if ":" in action else f"admin:{action}"

        async def dependency(request: Request) -> Requester:
            requester = await self.authenticate(request)
            if not self.is_allowed(request, requester, full):
                is_for_root = full.lower() in ROOT_ACTIONS
                reason = "only root can do this" if is_for_root else f"{full} is not allowed"
                reason += explain_denial(requester.caller.principal, full)
                raise AuthError("AccessDenied", f"Access Denied: {reason}")
            self._audit_action(request, requester, full)
            if needs_primary(request.method, request.scope["path"]):
                await admit_change(request, self._services)
            return requester

        return dependency

    def require_action(self, action: str) -> list[params.Depends]:
        """Returns the `dependencies` of a route that requires `action`."""
        return [params.Depends(self.make_permission_dependency(action))]

    async def authorize_iam_action(
        self, request: Request, action: str | Callable[[Directory], str], **given: str
    ) -> AuthorizedDirectory:
        """Authorizes an IAM action and returns the identities of the requester's account."""
        requester = await self.authenticate(request)
        allowed = await self._services.authorizer.authorize(
            request.scope, requester.caller, action, given, deadline=get_request_deadline(request)
        )
        self._audit_action(request, requester, allowed.action)
        return allowed

    async def run_iam_action(
        self, request: Request, action: str, given: Mapping[str, Any]
    ) -> Mapping[str, Any]:
        requester = await self.authenticate(request)
        return await self._services.authorizer.run_action(
            request.scope, requester.caller, action, given, deadline=get_request_deadline(request)
        )

    def _audit_action(self, request: Request, requester: Requester, action: str) -> None:
        audit.record_action(action)
        if not action.partition(":")[2].startswith(("Get", "List")):
            self._services.log.info(
                "admin change",
                action=action.removeprefix("admin:"),
                user=requester.caller.name,
                path=request.url.path,
            )


def _is_object_upload(request: Request) -> bool:
    return request.method == "PUT" and request.url.path.endswith("/object")


def _is_link_to_page(request: Request) -> bool:
    return (
        request.method in _SAFE_METHODS
        and request.headers.get("sec-fetch-dest", "document") == "document"
        and not request.scope["path"].startswith(("/api/", "/admin/"))
    )


def _reject_unmarked_navigation(request: Request, csrf: str) -> None:
    """Without TLS, browsers do not say who opens a URL, and a page could tell from the window whether it downloads.

    The console's own links therefore carry the mark of static/session.js.
    """
    headers = request.headers
    is_navigation = request.method in _SAFE_METHODS and "upgrade-insecure-requests" in headers
    if is_navigation and "sec-fetch-site" not in headers:
        mark = request.query_params.get("mark", "")
        if not hmac.compare_digest(mark.encode(), csrf[:_MARK_CHARACTERS].encode()):
            raise CodedError("AccessDenied", "Open this address from a page of the console.")


def _reject_cross_site(request: Request) -> None:
    """Rejects requests of other origins, such as the S3 port, which could use the session cookie or force a login."""
    if request.headers.get("sec-fetch-site", "same-origin") not in ("same-origin", "none"):
        raise CodedError("AccessDenied", "Cross-site requests are not allowed.")
