"""Logging in to the console by an identity provider, against a small issuer that the test starts on loopback."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any
from urllib.parse import parse_qs, urlsplit

import httpx
import pytest

from node.config.options import BY_NAME, OpenIdLogin
from node.console.app import create_console
from node.identity.code_flow import CodeFlow
from node.identity.openid import Issuers
from node.query.inside import Inside
from node.runtime.http import Requests, fetch
from tests.fakes.console_world import HOST, Console, FakeSettings
from tests.fakes.issuer import Issuer
from tests.fakes.virtual_time import SeededRng

START = "/login/openid/work"


@pytest.fixture(scope="module")
def issuer() -> Iterator[Issuer]:
    with Issuer() as found:
        yield found


@pytest.fixture
async def console(issuer: Issuer) -> Console:
    """Whose `staff` may list buckets, and whose `boss` is for one person."""
    found = Console()
    now_s = found.clock.now()
    issuer.claims, issuer.broken, issuer.now = {}, False, lambda: now_s
    proxies, settings = FakeSettings.trusted_proxies, FakeSettings()
    identity = found.identities.identity()
    issuers = Issuers(fetch, found.guard, found.clock)
    logins = BY_NAME["openid_logins"].parse(f"work={issuer.setting}?role=boss,staff")
    flow = CodeFlow(logins, issuers, Requests().send, found.guard, found.clock, SeededRng(7))
    found.app = create_console(
        found.store, identity, found.s3.inside,
        Inside(identity, issuers, found.clock, proxies, flow), found.identities.store,
        found.view, found.migrations, found.metrics, found.clock, SeededRng(8), settings, found.guard,
    )  # fmt: skip
    root = await found.logged_in()
    inside = Inside(identity, issuers, found.clock, proxies)
    caller = (await identity.credential("root-user", deadline=found.identities.by(5))).caller
    scope: Any = {"headers": [], "client": ("127.0.0.1", 1), "scheme": "http"}
    await inside.perform(
        scope, caller, "iam:CreateOpenIDConnectProvider",
        {"Url": issuer.url, "ClientIDList": [issuer.client]}, deadline=found.identities.by(5),
    )  # fmt: skip
    name = issuer.url.partition("://")[2]
    for role, condition in (
        ("boss", {f"{name}:email": "ann@example.com"}),
        ("staff", {f"{name}:aud": issuer.client}),
    ):
        trust = {
            "Effect": "Allow",
            "Principal": {"Federated": f"arn:aws:iam::000000000000:oidc-provider/{name}"},
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": {"StringEquals": condition},
        }
        new = {"name": role, "trust": {"Version": "2012-10-17", "Statement": [trust]}}
        assert (await root.post("/admin/v1/roles", json=new)).status_code == 201
        policy = {"boss": "admin", "staff": "readonly"}[role]
        assert (await root.put(f"/admin/v1/roles/{role}/policies/{policy}")).status_code == 204
    return found


async def at_issuer(client: httpx.AsyncClient, issuer: Issuer, who: str, **more: str) -> str:
    """The address to which the issuer sends the browser back."""
    began = await client.get(START, params=more)
    assert began.status_code == 303, began.text
    assert began.headers["location"].startswith(f"{issuer.url}/authorize?")
    return issuer.agreed(began.headers["location"], who)


async def test_a_person_logs_in_and_is_what_the_role_lets_him(
    console: Console, issuer: Issuer
) -> None:
    async with console.client() as client:
        assert 'href="/login/openid/work?next=' in (await client.get("/login")).text
        back = await at_issuer(client, issuer, "bob", next="/buckets?name=x")
        assert back.startswith(f"http://{HOST}{START}/back?")
        done = await client.get(back)
        assert done.status_code == 200 and 'content="0; url=/buckets?name=x"' in done.text
        cookies = done.headers.get_list("set-cookie")
        assert any("HttpOnly" in c and "samesite=strict" in c.lower() for c in cookies)
        page = await client.get("/buckets")
        assert "staff/bob@example.com" in page.text and 'href="/cluster"' not in page.text
        assert (await client.get("/cluster")).status_code == 403
        again = await client.get(back)
        assert again.status_code == 400 and "did not begin it" in again.text, "the ticket is gone"


async def test_the_first_role_that_lets_somebody_in_is_taken(
    console: Console, issuer: Issuer
) -> None:
    async with console.client() as client:
        await client.get(await at_issuer(client, issuer, "ann"))
        assert "boss/ann@example.com" in (await client.get("/cluster")).text
    issuer.claims = {"aud": "elsewhere"}
    async with console.client() as client:
        refused = await client.get(await at_issuer(client, issuer, "ann"))
        assert refused.status_code == 400 and "meant for another client" in refused.text


async def test_what_was_not_begun_here_is_refused(console: Console, issuer: Issuer) -> None:
    async with console.client() as mine, console.client() as other:
        back = await at_issuer(mine, issuer, "bob")
        theirs = await at_issuer(other, issuer, "eve")
        forced = await mine.get(theirs)
        assert forced.status_code == 400 and "did not begin it" in forced.text
        assert (await mine.get("/buckets")).status_code == 303
        code = parse_qs(urlsplit(theirs).query)["code"][0]
        state = parse_qs(urlsplit(back).query)["state"][0]
        stolen = await mine.get(f"{START}/back", params={"code": code, "state": state})
        assert "That code is not yours." in stolen.text, "PKCE binds a code to its browser"
        wrong = await mine.get(back.replace("iss=", "iss=x"))
        assert "another issuer answered" in wrong.text
        said = {"state": state, "error": "access_denied", "error_description": "<b>No</b>"}
        told = await mine.get(f"{START}/back", params=said)
        assert "work says: &lt;b&gt;No&lt;/b&gt;" in told.text
        assert (await mine.get("/login/openid/else")).status_code == 404


@pytest.mark.parametrize(
    ("claims", "why"),
    [
        ({"nonce": "of another"}, "of another login"),
        ({"azp": "other"}, "given to another client"),
        ({"iss": "https://else"}, "of another issuer"),
        ({"exp": 1}, "expired"),
    ],
)
async def test_wrong_tokens_are_refused(
    console: Console, issuer: Issuer, claims: dict[str, Any], why: str
) -> None:
    issuer.claims = claims
    async with console.client() as client:
        answer = await client.get(await at_issuer(client, issuer, "bob"))
        assert answer.status_code in (400, 403) and why in answer.text
        assert (await client.get("/buckets")).status_code == 303


async def test_a_login_ends_in_time_and_an_issuer_may_be_away(
    console: Console, issuer: Issuer
) -> None:
    async with console.client() as client:
        issuer.broken = True
        away = await client.get(START)
        assert away.status_code == 503 and "identity provider" in away.text
        issuer.broken = False


def test_the_setting_names_issuer_client_and_roles() -> None:
    parse = BY_NAME["openid_logins"].parse
    found = parse(
        "work=https://a%40b:s%3A/e@c@id.example.com/realm/?role=x,y home=http://c@h:1?role=z"
    )
    assert json.dumps(list(found)) == '["work", "home"]'
    work, home = found.values()
    assert isinstance(work, OpenIdLogin) and work.secret is not None
    assert (work.issuer, work.client, work.secret.value) == (
        "https://id.example.com/realm", "a@b", "s:/e@c",
    )  # fmt: skip
    assert (work.roles, home.secret, home.issuer) == (("x", "y"), None, "http://h:1")
    for wrong in ("work", "work=https://c@h", "a=https://c@h?role=x a=https://c@h?role=x"):
        with pytest.raises(ValueError, match="login"):
            parse(wrong)
