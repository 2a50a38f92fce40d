"""The examples of docs/deploy/openid.md, with a real Keycloak whose certificate comes from a private CA."""

from __future__ import annotations

import json
import re
from urllib.parse import parse_qs, urlsplit

import httpx
import pytest
from botocore import UNSIGNED
from botocore.exceptions import ClientError
from playwright.sync_api import expect

from tests.cluster.dev_cluster import wait_for_console
from tests.servers.holdfast import Holdfast
from tests.servers.keycloak import PASSWORD, Keycloak
from tests.servers.process import Servers, until
from tests.unit.project import documents

pytestmark = [pytest.mark.full, pytest.mark.timeout(900)]
MANUAL = documents.read_document("docs/deploy/openid.md")
STAFF = "arn:aws:iam::000000000000:role/staff"
READ_WRITE = "arn:aws:iam::aws:policy/readwrite"


class Site:
    """Keycloak and a node, set up by the manual. The user `ann` has the policy `readwrite`."""

    def __init__(self, servers, browser):
        self.browser, self.keycloak = browser, Keycloak(servers)
        self.node = Holdfast(servers, drives=1, HOLDFAST_TRUSTED_CAS=self.keycloak.ca)
        self.node.s3.create_bucket(Bucket="data")
        self.keycloak.add_user("ann")
        self.keycloak.run_script(self.block("kcadm.sh add-roles") + self.block("full.path"))
        self.client = f"clients/{self.keycloak('clients?clientId=s3', 'GET')[0]['id']}"

    def fill_in(self, text):
        for placeholder, value in (
            ("id.example.com", self.keycloak.host),
            ("https://console.example.com", self.node.console),
            ("https://s3.example.com", self.node.url),
            ("CLIENT", "s3"),
            ("USER", "ann"),
        ):
            text = text.replace(placeholder, value)
        return text

    def block(self, part):
        return self.fill_in(next(b.text for b in documents.parse_blocks(MANUAL) if part in b.text))

    def span(self, part):
        return self.fill_in(next(each for each in documents.code_spans(MANUAL) if part in each))

    def use(self, **settings):
        unset = dict.fromkeys(name for name in self.node.env if "OPENID" in name)
        self.node.restart(**unset | settings)
        wait_for_console(self.node.console)

    def use_policies(self, **more):
        example = json.loads(self.block('{"work": '))["work"]
        self.use(HOLDFAST_OPENID_PROVIDERS=json.dumps({"work": example | more}))

    def log_in(self, person):
        """Returns the text of the last page, and the scopes of each authorization request."""
        scopes = []

        def record(request):
            if urlsplit(request.url).path.endswith("/auth"):
                scopes.append(parse_qs(urlsplit(request.url).query)["scope"][0].split())

        with self.browser.new_context(ignore_https_errors=True) as context:
            page = context.new_page()
            page.on("request", record)
            page.goto(f"{self.node.console}/buckets?seen=1")
            page.get_by_role("link", name="Log in with work").click()
            page.wait_for_url(lambda url: "/login?" not in url)
            if page.url.startswith(self.keycloak.issuer):
                page.fill("#username", person)
                page.fill("#password", PASSWORD)
                page.click("#kc-login")
                page.wait_for_url(f"{self.node.console}/**")
                expect(page.get_by_role("heading", name="You are logged in")).to_be_hidden()
            page.wait_for_load_state()
            return f"{urlsplit(page.url).query} {page.inner_text('body')}", scopes

    def get_token(self, person, kind="id_token"):
        self.keycloak(self.client, "PUT", directAccessGrantsEnabled=True)
        form = {"grant_type": "password", "username": person, "password": PASSWORD}
        response = httpx.post(
            f"{self.keycloak.issuer}/protocol/openid-connect/token",
            data=form | {"scope": "openid"}, auth=("s3", "SECRET"), verify=False, trust_env=False, timeout=60,
        )  # fmt: skip
        return response.raise_for_status().json()[kind]

    def find_role_arn(self):
        with pytest.raises(ClientError, match="RoleArn") as refusal:
            self.assume("ann")
        return re.search(r"arn:minio:[\w:/-]+", str(refusal.value))[0]

    def assume(self, person, role=None, kind="id_token"):
        sts = self.node.client("sts", signature_version=UNSIGNED, parameter_validation=False)
        arn = {"RoleArn": role} if role else {}
        given = sts.assume_role_with_web_identity(
            **arn, RoleSessionName="test", WebIdentityToken=self.get_token(person, kind)
        )["Credentials"]
        keys = [given[each] for each in ("AccessKeyId", "SecretAccessKey", "SessionToken")]
        return self.node.client("s3", keys)


@pytest.fixture(scope="module")
def site(browser):
    with Servers() as servers:
        yield Site(servers, browser)


def is_logged_in(text):
    return text.startswith("seen=1 ") and "data" in text


def test_the_example_with_policies(site):
    site.use_policies()
    text, scopes = site.log_in("ann")
    assert is_logged_in(text), text
    assert len(scopes) == 1
    assert "ann" in site.node.command("user", "list")
    site.assume("ann").put_object(Bucket="data", Key="a", Body=b"text")
    assert site.node.s3.get_object(Bucket="data", Key="a")["Body"].read() == b"text"
    assert site.assume("ann", kind="access_token").list_buckets()["Buckets"]
    env = {"ID_TOKEN": site.get_token("ann")}
    printed = site.node.servers.run(["sh", "-c", site.block("curl")], **env).stdout
    assert "<SessionToken>" in printed


def test_a_deny_on_a_group_applies_to_a_login_with_policies(site):
    """Keycloak's scope microprofile-jwt also has a claim `groups`."""
    site.use_policies(role_policies=["all-but-interns"])
    deny = {"Effect": "Deny", "Condition": {"ForAnyValue:StringEquals": {"jwt:groups": "interns"}}}
    statements = [
        each | {"Action": "s3:*", "Resource": "*"} for each in ({"Effect": "Allow"}, deny)
    ]
    document = json.dumps({"Version": "2012-10-17", "Statement": statements})
    site.node.iam.create_policy(PolicyName="all-but-interns", PolicyDocument=document)
    site.keycloak("groups", name="interns")
    site.keycloak.add_user("intern", "interns")
    assert is_logged_in(site.log_in("ann")[0])
    text, scopes = site.log_in("intern")
    assert "microprofile-jwt" in scopes[-1]
    assert text.startswith("seen=1 ") and not is_logged_in(text), text

    role = site.find_role_arn()
    for kind in ("id_token", "access_token"):
        site.assume("ann", role, kind).put_object(Bucket="data", Key="a")
        with pytest.raises(ClientError, match="AccessDenied"):
            site.assume("intern", role, kind).put_object(Bucket="data", Key="a")


def test_the_advice_for_nested_and_missing_groups(site):
    keycloak = site.keycloak
    site.use_policies(role_policies=["employees-only"])
    denials = [
        {"Effect": "Deny", "Condition": {"ForAnyValue:StringLike": {"jwt:groups": "/vendors*"}}},
        {"Effect": "Deny", "Condition": {"Null": {"jwt:groups": "true"}}},
    ]
    statements = [
        each | {"Action": "s3:*", "Resource": "*"} for each in ({"Effect": "Allow"}, *denials)
    ]
    document = json.dumps({"Version": "2012-10-17", "Statement": statements})
    site.node.iam.create_policy(PolicyName="employees-only", PolicyDocument=document)
    for group in ("vendors", "sales"):
        keycloak(f"groups/{keycloak('groups', name=group)}/children", name="east")
        keycloak.add_user(f"of-{group}", f"/{group}/east")
    mappers = f"{site.client}/protocol-mappers/models"
    mapper = next(each for each in keycloak(mappers, "GET") if each["name"] == "groups")
    with_paths = mapper | {"config": mapper["config"] | {"full.path": "true"}}
    keycloak(f"{mappers}/{mapper['id']}", "PUT", **with_paths)
    try:
        role = site.find_role_arn()
        assert site.assume("of-sales", role).list_buckets()["Buckets"]
        for person in ("of-vendors", "ann"):
            with pytest.raises(ClientError, match="AccessDenied"):
                site.assume(person, role).put_object(Bucket="data", Key="a")
    finally:
        keycloak(f"{mappers}/{mapper['id']}", "PUT", **mapper)


def test_a_person_without_a_role_gets_no_access(site):
    site.use_policies()
    site.keycloak.add_user("bob")
    text = site.log_in("bob")[0]
    assert not is_logged_in(text) and "policy" in text, text


def test_the_scopes_of_other_clients_do_not_prevent_a_login(site):
    site.keycloak("client-scopes", name="groups", protocol="openid-connect")
    site.use_policies()
    text, scopes = site.log_in("ann")
    assert is_logged_in(text), text
    assert ["groups" in each for each in scopes] == [True, True, False]


def test_listed_scopes_are_requested_once_and_never_dropped(site):
    teams = site.keycloak("client-scopes", name="teams", protocol="openid-connect")
    site.use_policies(**json.loads("{" + site.span('"scopes": ') + "}"))
    text, scopes = site.log_in("ann")
    assert scopes == [["openid", "email", "teams"]] and "Allow the client these scopes" in text
    site.keycloak(f"{site.client}/optional-client-scopes/{teams}", "PUT")
    text, scopes = site.log_in("ann")
    assert is_logged_in(text) and len(scopes) == 1, text


def test_a_wrong_secret_is_named(site):
    site.use_policies(client_secret="wrong")
    assert "Invalid client" in site.log_in("ann")[0]
    until("the log line", lambda: re.search("OpenID login failed.*Invalid client", site.node.log()))


def test_a_client_that_takes_its_secret_only_in_the_form(site):
    method = "client.secret.authentication.allowed.method"
    site.keycloak(site.client, "PUT", attributes={method: "client_secret_post"})
    try:
        with pytest.raises(httpx.HTTPStatusError, match="401"):
            site.get_token("ann")  # with the header
        site.use_policies()
        assert is_logged_in(site.log_in("ann")[0])
    finally:
        site.keycloak(site.client, "PUT", attributes={method: ""})


def test_the_example_with_roles_and_groups(site):
    keycloak, iam = site.keycloak, site.node.iam
    uris = [site.span("/login/openid/work/back"), f"{site.node.console}/oauth_callback"]
    keycloak(site.client, "PUT", redirectUris=uris)
    site.use(HOLDFAST_OPENID_LOGINS=site.span("?role="))
    iam.create_open_id_connect_provider(Url=keycloak.issuer, ClientIDList=["s3"])
    iam.create_role(RoleName="staff", AssumeRolePolicyDocument=site.block('"Federated"'))
    iam.attach_role_policy(RoleName="staff", PolicyArn=READ_WRITE)
    assert is_logged_in(site.log_in("ann")[0])

    iam.update_assume_role_policy(RoleName="staff", PolicyDocument=site.block('"Effect": "Deny"'))
    for group in ("employees", "contractors"):
        keycloak("groups", name=group)
        keycloak.add_user(f"one-of-{group}", group)
    assert is_logged_in(site.log_in("one-of-employees")[0])
    assert site.assume("one-of-employees", STAFF).list_buckets()["Buckets"]
    assert "may not assume" in site.log_in("one-of-contractors")[0]
    with pytest.raises(ClientError, match="AccessDenied"):
        site.assume("one-of-contractors", STAFF)
