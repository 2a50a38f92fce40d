"""Logging in by the OpenID Connect issuers that HOLDFAST_OPENID_LOGINS names (node.identity.openid_login).

The issuer sends the browser back here with a code; what a role then gives the person is decided by STS. The cookie of
the session is for this site alone, so the browser is led on by a page of ours, not by the issuer's redirect.
"""

from __future__ import annotations

import hashlib
import re

from fastapi import Request
from fastapi.responses import RedirectResponse, Response

from iam.errors import AuthError
from node import limits
from node.admin_api.access import Access
from node.admin_api.errors import TooManyAttempts
from node.admin_api.services import Services, deadline_of
from node.console.pages.frame import PageRouter, Pages, is_ours
from node.errors import ClientError, CodedError, Unavailable
from node.identity.callers import Credential
from node.identity.openid_login import PURPOSE, CodeFlow, LoginResult

_PATH = "/login/openid"
_COOKIE = "holdfast_login"
_SESSION_NAME_CHARS = 64
_NEXT_BYTES = 2560  # a longer address would not fit into the ticket's cookie


def add_openid_pages(router: PageRouter, pages: Pages) -> None:
    access, services = pages.access, pages.services
    flow = services.judge.logins
    if flow is None or not flow.names:
        return
    pages.ways_in += [(f"Log in with {name}", f"{_PATH}/{name}") for name in flow.names]

    @router.page(f"{_PATH}/{{name}}")
    async def begin(request: Request, name: str, next: str = "/") -> Response:
        """To the issuer. `next`: the page of ours that somebody wanted to see."""
        begun = await flow.begin(
            name,
            _back(request, access, name),
            next if is_ours(next) and len(next.encode()) <= _NEXT_BYTES else "/",
            services.identity.session_keys(PURPOSE),
            deadline=deadline_of(request),
        )
        response = RedirectResponse(begun.address, status_code=303)
        _keep(request, response, access, begun.ticket)
        return response

    @router.page(f"{_PATH}/{{name}}/back")
    async def end(request: Request, name: str) -> Response:
        """Where the issuer sends the browser."""
        proof = await _proved(request, services, access, flow, name)
        credential, token = await _role(request, services, proof)
        cookie, _, _ = access.begin(credential.caller, credential.secret, token)
        services.log.info("logged in", user=credential.caller.name, issuer=name)
        response = pages.render(request, "openid.html", None, then=proof.then)
        access.set_cookie(request, response, cookie)
        _keep(request, response, access, "")
        return response


async def _proved(
    request: Request, services: Services, access: Access, flow: CodeFlow, name: str
) -> LoginResult:
    """Attempts count as those with access keys do: each asks the issuer something."""
    now = services.clock.monotonic()
    source = access.source(request)
    if wait_s := services.brake.take(source, now):
        raise TooManyAttempts(wait_s)
    try:
        proof = await flow.end(
            name,
            request.cookies.get(_cookie(request, access), ""),
            _back(request, access, name),
            request.query_params,
            services.identity.session_keys(PURPOSE),
            deadline=deadline_of(request),
        )
    except Unavailable:
        services.brake.give_back(source, now)
        raise
    services.brake.give_back(source, now)
    return proof


async def _role(request: Request, services: Services, proof: LoginResult) -> tuple[Credential, str]:
    """The first of the login's roles that lets the person in."""
    name = _session_name(proof.name)
    for role in proof.roles:
        try:
            return await services.judge.take_role(
                request.scope, proof.token, role, name, deadline=deadline_of(request)
            )
        except (AuthError, ClientError) as error:
            if error.code != "AccessDenied":
                raise
    raise CodedError(
        "AccessDenied",
        f"You are {proof.name}, and no role here is for you: {', '.join(proof.roles)}",
    )


def _session_name(person: str) -> str:
    """Returns a RoleSessionName. It is part of `aws:userid`, so where characters of the person's name
    are lost, a digest keeps two people apart."""
    name = re.sub(r"[^\w+=,.@-]", "-", person, flags=re.ASCII).ljust(2, "-")
    if len(name) <= _SESSION_NAME_CHARS and person.isascii():
        return name
    digest = hashlib.sha256(person.encode(errors="replace")).hexdigest()[:16]
    return f"{name[: _SESSION_NAME_CHARS - len(digest) - 1]}-{digest}"


def _back(request: Request, access: Access, name: str) -> str:
    """As the browser names this console; the issuer refuses addresses that it does not know."""
    return f"{access.scheme(request)}://{request.headers.get('host', '')}{_PATH}/{name}/back"


def _cookie(request: Request, access: Access) -> str:
    return f"__Host-{_COOKIE}" if access.scheme(request) == "https" else _COOKIE


def _keep(request: Request, response: Response, access: Access, ticket: str) -> None:
    """Lax: it has to come along when the issuer leads the browser back."""
    response.set_cookie(
        _cookie(request, access),
        ticket,
        max_age=int(limits.OPENID_LOGIN_TIMEOUT_S) if ticket else 0,
        httponly=True,
        samesite="lax",
        secure=access.scheme(request) == "https",
    )
