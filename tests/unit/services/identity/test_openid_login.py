"""The console's login with responses that no real provider sends. tests/interop/test_openid.py has the real ones."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest

from node.api.console.app import create_console
from node.api.iam.errors import IamApiError
from node.api.iam.local_client import LocalIamClient
from node.base import limits
from node.base.config.declarations import BY_NAME
from node.base.config.options import OpenIdProviderConfig
from node.base.errors import HoldfastError
from node.runtime.network.http_client import HttpClient, HttpResponse
from node.services.identity.openid import IdTokenVerifier, Issuer, UserInfo
from node.services.identity.openid_login import LoginResult, OpenIdLoginFlow
from tests.fakes.console_server import Console, FakeSettings
from tests.fakes.openid_issuer import FakeIssuer
from tests.fakes.unthrottled_iam import unthrottled_iam  # noqa: F401
from tests.fakes.virtual_time import SeededRng

START = "/login/openid/work"
HANGS = "hangs"  # as the issuer's `userinfo`
USER = {"sub": "repo:main"}
TAGS = "https://aws.amazon.com/tags"


@pytest.fixture(scope="module")
def issuer() -> Iterator[FakeIssuer]:
    with FakeIssuer() as found:
        yield found


@pytest.fixture
async def console(issuer: FakeIssuer) -> Console:
    """Its role `staff` trusts every token of the issuer. A role `first` is tried before, if a test creates it."""
    found = Console()
    issuer.broken, issuer.userinfo, issuer.access_token = False, None, "opaque"
    proxies, settings = FakeSettings.trusted_proxies, FakeSettings()
    identity = found.identities.identity()
    issuers = IdTokenVerifier(HttpClient().get, found.guard, found.clock)
    name = issuer.url.partition("://")[2]
    logins = BY_NAME["openid_logins"].parse(f"work=http://ci@{name}?role=first,staff")

    async def send(method: str, url: str, *more: Any, max_bytes: int) -> HttpResponse:
        if issuer.userinfo == HANGS and url.endswith("/userinfo"):
            await asyncio.Event().wait()
        if issuer.userinfo == HANGS:
            found.clock.shift_s += 3  # a slow token endpoint leaves less than UserInfo's timeout
        return await HttpClient().send(method, url, *more, max_bytes=max_bytes)

    flow = OpenIdLoginFlow(logins, issuers, send, found.guard, found.clock, SeededRng(7))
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


# ---- UserInfo ---------------------------------------------------------------------------------------------
def policy(issuer: FakeIssuer, *statements: dict[str, Any]) -> dict[str, Any]:
    """Returns a policy in which ID stands for the issuer's name."""
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    found: dict[str, Any] = json.loads(text.replace("ID", issuer.url.partition("://")[2]))
    return found


async def create_first_role(console: Console, issuer: FakeIssuer, *denials: Any) -> None:
    """It trusts all users but those who match one of the conditions."""
    common = {
        "Principal": {"Federated": "arn:aws:iam::000000000000:oidc-provider/ID"},
        "Action": ["sts:AssumeRoleWithWebIdentity", "sts:TagSession"],
    }
    allow = common | {"Effect": "Allow", "Condition": {"StringEquals": {"ID:aud": "ci"}}}
    trust = policy(issuer, allow, *(common | {"Effect": "Deny", "Condition": c} for c in denials))
    root = await console.logged_in()
    made = await root.post("/admin/v1/roles", json={"name": "first", "trust": trust})
    assert made.status_code == 201, made.text


async def log_in(
    client: httpx.AsyncClient, console: Console, issuer: FakeIssuer, **claims: Any
) -> str:
    """Returns the role and the name of the session, or the status of a failed login."""
    asked = await begin(client)
    issuer.id_token = issuer.token(nonce=asked["nonce"], exp=console.clock.now() + 300, **claims)
    response = await client.get(f"{START}/back", params={"code": "c", "state": asked["state"]})
    page = await client.get("/buckets")
    if response.status_code != 200:
        assert page.status_code == 303 and (
            "UserInfo" in response.text or response.status_code == 403
        )
        return str(response.status_code)
    return page.text.partition('<b title="')[2].partition('"')[0]


CONTRACTOR = {"ForAnyValue:StringEquals": {"ID:groups": "contractors"}}
TEMPORARY = {TAGS: {"principal_tags": {"kind": ["temporary"]}}}


async def test_a_trust_policy_sees_the_claims_of_userinfo(
    console: Console, issuer: FakeIssuer
) -> None:
    await create_first_role(
        console, issuer, CONTRACTOR,
        {"StringEquals": {"ID:email": "out@example.com"}},
        {"ForAnyValue:StringEquals": {"ID:amr": "sms"}},
        {"StringEquals": {"aws:RequestTag/kind": "temporary"}},
        {"StringEquals": {"ID:azp": "other"}},
    )  # fmt: skip
    own = {"email": "in@example.com"}
    for token, userinfo, session in (
        ({}, {"groups": ["employees"], **own}, "first/repo-main"),
        ({}, {"groups": ["contractors"]}, "staff/repo-main"),
        ({"groups": []}, {"groups": "contractors"}, "staff/repo-main"),
        ({"groups": ["employees"]}, {"groups": ["contractors"]}, "staff/repo-main"),
        ({"groups": ["contractors"]}, {"groups": ["employees"]}, "staff/repo-main"),
        ({}, {"email": "out@example.com"}, "staff/repo-main"),
        (own, {"email": "out@example.com"}, "first/in@example.com"),
        (own | {"email_verified": True}, {"email_verified": False}, "staff/repo-main"),
        ({}, {"amr": ["sms"]}, "staff/repo-main"),
        ({}, TEMPORARY, "403"),  # the role `staff` does not allow sts:TagSession
        ({}, {"iss": "https://else", "aud": "other", "azp": "other", "exp": 1}, "first/repo-main"),
    ):
        issuer.userinfo = USER | userinfo
        async with console.client() as client:
            assert await log_in(client, console, issuer, **token) == session, (token, userinfo)


UNUSABLE = {
    "error": 500,
    "refusal": 401,
    "hang": HANGS,
    "not an object": "a.signed.response",
    "too large": USER | {"more": "x" * limits.OPENID_DOCUMENT_BYTES},
    "another user": {"sub": "other", "groups": ["employees"]},
    "no user": {"groups": ["employees"]},
    "groups as objects": USER | {"groups": [{"name": "contractors"}]},
    "groups elsewhere": USER | {"_claim_names": {"groups": "source"}},
    "too many groups": USER | {"groups": [f"{number:064}" for number in range(300)]},
}


@pytest.mark.parametrize("userinfo", UNUSABLE.values(), ids=UNUSABLE)
async def test_unusable_userinfo_fails_only_a_login_that_needs_it(
    console: Console, issuer: FakeIssuer, userinfo: object
) -> None:
    issuer.userinfo = userinfo
    await create_first_role(console, issuer, CONTRACTOR)
    async with console.client() as client:
        assert await log_in(client, console, issuer) == "503"
        assert await log_in(client, console, issuer, groups=["employees"]) == "first/repo-main"


@pytest.mark.parametrize("key", ["aws:RequestTag/kind", "aws:TagKeys", "ID:email"])
async def test_a_login_without_an_access_token_lacks_what_userinfo_could_add(
    console: Console, issuer: FakeIssuer, key: str
) -> None:
    issuer.userinfo, issuer.access_token = USER, ""
    await create_first_role(console, issuer, {"ForAnyValue:StringEquals": {key: "kind"}})
    async with console.client() as client:
        assert await log_in(client, console, issuer) == "503"


@pytest.mark.parametrize(
    ("denial", "claims"),
    [
        (CONTRACTOR, {"groups": ["contractors"]}),
        ({"StringEquals": {"aws:PrincipalTag/kind": "temporary"}}, TEMPORARY),
        ({"StringEquals": {"aws:PrincipalType": "${ID:email}"}}, {"email": "AssumedRole"}),
    ],
    ids=["claim", "tag", "variable"],
)
async def test_a_deny_of_the_role_applies_to_claims_of_userinfo_and_to_unknown_ones(
    console: Console, issuer: FakeIssuer, denial: Any, claims: dict[str, Any]
) -> None:
    await create_first_role(console, issuer)
    allow = {"Effect": "Allow", "Action": "admin:GetCluster", "Resource": "*"}
    document = policy(issuer, allow, allow | {"Effect": "Deny", "Condition": denial})
    root = await console.logged_in()
    await root.post("/admin/v1/policies", json={"name": "own", "document": document})
    await root.put("/admin/v1/roles/first/policies/own")
    for userinfo, status in ((USER, 200), (USER | claims, 403), (401, 403)):
        issuer.userinfo = userinfo
        async with console.client() as client:
            assert await log_in(client, console, issuer) == "first/repo-main"
            assert (await client.get("/cluster")).status_code == status


async def test_unknown_session_tags_stay_unknown_in_a_chained_role(
    console: Console, issuer: FakeIssuer
) -> None:
    await create_first_role(console, issuer)
    root, account = await console.logged_in(), "arn:aws:iam::000000000000"
    trust = {"Effect": "Allow", "Action": "sts:AssumeRole"}
    untagged = {"Null": {"aws:PrincipalTag/kind": "true"}}
    for name, before, more in (
        ("second", "first", {}),
        ("third", "second", {"Condition": untagged}),
    ):
        statement = trust | {"Principal": {"AWS": f"{account}:role/{before}"}} | more
        await root.post("/admin/v1/roles", json={"name": name, "trust": policy(issuer, statement)})
    allow = policy(issuer, trust | {"Resource": "*"})
    await root.post("/admin/v1/policies", json={"name": "chain", "document": allow})
    for name in ("first", "second"):
        await root.put(f"/admin/v1/roles/{name}/policies/chain")
    identity, by = console.identities.identity(), console.identities.by
    issuers = IdTokenVerifier(HttpClient().get, console.guard, console.clock)
    sts = LocalIamClient(lambda: identity, issuers, console.clock, FakeSettings.trusted_proxies)
    scope: Any = {"headers": [], "client": ("127.0.0.1", 1), "scheme": "http"}

    async def chain(userinfo: UserInfo) -> list[str]:
        """Returns the roles that the user reaches."""
        login = LoginResult(
            issuer.token(exp=console.clock.now() + 300), "jo", (), "/", "", userinfo
        )
        session, _ = await sts.assume_role(scope, login, "first", "jo", deadline=by(5))
        reached = []
        with suppress(IamApiError):
            for role in ("second", "third"):
                given = {"RoleArn": f"{account}:role/{role}", "RoleSessionName": "jo"}
                made = await sts.run_action(
                    scope, session.caller, "AssumeRole", given, deadline=by(5)
                )
                keys = made["Credentials"]["AccessKeyId"], made["Credentials"]["SessionToken"]
                session = await identity.token_service.verify_token(*keys, deadline=by(5))
                reached.append(role)
        return reached

    assert await chain(UserInfo()) == ["second", "third"]
    assert await chain(UserInfo(failure="it timed out")) == ["second"]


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
