"""Console login through the OpenID Connect providers in HOLDFAST_OPENID_LOGINS and HOLDFAST_OPENID_PROVIDERS.

The provider redirects the browser back with a code, and STS issues a session. The session cookie is SameSite=Strict
and is not sent after a cross-site redirect, so a console page performs the final navigation.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

from fastapi import Request
from fastapi.responses import RedirectResponse, Response

from iam.errors import AuthError
from node.api.admin.access_control import AccessControl
from node.api.admin.services import RouteServices, get_request_deadline
from node.api.admin.session import get_cookie_prefix
from node.api.console.pages.rendering import PageRenderer, PageRouter, is_local_path
from node.base import limits
from node.base.config.openid_providers import DEFAULT_NAME
from node.base.errors import ClientError, CodedError, Unavailable
from node.services.identity.callers import Credential
from node.services.identity.login_throttle import TooManyAttempts
from node.services.identity.openid import UserInfo
from node.services.identity.openid_login import (
    PURPOSE,
    LoginRedirect,
    LoginResult,
    OpenIdLoginFlow,
    get_login_name,
)

_PATH = "/login/openid"
_CALLBACK = "/oauth_callback"  # MinIO's, which is already registered at the provider
_COOKIE = "holdfast_login"
_PROOF = "#proof="  # in the ticket's next page, so that a rolling upgrade needs no new field
_SESSION_NAME_CHARS = 64
_UNUSABLE_CLAIMS = ("InvalidIdentityToken", "PackedPolicyTooLarge")
_NEXT_BYTES = 2560  # a longer address would not fit into the ticket's cookie


def add_openid_pages(router: PageRouter, pages: PageRenderer) -> None:
    access, services = pages.access, pages.services
    flow = services.authorizer.logins
    if flow is None or not flow.login_provider_names:
        return
    pages.login_options += [
        (f"Log in with {_get_title(flow, name)}", f"{_PATH}/{name}")
        for name in flow.login_provider_names
    ]

    @router.page_route(f"{_PATH}/{{name}}")
    async def start_login(
        request: Request, name: str, next: str = "/", proof: str = ""
    ) -> Response:
        """Redirects to the provider. `next` is the page to open after login. static/session.js explains `proof`."""
        then = next if is_local_path(next) and len(next.encode()) <= _NEXT_BYTES else "/"
        if re.fullmatch("[0-9a-f]{32}", proof):
            then += _PROOF + proof
        with _log_failure(services, name):
            begun = await flow.start_login(
                name,
                _build_redirect_uri(request, services, access, flow, name),
                then,
                services.identity.derive_session_keys(PURPOSE),
                deadline=get_request_deadline(request),
            )
        return _redirect_to_provider(request, access, begun)

    @router.page_route(f"{_PATH}/{{name}}/back")
    async def finish_login(request: Request, name: str) -> Response:
        """Handles the provider's callback and starts the session."""
        with _log_failure(services, name):
            login = await _complete_login(request, services, access, flow, name)
            if isinstance(login, LoginRedirect):
                return _redirect_to_provider(request, access, login)
            if provider := flow.providers.get(name):
                credential, token = await services.authorizer.sign_in(
                    request.scope, provider, login, deadline=get_request_deadline(request)
                )
            else:
                credential, token = await _assume_login_role(request, services, login)
        cookie, csrf, _ = access.start_session(credential.caller, credential.secret, token)
        services.log.info("console login succeeded", user=credential.caller.name, issuer=name)
        then, *proofs = login.then.rsplit(_PROOF, 1)
        # A node of an older version may have issued the ticket.
        then = then if is_local_path(then) else "/"
        response = pages.render(
            request, "openid.html", None, then=then, proof="".join(proofs), new_csrf=csrf
        )
        access.set_session_cookies(request, response, cookie)
        _set_login_state_cookie(request, response, access, "")
        return response

    @router.page_route(_CALLBACK)
    async def finish_any_login(request: Request) -> Response:
        ticket = request.cookies.get(_login_state_cookie_name(request, access), "")
        return await finish_login(request, get_login_name(ticket))


@contextmanager
def _log_failure(services: RouteServices, name: str) -> Iterator[None]:
    """The person sees the reason on the page, but usually only the operator can act on it."""
    try:
        yield
    except (AuthError, ClientError, Unavailable) as error:
        # Nothing limits the rate of these two, so a stranger could fill the log with them.
        if getattr(error, "code", "") != "NoSuchPage" and not isinstance(error, TooManyAttempts):
            reason = error.message if isinstance(error, AuthError) else str(error)
            services.log.warning("OpenID login failed", issuer=name, reason=reason)
        raise


def _redirect_to_provider(
    request: Request, access: AccessControl, begun: LoginRedirect
) -> Response:
    response = RedirectResponse(begun.address, status_code=303)
    _set_login_state_cookie(request, response, access, begun.ticket)
    return response


def _get_title(flow: OpenIdLoginFlow, name: str) -> str:
    if (provider := flow.providers.get(name)) and provider.display_name:
        return provider.display_name
    return "SSO" if provider and name == DEFAULT_NAME else name


async def _complete_login(
    request: Request,
    services: RouteServices,
    access: AccessControl,
    flow: OpenIdLoginFlow,
    name: str,
) -> LoginResult | LoginRedirect:
    """Completes the code flow. Attempts are throttled like other logins, because each one calls the provider."""
    now = services.clock.monotonic()
    source = access.get_client_address(request)
    if wait_s := services.throttle.take_token_or_get_delay(source, now):
        raise TooManyAttempts(wait_s)
    try:
        login = await flow.finish_login(
            name,
            request.cookies.get(_login_state_cookie_name(request, access), ""),
            _build_redirect_uri(request, services, access, flow, name),
            request.query_params,
            services.identity.derive_session_keys(PURPOSE),
            deadline=get_request_deadline(request),
        )
    except Unavailable:
        services.throttle.refund_token(source, now)
        raise
    services.throttle.refund_token(source, now)
    return login


async def _assume_login_role(
    request: Request, services: RouteServices, login: LoginResult
) -> tuple[Credential, str]:
    """Assumes the first of the login's roles whose trust policy allows the user."""
    if login.userinfo.failure:
        services.log.warning("OpenID UserInfo unusable", reason=login.userinfo.failure)
    name = _make_role_session_name(login.name)
    for role in login.roles:
        try:
            return await services.authorizer.assume_role(
                request.scope, login, role, name, deadline=get_request_deadline(request)
            )
        except (AuthError, ClientError) as error:
            if error.code in _UNUSABLE_CLAIMS and login.userinfo.claims:
                # UserInfo may list more groups than a session holds, for a role that tests none.
                reason = error.message if isinstance(error, AuthError) else str(error)
                without = replace(login, userinfo=UserInfo(failure=reason))
                return await _assume_login_role(request, services, without)
            if error.code != "AccessDenied":
                raise
    raise CodedError(
        "AccessDenied",
        f"You authenticated as {login.name}, but may not assume any of these roles: {', '.join(login.roles)}",
    )


def _make_role_session_name(person: str) -> str:
    """Returns a RoleSessionName. It is part of `aws:userid`, so where characters of the person's name
    are lost, a digest keeps two people apart."""
    name = re.sub(r"[^\w+=,.@-]", "-", person, flags=re.ASCII).ljust(2, "-")
    if len(name) <= _SESSION_NAME_CHARS and person.isascii():
        return name
    digest = hashlib.sha256(person.encode(errors="replace")).hexdigest()[:16]
    return f"{name[: _SESSION_NAME_CHARS - len(digest) - 1]}-{digest}"


def _build_redirect_uri(
    request: Request,
    services: RouteServices,
    access: AccessControl,
    flow: OpenIdLoginFlow,
    name: str,
) -> str:
    """Returns the redirect URI, by default from the Host header. The provider rejects unregistered URIs."""
    origin = f"{access.get_client_url_scheme(request)}://{request.headers.get('host', '')}"
    console, provider = origin + access.base_path, flow.providers.get(name)
    if provider is None:
        return f"{console}{_PATH}/{name}/back"
    if provider.redirect_to_host:
        return console + _CALLBACK
    return provider.redirect_uri or (services.settings.console_url or console) + _CALLBACK


def _login_state_cookie_name(request: Request, access: AccessControl) -> str:
    return get_cookie_prefix(access.get_client_url_scheme(request), access.base_path) + _COOKIE


def _set_login_state_cookie(
    request: Request, response: Response, access: AccessControl, ticket: str
) -> None:
    """Sets the cookie that holds the login's state. It is SameSite=Lax, so that the provider's redirect includes it."""
    response.set_cookie(
        _login_state_cookie_name(request, access),
        ticket,
        max_age=int(limits.OPENID_LOGIN_TIMEOUT_S) if ticket else 0,
        path=access.base_path or "/",
        httponly=True,
        samesite="lax",
        secure=access.get_client_url_scheme(request) == "https",
    )
