"""Emptying a bucket in the console."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from playwright.sync_api import Locator, Page, expect

from tests.browser.conftest import Visit, allow, check_access, new_bucket, new_user, set_versioning

ODD_KEYS = [
    "<b>&amp;",
    " spaces ",
    "a+b%2F",
    "cr\rlf\n",
    "bell\x07",
    "/",
    "a//b/",
    "..",
    "🎉\u2028",
]


def start_emptying(page: Page, bucket: str) -> Locator:
    page.goto(f"/buckets/{bucket}/summary")
    page.get_by_role("button", name="Empty bucket").click()
    question = page.get_by_role("dialog", name=f"Empty the bucket {bucket}?")
    expect(question.get_by_role("button", name="Empty bucket")).to_be_disabled()
    question.get_by_label(f"Type {bucket} to confirm").fill(bucket)
    question.get_by_role("button", name="Empty bucket").click()
    return page.get_by_role("dialog", name=f"Empty bucket: {bucket}")


def use_small_pages(page: Page) -> None:
    """Makes the real listings return pages of two."""
    for operation, limit in (("ObjectVersions", "max-keys"), ("MultipartUploads", "max-uploads")):
        page.route(
            f"**/operations/List{operation}?*",
            lambda route, _, limit=limit: route.continue_(url=f"{route.request.url}&{limit}=2"),
        )


def remaining(s3: Any, bucket: str) -> list[tuple[str, str]]:
    found = s3.list_object_versions(Bucket=bucket)
    kinds = ("DeleteMarkers", "Versions")
    return [(kind, each["Key"]) for kind in kinds for each in found.get(kind, ())]


def test_versions_markers_and_uploads_with_odd_keys_are_deleted(console: Page, s3: Any) -> None:
    bucket = new_bucket(s3, "emptied")
    for key in ODD_KEYS:  # null versions
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    set_versioning(s3, bucket, "Enabled")
    for key in ODD_KEYS:
        s3.put_object(Bucket=bucket, Key=key, Body=b"y")
        s3.delete_object(Bucket=bucket, Key=key)
    for key in (*ODD_KEYS, "a+b%2F", "a+b%2F"):
        # boto3 cannot parse a response that echoes a control character. The tally shows that the upload exists.
        with suppress(s3.exceptions.ClientError):
            s3.create_multipart_upload(Bucket=bucket, Key=key)
    use_small_pages(console)
    console.route("**/DeleteObjects", lambda route: route.fulfill(status=503), times=1)
    result = start_emptying(console, bucket)
    expect(result.get_by_role("alert")).to_have_text(
        "The bucket is empty.Deleted 18 object versions, 9 delete markers, and 11 incomplete uploads."
    )
    assert remaining(s3, bucket) == []
    assert "Uploads" not in s3.list_multipart_uploads(Bucket=bucket)
    s3.delete_bucket(Bucket=bucket)


def test_locked_versions_are_reported_and_stay_deleted(console: Page, s3: Any) -> None:
    bucket, held = "partly-locked", "held\r<i>"
    s3.create_bucket(Bucket=bucket, ObjectLockEnabledForBucket=True)
    s3.put_object(Bucket=bucket, Key=held, Body=b"x", ObjectLockLegalHoldStatus="ON")
    for key in ("free", held, held, held, "later"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    s3.delete_object(Bucket=bucket, Key=held)
    use_small_pages(console)
    result = start_emptying(console, bucket)
    expect(result.get_by_role("alert")).to_have_text(
        "The bucket is not empty.Deleted 5 object versions."
    )
    expect(result.get_by_role("listitem")).to_contain_text("<i>The version is under a legal hold")
    expect(result).to_contain_text("1 delete marker was kept")
    check_access(console)
    assert remaining(s3, bucket) == [("DeleteMarkers", held), ("Versions", held)]


def test_denied_objects_are_reported(visit: Visit, s3: Any, iam: Any) -> None:
    bucket = new_bucket(s3, "partly-mine")
    for key in ("mine/a", "mine/b", "theirs/a"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    arn = f"arn:aws:s3:::{bucket}"
    reads = allow(["s3:ListBucket", "s3:GetBucketVersioning", "s3:ListBucketMultipartUploads"], arn)
    page = visit(user=new_user(iam, "cleaner", reads, allow("s3:DeleteObject", f"{arn}/mine/*")))
    result = start_emptying(page, bucket)
    expect(result.get_by_role("listitem")).to_have_text(["theirs/aAccess Denied"])
    assert remaining(s3, bucket) == [("Versions", "theirs/a")]


def test_stopping_keeps_the_current_version(console: Page, s3: Any) -> None:
    bucket = new_bucket(s3, "stopped", "Enabled")
    for number in range(6):
        s3.put_object(Bucket=bucket, Key="a", Body=str(number).encode())
    use_small_pages(console)
    held: list[Any] = []
    console.route("**/DeleteObjects", lambda route: held.append(route), times=1)
    with console.expect_request("**/DeleteObjects"):
        result = start_emptying(console, bucket)
    expect(result.get_by_role("progressbar")).to_be_visible()
    result.get_by_role("button", name="Stop").click()
    check_access(console)
    held[0].continue_()
    expect(result.get_by_role("alert")).to_have_text(
        "Stopped. The remaining objects are kept.Deleted 1 object version."
    )
    assert len(remaining(s3, bucket)) == 5
    assert s3.get_object(Bucket=bucket, Key="a")["Body"].read() == b"5"


def test_an_object_written_meanwhile_is_not_overlooked(console: Page, s3: Any) -> None:
    bucket = new_bucket(s3, "still-written")
    s3.put_object(Bucket=bucket, Key="old", Body=b"x")

    def write_first(route: Any) -> None:
        s3.put_object(Bucket=bucket, Key="new", Body=b"x")
        route.continue_()

    console.route("**/DeleteObjects", write_first)
    expect(start_emptying(console, bucket)).to_contain_text("objects were written in the meantime")
    assert remaining(s3, bucket) == [("Versions", "new")]
