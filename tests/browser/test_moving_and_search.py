"""Renaming, moving, copying and searching objects in the console."""

from __future__ import annotations

import unicodedata
from typing import Any

from playwright.sync_api import Locator, Page, Route, expect

from tests.browser.conftest import Visit, allow, check_access, new_bucket, new_user, policy


def fill(s3: Any, bucket: str, *keys: str) -> str:
    for key in keys:
        s3.put_object(Bucket=bucket, Key=key, Body=key.encode())
    return bucket


def contents(s3: Any, bucket: str) -> dict[str, str]:
    keys = [each["Key"] for each in s3.list_objects_v2(Bucket=bucket).get("Contents", ())]
    return {key: s3.get_object(Bucket=bucket, Key=key)["Body"].read().decode() for key in keys}


def start(page: Page, action: str, *names: str) -> Locator:
    for name in names:
        page.get_by_label(f"Select {name}", exact=True).check()
    page.get_by_role("region", name="Selection").get_by_role("button", name=action).click()
    return page.get_by_role("dialog")


def press(page: Page, name: str) -> None:
    page.get_by_role("dialog").last.get_by_role("button", name=name, exact=True).click()


def names(page: Page) -> Locator:
    return page.locator("#rows a.name")


def test_a_folder_is_renamed_and_failures_are_listed(visit: Visit, s3: Any) -> None:
    long = "old/" + "x" * 1020
    bucket = fill(s3, new_bucket(s3, "renamed", "Enabled"), "old/", "old/a +%?é", "old/b/c", long)
    page = visit(None, width=390)
    page.goto(f"/buckets/{bucket}")
    form = start(page, "Rename", "old/")
    expect(form).to_contain_text("Old versions stay at the old name.")
    press(page, "Rename")
    expect(form.get_by_role("alert")).to_contain_text("same as the old one")
    check_access(page)
    form.get_by_label("New name").fill("newer")
    press(page, "Rename")
    expect(form.get_by_role("listitem")).to_contain_text(["longer than 1,024 bytes"])
    check_access(page)
    press(page, "Done")
    expect(names(page)).to_have_text(["newer/", "old/"])
    moved = {f"newer/{rest}": f"old/{rest}" for rest in ("", "a +%?é", "b/c")}
    assert contents(s3, bucket) == {**moved, long: long}


def test_a_move_asks_before_it_publishes_or_overwrites(console: Page, s3: Any) -> None:
    bucket = fill(s3, new_bucket(s3, "moved-from"), "d/a", "d/b", "e")
    target = fill(s3, new_bucket(s3, "moved-to"), "in/d/b")
    public = allow("s3:GetObject", f"arn:aws:s3:::{target}/in/d/*", Principal="*")
    s3.put_bucket_policy(Bucket=target, Policy=policy(public))
    console.goto(f"/buckets/{bucket}")
    form = start(console, "Move", "d/", "e")
    form.get_by_label("Destination folder").fill("d/sub")
    press(console, "Move")
    expect(form.get_by_role("alert")).to_contain_text("inside itself")
    check_access(console)

    def move() -> None:
        form.get_by_label("Destination bucket").fill(target)
        form.get_by_label("Destination folder").fill("in")
        press(console, "Move")

    move()
    question = console.get_by_role("dialog", name="Make private objects public?")
    question.get_by_role("button", name="Cancel").click()
    press(console, "Done")
    assert contents(s3, target) == {"in/d/b": "in/d/b", "in/e": "e"}
    for answer, left in (("Skip existing", {"d/b": "d/b"}), ("Replace", {})):
        expect(console.get_by_role("region", name="Selection")).to_be_hidden()
        start(console, "Move", "d/")
        move()
        press(console, "Make them public")
        press(console, answer)
        press(console, "Done")
        assert contents(s3, bucket) == left
    assert contents(s3, target) == {"in/d/a": "d/a", "in/d/b": "d/b", "in/e": "e"}


def test_a_stopped_copy_continues_and_survives_a_lost_response(console: Page, s3: Any) -> None:
    keys = [f"a/{number}" for number in range(9)]
    bucket = fill(s3, new_bucket(s3, "copied"), *keys)
    held: list[Route] = []
    console.route("**/copy?*", lambda route: held.append(route))
    console.goto(f"/buckets/{bucket}")
    start(console, "Copy", "a/").get_by_label("Destination folder").fill("b")
    with console.expect_request("**/copy?key=a%2F3"):
        press(console, "Copy")
    press(console, "Stop")
    for route in held:
        route.continue_()
    expect(console.get_by_role("alert")).to_contain_text("Stopped")
    press(console, "Done")
    assert len(contents(s3, bucket)) == 9 + 4

    def lose_response(route: Route) -> None:
        route.fetch()
        route.abort()

    console.unroute("**/copy?*")
    console.route("**/copy?key=a%2F8", lose_response, times=1)
    expect(names(console)).to_have_text(["a/", "b/"])
    start(console, "Copy", "a/").get_by_label("Destination folder").fill("b")
    press(console, "Copy")
    expect(console.get_by_role("alert")).to_contain_text("Finished.Copied 9 objects")
    assert contents(s3, bucket) == {start + key: key for key in keys for start in ("", "b/")}


def test_encryption_and_acl_are_kept_and_a_customer_key_is_reported(console: Page, s3: Any) -> None:
    bucket = "moved-encrypted"
    s3.create_bucket(Bucket=bucket, ObjectOwnership="ObjectWriter")
    given = {"Bucket": bucket, "Body": b"x" * 300_000}
    s3.put_object(**given, Key="a/s3", ServerSideEncryption="AES256", ACL="public-read")
    s3.put_object(**given, Key="a/kms", ServerSideEncryption="aws:kms")
    s3.put_object(**given, Key="a/own", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
    grants = s3.get_object_acl(Bucket=bucket, Key="a/s3")["Grants"]
    console.goto(f"/buckets/{bucket}")
    start(console, "Rename", "a/").get_by_label("New name").fill("b")
    press(console, "Rename")
    expect(console.get_by_role("dialog").get_by_role("listitem")).to_contain_text(["SSE-C"])
    for key, method in (("b/s3", "AES256"), ("b/kms", "aws:kms")):
        found = s3.get_object(Bucket=bucket, Key=key)
        assert (found["ServerSideEncryption"], found["Body"].read()) == (method, given["Body"])
    assert s3.get_object_acl(Bucket=bucket, Key="b/s3")["Grants"] == grants


def test_a_folder_is_not_moved_over_its_own_objects(console: Page, s3: Any) -> None:
    bucket = fill(s3, new_bucket(s3, "overlapping"), "a/a/a/x", "a/a/x")
    console.goto(f"/buckets/{bucket}?prefix=a/")
    start(console, "Move", "a/").get_by_label("Destination folder").fill("")
    press(console, "Move")
    expect(console.get_by_role("alert")).to_contain_text("Not all objects were moved")
    assert contents(s3, bucket) == {"a/a/a/x": "a/a/a/x", "a/x": "a/a/x"}


def test_search_ignores_case_and_unicode_form_within_a_users_prefix(
    visit: Visit, s3: Any, iam: Any
) -> None:
    decomposed = unicodedata.normalize("NFD", "Café.txt")
    mine = ["2026/summer/beach.png", "Beach day.png", "Beaches/a", "Beaches/b", decomposed, "İzmir"]
    bucket = fill(s3, new_bucket(s3, "searched"), "beach", *(f"ann/{key}" for key in mine))
    arn, listable = f"arn:aws:s3:::{bucket}", {"StringLike": {"s3:prefix": ["", "ann/*"]}}
    statements = allow("s3:ListBucket", arn, Condition=listable), allow("s3:*", f"{arn}/ann/*")
    page = visit(None, user=new_user(iam, "searcher", *statements), width=390)
    page.goto(f"/buckets/{bucket}?prefix=ann/")
    page.get_by_role("searchbox").fill("CAFÉ")
    expect(names(page)).to_have_text([decomposed])
    page.get_by_role("searchbox").fill("izmir")
    expect(names(page)).to_have_text(["İzmir"])
    page.get_by_role("searchbox").fill("beach")
    page.wait_for_url("**search=beach")
    page.reload()
    expect(names(page)).to_have_text(["2026/summer/beach.png", "Beach day.png", "Beaches/"])
    check_access(page)
    names(page).first.click()
    press(page, "Rename")
    page.get_by_label("New name").fill("sand.png")
    page.keyboard.press("Enter")
    press(page, "Done")
    expect(names(page)).to_have_text(["Beach day.png", "Beaches/"])
    assert "ann/2026/summer/sand.png" in contents(s3, bucket)


def test_an_endless_search_is_cancelled_or_reaches_its_limit(console: Page, s3: Any) -> None:
    def endless(route: Route) -> None:
        objects = [{"key": f"x{n}", "size": 1, "etag": "", "modified_s": 0} for n in range(500)]
        route.fulfill(json={"objects": objects, "prefixes": [], "next_after": "more"})

    console.route("**/objects?*", endless)
    console.goto(f"/buckets/{new_bucket(s3, 'endless')}?search=none")
    expect(console.locator("#searching")).to_contain_text("00 objects so far")
    console.get_by_role("button", name="Cancel search").click()
    expect(console.locator("#searching")).to_contain_text("Cancelled")
    console.get_by_role("searchbox").fill("X")
    expect(console.locator("#searching")).to_contain_text("Only the first 1,000 results")
    console.unroute_all(behavior="ignoreErrors")
