"""Sorting the object list."""

from __future__ import annotations

from typing import Any
from urllib.parse import parse_qs, urlsplit

from playwright.sync_api import Page, expect

from tests.browser.conftest import check_access, new_bucket


def test_columns_are_sorted_with_the_keyboard(console: Page, s3: Any) -> None:
    bucket = new_bucket(s3, "sorted")
    for key, size in (("b", 2000), ("z/1", 1), ("c", 9), ("a", 100), ("y/1", 1)):
        s3.put_object(Bucket=bucket, Key=key, Body=bytes(size))
    console.goto(f"/buckets/{bucket}")
    console.get_by_label("Select b", exact=True).check()

    def check(column: str, direction: str, names: str) -> None:
        expect(console.locator("#rows th")).to_have_text(names.split())
        expect(console.locator("th[aria-sort]")).to_have_text(column)
        expect(console.locator("th[aria-sort]")).to_have_attribute("aria-sort", direction)

    check("Name", "ascending", "y/ z/ a b c")
    for column, direction, names in (
        ("Name", "descending", "z/ y/ c b a"),
        ("Last modified", "descending", "y/ z/ a c b"),
        ("Last modified", "ascending", "y/ z/ b c a"),
        ("Size", "descending", "y/ z/ b a c"),
        ("Size", "ascending", "y/ z/ c a b"),
    ):
        console.get_by_role("button", name=column, exact=True).press("Enter")
        check(column, direction, names)
    expect(console.get_by_label("Select b", exact=True)).to_be_checked()
    expect(console.locator("#partly-sorted")).to_be_hidden()
    check_access(console)
    console.reload()
    check("Size", "ascending", "y/ z/ c a b")


def test_a_partly_loaded_folder_says_what_is_sorted(console: Page, s3: Any) -> None:
    def answer(route: Any) -> None:
        first = int(parse_qs(urlsplit(route.request.url).query).get("after", ["-1"])[0]) + 1
        numbers = range(first, first + 2500)
        objects = [{"key": f"{n:06}", "size": n, "etag": "e", "modified_s": 0} for n in numbers]
        following = None if numbers.stop == 15_000 else objects[-1]["key"]
        route.fulfill(json={"prefixes": [], "objects": objects, "next_after": following})

    console.route("**/objects?*", answer)
    console.goto(f"/buckets/{new_bucket(s3, 'partly-sorted')}?begin=0")
    console.get_by_role("button", name="Size").click()
    notice, largest = console.locator("#partly-sorted"), console.locator("#rows th").first
    expect(notice).to_contain_text("Only the first 10,000 entries by name are sorted.")
    expect(largest).to_have_text("009999")
    notice.get_by_role("button", name="Load more").click()
    expect(largest).to_have_text("014999")
    expect(notice).to_be_hidden()
