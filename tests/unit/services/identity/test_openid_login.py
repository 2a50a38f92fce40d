"""The console's login with responses that no real provider sends. tests/interop/test_openid.py has the real ones."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

from node.api.console.app import create_console
from node.api.iam.local_client import LocalIamClient
from node.base.config.declarations import BY_NAME
from node.base.config.options import OpenIdProviderConfig
from node.base.errors import HoldfastError
from node.runtime.network.http_client import HttpClient
from node.services.identity.openid import IdTokenVerifier, Issuer
from node.services.identity.openid_login import OpenIdLoginFlow
from tests.fakes.console_server import Console, FakeSettings
from tests.fakes.openid_issuer import FakeIssuer
from tests.fakes.unthrottled_iam import unthrottled_iam  # noqa: F401
from tests.fakes.virtual_time import SeededRng

START = "/login/openid/work"


@pytest.fixture(scope="module")
def issuer() -> Iterator[FakeIssuer]:
    with FakeIssuer() as found:
        yield found


@pytest.fixture
async def console(issuer: FakeIssuer) -> Console:
    """Its role `staff` trusts every token of the issuer."""
    found = Console()
    issuer.broken = False
    proxies, settings = FakeSettings.trusted_proxies, FakeSettings()
    identity = found.identities.identity()
    issuers = IdTokenVerifier(HttpClient().get, found.guard, found.clock)
    name = issuer.url.partition("://")[2]
    logins = BY_NAME["openid_logins"].parse(f"work=http://ci@{name}?role=staff")
    flow = OpenIdLoginFlow(
        logins, issuers, HttpClient().send, found.guard, found.clock, SeededRng(7)
    )
    found.app = create_console(
        lambda: found.store, lambda: identity, found.s3.local_client,
        LocalIamClient(lambda: identity, issuers, found.clock, proxies, flow), lambda: found.identities.store,
        found.view, lambda: found.migrations,
        found.metrics, found.clock, SeededRng(8), settings, found.guard,
    )  # fmt: skip
    root = await found.logged_in()
    inside = LocalIamClient(lambda: identity, issuers, found.clock, proxies)
    caller = (await identity.get_credential("root-user", deadline=found.identities.by(5))).caller
    scope: Any = {"headers": [], "client": ("127.0.0.1", 1), "scheme": "http"}
    await inside.run_action(
        scope, caller, "iam:CreateOpenIDConnectProvider",
        {"Url": issuer.url, "ClientIDList": ["ci"]}, deadline=found.identities.by(5),
    )  # fmt: skip
    trust = {
        "Effect": "Allow",
        "Principal": {"Federated": f"arn:aws:iam::000000000000:oidc-provider/{name}"},
        "Action": "sts:AssumeRoleWithWebIdentity",
        "Condition": {"StringEquals": {f"{name}:aud": "ci"}},
    }
    new = {"name": "staff", "trust": {"Version": "2012-10-17", "Statement": [trust]}}
    assert (await root.post("/admin/v1/roles", json=new)).status_code == 201
    return found


async def begin(client: httpx.AsyncClient, **query: str) -> dict[str, str]:
    """Returns the parameters of the authorization request."""
    began = await client.get(START, params=query)
    assert began.status_code == 303, began.text
    return dict(parse_qsl(urlsplit(began.headers["location"]).query))


@pytest.mark.parametrize(
    ("claims", "why"),
    [
        ({}, ""),
        ({"nonce": "of another"}, "another login"),
        ({"aud": "elsewhere"}, "audience is another client"),
        ({"azp": "other"}, "issued to another client"),
        ({"iss": "https://else"}, "another issuer"),
        ({"exp": 1}, "expired"),
    ],
)
async def test_wrong_tokens_are_refused(
    console: Console, issuer: FakeIssuer, claims: dict[str, Any], why: str
) -> None:
    async with console.client() as client:
        asked = await begin(client)
        right = {"nonce": asked["nonce"], "exp": console.clock.now() + 300}
        issuer.id_token = issuer.token(**right | claims)
        answer = await client.get(f"{START}/back", params={"code": "c", "state": asked["state"]})
        assert answer.status_code in ((400, 403) if why else (200,)) and why in answer.text
        assert (await client.get("/buckets")).status_code == (303 if why else 200)


async def test_login_does_not_continue_to_another_site(
    console: Console, issuer: FakeIssuer
) -> None:
    async with console.client() as client:
        asked = await begin(client, next="/\t/example.org")
        issuer.id_token = issuer.token(nonce=asked["nonce"], exp=console.clock.now() + 300)
        answer = await client.get(f"{START}/back", params={"code": "c", "state": asked["state"]})
        assert 'content="0; url=/"' in answer.text


async def test_invalid_callback_is_rejected(console: Console) -> None:
    async with console.client() as client:
        state = (await begin(client))["state"]
        wrong = await client.get(f"{START}/back", params={"state": state, "code": "c", "iss": "x"})
        assert "another issuer" in wrong.text
        denial = {"state": state, "error": "access_denied", "error_description": "<b>No</b>"}
        denied = await client.get(f"{START}/back", params=denial)
        assert "work" in denied.text and ": &lt;b&gt;No&lt;/b&gt;" in denied.text
        assert (await client.get("/login/openid/else")).status_code == 404


async def test_groups_are_not_requested_where_they_are_not_offered(console: Console) -> None:
    async with console.client() as client:
        assert (await begin(client))["scope"] == "openid profile email"


async def test_login_cookie_fits_with_a_long_return_url(console: Console) -> None:
    async with console.client() as client:
        for length in (2500, 9000):
            began = await client.get(START, params={"next": "/" + "a" * length})
            assert len(began.headers["set-cookie"]) < 4096


async def test_unavailable_issuer_is_503(console: Console, issuer: FakeIssuer) -> None:
    async with console.client() as client:
        issuer.broken = True
        response = await client.get(START)
        assert response.status_code == 503 and "identity provider" in response.text


def test_the_setting_names_issuer_client_and_roles() -> None:
    parse = BY_NAME["openid_logins"].parse
    found = parse(
        "work=https://a%40b:s%3A/e@c@id.example.com/realm/?role=x,y home=http://c@h:1?role=z"
    )
    assert json.dumps(list(found)) == '["work", "home"]'
    work, home = found.values()
    assert isinstance(work, OpenIdProviderConfig) and work.secret is not None
    assert (work.issuer, work.client, work.secret.value) == (
        "https://id.example.com/realm", "a@b", "s:/e@c",
    )  # fmt: skip
    assert (work.roles, home.secret, home.issuer) == (("x", "y"), None, "http://h:1")
    scoped = parse("a=https://c@h?role=x&scope=groups,api://app/read,a%2Cb")["a"]
    assert (work.scopes, scoped.scopes) == ((), ("groups", "api://app/read", "a,b"))
    for wrong in (
        "a=https://c@h?role=x&scope=",
        "work",
        "work=https://c@h",
        "a=https://c@h?role=x a=https://c@h?role=x",
    ):
        with pytest.raises(ValueError, match="login"):
            parse(wrong)


@pytest.mark.parametrize("body", [None, b"[]", b"{}"], ids=["too large", "no object", "no issuer"])
async def test_discovery_error_omits_the_credentials_in_its_url(
    console: Console, issuer: FakeIssuer, body: bytes | None
) -> None:
    async def fetch(url: str, *, max_bytes: int) -> bytes:
        return body or await HttpClient().get(url, max_bytes=1)

    verifier = IdTokenVerifier(fetch, console.guard, console.clock)
    url = issuer.url.replace("://", "://user:hunter2@") + "/missing"
    with pytest.raises(HoldfastError, match="/missing") as failed:
        await verifier.fetch_discovery_document(Issuer(config_url=url))
    assert "hunter2" not in str(failed.value)
