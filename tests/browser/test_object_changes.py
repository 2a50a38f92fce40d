"""Actions on objects change only what the user asked for, and explain their failures."""

from __future__ import annotations

import gzip
import re
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from playwright.sync_api import Locator, Page, expect

from tests.browser.conftest import Visit, allow, new_user

UNTIL = (datetime.now(UTC) + timedelta(days=2)).replace(hour=12, microsecond=0)
EVERYTHING = {
    "ContentType": "application/x-report",
    "ContentEncoding": "gzip",
    "ContentDisposition": 'attachment; filename="report.bin"',
    "ContentLanguage": "de",
    "CacheControl": "max-age=60",
    "Expires": UNTIL,
    "WebsiteRedirectLocation": "/elsewhere",
    "Metadata": {"author": "ann", "encoded": "=?unknown?Q?a?="},
    "Tagging": "team=blue",
    "ChecksumAlgorithm": "SHA256",
    "ServerSideEncryption": "AES256",
    "ObjectLockMode": "GOVERNANCE",
    "ObjectLockRetainUntilDate": UNTIL,
    "ObjectLockLegalHoldStatus": "ON",
    "ACL": "public-read",
}


@pytest.fixture
def bucket(s3: Any, request: pytest.FixtureRequest) -> str:
    """A bucket with Object Lock and ACLs. It is not deleted, because its versions may be locked."""
    name = re.sub("[^a-z]+", "-", request.node.name)[-50:].strip("-")
    s3.create_bucket(Bucket=name, ObjectLockEnabledForBucket=True, ObjectOwnership="ObjectWriter")
    return name


def properties(s3: Any, bucket: str, key: str) -> dict[str, Any]:
    """Returns everything that S3 reports about the current version, except its id and its time."""
    found = s3.get_object(Bucket=bucket, Key=key, ChecksumMode="ENABLED")
    found["Body"] = found["Body"].read()
    found |= s3.get_object_tagging(Bucket=bucket, Key=key)
    found |= s3.get_object_acl(Bucket=bucket, Key=key)
    return {
        n: v for n, v in found.items() if n not in ("ResponseMetadata", "VersionId", "LastModified")
    }


def versions(s3: Any, bucket: str) -> list[tuple[str, str]]:
    pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
    kinds = ("Versions", "DeleteMarkers")
    return sorted(
        (each["Key"], kind) for page in pages for kind in kinds for each in page.get(kind, ())
    )


def section(page: Page, bucket: str, key: str, title: str) -> Locator:
    page.goto(f"/buckets/{bucket}?open={key}")
    page.get_by_text(title, exact=True).click()
    return page.locator("details[open]")


def purge(page: Page) -> None:
    page.locator("#delete").click()
    page.get_by_label("Type permanently delete").fill("permanently delete")
    page.get_by_role("button", name="Delete objects").click()


def test_saving_metadata_and_restoring_keep_everything_else(
    console: Page, bucket: str, s3: Any
) -> None:
    s3.put_object(Bucket=bucket, Key="report", Body=gzip.compress(b"first"), **EVERYTHING)
    before = properties(s3, bucket, "report")
    for title in ("Metadata", "Tags", "Retention and legal hold"):
        section(console, bucket, "report", title).get_by_role("button", name="Save").click()
        expect(console.get_by_text("No changes to save")).to_be_visible()
    assert len(versions(s3, bucket)) == 1 and properties(s3, bucket, "report") == before

    form = section(console, bucket, "report", "Metadata")
    form.get_by_label("Value of the metadata entry").first.fill("bob")
    form.get_by_role("button", name="Save").click()
    expect(console.get_by_text("Metadata saved")).to_be_visible()
    edited = before | {"Metadata": before["Metadata"] | {"author": "bob"}}
    assert properties(s3, bucket, "report") == edited

    s3.put_object(Bucket=bucket, Key="report", Body=b"plain")
    listed = section(console, bucket, "report", "Versions")
    listed.get_by_role("button", name="Restore the version").last.click()
    expect(console.get_by_text("Restored", exact=True)).to_be_visible()
    assert properties(s3, bucket, "report") == before


def test_a_retention_is_confirmed_and_never_shown_as_absent(
    console: Page, visit: Visit, bucket: str, s3: Any, iam: Any
) -> None:
    s3.put_object(Bucket=bucket, Key="a", Body=b"a")
    form = section(console, bucket, "a", "Retention and legal hold")
    form.get_by_label("Retention mode").select_option("COMPLIANCE")
    form.get_by_label("Retain until date").fill(f"{UNTIL:%F}")
    form.get_by_role("button", name="Save").click()
    question = console.get_by_role("dialog", name="Apply compliance mode?")
    expect(question).to_be_visible()
    assert "ObjectLockMode" not in s3.head_object(Bucket=bucket, Key="a")
    question.get_by_role("button", name="Save changes").click()
    expect(console.get_by_text("Saved", exact=True)).to_be_visible()
    assert s3.head_object(Bucket=bucket, Key="a")["ObjectLockMode"] == "COMPLIANCE"

    reader = visit(user=new_user(iam, "reader", allow(["s3:ListBucket", "s3:GetObject"], "*")))
    form = section(reader, bucket, "a", "Retention and legal hold")
    expect(form).to_contain_text("Retention could not be read: Access Denied")
    expect(form.locator("input, select")).to_have_count(0)


def test_deleted_objects_are_purged_and_others_are_not(console: Page, bucket: str, s3: Any) -> None:
    for key in ("a +b", "a +b", "a +bc", "held", "held", "old/x"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    s3.put_object_legal_hold(Bucket=bucket, Key="held", LegalHold={"Status": "ON"})
    for key in ("a +b", "a +bc", "held", "old/x"):
        s3.delete_object(Bucket=bucket, Key=key)
    console.goto(f"/buckets/{bucket}?deleted=1")
    for name in ("a +b", "old/"):
        console.get_by_label(f"Select {name}", exact=True).check()
    purge(console)
    expect(console.get_by_text("5 deleted")).to_be_visible()
    expect(console.get_by_label("Select old/")).to_have_count(0)
    console.get_by_label("Select held").check()
    purge(console)
    expect(console.get_by_role("alert")).to_contain_text(
        "held was not deleted: The version is under a legal hold"
    )
    left = [(key, kind) for key in ("a +bc", "held") for kind in ("DeleteMarkers", "Versions")]
    assert versions(s3, bucket) == left


def test_versions_beyond_the_first_page_are_listed_and_purged(console: Page, s3: Any) -> None:
    bucket = "many-versions"
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for _ in range(5):
        s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    s3.delete_object(Bucket=bucket, Key="a")
    console.route(  # the real listing, with pages of two
        "**/operations/ListObjectVersions?*",
        lambda route: route.continue_(url=f"{route.request.url}&max-keys=2"),
    )
    console.goto(f"/buckets/{bucket}?deleted=1&open=a")
    for shown in (4, 6):
        console.get_by_role("button", name="Show more versions").click()
        expect(console.locator(".versions li")).to_have_count(shown)
    expect(console.get_by_role("button", name="Show more versions")).to_be_hidden()
    console.keyboard.press("Escape")
    console.get_by_label("Select a", exact=True).check()
    purge(console)
    expect(console.get_by_text("6 deleted")).to_be_visible()
    assert versions(s3, bucket) == []


def test_a_failed_listing_is_not_shown_as_empty(console: Page, bucket: str, s3: Any) -> None:
    s3.put_object(Bucket=bucket, Key="a.txt", Body=b"a")
    console.route("**/objects?*", lambda route: route.fulfill(status=503), times=1)
    console.goto(f"/buckets/{bucket}?begin=a")
    expect(console.get_by_text("The list is incomplete")).to_be_visible()
    expect(console.locator("#empty")).to_be_hidden()
    console.get_by_role("button", name="Retry").click()
    expect(console.get_by_role("link", name="a.txt", exact=True)).to_be_visible()


def test_a_zip_names_the_denied_object(visit: Visit, bucket: str, s3: Any, iam: Any) -> None:
    for key in ("d/a", "d/b"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"x")
    arn = f"arn:aws:s3:::{bucket}"
    keys = new_user(iam, "zipper", allow("s3:ListBucket", arn), allow("s3:GetObject", f"{arn}/d/a"))
    page = visit(f"/buckets/{bucket}", user=keys)
    page.get_by_label("Select d/").check()
    page.locator("#zip").click()
    expect(page.get_by_role("alert")).to_contain_text("You cannot read d/b (Access Denied).")


def test_a_folder_that_exists_is_refused(console: Page, bucket: str, s3: Any) -> None:
    for key in ("marked/", "implied/a"):
        s3.put_object(Bucket=bucket, Key=key, Body=b"")
    before = versions(s3, bucket)
    console.goto(f"/buckets/{bucket}")
    console.get_by_role("button", name="Create folder").click()
    name = console.get_by_role("dialog").get_by_label("Name")

    def refused(folder: str) -> None:
        name.fill(folder)
        name.press("Enter")
        expect(console.get_by_role("alert")).to_contain_text(f"{folder}/ already exists")

    refused("implied")
    console.route(
        "**/objects?*", lambda route: route.fulfill(status=403, json={"code": "AccessDenied"})
    )
    refused("marked")
    assert versions(s3, bucket) == before


def test_text_previews_are_decoded(console: Page, bucket: str, s3: Any) -> None:
    text = "Größe; 5 € “net”"
    encodings = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "cp1252")
    files = [(f"{name}.csv", text.encode(name), "text/csv", text) for name in encodings]
    files += [
        ("declared.txt", "Привет".encode("koi8-r"), "text/plain; charset=koi8-r", "Привет"),
        ("mislabelled.txt", text.encode("cp1252"), "text/plain; charset=utf-8", text),
        # The preview ends inside a character.
        ("cut.txt", ("€" * 90_000).encode(), "text/plain", "€" * ((256 << 10) // 3)),
    ]
    for key, body, kind, shown in files:
        s3.put_object(Bucket=bucket, Key=key, Body=body, ContentType=kind)
        console.goto(f"/buckets/{bucket}?open={key}")
        assert console.get_by_label(f"Preview of {key}").text_content() == shown, key
