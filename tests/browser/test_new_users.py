"""Creating a user with policies and an access key in one form, and handling new keys."""

from __future__ import annotations

import json
import re
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect
from playwright.sync_api import TimeoutError as NotActionable

from tests.browser.conftest import Visit, check_access, new_bucket
from tests.cluster.dev_cluster import DevCluster
from tests.servers.process import aws_client


def paste(page: Page, dialog: Locator) -> str:
    """Returns the clipboard's text, by pasting it into a temporary field."""
    dialog.evaluate("dialog => dialog.append(document.createElement('textarea'))")
    field = dialog.locator("textarea")
    field.focus()
    page.keyboard.press("Control+V")
    expect(field).not_to_be_empty()
    text = field.input_value()
    field.evaluate("field => field.remove()")
    return text


def open_form(page: Page, name: str) -> Locator:
    page.goto("/users")
    page.get_by_role("button", name="Create user").click()
    form = page.get_by_role("dialog", name="Create user")
    form.get_by_label("User name").fill(name)
    return form


def test_one_form_creates_a_user_who_can_work(
    console: Page, s3: Any, iam: Any, world: DevCluster
) -> None:
    bucket = new_bucket(s3, "for-the-new-user")
    iam.create_group(GroupName="night-shift")
    form = open_form(console, "backup")
    for name in ("readonly", "writeonly", "night-shift"):
        form.get_by_label(name, exact=True).check()
    form.get_by_label("Key name").fill("<b>nightly</b>")
    form.get_by_label("Expires").select_option("On a date…")
    form.get_by_label("Expiry date").fill("2099-06-15T12:00")
    check_access(console)
    form.get_by_role("button", name="Create", exact=True).click()

    shown = console.get_by_role("dialog", name="User backup created")
    with console.expect_download() as download:
        shown.get_by_role("button", name="Download").click()
    assert download.value.suggested_filename == "backup-credentials.json"
    saved = json.loads(Path(download.value.path()).read_text())
    shown.get_by_role("button", name="Copy secret key").click()
    expect(console.get_by_text("Secret key copied")).to_be_visible()
    assert paste(console, shown) == saved["secretKey"]
    check_access(console)
    assert saved["url"] == world.s3_url(1)
    theirs = aws_client("s3", saved["url"], (saved["accessKey"], saved["secretKey"]))
    theirs.put_object(Bucket=bucket, Key="a", Body=b"a")
    with pytest.raises(theirs.exceptions.ClientError, match="AccessDenied"):
        theirs.delete_object(Bucket=bucket, Key="a")
    attached = iam.list_attached_user_policies(UserName="backup")["AttachedPolicies"]
    assert sorted(each["PolicyName"] for each in attached) == ["readonly", "writeonly"]
    (member,) = iam.get_group(GroupName="night-shift")["Users"]
    assert member["UserName"] == "backup"

    shown.get_by_role("button", name="Done").click()
    console.get_by_role("link", name="backup", exact=True).click()
    listed = console.get_by_role("region", name="Access keys").get_by_role("listitem")
    expect(listed).to_contain_text(f"<b>nightly</b> {saved['accessKey']}")
    expect(listed).to_contain_text(re.compile("Expires .*2099"))


def test_a_refused_form_creates_nothing_and_keeps_its_values(visit: Visit, iam: Any) -> None:
    page = visit(width=360, dark_mode=True)
    form = open_form(page, "second-try")
    form.get_by_label("readonly", exact=True).check()
    form.get_by_text("Choose the credentials yourself").click()
    form.get_by_label("Access key", exact=True).fill("chosen-key")
    form.get_by_label("Secret key").fill("short")
    form.get_by_role("button", name="Create", exact=True).click()
    expect(form.get_by_role("alert")).to_contain_text("8 to 128")
    check_access(page)
    with pytest.raises(iam.exceptions.NoSuchEntityException):
        iam.get_user(UserName="second-try")
    form.get_by_label("Secret key").fill("long-enough")
    form.get_by_role("button", name="Create", exact=True).click()
    expect(page.get_by_role("dialog", name="User second-try created")).to_be_visible()
    (key,) = iam.list_access_keys(UserName="second-try")["AccessKeyMetadata"]
    assert key["AccessKeyId"] == "chosen-key"


def test_a_key_is_copied_without_the_clipboard_api(console: Page, iam: Any) -> None:
    """Over plain HTTP, browsers provide navigator.clipboard only on localhost."""
    iam.create_user(UserName="plain-http")
    console.add_init_script("delete Navigator.prototype.clipboard")
    console.goto("/users/plain-http")
    assert console.evaluate("navigator.clipboard") is None
    console.get_by_role("button", name="Create access key").click()
    console.get_by_label("Expires").select_option("In 7 days")
    console.get_by_role("button", name="Create", exact=True).click()
    shown = console.get_by_role("dialog", name="Access key created")
    shown.get_by_role("button", name="Copy access key").click()
    expect(console.get_by_text("Access key copied")).to_be_visible()
    (key,) = iam.list_access_keys(UserName="plain-http")["AccessKeyMetadata"]
    assert paste(console, shown) == key["AccessKeyId"]
    (listed,) = console.request.get("/admin/v1/users/plain-http/keys").json()["keys"]
    lifetime = datetime.fromtimestamp(listed["expires_s"], UTC) - key["CreateDate"]
    assert round(lifetime.total_seconds() / 86_400) == 7


def test_a_new_account_shows_its_key(console: Page, world: DevCluster) -> None:
    console.goto("/accounts")
    console.get_by_role("button", name="Create account").click()
    console.get_by_label("Account name").fill("tenant")
    console.get_by_role("button", name="Create", exact=True).click()
    shown = console.get_by_role("dialog", name="Account created")
    keys = [shown.get_by_label(f"{n} key", exact=True).input_value() for n in ("Access", "Secret")]
    assert aws_client("s3", world.s3_url(1), keys).list_buckets()["Buckets"] == []


def test_a_button_cannot_be_clicked_before_its_script_has_loaded(console: Page) -> None:
    held = []
    console.route("**/users.js", lambda route: held.append(route))
    with console.expect_request("**/users.js"):
        console.goto("/users", wait_until="commit")
    create = console.get_by_role("button", name="Create user")
    create.wait_for(state="attached")
    with pytest.raises(NotActionable):
        create.click(timeout=2000)
    held[0].continue_()
    create.click()
    expect(console.get_by_role("dialog", name="Create user")).to_be_visible()
