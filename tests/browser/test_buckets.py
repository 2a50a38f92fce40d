"""Creating, configuring and deleting buckets in the console."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from tests.browser.conftest import Visit, allow, new_user
from tests.browser.conftest import policy as policy_of
from tests.cluster.dev_cluster import DevCluster
from tests.servers.process import request


def test_bucket_is_created_and_deleted_with_confirmation(console: Page, s3: Any) -> None:
    console.goto("/buckets")
    console.get_by_role("button", name="Create bucket").click()
    dialog = console.get_by_role("dialog")
    dialog.get_by_label("Name").fill("made-in-the-console")
    dialog.get_by_label("Object Lock").check()
    dialog.get_by_label("Size limit (GiB)").fill("1.5")
    dialog.get_by_role("button", name="Create").click()
    console.get_by_role("button", name="Enable Object Lock").click()
    console.wait_for_url("**/buckets/made-in-the-console")
    lock = s3.get_object_lock_configuration(Bucket="made-in-the-console")
    assert lock["ObjectLockConfiguration"]["ObjectLockEnabled"] == "Enabled"
    assert s3.get_bucket_versioning(Bucket="made-in-the-console")["Status"] == "Enabled"
    set_and_clear_legal_hold(console, "made-in-the-console", s3)
    console.goto("/buckets/made-in-the-console")
    console.get_by_role("link", name="Settings").click()
    expect(console.get_by_label("Size limit (GiB)")).to_have_value("1.5")
    console.get_by_role("button", name="Delete this bucket").click()
    go = console.get_by_role("button", name="Delete bucket")
    expect(go).to_be_disabled()
    console.get_by_label("Type made-in-the-console to confirm").fill("made-in-the-console")
    go.click()
    console.wait_for_url("**/buckets")
    assert "made-in-the-console" not in [each["Name"] for each in s3.list_buckets()["Buckets"]]


def set_and_clear_legal_hold(console: Page, bucket: str, s3: Any) -> None:
    version = s3.put_object(Bucket=bucket, Key="contract.txt", Body=b"ours")["VersionId"]
    console.goto(f"/buckets/{bucket}?open=contract.txt")
    for status in ("ON", "OFF"):
        console.get_by_text("Retention and legal hold", exact=True).click()
        console.get_by_label("Legal hold").set_checked(status == "ON")
        console.get_by_role("dialog").get_by_role("button", name="Save").click()
        expect(console.get_by_role("button", name="Save")).to_have_count(0)
        found = s3.get_object_legal_hold(Bucket=bucket, Key="contract.txt")
        assert found["LegalHold"]["Status"] == status
    s3.delete_object(Bucket=bucket, Key="contract.txt", VersionId=version)


@pytest.fixture
def bucket(s3: Any) -> Any:
    s3.create_bucket(Bucket="settings")
    yield "settings"
    s3.delete_bucket(Bucket="settings")


def test_lifecycle_is_edited_as_form_and_as_xml(console: Page, bucket: str, s3: Any) -> None:
    console.goto(f"/buckets/{bucket}/settings?view=lifecycle")
    console.get_by_role("button", name="Add a rule").click()
    console.get_by_label("Prefix").fill("logs/")
    console.get_by_label("Expire current versions after").fill("30")
    console.get_by_role("button", name="Save").click()
    console.get_by_role("button", name="Save rules").click()
    expect(console.get_by_text("Saved")).to_be_visible()
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert (rule["Filter"], rule["Expiration"]) == ({"Prefix": "logs/"}, {"Days": 30})
    console.get_by_role("button", name="Edit XML").click()
    document = console.get_by_label("XML: Lifecycle")
    text = document.input_value()
    assert "<Days>30</Days>" in text
    document.fill(text.replace("Expiration>", "Expired>"))
    console.get_by_role("button", name="Save").click()
    expect(console.get_by_role("alert")).to_contain_text("Expired is not allowed in Rule")
    tag = "<Tag><Key>kind</Key><Value>raw</Value></Tag>"
    document.fill(text.replace("<Prefix>logs/</Prefix>", tag))
    console.get_by_role("button", name="Save").click()
    console.get_by_role("button", name="Save rules").click()
    expect(console.get_by_text("XML only")).to_be_visible()
    expect(console.get_by_role("alert")).to_have_count(0)
    (rule,) = s3.get_bucket_lifecycle_configuration(Bucket=bucket)["Rules"]
    assert rule["Filter"] == {"Tag": {"Key": "kind", "Value": "raw"}}


# Each row has a form's view and title, the values to enter, boto3's get_ method and its expected response.
FORMS = [
    ("", "Versioning", {"Bucket Versioning": "Enabled"}, "bucket_versioning", {"Status": "Enabled"}),
    ("", "Tags", {"Key": "größe", "Value": "<b> & more"}, "bucket_tagging",
     {"TagSet": [{"Key": "größe", "Value": "<b> & more"}]}),
    ("", "Default encryption", {"Encryption type": "AES256"}, "bucket_encryption",
     {"ServerSideEncryptionConfiguration": {"Rules": [
         {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}}),
    ("access", "Block Public Access", {"through any public bucket policies": "On"}, "public_access_block",
     {"PublicAccessBlockConfiguration": {
         "BlockPublicAcls": False, "IgnorePublicAcls": False,
         "BlockPublicPolicy": False, "RestrictPublicBuckets": True}}),
    ("access", "CORS", {"Allowed origins": "https://shop.example.com"}, "bucket_cors",
     {"CORSRules": [{"AllowedHeaders": ["*"], "AllowedMethods": ["GET"],
                     "AllowedOrigins": ["https://shop.example.com"], "ExposeHeaders": ["ETag"]}]}),
    ("site", "Website",
     {"Static website hosting": "Enabled", "Index document": "index.html", "Error document": "404.html"},
     "bucket_website",
     {"IndexDocument": {"Suffix": "index.html"}, "ErrorDocument": {"Key": "404.html"}}),
]  # fmt: skip


def test_saved_forms_match_the_s3_api(console: Page, bucket: str, s3: Any) -> None:
    for view, title, fields, name, expected in FORMS:
        console.goto(f"/buckets/{bucket}/settings?view={view}")
        form = console.get_by_role("region", name=title, exact=True)
        expect(form.get_by_role("button", name="Save")).to_be_visible()
        if title in ("Tags", "CORS"):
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


def test_public_read_policy_is_added_and_removed(console: Page, bucket: str, s3: Any) -> None:
    console.goto(f"/buckets/{bucket}/settings?view=access")
    policy = console.get_by_role("region", name="Bucket policy")
    policy.get_by_label("Template").select_option("Public read")
    policy.get_by_role("button", name="Save").click()
    expect(policy.get_by_role("button", name="Delete")).to_be_visible()
    expect(console.get_by_text("Public", exact=True)).to_be_visible()
    (statement,) = json.loads(s3.get_bucket_policy(Bucket=bucket)["Policy"])["Statement"]
    assert (statement["Principal"], statement["Action"]) == ("*", "s3:GetObject")
    policy.get_by_role("button", name="Delete").click()
    console.get_by_role("dialog").get_by_role("button", name="Delete").click()
    expect(policy.get_by_role("button", name="Delete")).to_have_count(0)
    with pytest.raises(s3.exceptions.ClientError, match="NoSuchBucketPolicy"):
        s3.get_bucket_policy(Bucket=bucket)


def test_a_bucket_that_exists_is_not_created_again(console: Page, bucket: str, s3: Any) -> None:
    console.goto("/buckets")
    console.get_by_role("button", name="Create bucket").click()
    dialog = console.get_by_role("dialog")
    dialog.get_by_label("Name").fill(bucket)
    dialog.get_by_label("Bucket Versioning").check()
    dialog.get_by_role("button", name="Create").click()
    expect(dialog.get_by_role("alert")).to_contain_text("BucketAlready")
    assert "Status" not in s3.get_bucket_versioning(Bucket=bucket)


def test_the_public_badge_agrees_with_anonymous_access(
    console: Page, bucket: str, s3: Any, world: DevCluster
) -> None:
    def check(public: bool) -> None:
        assert request("GET", f"{world.s3_url(1)}/{bucket}").status == (200 if public else 403)
        console.goto("/buckets")
        name = console.get_by_role("rowheader").filter(has=console.get_by_text(bucket, exact=True))
        expect(name).to_have_text(f"{bucket}{' Public' * public} No copy elsewhere")

    def block(**flags: bool) -> None:
        s3.put_public_access_block(Bucket=bucket, PublicAccessBlockConfiguration=flags)

    check(public=False)
    listing = allow("s3:ListBucket", f"arn:aws:s3:::{bucket}", Principal="*")
    s3.put_bucket_policy(Bucket=bucket, Policy=policy_of(listing))
    block(BlockPublicPolicy=True)  # it stops new policies only
    check(public=True)
    block(RestrictPublicBuckets=True)
    check(public=False)
    s3.delete_bucket_policy(Bucket=bucket)
    ownership = {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}
    s3.put_bucket_ownership_controls(Bucket=bucket, OwnershipControls=ownership)
    s3.put_bucket_acl(Bucket=bucket, ACL="public-read")
    check(public=True)
    console.goto(f"/buckets/{bucket}")
    expect(console.get_by_text("Public", exact=True)).to_be_visible()
    block(IgnorePublicAcls=True)
    check(public=False)


def test_a_user_who_is_limited_to_a_prefix_is_asked_for_the_folder(
    visit: Visit, bucket: str, s3: Any, iam: Any
) -> None:
    s3.put_object(Bucket=bucket, Key="home/ida/a.txt", Body=b"a")
    condition = {"StringLike": {"s3:prefix": "home/ida/*"}}
    listing = allow("s3:ListBucket", f"arn:aws:s3:::{bucket}", Condition=condition)
    page = visit(f"/buckets/{bucket}", user=new_user(iam, "ida", listing))
    page.get_by_label("Folder", exact=True).fill("home/ida")
    expect(page.get_by_text("No objects.")).to_be_hidden()
    page.get_by_role("button", name="Open folder").click()
    expect(page.get_by_role("link", name="a.txt", exact=True)).to_be_visible()
    page.get_by_role("link", name="home", exact=True).click()
    expect(page.get_by_role("button", name="Open folder")).to_be_visible()
    s3.delete_object(Bucket=bucket, Key="home/ida/a.txt")


def test_user_with_one_bucket_gets_only_bucket_pages(
    visit: Visit, bucket: str, s3: Any, iam: Any, world: DevCluster
) -> None:
    s3.put_object(Bucket=bucket, Key="a.txt", Body=b"a")
    arn = f"arn:aws:s3:::{bucket}"
    actions = ["s3:ListBucket", "s3:GetObject"]
    allowed = {"Effect": "Allow", "Action": actions, "Resource": [arn, f"{arn}/*"]}
    page = visit(user=new_user(iam, "guest", allowed))
    expect(page).to_have_url(f"{world.members[0].console}/buckets")
    expect(page.get_by_role("navigation", name="Pages").get_by_role("link")).to_have_text(
        ["Holdfast", "Buckets", "Manual"]
    )
    page.get_by_role("table").get_by_role("link", name=bucket, exact=True).click()
    page.get_by_role("link", name="a.txt", exact=True).click()
    expect(page.get_by_label("Preview of a.txt")).to_have_text("a")
    expect(page.get_by_role("dialog").get_by_role("button", name="Delete")).to_have_count(0)
    # If the permissions cannot be read, the action is offered and the node refuses it.
    page.route("**/api/permissions?*", lambda route: route.abort())
    page.reload()
    page.get_by_role("dialog").get_by_role("button", name="Delete").click()
    page.get_by_role("dialog", name="Delete a.txt?").get_by_role("button", name="Delete").click()
    expect(page.get_by_role("alert")).to_contain_text("Ask your administrator for permission.")
    s3.delete_object(Bucket=bucket, Key="a.txt")
