"""Managing users, groups, policies and roles in the console."""

from __future__ import annotations

import json
import uuid
from typing import Any
from urllib.parse import urlencode, urlsplit

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.browser.conftest import Visit, allow, check_access, policy
from tests.cluster.dev_cluster import wait_for_console
from tests.servers.holdfast import Holdfast
from tests.servers.process import Servers
from tests.servers.vault import Vault

ALLOW = {"Effect": "Allow", "Action": "s3:*", "Resource": ["arn:aws:s3:::hers", "arn:aws:s3:::hers/*"]}  # fmt: skip


def test_a_user_gets_a_key_a_policy_and_a_group(console: Page, visit: Visit, iam: Any) -> None:
    console.goto("/groups")
    console.get_by_role("button", name="Create group").click()
    console.get_by_label("Group name").fill("painters")
    console.get_by_role("button", name="Create", exact=True).click()
    expect(console.get_by_role("link", name="painters")).to_be_visible()
    console.get_by_role("link", name="Users", exact=True).click()
    console.get_by_role("button", name="Create user").click()
    console.get_by_label("User name").fill("frida")
    console.get_by_label("Create an access key").uncheck()
    console.get_by_role("button", name="Create", exact=True).click()
    console.get_by_role("link", name="frida").click()
    console.get_by_label("Add a policy").select_option("readonly")
    console.get_by_role("region", name="Policies").get_by_role("button", name="Add").click()
    expect(console.get_by_role("link", name="readonly")).to_be_visible()
    console.get_by_label("Add to").select_option("painters")
    console.get_by_role("region", name="Groups").get_by_role("button", name="Add").click()
    expect(console.get_by_role("link", name="painters")).to_be_visible()
    console.get_by_role("button", name="Create access key").click()
    console.get_by_role("button", name="Create", exact=True).click()
    shown = console.get_by_role("dialog", name="Access key created")
    key = shown.get_by_label("Access key", exact=True).input_value()
    secret = shown.get_by_label("Secret key", exact=True).input_value()
    shown.get_by_role("button", name="Close").click()
    expect(console.get_by_text("No recorded use")).to_be_visible()
    console.get_by_label("Action").fill("s3:DeleteObject")
    console.get_by_role("button", name="Run simulation").click()
    expect(console.get_by_text("Denied (no matching allow)")).to_be_visible()
    console.get_by_label("Action").fill("s3:GetObject")
    console.get_by_role("button", name="Run simulation").click()
    expect(console.get_by_text("Allowed", exact=True)).to_be_visible()
    check_access(console)
    hers = visit("/", user=(key, secret))
    expect(hers.get_by_role("link", name="Users", exact=True)).to_have_count(0)
    console.reload()
    expect(console.get_by_text("last used")).to_be_visible()
    console.get_by_role("button", name="Delete", exact=True).click()
    console.get_by_label("Type frida to confirm").fill("frida")
    console.get_by_role("dialog").get_by_role("button", name="Delete").click()
    console.wait_for_url("**/users")
    assert "frida" not in [each["UserName"] for each in iam.list_users()["Users"]]
    iam.delete_group(GroupName="painters")


def test_a_policy_is_written_with_completion_and_checked(console: Page, iam: Any) -> None:
    console.goto("/policies")
    console.get_by_role("button", name="Create policy").click()
    console.get_by_label("Name", exact=True).fill("downloads")
    document = console.get_by_label("Policy document")
    text = '{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObjekt", "Resource": "*"}]}'
    document.fill(text)
    expect(console.get_by_text("did you mean s3:GetObject?")).to_be_visible()
    place = text.index("Objekt") + 2  # after s3:GetOb
    document.evaluate("(field, at) => field.setSelectionRange(at, at)", place)
    document.press("j")
    document.press("Backspace")
    expect(console.get_by_role("listbox").get_by_role("option").first).to_have_text("s3:GetObject")
    document.press("Enter")
    expect(console.get_by_text("The policy is valid.")).to_be_visible()
    console.get_by_label("Action").fill("s3:GetObject")
    console.get_by_role("button", name="Run simulation").click()
    expect(console.get_by_text("Allowed", exact=True)).to_be_visible()
    check_access(console)
    console.get_by_role("button", name="Create", exact=True).click()
    expect(console.get_by_role("link", name="downloads")).to_be_visible()
    arn = "arn:aws:iam::000000000000:policy/downloads"
    version = iam.get_policy_version(PolicyArn=arn, VersionId="v1")["PolicyVersion"]
    assert json.loads(json.dumps(version["Document"]))["Statement"][0]["Action"] == "s3:GetObject"
    iam.delete_policy(PolicyArn=arn)


def test_inline_policies_are_listed_with_their_documents(console: Page, iam: Any) -> None:
    trust = policy({"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"})
    for kind, more in (("user", {}), ("group", {}), ("role", {"AssumeRolePolicyDocument": trust})):
        named = {f"{kind.title()}Name": f"inline-{kind}"}
        getattr(iam, f"create_{kind}")(**named, **more)
        document = policy(allow("*", f"arn:aws:s3:::of-the-{kind}"))
        getattr(iam, f"put_{kind}_policy")(
            **named, PolicyName="everything", PolicyDocument=document
        )
        console.goto(f"/{kind}s")
        expect(console.get_by_role("row", name=f"inline-{kind}")).to_contain_text(
            "Inline: everything"
        )
        console.get_by_role("link", name=f"inline-{kind}").click()
        console.get_by_role("region", name="Policies").get_by_text("everything").click()
        expect(console.get_by_text(f"arn:aws:s3:::of-the-{kind}")).to_be_visible()
        check_access(console)


def test_a_name_that_exists_is_refused(console: Page, iam: Any) -> None:
    document = policy(allow("s3:GetObject", "arn:aws:s3:::one/*"))
    trust = policy({"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"})
    arn = iam.create_policy(PolicyName="taken", PolicyDocument=document)["Policy"]["Arn"]
    iam.create_user(UserName="taken")
    iam.create_group(GroupName="taken")
    iam.create_role(RoleName="taken", AssumeRolePolicyDocument=trust)

    def state() -> list[Any]:
        return [
            iam.get_policy_version(PolicyArn=arn, VersionId="v1")["PolicyVersion"],
            iam.get_user(UserName="taken")["User"],
            iam.get_group(GroupName="taken")["Group"],
            iam.get_role(RoleName="taken")["Role"],
        ]

    before = state()
    for path in ("/policies/edit", "/policies", "/users", "/groups", "/roles", "/accounts"):
        console.goto(path)
        if path != "/policies/edit":
            console.get_by_role("button", name="Create").click()
        console.locator("input[name=name]").fill("taken")
        console.locator("input[name=name]").press("Enter")
        expect(console.get_by_role("alert")).to_contain_text("Exists")
    console.goto("/policies/edit?name=taken")
    console.get_by_role("button", name="Save").click()
    expect(console.get_by_text("No changes to save")).to_be_visible()
    assert state() == before
    console.get_by_label("Policy document").fill(document.replace("one/", "two/"))
    console.get_by_role("button", name="Save").click()
    console.wait_for_url("**/policies")
    assert "two/" in str(state()[0])


def test_user_sees_only_permitted_buckets(visit: Visit, iam: Any, s3: Any) -> None:
    s3.create_bucket(Bucket="hers")
    s3.create_bucket(Bucket="theirs")
    iam.create_user(UserName="maria")
    iam.put_user_policy(
        UserName="maria", PolicyName="own", PolicyDocument=json.dumps({"Statement": [ALLOW]})
    )
    key = iam.create_access_key(UserName="maria")["AccessKey"]
    page = visit("/", user=(key["AccessKeyId"], key["SecretAccessKey"]), width=360)
    expect(page.get_by_role("link", name="hers", exact=True)).to_be_visible()
    expect(page.get_by_role("link", name="theirs", exact=True)).to_have_count(0)
    iam.delete_access_key(UserName="maria", AccessKeyId=key["AccessKeyId"])
    iam.delete_user_policy(UserName="maria", PolicyName="own")
    iam.delete_user(UserName="maria")
    for bucket in ("hers", "theirs"):
        s3.delete_bucket(Bucket=bucket)


@pytest.mark.full  # in CI: test_openid and test_sub_path
def test_a_member_of_200_groups_logs_in_and_downloads(browser: Browser) -> None:
    with Servers() as servers:
        vault, node = Vault(servers), Holdfast(servers, drives=1)
        back = f"{node.console}/login/openid/work/back"
        issuer, client, secret = vault.provider(back)
        name, groups = issuer.removeprefix("https://"), [str(uuid.uuid4()) for _ in range(200)]
        person = vault.person("grace", groups)
        login = f"work=https://{client}:{secret}@{name}?role=visitors"
        node.restart(HOLDFAST_OPENID_LOGINS=login, SSL_CERT_FILE=vault.ca)
        provider = node.iam.create_open_id_connect_provider(Url=issuer, ClientIDList=[client])
        trust = {
            "Effect": "Allow",
            "Principal": {"Federated": provider["OpenIDConnectProviderArn"]},
            "Action": "sts:AssumeRoleWithWebIdentity",
            "Condition": {"ForAnyValue:StringEquals": {f"{name}:groups": groups[-1]}},
        }
        document = json.dumps({"Version": "2012-10-17", "Statement": [trust]})
        node.iam.create_role(RoleName="visitors", AssumeRolePolicyDocument=document)
        readonly = "arn:aws:iam::aws:policy/readonly"
        node.iam.attach_role_policy(RoleName="visitors", PolicyArn=readonly)
        node.s3.create_bucket(Bucket="data")
        node.s3.put_object(Bucket="data", Key="a", Body=b"shared text", ContentType="text/plain")
        wait_for_console(node.console)

        context = servers.enter_context(
            browser.new_context(base_url=node.console, ignore_https_errors=True)
        )
        page = context.new_page()
        page.goto("/buckets?seen=1")
        # This build of Vault has no web pages, so its API answers the authorization request.
        with page.expect_request(f"{vault.url}/**/authorize?*") as asked:
            page.get_by_role("link", name="Log in with work").click()
        page.wait_for_url(f"{vault.url}/**")
        given = vault.authorize(urlsplit(asked.value.url).query, person)
        page.goto(f"{back}?{urlencode(given)}")
        page.wait_for_url("**/buckets?seen=1")
        expect(page.get_by_text("visitors/grace@example.com")).to_be_visible()
        visible = "[document.cookie, ...Object.values({...localStorage, ...sessionStorage})]"
        assert [len(each) for each in page.evaluate(visible)] == [0, 16]  # only the session's mark

        # Cookies ignore ports, so this request to S3 carries them as well as the token in its URL.
        link = page.evaluate(
            """async () => (await fetch("/api/buckets/data/links", {
              method: "POST",
              headers: {
                "Content-Type": "application/json",
                "X-CSRF-Token": document.querySelector("meta[name=csrf]").content,
              },
              body: JSON.stringify({key: "a"}),
            })).json()"""
        )
        page.goto(link["url"])
        expect(page.get_by_text("shared text")).to_be_visible()


def test_pages_are_accessible(visit: Visit) -> None:
    """Checks a narrow screen in dark mode. The tests above check a wide one in light mode."""
    page = visit(None, width=360, dark_mode=True)
    for path in ("/users", "/groups", "/roles", "/policies", "/policies/edit", "/accounts"):
        page.goto(path)
        check_access(page)


def test_a_login_without_scripts_keeps_the_secret_out_of_the_url(browser, world) -> None:
    with browser.new_context(java_script_enabled=False) as context:
        page = context.new_page()
        page.goto(f"{world.members[0].console}/login")
        page.get_by_label("Access key").fill("someone")
        page.get_by_label("Secret key").fill("private-text")
        with page.expect_request(lambda request: request.is_navigation_request()) as sent:
            page.keyboard.press("Enter")
        assert "private-text" not in sent.value.url
