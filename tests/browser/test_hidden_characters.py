"""The console shows control and invisible characters as escapes, and acts on the exact text."""

from __future__ import annotations

import json
import zipfile
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from node.base.escaping import escape_line
from tests.browser.conftest import allow, new_bucket, policy
from tests.unit.cli.hostile_text import HIDDEN, ORDINARY

NAME, SHOWN = "invoice\u202efdp.exe", r"invoice\u202efdp.exe"
_ALL_TEXT = """() => [
  document.title, document.body.textContent,
  ...[...document.querySelectorAll("input, textarea")].map((each) => each.value),
  ...[...document.querySelectorAll("*")].flatMap((each) => [each.title, each.ariaLabel, each.alt]),
].join(" ")"""


def check_escaped(page: Page) -> None:
    text = page.evaluate(_ALL_TEXT)
    assert SHOWN in text and "\u202e" not in text


def test_the_browser_and_the_server_escape_alike(console: Page) -> None:
    codes = (*range(0xD800), *range(0xE000, 0x1F000), *range(0xE0000, 0xE1001))
    texts = [*HIDDEN, *ORDINARY, " ".join(map(chr, codes))]
    console.goto("/login")
    script = "(texts) => import('/static/escaping.js').then((m) => texts.map((t) => m.visible(t)))"
    for text, shown in zip(texts, console.evaluate(script, texts), strict=True):
        assert shown.split(" ") == escape_line(text).split(" ")


def test_an_object_is_shown_escaped_and_handled_exactly(console: Page, s3: Any) -> None:
    bucket, key = new_bucket(s3, "hidden-objects"), f"{NAME}/{NAME}"
    where = {"Bucket": bucket, "Key": key}
    s3.put_object(**where, Body=NAME.encode(), ContentType="text/plain")
    s3.put_object_tagging(**where, Tagging={"TagSet": [{"Key": "kept", "Value": "a\u3164b"}]})
    for name in ORDINARY:
        s3.put_object(Bucket=bucket, Key=f"{NAME}/{name}")
    console.context.grant_permissions(["clipboard-read", "clipboard-write"])
    console.goto(f"/buckets/{bucket}")
    console.get_by_role("link", name=f"{SHOWN}/").click()
    expect(console.locator("#rows a.name")).to_have_count(len(ORDINARY) + 1)
    assert set(console.locator("#rows a.name").all_text_contents()) == {SHOWN, *ORDINARY}
    check_escaped(console)

    console.get_by_label(f"Select {SHOWN}").check()
    console.get_by_label(f"Select {ORDINARY[2]}").check()
    with console.expect_download() as download:
        console.locator("#zip").click()
    with zipfile.ZipFile(download.value.path()) as archive:
        assert archive.namelist() == ["invoice_fdp.exe", ORDINARY[2]]

    console.get_by_role("link", name=SHOWN, exact=True).last.click()
    panel = console.locator("dialog.panel")
    expect(panel.locator("pre")).to_have_text(SHOWN)
    download = console.request.get(
        panel.get_by_role("link", name="Download").evaluate("a => a.href")
    )
    assert download.body() == NAME.encode()
    assert download.headers["content-disposition"].endswith("''invoice_fdp.exe")
    panel.get_by_role("button", name="Copy key").click()
    expect(console.get_by_text("Key copied")).to_be_visible()
    assert console.evaluate("navigator.clipboard.readText()") == key
    console.evaluate("navigator.clipboard.writeText('')")
    panel.get_by_label("Key", exact=True).press("ControlOrMeta+c")
    assert console.evaluate("navigator.clipboard.readText()") == key

    panel.get_by_text("Tags", exact=True).click()
    value = panel.get_by_label("Value of the tag")
    expect(value).to_have_value(r"a\u3164b")
    value.fill(r"a\u3164bc")
    panel.get_by_role("button", name="Save").click()
    expect(console.get_by_text("Tags saved")).to_be_visible()
    assert s3.get_object_tagging(**where)["TagSet"] == [{"Key": "kept", "Value": "a\u3164bc"}]

    panel.get_by_role("button", name="Delete", exact=True).click()
    expect(console.get_by_role("heading", name=f"Permanently delete {SHOWN}?")).to_be_visible()
    check_escaped(console)
    console.get_by_role("button", name="Delete permanently").click()
    expect(console.get_by_text("1 deleted")).to_be_visible()
    left = {each["Key"] for each in s3.list_objects_v2(Bucket=bucket)["Contents"]}
    assert left == {f"{NAME}/{name}" for name in ORDINARY}


@pytest.mark.full
def test_pages_that_the_server_renders_are_escaped(console: Page, s3: Any, iam: Any) -> None:
    bucket = new_bucket(s3, "hidden-pages")
    s3.put_object(Bucket=bucket, Key=NAME)
    console.goto(f"/buckets/{bucket}")  # its first listing is embedded in the page
    expect(console.locator("#rows a.name")).to_have_attribute("data-open", NAME)

    console.goto(f"/users/{NAME}")  # an error that quotes the name
    check_escaped(console)

    document = policy(allow("s3:GetObject", f"arn:aws:s3:::{bucket}/{NAME}\U000e0041"))
    iam.create_policy(PolicyName="hidden", PolicyDocument=document)
    console.goto("/policies/edit?name=hidden")
    check_escaped(console)
    assert json.loads(console.locator("#document").input_value()) == json.loads(document)

    s3.create_multipart_upload(Bucket=bucket, Key=NAME)
    console.goto("/uploads")
    console.get_by_role("row").filter(has_text=SHOWN).get_by_role("button", name="Abort").click()
    check_escaped(console)
    with console.expect_response("**/AbortMultipartUpload?*"):
        console.get_by_role("dialog").get_by_role("button", name="Abort").click()
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)


@pytest.mark.full
def test_right_to_left_names_keep_their_places(console: Page, s3: Any) -> None:
    bucket = new_bucket(s3, "hidden-order")
    console.goto(f"/buckets/{bucket}?prefix=אחד/שתיים/")
    expect(console.locator("#crumbs a")).to_have_count(4)
    lefts = "(all) => all.map((each) => each.getBoundingClientRect().left)"
    for display in ("", "block"):  # as the page has them, and as links in a line of text
        console.locator("#crumbs").evaluate("(h1, display) => h1.style.display = display", display)
        places = console.locator("#crumbs a").evaluate_all(lefts)
        assert places == sorted(places)
