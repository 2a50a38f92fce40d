"""The dialogs for a bucket's common tasks, and the actions that the console hides."""

from __future__ import annotations

import json
import re
from typing import Any

import httpx
import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import Visit, allow, check_access, new_bucket, new_user, policy
from tests.servers.process import aws_client


def finish(page: Page, action: str) -> None:
    page.get_by_role("dialog").get_by_role("button", name=action, exact=True).click()
    expect(page.get_by_role("dialog")).to_have_count(0)


def test_a_folder_is_made_public_and_private_again(visit: Visit, s3: Any) -> None:
    bucket, key = new_bucket(s3, "published"), "p*b/a b+é?.txt"
    for each in (key, "pub/private"):
        s3.put_object(Bucket=bucket, Key=each, Body=b"text")
    theirs = allow("s3:PutObject", f"arn:aws:s3:::{bucket}/keep/*", Principal="*", Effect="Deny")
    s3.put_bucket_policy(Bucket=bucket, Policy=policy(theirs))
    page = visit(None, width=390)
    page.goto(f"/buckets/{bucket}?prefix=p*b/")
    page.get_by_role("button", name="Public access").click()
    expect(page.get_by_role("dialog")).to_contain_text("are private")
    finish(page, "Make public")
    page.get_by_role("link", name="a b+é?.txt", exact=True).click()
    url = page.get_by_label("Public URL", exact=True).input_value()
    check_access(page)
    assert httpx.get(url, trust_env=False).text == "text"
    sibling = f"{s3.meta.endpoint_url}/{bucket}/pub/private"
    assert httpx.get(sibling, trust_env=False).status_code == 403
    page.keyboard.press("Escape")
    page.get_by_role("button", name="Public access").click()
    finish(page, "Make private")
    assert httpx.get(url, trust_env=False).status_code == 403
    assert json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"] == [theirs]


def test_versioning_and_expiry_keep_other_rules(console: Page, s3: Any) -> None:
    bucket = new_bucket(s3, "expiring")
    tagged = {"And": {"Prefix": "a&b", "Tags": [{"Key": "k", "Value": "v"}]}}
    theirs = {"ID": "theirs", "Status": "Enabled", "Filter": tagged, "Expiration": {"Days": 9}}
    s3.put_bucket_lifecycle_configuration(Bucket=bucket, LifecycleConfiguration={"Rules": [theirs]})
    console.goto(f"/buckets/{bucket}/summary")
    console.get_by_role("button", name="Versioning").click()
    finish(console, "Turn on versioning")
    assert s3.get_bucket_versioning(Bucket=bucket)["Status"] == "Enabled"
    ours = {
        "ID": "holdfast-old-versions",
        "Status": "Enabled",
        "Filter": {"Prefix": ""},
        "Expiration": {"ExpiredObjectDeleteMarker": True},
        "NoncurrentVersionExpiration": {"NoncurrentDays": 30},
    }
    for days, expected in (("30", [theirs, ours]), ("", [theirs])):
        console.get_by_role("button", name="Expire old versions").click()
        console.get_by_label("Delete old versions after").fill(days)
        finish(console, "Save")
        assert s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"] == expected


def test_a_read_only_key_is_created_with_settings_to_paste(visit: Visit, s3: Any) -> None:
    bucket = new_bucket(s3, "keyed")
    page = visit(None, width=390)
    page.goto(f"/buckets/{bucket}")
    page.get_by_role("button", name="Create access key").click()
    page.get_by_label("Read-only").check()
    page.get_by_role("button", name="Create", exact=True).click()
    text = page.get_by_label("Settings", exact=True).input_value()
    check_access(page)
    settings = dict(line.split("=", 1) for line in text.splitlines())
    keys = settings["AWS_ACCESS_KEY_ID"], settings["AWS_SECRET_ACCESS_KEY"]
    theirs = aws_client("s3", settings["AWS_ENDPOINT_URL"], keys)
    assert theirs.list_objects_v2(Bucket=settings["S3_BUCKET"])["KeyCount"] == 0
    with pytest.raises(theirs.exceptions.ClientError, match="AccessDenied"):
        theirs.put_object(Bucket=bucket, Key="a", Body=b"")


def test_a_reader_is_offered_no_change(visit: Visit, s3: Any, iam: Any) -> None:
    bucket = new_bucket(s3, "only-read", "Enabled")
    for _ in range(2):
        s3.put_object(Bucket=bucket, Key="a", Body=b"x", Tagging="k=v")
    page = visit(None, user=new_user(iam, "only-reads", allow(["s3:Get*", "s3:List*"], "*")))
    words = "Upload|Create|Delete|Remove|Rename|Move|Copy|Save|Add|Restore|Empty|Edit|Public|Versioning|Expire"
    changes = page.get_by_role("button", name=re.compile(f"^({words})"))
    page.goto(f"/buckets/{bucket}")
    page.get_by_label("Select a", exact=True).check()
    expect(page.get_by_role("button", name="Download", exact=True)).to_be_visible()
    page.get_by_role("link", name="a", exact=True).click()
    for section in ("Metadata", "Tags", "Versions"):
        page.get_by_role("dialog").get_by_text(section, exact=True).click()
    expect(page.get_by_label("Value of the tag")).to_have_value("v")
    expect(page.get_by_role("dialog").get_by_role("listitem")).to_have_count(2)
    expect(changes).to_have_count(0)
    for path in ("summary", "settings", "settings?view=access"):
        page.goto(f"/buckets/{bucket}/{path}")
        expect(page.get_by_text("Loading…")).to_have_count(0)
        expect(changes.or_(page.get_by_role("link", name="Edit"))).to_have_count(0)
    check_access(page)
