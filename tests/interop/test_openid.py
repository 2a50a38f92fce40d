"""STS and the console's login with the tokens of real providers: Vault, oidc-provider and Kubernetes."""

from __future__ import annotations

import json
import os
import re
import shlex
import ssl
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, quote, urlencode, urlsplit

import httpx
import jwt
import pytest
from botocore import UNSIGNED
from botocore.exceptions import ClientError

from tests.cluster.dev_cluster import wait_for_console
from tests.servers.holdfast import PROGRAM, Holdfast
from tests.servers.kubernetes import Kubernetes
from tests.servers.openid_provider import SECRET, OpenIdProvider
from tests.servers.process import Servers, request, until
from tests.servers.vault import PROVIDER, Vault
from tests.unit.project import documents

ACCOUNT = "arn:aws:iam::000000000000"
MANUAL = Path(__file__).parents[2] / "docs/deploy/openid.md"
GUIDS = [str(uuid.uuid5(uuid.NAMESPACE_DNS, str(number))) for number in range(200)]
LOGINS = {  # their settings after "?role="
    "corp": "admins",
    "first": "boss,staff",
    "narrow": "admins&scope=email",
    "extra": "boss,staff&scope=email,extra",
}


class Provider:
    """Vault's provider and a node that trusts it. `name` is the prefix of its condition keys."""

    def __init__(self, servers: Servers) -> None:
        self.vault, self.node = Vault(servers), Holdfast(servers, drives=1)
        self.back = [f"{self.node.console}/login/openid/{login}/back" for login in LOGINS]
        self.issuer, self.client, self.secret = self.vault.provider(*self.back)
        self.name = self.issuer.removeprefix("https://")
        self.add_claims({})
        scopes = ["groups", "email", "extra"]
        self.vault(f"identity/oidc/provider/{PROVIDER}", scopes_supported=scopes)
        self.address = f"https://{self.client}:{self.secret}@{self.name}"
        self.logins = " ".join(
            f"{name}={self.address}?role={rest}" for name, rest in LOGINS.items()
        )
        self.node.restart(HOLDFAST_OPENID_LOGINS=self.logins, SSL_CERT_FILE=self.vault.ca)
        wait_for_console(self.node.console)
        self.node.iam.create_open_id_connect_provider(Url=self.issuer, ClientIDList=[self.client])
        self.node.s3.create_bucket(Bucket="data")
        self.allow_all = ("Allow", self.where("StringEquals", "aud", self.client))

    def add_claims(self, claims: dict[str, Any]) -> None:
        """Makes the scope `extra` add these claims."""
        template = json.dumps(claims or {"nothing": 0}, indent=0)  # "}}" is Vault's own syntax
        self.vault("identity/oidc/scope/extra", template=template)

    def token(self, person: str, scope: str) -> str:
        both = {"client_id": self.client, "redirect_uri": self.back[0]}
        asked = both | {"response_type": "code", "scope": f"openid {scope}", "state": "s"}
        code = self.vault.authorize(urlencode(asked), person)["code"]
        form = both | {"grant_type": "authorization_code", "client_secret": self.secret}
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        body = urlencode(form | {"code": code})
        response = request("POST", f"{self.issuer}/token", body, headers, self.vault.ca)
        return str(json.loads(response.body)["id_token"])

    def where(self, operator: str, claim: str, value: str) -> dict[str, Any]:
        return {operator: {f"{self.name}:{claim}": value}}

    def member(self, group: str) -> dict[str, Any]:
        return self.where("ForAnyValue:StringEquals", "groups", group)

    def role(self, *statements: tuple[str, Any], name: str = "") -> str:
        return role(self.node, self.name, *statements, name=name)


def role(node: Holdfast, provider: str, *statements: tuple[str, Any], name: str = "") -> str:
    """Creates a role with all of S3. `statements` are the effects and conditions of its trust policy."""
    name = name or uuid.uuid4().hex
    common = {
        "Principal": {"Federated": f"{ACCOUNT}:oidc-provider/{provider}"},
        "Action": "sts:AssumeRoleWithWebIdentity",
    }
    trust = policy(*(common | {"Effect": effect, "Condition": c} for effect, c in statements))
    node.iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust)
    node.iam.attach_role_policy(RoleName=name, PolicyArn="arn:aws:iam::aws:policy/readwrite")
    return name


def policy(*statements: Any) -> str:
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def deny_uploads(node: Holdfast, name: str, condition: Any) -> None:
    deny = {"Effect": "Deny", "Action": "s3:PutObject", "Resource": "*", "Condition": condition}
    node.iam.put_role_policy(RoleName=name, PolicyName="deny", PolicyDocument=policy(deny))


def assume(node: Holdfast, name: str, token: str) -> Any:
    """Returns an S3 client of the session."""
    given = node.client("sts", signature_version=UNSIGNED).assume_role_with_web_identity(
        RoleArn=f"{ACCOUNT}:role/{name}", RoleSessionName="test", WebIdentityToken=token
    )["Credentials"]
    keys = [given[each] for each in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
    return node.client("s3", keys, signature_version="s3v4")


def outcome(call: Any, *arguments: Any, **named: Any) -> str:
    try:
        call(*arguments, **named)
    except ClientError as error:
        return "{Code}: {Message}".format(**error.response["Error"])
    return "ok"


def denied(call: Any, *arguments: Any, **named: Any) -> bool:
    result = outcome(call, *arguments, **named)
    assert result == "ok" or result.startswith("AccessDenied"), result
    return result != "ok"


@pytest.fixture(scope="module")
def provider(servers: Servers) -> Provider:
    found = Provider(servers)
    found.role(("Allow", found.member("admins")), name="admins")
    found.role(("Allow", found.where("StringEquals", "email", "ann@example.com")), name="boss")
    found.role(found.allow_all, name="staff")
    return found


@pytest.fixture(scope="module")
def ann(provider: Provider) -> str:
    return provider.vault.person("ann", ["admins"])


@pytest.fixture(scope="module")
def bob(provider: Provider) -> str:
    return provider.vault.person("bob")


@pytest.fixture(scope="module")
def joiner(provider: Provider) -> str:
    """A member of 200 groups whose names are GUIDs, which is the most that Entra ID sends."""
    return provider.vault.person("joiner", GUIDS)


@pytest.fixture
def browser(provider: Provider) -> Iterator[httpx.Client]:
    with httpx.Client(base_url=provider.node.console, trust_env=False, timeout=60) as client:
        yield client


def answer_of_vault(
    provider: Provider, browser: httpx.Client, person: str, login: str, **query: str
) -> str:
    """Begins a login. Returns the address to which Vault sends the browser back."""
    began = browser.get(f"/login/openid/{login}", params=query)
    assert began.status_code == 303, began.text
    given = provider.vault.authorize(urlsplit(began.headers["location"]).query, person)
    return f"/login/openid/{login}/back?{urlencode(given)}"


# ---- groups -------------------------------------------------------------------------------------------
@pytest.mark.parametrize("place", [1, 21, 200])
def test_each_of_200_groups_counts(provider: Provider, joiner: str, place: int) -> None:
    node, token = provider.node, provider.token(joiner, "groups")
    groups = jwt.decode(token, options={"verify_signature": False})["groups"]
    assert sorted(groups) == sorted(GUIDS)
    member = provider.member(groups[place - 1])
    assert denied(assume, node, provider.role(provider.allow_all, ("Deny", member)), token)
    name = provider.role(("Allow", member))
    s3 = assume(node, name, token)
    s3.put_object(Bucket="data", Key="a", Body=b"text")
    link = s3.generate_presigned_url("get_object", {"Bucket": "data", "Key": "a"})
    assert request("GET", link).body == b"text"
    deny_uploads(node, name, member)
    assert denied(s3.put_object, Bucket="data", Key="a")


def test_a_member_of_200_groups_uses_the_console(
    provider: Provider, joiner: str, browser: httpx.Client
) -> None:
    provider.vault(
        "identity/oidc/scope/extra", template='{"groups": {{identity.entity.groups.names}}}'
    )
    done = browser.get(answer_of_vault(provider, browser, joiner, "extra"))
    assert done.status_code == 200, done.text
    cookies = done.headers.get_list("set-cookie")
    assert len(cookies) > 3 and max(map(len, cookies)) <= 4096
    assert "staff/joiner@example.com" in browser.get("/buckets").text
    copied = dict(browser.cookies)
    csrf = browser.get("/buckets").text.partition('name="csrf" content="')[2].partition('"')[0]
    assert browser.post("/api/logout", headers={"X-CSRF-Token": csrf}).status_code == 204
    assert not browser.cookies
    browser.cookies.update(copied)
    assert browser.get("/api/buckets").status_code == 401


def test_a_user_without_groups_matches_no_group(provider: Provider, bob: str) -> None:
    token = provider.token(bob, "groups")
    assert denied(assume, provider.node, "admins", token)
    assert not denied(assume, provider.node, "staff", token)


def test_values_at_the_limits_count(provider: Provider, bob: str) -> None:
    last = "x" * 512
    provider.add_claims({"groups": [*(f"g{number}" for number in range(499)), last]})
    name = provider.role(("Allow", provider.member(last)))
    assume(provider.node, name, provider.token(bob, "extra")).list_buckets()


TAGS = "https://aws.amazon.com/tags"
OVERAGE = {
    "_claim_names": {"groups": "src1"},
    "_claim_sources": {"src1": {"endpoint": "https://graph.example.com/getMemberObjects"}},
}
REFUSED = {
    "groups has 501 values, and the limit is 500": {"groups": [f"g{n}" for n in range(501)]},
    "value of 513 characters, and the limit is 512": {"groups": ["a", "x" * 513]},
    "claim email has a value of 600": {"email": "x" * 600},
    "claim groups has a value that is not a string": {"groups": ["a", 7]},
    "groups has a value that is not a string": {"groups": [["a"]]},
    "claim amr has a value that is not a string": {"amr": {"a": "b"}},
    "left out the claim groups": OVERAGE,
    "more than 200 groups": {"hasgroups": True},
    "bytes, and the limit is 12288": {"groups": GUIDS + [each[::-1] for each in GUIDS[:100]]},
    "51 session tags": {TAGS: {"principal_tags": {f"t{n}": "v" for n in range(51)}}},
    "tag Team has a value that is not": {TAGS: {"principal_tags": {"Team": ["a", 1]}}},
    "tags are not an object": {TAGS: {"principal_tags": ["Team"]}},
}


@pytest.mark.parametrize("reason", REFUSED)
def test_a_token_whose_claims_cannot_all_count_is_refused(
    provider: Provider, bob: str, browser: httpx.Client, reason: str
) -> None:
    provider.add_claims(REFUSED[reason])
    assert reason in outcome(assume, provider.node, "staff", provider.token(bob, "extra"))
    if "email" not in REFUSED[reason]:  # Vault refuses two scopes with the same claim
        refused = browser.get(answer_of_vault(provider, browser, bob, "extra"))
        assert refused.status_code == 400 and reason in refused.text
        assert browser.get("/api/buckets").status_code == 401


# ---- email_verified -----------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("claims", "counts"),
    [
        ({}, True),
        ({"email_verified": True}, True),
        ({"email_verified": "true"}, True),
        ({"email_verified": False}, False),
        ({"email_verified": "false"}, False),
        ({"xms_edov": False}, False),
    ],
    ids=str,
)
def test_an_unverified_address_neither_allows_nor_escapes_a_deny(
    provider: Provider, ann: str, browser: httpx.Client, claims: dict[str, Any], counts: bool
) -> None:
    provider.add_claims(claims)
    node, token = provider.node, provider.token(ann, "email extra")
    assert denied(assume, node, "boss", token) is not counts
    herself = provider.where("StringEquals", "email", "ann@example.com")
    assert denied(assume, node, provider.role(provider.allow_all, ("Deny", herself)), token)
    outsiders = provider.where("StringNotLike", "email", "*@example.com")
    insiders = provider.role(provider.allow_all, ("Deny", outsiders))
    assert denied(assume, node, insiders, token) is not counts

    name = provider.role(provider.allow_all)
    deny_uploads(node, name, outsiders)
    assert denied(assume(node, name, token).put_object, Bucket="data", Key="a") is not counts

    browser.get(answer_of_vault(provider, browser, ann, "extra"))
    page = browser.get("/buckets").text
    assert ("boss/" in page, "ann@example.com" in page) == (counts, counts)
    assert ("staff/" in page) is not counts


# ---- the console's login ------------------------------------------------------------------------------
def test_groups_are_requested_where_offered_unless_scopes_are_set(
    provider: Provider, ann: str, bob: str, browser: httpx.Client
) -> None:
    def scope(login: str) -> str:
        address = browser.get(f"/login/openid/{login}").headers["location"]
        return parse_qs(urlsplit(address).query)["scope"][0]

    assert (scope("corp"), scope("narrow")) == ("openid profile email groups", "openid email")
    for person, login, status in ((bob, "corp", 403), (ann, "narrow", 403), (ann, "corp", 200)):
        assert browser.get(answer_of_vault(provider, browser, person, login)).status_code == status
    assert "admins/ann@example.com" in browser.get("/buckets").text


def test_a_user_gets_the_first_role_that_trusts_them(
    provider: Provider, ann: str, bob: str, browser: httpx.Client
) -> None:
    assert 'href="/login/openid/first?next=' in browser.get("/login").text
    back = answer_of_vault(provider, browser, bob, "first", next="/buckets?name=x")
    done = browser.get(back)
    assert done.status_code == 200 and 'content="0; url=/buckets?name=x"' in done.text
    cookies = done.headers.get_list("set-cookie")
    assert any("HttpOnly" in c and "samesite=strict" in c.lower() for c in cookies)
    page = browser.get("/buckets").text
    assert "staff/bob@example.com" in page and 'href="/cluster"' not in page
    assert browser.get("/cluster").status_code == 403
    again = browser.get(back)
    assert again.status_code == 400 and "not started in this browser" in again.text
    browser.get(answer_of_vault(provider, browser, ann, "first"))
    assert "boss/ann@example.com" in browser.get("/buckets").text


@pytest.mark.full
def test_a_deny_holds_if_only_userinfo_has_the_groups(provider: Provider, servers: Servers) -> None:
    """Also follows the manual's advice for STS, which cannot read UserInfo."""
    node = provider.node
    back = f"{node.console}/login/openid/strict/back"
    idp = OpenIdProvider(servers, ["store"], [back], only_userinfo=True)
    name = idp.issuer.removeprefix("http://")
    login = f"strict=http://store:{quote(SECRET, safe='')}@{name}?role=guarded"
    node.restart(HOLDFAST_OPENID_LOGINS=f"{provider.logins} {login}")
    wait_for_console(node.console)
    node.iam.create_open_id_connect_provider(Url=idp.issuer, ClientIDList=["store"])
    (advice,) = re.findall(r"```json\n([^`]*contractors[^`]*)```", MANUAL.read_text())
    trust = advice.replace("id.example.com/realms/work", name).replace("CLIENT", "store")
    node.iam.create_role(RoleName="guarded", AssumeRolePolicyDocument=trust)

    for groups, status in ((["staff"], 200), (["staff", "contractors"], 403), ([], 403)):
        token = idp.token("store", "jo", groups=groups)
        assert "groups" not in jwt.decode(token, options={"verify_signature": False})
        with httpx.Client(base_url=node.console, trust_env=False, timeout=60) as browser:
            address = browser.get("/login/openid/strict").headers["location"]
            assert browser.get(idp.authorize(address, "jo")).status_code == status
        assert denied(assume, node, "guarded", token)

    # The same policy admits a bare token that has the groups.
    trust = advice.replace("id.example.com/realms/work", provider.name).replace(
        "CLIENT", provider.client
    )
    node.iam.update_assume_role_policy(RoleName="guarded", PolicyDocument=trust)
    for group, scope, is_denied in (
        ("employees", "groups", False),
        ("contractors", "groups", True),
        ("interns", "email", True),
    ):
        token = provider.token(provider.vault.person(f"one-of-{group}", [group]), scope)
        assert denied(assume, node, "guarded", token) is is_denied


def test_long_names_that_begin_alike_get_different_session_names(
    provider: Provider, browser: httpx.Client
) -> None:
    names = set()
    for ending in "ab":
        person = provider.vault.person("n" * 70 + ending)
        browser.get(answer_of_vault(provider, browser, person, "first"))
        names.add(browser.get("/buckets").text.partition("staff/")[2][:64])
    assert len(names) == 2 and all(name.startswith("n" * 40) for name in names)


def test_a_code_works_only_in_the_browser_that_began_the_login(
    provider: Provider, ann: str, bob: str, browser: httpx.Client
) -> None:
    with httpx.Client(base_url=provider.node.console, trust_env=False, timeout=60) as other:
        theirs = answer_of_vault(provider, other, ann, "first")
    mine = answer_of_vault(provider, browser, bob, "first")
    forced = browser.get(theirs)
    assert forced.status_code == 400 and "not started in this browser" in forced.text
    code = parse_qs(urlsplit(theirs).query)["code"][0]
    state = parse_qs(urlsplit(mine).query)["state"][0]
    mixed = browser.get("/login/openid/first/back", params={"code": code, "state": state})
    assert mixed.status_code == 400 and "code_verifier" in mixed.text
    assert browser.get("/api/buckets").status_code == 401


# ---- the system's trust store -------------------------------------------------------------------------
def test_an_issuer_with_a_ca_in_the_system_store(
    servers: Servers, provider: Provider, bob: str
) -> None:
    """The node runs in a mount namespace of its own, where the test's CA is the system's store."""
    store = os.path.realpath(ssl.get_default_verify_paths().openssl_cafile)
    script = f'mount --bind {shlex.quote(servers.tls.ca)} {shlex.quote(store)} && exec "$@"'
    isolated = ["unshare", "--map-root-user", "--mount", "sh", "-c", script, "sh"]
    if (tried := servers.run([*isolated, "true"], code=None)).returncode:
        pytest.skip(f"this machine allows no private mount namespace: {tried.stderr}")
    node = Holdfast(servers, drives=1, HOLDFAST_OPENID_LOGINS=f"corp={provider.address}?role=staff")
    node.iam.create_open_id_connect_provider(Url=provider.issuer, ClientIDList=[provider.client])
    name, token = role(node, provider.name, provider.allow_all), provider.token(bob, "email")
    assert "certificate is not trusted" in outcome(assume, node, name, token)
    node.stop()
    node.process = servers.start(node.name, [*isolated, PROGRAM, "serve"], **node.env)
    begin = f"{node.console}/login/openid/corp"
    servers.wait(node.name, node.process, lambda: request("GET", begin).status == 303)
    until("STS to accept the token", lambda: outcome(assume, node, name, token) == "ok")
    node.stop()


# ---- Kubernetes ---------------------------------------------------------------------------------------
def test_service_account_tokens_work_as_documented(servers: Servers, provider: Provider) -> None:
    section = documents.read_document("docs/deploy/kubernetes.md").partition(
        "## Service-account tokens"
    )[2]
    blocks = documents.parse_blocks(section.partition("\n## ")[0])
    lines = "\n".join(block.text for block in blocks).replace("\\\n", " ").splitlines()
    binding, discovery = (shlex.split(line)[1:] for line in lines if line.startswith("kubectl "))
    (trust,) = (block.text for block in blocks if block.language == "json")

    kubernetes, node = Kubernetes(servers, controllers=False), provider.node
    issuer = json.loads(kubernetes.kubectl(*discovery).stdout)["issuer"]
    name = issuer.removeprefix("https://")
    node.iam.create_open_id_connect_provider(Url=issuer, ClientIDList=["holdfast"])
    trust = trust.replace("kubernetes.default.svc.cluster.local", name)
    node.iam.create_role(RoleName="app", AssumeRolePolicyDocument=trust)
    node.iam.attach_role_policy(RoleName="app", PolicyArn="arn:aws:iam::aws:policy/readwrite")

    def token(account: str, *audiences: str) -> str:
        flags = (f"--audience={each}" for each in audiences)
        return kubernetes.kubectl("create", "token", account, *flags).stdout.strip()

    for account in ("app", "other"):
        kubernetes.kubectl("create", "serviceaccount", account)
    mine = token("app", "holdfast")
    before = outcome(assume, node, "app", mine)
    assert "403" in before and "system:service-account-issuer-discovery" in before
    kubernetes.kubectl(*binding)
    until("the role binding to apply", lambda: outcome(assume, node, "app", mine) == "ok")
    assume(node, "app", mine).put_object(Bucket="data", Key="from-a-pod")
    assert denied(assume, node, "app", token("other", "holdfast"))
    assert "audience" in outcome(assume, node, "app", token("app"))

    many = token("app", *(f"audience{number}" for number in range(30)), "holdfast")
    assert not denied(assume, node, "app", many)
    ours, last = ({"StringEquals": {f"{name}:aud": each}} for each in ("holdfast", "audience29"))
    assert denied(assume, node, role(node, name, ("Allow", ours), ("Deny", last)), many)
