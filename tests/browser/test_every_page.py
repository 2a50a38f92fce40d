"""What all pages have in common, the answers on the first page, and a user's own access keys."""

from __future__ import annotations

from typing import Any

from playwright.sync_api import Page, expect

from node.api.console.app import PAGES
from tests.browser.conftest import Visit, allow, check_access, new_bucket, new_user, policy

LONG = "a-name-that-is-much-longer-than-a-phone-is-wide-at-any-font"
# Lists the buttons and tabs that lie beside the window.
HIDDEN_ACTIONS = """() => [...document.querySelectorAll("main button, main .button, main .tabs a")]
  .filter((each) => each.checkVisibility())
  .filter((each) => each.getBoundingClientRect().left < 0 || each.getBoundingClientRect().right > innerWidth)
  .map((each) => each.outerHTML)"""


def test_no_page_hides_its_actions_on_a_phone(visit: Visit, s3: Any, iam: Any) -> None:
    page, bucket = visit(None, width=390), new_bucket(s3, LONG)
    s3.put_object(Bucket=bucket, Key=LONG, Body=b"x")
    upload = s3.create_multipart_upload(Bucket=bucket, Key=LONG)["UploadId"]
    new_user(iam, LONG, allow("s3:GetObject", "*"))
    iam.create_group(GroupName=LONG)
    iam.add_user_to_group(GroupName=LONG, UserName=LONG)
    trust = policy({"Effect": "Allow", "Principal": {"AWS": "*"}, "Action": "sts:AssumeRole"})
    iam.create_role(RoleName=LONG, AssumeRolePolicyDocument=trust)
    menu = [each.path for module in PAGES for each in module.NAVIGATION if not each.on_own_user]
    named = [f"/{kind}/{LONG}" for kind in ("users", "groups", "roles", "buckets")]
    others = [f"/buckets/{bucket}/{tab}" for tab in ("summary", "settings")]
    others += ["/uploads", "/unreadable", "/policies/edit", "/logs?view=requests", "/manual/"]
    for path in (*menu, *named, *others):
        assert page.goto(path).ok, path
        if path == f"/buckets/{bucket}":
            expect(page.get_by_role("row").filter(has_text=LONG)).to_be_visible()
        assert page.evaluate(HIDDEN_ACTIONS) == [], path
        assert page.evaluate("document.documentElement.scrollWidth - innerWidth") <= 0, path
    # Whatever the cells contain.
    page.goto("/uploads")
    page.locator("table").evaluate("(table) => { table.style.minWidth = '60rem'; }")
    expect(page.get_by_role("button", name="Abort").first).to_be_attached()
    assert page.evaluate(HIDDEN_ACTIONS) == []
    s3.abort_multipart_upload(Bucket=bucket, Key=LONG, UploadId=upload)
    s3.delete_object(Bucket=bucket, Key=LONG)
    s3.delete_bucket(Bucket=bucket)
    iam.remove_user_from_group(GroupName=LONG, UserName=LONG)
    iam.delete_group(GroupName=LONG)


def test_the_first_page_answers_three_questions_while_it_is_current(console: Page) -> None:
    console.goto("/")
    safety = console.get_by_role("region", name="Is my data safe?")
    redundancy = safety.get_by_text("survive the failure of 1 drive")
    expect(redundancy).to_be_visible()
    expect(console.get_by_role("region", name="How full is it?")).to_contain_text("room for")
    expect(console.get_by_role("region", name="Who is told")).to_contain_text("No one is notified")
    expect(safety).not_to_contain_text("Checking")
    check_access(console)
    console.route("**/cluster/part", lambda route: route.abort())
    expect(safety.get_by_text("this page is out of date")).to_be_visible()
    expect(redundancy).to_be_hidden()
    console.unroute("**/cluster/part")
    expect(redundancy).to_be_visible()
    expect(safety).not_to_contain_text("Checking")  # the refresh has kept the list of buckets


def test_a_user_creates_disables_and_deletes_their_own_key(visit: Visit, iam: Any) -> None:
    own = allow("iam:*AccessKey*", "arn:aws:iam::000000000000:user/${aws:username}")
    page = visit("/keys", user=new_user(iam, "self-service", own), width=390)
    page.get_by_role("button", name="Create access key").click()
    page.get_by_role("button", name="Create", exact=True).click()
    shown = page.get_by_role("dialog", name="Access key created")
    key = shown.get_by_label("Access key", exact=True).input_value()
    shown.get_by_role("button", name="Done").click()
    page.get_by_role("button", name=f"Disable {key}").click()
    expect(page.get_by_role("listitem").filter(has_text=key)).to_contain_text("Disabled")
    check_access(page)
    page.get_by_role("button", name=f"Delete {key}").click()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(page.get_by_role("listitem")).to_have_count(1)
    page.goto("/manual/design/architecture")
    assert page.locator("article img").first.evaluate("(image) => image.naturalWidth") > 0
