"""The console warns before it overwrites or permanently deletes, and the warning matches what then happens."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.conftest import Visit, allow, check_access, new_bucket, new_user, set_versioning

MIB = 1 << 20
# Each case has the steps that prepare the key (a versioning status, or content to write), the warning, and the
# content that survives a deletion or an overwrite.
CASES = {
    "disabled": ([b"1"], "disabled. The current content is permanently", []),
    "enabled": (["Enabled", b"1"], "enabled. The current content is kept", [b"1"]),
    "suspended-null": (["Suspended", b"1"], "suspended. The current content is permanently", []),
    "suspended-id": (["Enabled", b"1", "Suspended"], "which you can restore", [b"1"]),
    "suspended-older": (
        [b"1", "Enabled", b"2", "Suspended"],
        "an older version (version ID null) is permanently deleted",
        [b"2"],
    ),
}


def contents(s3: Any, bucket: str, key: str) -> list[bytes]:
    """Returns the content of each version, newest first."""
    versions = s3.list_object_versions(Bucket=bucket, Prefix=key).get("Versions", ())
    return [
        s3.get_object(Bucket=bucket, Key=key, VersionId=each["VersionId"])["Body"].read()
        for each in versions
        if each["Key"] == key
    ]


def upload(page: Page, files: Any, button: str = "Upload") -> Locator:
    with page.expect_file_chooser() as chooser:
        page.get_by_role("button", name=button, exact=True).click()
    chooser.value.set_files(files)
    return page.get_by_role("dialog", name="Replace")


def text_file(name: str) -> dict[str, Any]:
    return {"name": name, "mimeType": "text/plain", "buffer": b"new"}


def expect_uploads(page: Page, title: str) -> None:
    expect(page.get_by_role("region", name="Uploads").get_by_role("status")).to_have_text(title)


@pytest.mark.parametrize("case", CASES)
def test_warnings_say_what_is_lost(console: Page, s3: Any, case: str) -> None:
    steps, warning, kept = CASES[case]
    bucket = new_bucket(s3, f"warned-{case}")
    for step in steps:
        if isinstance(step, str):
            set_versioning(s3, bucket, step)
        else:
            for key in ("deleted", "replaced"):
                s3.put_object(Bucket=bucket, Key=key, Body=step)
    console.goto(f"/buckets/{bucket}")
    console.get_by_label("Select deleted").check()
    console.locator("#delete").click()
    question = console.get_by_role("dialog", name="Delete" if kept else "Permanently delete")
    expect(question).to_contain_text(warning)
    question.get_by_role("button", name="Delete").click()
    nothing_lost = kept == [b"1"]
    expect(console.locator(".toast")).to_have_text("1 deletedUndo" if nothing_lost else "1 deleted")
    assert contents(s3, bucket, "deleted") == kept

    question = upload(console, text_file("replaced"))
    expect(question).to_contain_text(warning)
    question.get_by_role("button", name="Replace").click()
    expect_uploads(console, "Upload complete")
    assert contents(s3, bucket, "replaced") == [b"new", *kept]


def test_a_folder_upload_is_cancelled_or_skips_existing_objects(
    console: Page, s3: Any, tmp_path: Path
) -> None:
    bucket = new_bucket(s3, "folder-conflicts")
    (tmp_path / "trip/day").mkdir(parents=True)
    for key in ("trip/day/🎉.txt", "trip/day/🎊.txt", "trip/a&b.txt"):
        (tmp_path / key).write_text("new")
    for key in ("trip/day/🎉.txt", "trip/a&b.txt", "trip/day/🎊.txt.bak"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"old")

    def end_after_one_object(route: Any) -> None:
        """Shortens the real page, as if the folder had more objects than a page holds."""
        page = route.fetch().json()
        if len(page["objects"]) > 1:
            page |= {"objects": page["objects"][:1], "next_after": page["objects"][0]["key"]}
        route.fulfill(json=page)

    console.route("**/objects?*delimiter=", end_after_one_object)
    console.goto(f"/buckets/{bucket}")
    question = upload(console, tmp_path / "trip", "Upload folder")
    assert sorted(question.get_by_role("list").inner_text().split()) == [
        "trip/a&b.txt",
        "trip/day/🎉.txt",
    ]
    check_access(console)
    question.get_by_role("button", name="Cancel upload").click()
    expect_uploads(console, "Nothing uploaded")
    assert contents(s3, bucket, "trip/day/🎊.txt") == []

    upload(console, tmp_path / "trip", "Upload folder").get_by_role("button", name="Skip").click()
    expect_uploads(console, "Upload complete, 2 skipped")
    assert contents(s3, bucket, "trip/day/🎊.txt") == [b"new"]
    assert contents(s3, bucket, "trip/day/🎉.txt") == [b"old"]
    assert contents(s3, bucket, "trip/a&b.txt") == [b"old"]


def test_a_user_who_may_only_write_is_asked_too(
    visit: Visit, s3: Any, iam: Any, tmp_path: Path
) -> None:
    """No listing finds these objects, so the conditional write must, for single and multipart uploads."""
    bucket, sizes = new_bucket(s3, "drop-box"), {"small": 3, "medium": 20 * MIB, "large": 33 * MIB}
    for name, size in sizes.items():
        s3.put_object(Bucket=bucket, Key=name, Body=b"old")
        (tmp_path / name).write_bytes(bytes(size))
    writes = allow("s3:PutObject", f"arn:aws:s3:::{bucket}/*")
    page = visit(f"/buckets/{bucket}", user=new_user(iam, "writer", writes))
    question = upload(page, [tmp_path / name for name in sizes])
    expect(question.get_by_role("listitem")).to_have_count(3)
    expect(question).to_contain_text("versioning status could not be read")
    assert [contents(s3, bucket, name) for name in sizes] == [[b"old"]] * 3
    question.get_by_role("button", name="Replace").click()
    expect_uploads(page, "Upload complete")
    stored = s3.list_objects_v2(Bucket=bucket)["Contents"]
    assert {each["Key"]: each["Size"] for each in stored} == sizes


def test_an_object_that_appears_after_the_check_is_not_overwritten(console: Page, s3: Any) -> None:
    bucket = new_bucket(s3, "raced")

    def write_first(route: Any) -> None:
        s3.put_object(Bucket=bucket, Key="a", Body=b"theirs")
        route.continue_()

    console.route("**/links", write_first, times=1)
    console.goto(f"/buckets/{bucket}")
    upload(console, text_file("a")).get_by_role("button", name="Cancel upload").click()
    expect_uploads(console, "Nothing uploaded")
    assert contents(s3, bucket, "a") == [b"theirs"]
