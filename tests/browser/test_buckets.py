"""Buckets and their settings, as people change them in a browser."""

from __future__ import annotations

import json
import re
from typing import Any

import boto3
import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import Visit
from tests.cluster.dev_world import DevWorld


def test_a_bucket_is_made_and_deleted_by_its_name(console: Page, s3: Any) -> None:
    console.goto("/buckets")
    console.get_by_role("button", name="New bucket").click()
    dialog = console.get_by_role("dialog")
    dialog.get_by_label("Name").fill("made-in-the-console")
    dialog.get_by_label("Object lock").check()
    dialog.get_by_label("Most GiB").fill("1.5")
    dialog.get_by_role("button", name="Create").click()
    console.wait_for_url("**/buckets/made-in-the-console")
    lock = s3.get_object_lock_configuration(Bucket="made-in-the-console")
    assert lock["ObjectLockConfiguration"]["ObjectLockEnabled"] == "Enabled"
    assert s3.get_bucket_versioning(Bucket="made-in-the-console")["Status"] == "Enabled"
    hold_and_let_go(console, "made-in-the-console", s3)
    console.goto("/buckets/made-in-the-console")
    console.get_by_role("link", name="Settings").click()
    expect(console.get_by_label("Most GiB")).to_have_value("1.5")
    console.get_by_role("button", name="Delete this bucket").click()
    go = console.get_by_role("button", name="Delete the bucket")
    expect(go).to_be_disabled()
    console.get_by_label("Type made-in-the-console to go on").fill("made-in-the-console")
    go.click()
    console.wait_for_url("**/buckets")
    assert "made-in-the-console" not in [each["Name"] for each in s3.list_buckets()["Buckets"]]


def hold_and_let_go(console: Page, bucket: str, s3: Any) -> None:
    """An object that nobody can delete while it is held."""
    version = s3.put_object(Bucket=bucket, Key="deed.txt", Body=b"ours")["VersionId"]
    console.goto(f"/buckets/{bucket}?open=deed.txt")
    for status in ("ON", "OFF"):
        console.get_by_text("Retention and legal hold", exact=True).click()
        console.get_by_label("Legal hold").set_checked(status == "ON")
        console.get_by_role("dialog").get_by_role("button", name="Save").click()
        expect(console.get_by_role("button", name="Save")).to_have_count(0)
        found = s3.get_object_legal_hold(Bucket=bucket, Key="deed.txt")
        assert found["LegalHold"]["Status"] == status
    s3.delete_object(Bucket=bucket, Key="deed.txt", VersionId=version)


@pytest.fixture
def bucket(s3: Any) -> Any:
    s3.create_bucket(Bucket="settings")
    yield "settings"
    s3.delete_bucket(Bucket="settings")


def test_settings_are_forms_and_documents(console: Page, bucket: str, s3: Any) -> None:
    console.goto(f"/buckets/{bucket}/settings?view=lifecycle")
    console.get_by_role("button", name="Add a rule").click()
    console.get_by_label("Keys that begin with").fill("logs/")
    console.get_by_label("Delete after days").fill("30")
    console.get_by_role("button", name="Save").click()
    expect(console.get_by_text("Stored")).to_be_visible()
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert (rule["Filter"], rule["Expiration"]) == ({"Prefix": "logs/"}, {"Days": 30})
    console.get_by_role("button", name="Document").click()
    document = console.get_by_label("Document: Lifecycle")
    text = document.input_value()
    assert "<Days>30</Days>" in text
    document.fill(text.replace("Expiration>", "Expired>"))
    console.get_by_role("button", name="Save").click()
    expect(console.get_by_role("alert")).to_contain_text("Expired is not known in Rule")
    tag = "<Tag><Key>kind</Key><Value>raw</Value></Tag>"
    document.fill(text.replace("<Prefix>logs/</Prefix>", tag))
    console.get_by_role("button", name="Save").click()
    expect(console.get_by_text("more than a form shows")).to_be_visible()
    expect(console.get_by_role("alert")).to_have_count(0)
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert rule["Filter"] == {"Tag": {"Key": "kind", "Value": "raw"}}


# By its page and title: what is filled in, how S3 is asked for it, and what that answers then.
FORMS = [
    ("", "Versions", {"Versions are": "kept"}, "bucket_versioning", {"Status": "Enabled"}),
    ("", "Tags", {"Name": "größe", "Value": "<b> & more"}, "bucket_tagging",
     {"TagSet": [{"Key": "größe", "Value": "<b> & more"}]}),
    ("", "Encryption", {"New objects are encrypted with": "the cluster's key"}, "bucket_encryption",
     {"ServerSideEncryptionConfiguration": {"Rules": [
         {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}}),
    ("access", "Public access", {"Keep strangers out": "yes"}, "public_access_block",
     {"PublicAccessBlockConfiguration": {
         "BlockPublicAcls": True, "IgnorePublicAcls": True,
         "BlockPublicPolicy": True, "RestrictPublicBuckets": True}}),
    ("access", "Other web sites", {"Sites": "https://shop.example.com"}, "bucket_cors",
     {"CORSRules": [{"AllowedHeaders": ["*"], "AllowedMethods": ["GET"],
                     "AllowedOrigins": ["https://shop.example.com"], "ExposeHeaders": ["ETag"]}]}),
    ("site", "Web site", {"Page for what is not there": "404.html"}, "bucket_website",
     {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "404.html"}}),
]  # fmt: skip


def test_what_a_form_says_is_what_s3_has(console: Page, bucket: str, s3: Any) -> None:
    for view, title, fields, name, expected in FORMS:
        console.goto(f"/buckets/{bucket}/settings?view={view}")
        form = console.get_by_role("region", name=title, exact=True)
        expect(form.get_by_role("button", name="Save")).to_be_visible()
        if title in ("Tags", "Other web sites"):
            form.get_by_role("button", name="Add a ").click()
        for label, value in fields.items():
            field = form.get_by_label(label)
            if field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(value)
        with console.expect_response(re.compile("/operations/Put")) as stored:
            form.get_by_role("button", name="Save").click()
        assert stored.value.ok, (title, stored.value.text())
        answer = getattr(s3, f"get_{name}")(Bucket=bucket)
        answer.pop("ResponseMetadata")
        assert answer == expected, title


def test_access_is_given_to_everybody_and_taken_back(console: Page, bucket: str, s3: Any) -> None:
    console.goto(f"/buckets/{bucket}/settings?view=access")
    policy = console.get_by_role("region", name="Policy")
    policy.get_by_label("Begin with a usual one").select_option("Anybody may read")
    policy.get_by_role("button", name="Save").click()
    expect(policy.get_by_role("button", name="Take away")).to_be_visible()
    (statement,) = json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]
    assert (statement["Principal"], statement["Action"]) == ("*", "s3:GetObject")
    policy.get_by_role("button", name="Take away").click()
    console.get_by_role("dialog").get_by_role("button", name="Take away").click()
    expect(policy.get_by_role("button", name="Take away")).to_have_count(0)
    with pytest.raises(s3.exceptions.ClientError, match="NoSuchBucketPolicy"):
        s3.get_bucket_policy(Bucket=bucket)


def test_who_may_use_one_bucket_sees_that_one(
    visit: Visit, bucket: str, s3: Any, world: DevWorld
) -> None:
    """No menu of what is not for him, and no page of errors."""
    s3.put_object(Bucket=bucket, Key="a.txt", Body=b"a")
    arn = f"arn:aws:s3:::{bucket}"
    actions = ["s3:ListBucket", "s3:GetObject"]
    allowed = {"Effect": "Allow", "Action": actions, "Resource": [arn, f"{arn}/*"]}
    policy = json.dumps({"Version": "2012-10-17", "Statement": [allowed]})
    iam = boto3.client(
        "iam",
        endpoint_url=world.s3_url(1),
        aws_access_key_id=world.credentials.user,
        aws_secret_access_key=world.credentials.password,
        region_name="us-east-1",
    )
    iam.create_user(UserName="guest")
    iam.put_user_policy(UserName="guest", PolicyName="one-bucket", PolicyDocument=policy)
    key = iam.create_access_key(UserName="guest")["AccessKey"]
    page = visit(user=(key["AccessKeyId"], key["SecretAccessKey"]))
    expect(page).to_have_url(f"{world.members[0].console}/buckets")
    expect(page.get_by_role("navigation", name="Pages").get_by_role("link")).to_have_text(
        ["Holdfast", "Buckets"]
    )
    page.get_by_role("table").get_by_role("link", name=bucket, exact=True).click()
    page.get_by_role("link", name="a.txt", exact=True).click()
    expect(page.get_by_label("Preview of a.txt")).to_have_text("a")
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.get_by_role("dialog", name="Delete a.txt?").get_by_role("button", name="Delete").click()
    expect(page.get_by_role("alert")).to_contain_text(
        "Whoever administers your users can allow it."
    )
    s3.delete_object(Bucket=bucket, Key="a.txt")
