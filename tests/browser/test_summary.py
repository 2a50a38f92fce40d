"""The bucket summary shows the stored state, and never shows an unreadable setting as off."""

from __future__ import annotations

import re
from typing import Any

from playwright.sync_api import Locator, Page, expect

from tests.browser.conftest import (
    Visit,
    allow,
    check_access,
    new_bucket,
    new_user,
    policy,
    set_versioning,
)
from tests.servers.process import until

UNCONFIGURED = {
    "Objects": "0",
    "Size": "0 B",
    "Quota": "No limit",
    "Tags": "None",
    "Public access": "Not public",
    "Bucket policy": "None",
    "Block Public Access": "Off",
    "CORS": "No rules",
    "Website": "Disabled",
    "Versioning": "Disabled",
    "Object Lock": "Disabled",
    "Default encryption": "None",
    "Replication": "No rules",
    "Lifecycle": "No rules",
    "Notifications": "None",
    "Access logs": "Disabled",
}
CONFIGURED = {
    "Objects": "2and 1 noncurrent version",
    "Size": "2.0 KiBand 1.0 KiB in noncurrent versions",
    "Quota": "10 objects (30% used)",
    "Tags": "team=größe & more",
    "Public access": "Public",
    "Bucket policy": "1 statement",
    "Block Public Access": "Partly onBlockPublicAcls",
    "CORS": "1 ruleGET from https://shop.example.com",
    "Website": "Enabledsummarized.sites.testIndex document: index.html",
    "Versioning": "Enabled",
    "Object Lock": "EnabledDefault retention: governance mode, 30 days",
    "Default encryption": "SSE-S3",
    "Replication": "1 rule, 1 disabledTo backup/copy",
    "Lifecycle": "2 rules, 1 disabled<b>logs</b>drafts",
    "Notifications": "1 rules3:ObjectRemoved:* to audit",
    "Access logs": "EnabledTo summarized-logs/access/",
}


def value(page: Page, name: str) -> Locator:
    header = page.get_by_role("rowheader", name=name, exact=True)
    return page.get_by_role("row").filter(has=header).get_by_role("cell").first


def expect_values(page: Page, expected: dict[str, str]) -> None:
    for name, text in expected.items():
        expect(value(page, name)).to_have_text(re.compile(f"^{re.escape(text)}"))


def wait_for_usage(page: Page) -> None:
    """Repeats the page's request until the usage is known, because busy drives can miss its short timeout."""

    def fetch_usage(route: Any) -> None:
        def read() -> Any:
            found = route.fetch().json()
            return found.get("objects") is not None and found

        route.fulfill(json=until("the bucket's usage", read))

    page.route("**/*?usage=true", fetch_usage)


def configure_everything(s3: Any, bucket: str) -> None:
    at = {"Bucket": bucket}
    set_versioning(s3, bucket, "Enabled")
    for key in ("a", "a", "b"):
        s3.put_object(**at, Key=key, Body=bytes(1024))
    retention = {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 30}}
    lock = {"ObjectLockEnabled": "Enabled", "Rule": retention}
    s3.put_object_lock_configuration(**at, ObjectLockConfiguration=lock)
    s3.put_bucket_tagging(**at, Tagging={"TagSet": [{"Key": "team", "Value": "größe & more"}]})
    reading = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/*", Principal="*")
    s3.put_bucket_policy(**at, Policy=policy(reading))
    s3.put_public_access_block(**at, PublicAccessBlockConfiguration={"BlockPublicAcls": True})
    cors = {"AllowedMethods": ["GET"], "AllowedOrigins": ["https://shop.example.com"]}
    s3.put_bucket_cors(**at, CORSConfiguration={"CORSRules": [cors]})
    s3.put_bucket_website(**at, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
    encryption = {"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}
    s3.put_bucket_encryption(**at, ServerSideEncryptionConfiguration={"Rules": [encryption]})
    copying = {
        "Status": "Disabled",
        "Priority": 1,
        "Filter": {"Prefix": ""},
        "DeleteMarkerReplication": {"Status": "Disabled"},
        "Destination": {"Bucket": "arn:aws:s3:backup::copy"},
    }
    role = "arn:aws:iam::000000000000:role/replication"
    s3.put_bucket_replication(**at, ReplicationConfiguration={"Role": role, "Rules": [copying]})
    rules = [
        {"ID": name, "Status": status, "Filter": {"Prefix": name}, "Expiration": {"Days": 9}}
        for name, status in (("<b>logs</b>", "Enabled"), ("drafts", "Disabled"))
    ]
    s3.put_bucket_lifecycle_configuration(**at, LifecycleConfiguration={"Rules": rules})
    queue = "arn:aws:sqs:us-east-1:000000000000:audit"
    events = {"QueueConfigurations": [{"QueueArn": queue, "Events": ["s3:ObjectRemoved:*"]}]}
    s3.put_bucket_notification_configuration(
        **at, NotificationConfiguration=events, SkipDestinationValidation=True
    )
    logs = {"TargetBucket": new_bucket(s3, f"{bucket}-logs"), "TargetPrefix": "access/"}
    s3.put_bucket_logging(**at, BucketLoggingStatus={"LoggingEnabled": logs})


def test_the_summary_follows_the_stored_settings(console: Page, visit: Visit, s3: Any) -> None:
    bucket = new_bucket(s3, "summarized")
    wait_for_usage(console)
    console.goto("/buckets")
    console.get_by_role("link", name=f"Summary of {bucket}", exact=True).click()
    expect_values(console, UNCONFIGURED)
    (listed,) = s3.list_buckets(Prefix=bucket)["Buckets"]
    created = value(console, "Created").locator("time")
    expect(created).to_have_attribute("datetime", re.compile(f"^{listed['CreationDate']:%FT%T}"))

    console.get_by_role("link", name="Edit Quota").click()
    console.get_by_label("Object limit").fill("10")
    console.get_by_role("region", name="Quota").get_by_role("button", name="Save").click()
    expect(console.get_by_text("Saved")).to_be_visible()
    configure_everything(s3, bucket)
    console.get_by_role("link", name="Summary").click()
    expect_values(console, CONFIGURED)
    check_access(console)
    narrow = visit(width=360, dark_mode=True)
    wait_for_usage(narrow)
    narrow.goto(f"/buckets/{bucket}/summary")
    expect_values(narrow, CONFIGURED)
    check_access(narrow)


def test_the_first_page_leads_to_a_bucket_without_a_copy(console: Page, s3: Any) -> None:
    bucket = new_bucket(s3, "000-uncopied")  # only the first few are named
    console.goto("/")
    console.locator("#copies").get_by_role("link", name=bucket).click()
    expect(console.get_by_text(f"holdfast replication add {bucket} --to")).to_be_visible()


def test_every_link_leads_to_its_form(console: Page, s3: Any) -> None:
    console.goto(f"/buckets/{new_bucket(s3, 'linked')}/summary")
    links = console.get_by_role("link", name=re.compile("^Edit "))
    expect(links).to_have_count(14)
    for address in dict.fromkeys(links.evaluate_all("links => links.map(each => each.href)")):
        console.goto("about:blank")
        console.goto(address)
        heading = console.locator(f"#{address.partition('#')[2]}")
        expect(heading).to_be_focused()
        expect(heading).to_be_in_viewport()


def test_denied_and_failed_settings_are_not_shown_as_off(visit: Visit, s3: Any, iam: Any) -> None:
    bucket = new_bucket(s3, "partly-readable", "Suspended")
    keys = new_user(iam, "auditor", allow("s3:GetBucketVersioning", f"arn:aws:s3:::{bucket}"))
    page = visit(user=keys)
    page.route("**/GetBucketVersioning", lambda route: route.fulfill(status=503), times=1)
    page.goto(f"/buckets/{bucket}/summary")
    denied = dict.fromkeys([*UNCONFIGURED, "Created"], "No permission")
    expect_values(page, denied | {"Versioning": "Could not be read"})
    check_access(page)
    page.get_by_role("button", name="Retry Versioning").click()
    expect_values(page, {"Versioning": "Suspended"})


def test_unknown_usage_is_not_shown_as_zero(console: Page, s3: Any) -> None:
    def hide_usage(route: Any) -> None:
        route.fulfill(json=route.fetch().json() | {"objects": None, "public": None})

    wait_for_usage(console)
    console.route("**/*?usage=true", hide_usage, times=1)
    console.goto(f"/buckets/{new_bucket(s3, 'uncounted')}/summary")
    expect_values(console, dict.fromkeys(("Objects", "Size", "Public access"), "Could not be read"))
    console.get_by_role("button", name="Retry Objects").click()
    expect_values(console, {"Objects": "0"})
