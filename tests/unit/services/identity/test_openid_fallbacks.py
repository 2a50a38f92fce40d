"""Logins with providers that refuse a scope or a way to send the secret. test_keycloak.py has a real one."""

from __future__ import annotations

import itertools
import json
from urllib.parse import parse_qsl, urlsplit

import jwt
import pytest

from node.base.config.declarations import BY_NAME
from node.base.config.openid_providers import SignOnProvider
from node.base.errors import CodedError
from node.runtime.guard.guard import Guard
from node.runtime.network.http_client import HttpResponse
from node.runtime.system.system_resources import SystemClock, SystemRng
from node.services.identity.openid import IdTokenVerifier
from node.services.identity.openid_login import LoginRedirect, OpenIdLoginFlow

ISSUER, BACK, KEYS = "https://id.example.com", "https://console.example.com/back", [bytes(32)]
STANDARD = ["openid", "profile", "email"]
OFFERED = [*STANDARD, "groups", "teams", "offline_access", "service_account"]
INVALID_CLIENT = (401, {"error": "invalid_client"})


class Provider:
    """Grants the `allowed` scopes. `refusals` has the token endpoint's response to each way of authentication."""

    def __init__(self, *, roles=False, scopes=(), allowed=OFFERED, refusals=None, **discovery):
        self.allowed, self.refusals, self.requested, self.ways = allowed, refusals or {}, [], []
        self.discovery = {
            "issuer": ISSUER,
            "authorization_endpoint": f"{ISSUER}/authorize",
            "token_endpoint": f"{ISSUER}/token",
            "scopes_supported": OFFERED,
            **discovery,
        }
        logins, providers = {}, {}
        if roles:
            listed = f"&scope={','.join(scopes)}" if scopes else ""
            setting = f"work=https://s3:secret@id.example.com?role=staff{listed}"
            logins = BY_NAME["openid_logins"].parse(setting)
        else:
            providers["work"] = SignOnProvider(
                config_url=ISSUER, client_id="s3", client_secret="secret", scopes=scopes
            )
        self.clock = SystemClock()
        guard = Guard(self.clock, SystemRng())
        verifier = IdTokenVerifier(self._get, guard, self.clock)
        self.flow = OpenIdLoginFlow(
            logins, verifier, self._post, guard, self.clock, SystemRng(), providers
        )

    async def _get(self, url, *, max_bytes):
        return json.dumps(self.discovery).encode()

    async def _post(self, method, url, headers, body, *, max_bytes):
        form = dict(parse_qsl(body.decode()))
        assert ("authorization" in headers) != ("client_secret" in form)
        self.ways.append("form" if "client_secret" in form else "header")
        claims = {"iss": ISSUER, "aud": "s3", "sub": "ann", "nonce": form["code"]}
        granted = (200, {"id_token": jwt.encode(claims, None, algorithm="none")})
        status, document = self.refusals.get(self.ways[-1], granted)
        return HttpResponse(status, {}, json.dumps(document).encode())

    async def log_in(self):
        deadline = self.clock.monotonic() + 100
        step = await self.flow.start_login("work", BACK, "/next", KEYS, deadline=deadline)
        while isinstance(step, LoginRedirect):
            asked = dict(parse_qsl(urlsplit(step.address).query))
            self.requested.append(asked["scope"].split())
            assert len(self.requested) <= 3
            given = {"code": asked["nonce"]}
            if not set(self.requested[-1]) <= set(self.allowed):
                given = {"error": "invalid_scope"}
            given["state"] = asked["state"]
            step = await self.flow.finish_login(
                "work", step.ticket, BACK, given, KEYS, deadline=deadline
            )
        return step


@pytest.mark.parametrize("roles", [False, True])
async def test_a_login_gets_the_widest_documented_scopes_that_its_client_allows(roles):
    documented = [OFFERED[:5], OFFERED[:4], STANDARD][roles:]
    for size in range(len(OFFERED)):
        for allowed in itertools.combinations(OFFERED[1:], size):
            provider = Provider(roles=roles, allowed=["openid", *allowed])
            if usable := [each for each in documented if set(each[1:]) <= set(allowed)]:
                assert (await provider.log_in()).then == "/next"
                assert provider.requested == documented[: documented.index(usable[0]) + 1]
            else:
                with pytest.raises(CodedError, match="LOGINS" if roles else "PROVIDERS"):
                    await provider.log_in()
                assert provider.requested == documented


@pytest.mark.parametrize("roles", [False, True])
async def test_configured_scopes_are_never_dropped(roles):
    provider = Provider(roles=roles, scopes=("teams",), allowed=STANDARD)
    with pytest.raises(CodedError, match="invalid_scope"):
        await provider.log_in()
    assert provider.requested == [["openid", "teams"]]


async def test_a_refusal_affects_no_other_login():
    provider = Provider(allowed=STANDARD)
    await provider.log_in()
    provider.allowed, provider.requested = OFFERED, []
    await provider.log_in()
    assert provider.requested == [OFFERED[:5]]


@pytest.mark.parametrize(
    ("offered", "refusals", "ways"),
    [
        (None, {}, ["header"]),
        (None, {"header": INVALID_CLIENT}, ["header", "form"]),
        (
            ["client_secret_basic"],
            {"header": (400, {"error": "invalid_request"})},
            ["header", "form"],
        ),
        (["client_secret_post"], {}, ["form"]),
    ],
)
async def test_the_secret_goes_where_the_provider_takes_it(offered, refusals, ways):
    provider = Provider(refusals=refusals, token_endpoint_auth_methods_supported=offered)
    assert (await provider.log_in()).name == "ann" and provider.ways == ways


@pytest.mark.parametrize(
    ("header", "ways", "reason"),
    [
        (INVALID_CLIENT, ["header", "form"], "token: invalid_client.$"),
        ((400, {"error": "invalid_grant"}), ["header"], "invalid_grant"),
        ((307, {}), ["header"], "status 307"),
    ],
)
async def test_a_refused_exchange_gives_the_providers_reason(header, ways, reason):
    provider = Provider(refusals={"header": header, "form": INVALID_CLIENT})
    with pytest.raises(CodedError, match=reason):
        await provider.log_in()
    assert provider.ways == ways
