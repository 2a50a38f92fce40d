"""Every settings form shows what the API returns, and a save changes only what was edited.

The forms are discovered in the page, so a new form without an entry in CASES fails the first test.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import pytest
from botocore.exceptions import ClientError
from playwright.sync_api import Locator, Page, expect

from node.api.admin.replication_rules import with_rule_for
from tests.browser.conftest import Visit, allow, new_user, policy

BUCKET, LOGS = "every-form", "every-form-logs"
GIB = 1 << 30
BLOCKS = ("BlockPublicAcls", "IgnorePublicAcls", "BlockPublicPolicy", "RestrictPublicBuckets")
_VISIBLE_VALUES = """form => [...form.querySelectorAll("input, select, textarea")]
    .filter(field => field.checkVisibility()).map(field => field.value)"""


@dataclass(frozen=True)
class Case:
    """One form. `api` names boto3's get_ and put_ methods, and `stored` are the arguments of put_.

    `shown` maps the API's answer (None if the setting is absent) to the values of the visible fields.
    `edit` is a label, the text to enter, and the text of the API's answer that it replaces.
    """

    api: str
    stored: dict[str, Any]
    shown: Callable[[Any], list[Any]]
    edit: tuple[str, str, str] | None = None
    confirm: str = ""
    absent: list[Any] = field(default_factory=list)


def _lock(found: Any) -> list[Any]:
    lock = found["ObjectLockConfiguration"]
    retention = lock["Rule"]["DefaultRetention"]
    return [lock["ObjectLockEnabled"], retention["Mode"], retention["Years"], "Years"]


def _encryption(found: Any) -> list[Any]:
    (rule,) = found["ServerSideEncryptionConfiguration"]["Rules"]
    default = rule["ApplyServerSideEncryptionByDefault"]
    return [default["SSEAlgorithm"], default["KMSMasterKeyID"]]


def _cors(found: Any) -> list[Any]:
    (rule,) = found["CORSRules"]
    lists = ("AllowedOrigins", "AllowedMethods", "AllowedHeaders", "ExposeHeaders")
    return [*(" ".join(rule.get(name, ())) for name in lists), rule["MaxAgeSeconds"]]


def _lifecycle(found: Any) -> list[Any]:
    (rule,) = found["Rules"]
    return [
        rule["ID"],
        rule["Filter"]["Prefix"],
        rule["Expiration"]["Days"],
        "",
        "",
        rule["Status"],
    ]


def _events(found: Any) -> list[Any]:
    rules = found.get("QueueConfigurations", ())
    return [
        value
        for rule in rules
        for value in (
            rule["QueueArn"].rpartition(":")[2],
            *rule["Events"],
            rule["Filter"]["Key"]["FilterRules"][0]["Value"],
            "",
        )
    ]


def _replication(found: Any) -> list[Any]:
    role, (rule,) = (found["ReplicationConfiguration"][name] for name in ("Role", "Rules"))
    target, _, bucket = rule["Destination"]["Bucket"].split(":")[3:]
    deletes = rule["DeleteMarkerReplication"]["Status"]
    existing = rule.get("ExistingObjectReplication", {}).get("Status")
    return [target, bucket, role, rule["Filter"]["Prefix"], deletes, existing, "", rule["Status"]]


def _logging(found: Any) -> list[Any]:
    logs = found.get("LoggingEnabled")
    return ["Enabled", logs["TargetBucket"], logs["TargetPrefix"]] if logs else [""]


# By the title of the card, in an order in which they can be stored. The values include what no field shows.
CASES = {
    "Versioning": Case(
        "bucket_versioning", {"VersioningConfiguration": {"Status": "Enabled"}},
        lambda found: [found.get("Status", "")]),
    "Object Lock": Case(
        "object_lock_configuration",
        {"ObjectLockConfiguration": {
            "ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Years": 3}}}},
        _lock, ("Default retention period", "4", "3"), absent=[""]),
    "Default encryption": Case(
        "bucket_encryption",
        {"ServerSideEncryptionConfiguration": {"Rules": [{
            "ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "aws:kms", "KMSMasterKeyID": "vault/unlisted"},
            "BucketKeyEnabled": True}]}},
        _encryption, ("Master key", "listed", "vault/unlisted"), absent=[""]),
    "Quota": Case(
        "quota", {"size_bytes": 1_000_000_001, "objects": 77},
        lambda found: [found["size_bytes"] and round(found["size_bytes"] / GIB, 9), found["objects"]],
        ("Object limit", "78", "77")),
    "Tags": Case(
        "bucket_tagging", {"Tagging": {"TagSet": [{"Key": "team", "Value": " größe "}]}},
        lambda found: [text for tag in found["TagSet"] for text in (tag["Key"], tag["Value"])],
        ("Key", "group", "team")),
    "Bucket policy": Case(
        "bucket_policy",
        {"Policy": policy(allow("s3:GetObject", f"arn:aws:s3:::{BUCKET}/*", Principal="*"))},
        lambda found: ["", json.dumps(json.loads(found["Policy"]), indent=2)], absent=["", ""]),
    "Block Public Access": Case(
        "public_access_block", {"PublicAccessBlockConfiguration": {"IgnorePublicAcls": True}},
        lambda found: [str(found["PublicAccessBlockConfiguration"].get(name, False)).lower() for name in BLOCKS],
        absent=["false"] * 4),
    "CORS": Case(
        "bucket_cors",
        {"CORSConfiguration": {"CORSRules": [{
            "ID": "shop", "AllowedOrigins": ["https://shop.example.com"], "AllowedMethods": ["GET", "PUT"],
            "MaxAgeSeconds": 600}]}},
        _cors, ("Max age", "900", "600")),
    "Lifecycle rules": Case(
        "bucket_lifecycle_configuration",
        {"TransitionDefaultMinimumObjectSize": "varies_by_storage_class",
         "LifecycleConfiguration": {"Rules": [
             {"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "tmp "}, "Expiration": {"Days": 30}}]}},
        _lifecycle, ("Expire current versions after", "45", "30"), confirm="Save rules"),
    "Event notifications": Case(
        "bucket_notification_configuration",
        {"NotificationConfiguration": {"QueueConfigurations": [{
            "Id": "puts", "QueueArn": "arn:aws:sqs:us-east-1:000000000000:audit", "Events": ["s3:ObjectCreated:Put"],
            "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": "in/"}]}}}]}},
        _events, ("Prefix", "out/", "in/")),
    "Replication rules": Case(
        "bucket_replication",
        {"ReplicationConfiguration": {"Role": "none", "Rules": [{
            "ID": "all", "Priority": 7, "Status": "Disabled", "Filter": {"Prefix": "in/"},
            "DeleteMarkerReplication": {"Status": "Disabled"}, "ExistingObjectReplication": {"Status": "Enabled"},
            "Destination": {"Bucket": "arn:aws:s3:backup::photos"}}]}},
        _replication, ("Prefix", "out/", "in/")),
    "Website": Case(
        "bucket_website",
        {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "home.html"}, "ErrorDocument": {"Key": "404.html"}}},
        lambda found: ["Enabled", found["IndexDocument"]["Suffix"], found["ErrorDocument"]["Key"]],
        ("Error document", "gone.html", "404.html"), absent=[""]),
    "Access logs": Case(
        "bucket_logging",
        {"BucketLoggingStatus": {"LoggingEnabled": {"TargetBucket": LOGS, "TargetPrefix": "in/"}}},
        _logging, ("Destination prefix", "out/", "in/")),
}  # fmt: skip


class Api:
    """Reads and stores settings without the page's scripts. S3 has no quota, so that uses the admin API."""

    def __init__(self, s3: Any, page: Page) -> None:
        self.s3, self.page = s3, page

    def get(self, name: str, bucket: str = BUCKET) -> Any:
        if name == "quota":
            (found,) = (b for b in self.admin("GET", "buckets")["buckets"] if b["name"] == bucket)
            return {"size_bytes": found["quota_bytes"], "objects": found["quota_objects"]}
        try:
            answer = getattr(self.s3, f"get_{name}")(Bucket=bucket)
        except ClientError as error:
            assert error.response["ResponseMetadata"]["HTTPStatusCode"] == 404
            return None
        del answer["ResponseMetadata"]
        return answer

    def put(self, name: str, stored: dict[str, Any], bucket: str = BUCKET) -> None:
        if name == "quota":
            self.admin("PUT", f"buckets/{bucket}/quota", stored)
        else:
            getattr(self.s3, f"put_{name}")(Bucket=bucket, **stored)

    def admin(self, method: str, path: str, body: Any = None) -> Any:
        csrf = {"X-CSRF-Token": self.page.get_attribute("meta[name=csrf]", "content") or ""}
        answer = self.page.request.fetch(
            f"/admin/v1/{path}", method=method, data=body, headers=csrf
        )
        assert answer.ok, answer.text()
        return answer.json()


@pytest.fixture
def api(console: Page, s3: Any) -> Iterator[Api]:
    for bucket in (BUCKET, LOGS):
        s3.create_bucket(Bucket=bucket)
    console.goto("/buckets")  # for its CSRF token
    yield Api(s3, console)
    s3.put_bucket_logging(Bucket=BUCKET, BucketLoggingStatus={})
    s3.delete_bucket(Bucket=BUCKET)


def cards(page: Page) -> Iterator[tuple[str, Locator]]:
    """Yields the title and the element of each card on each tab, except the one that deletes the bucket."""
    page.goto(f"/buckets/{BUCKET}/settings")
    tabs = page.get_by_role("navigation", name="Settings").get_by_role("link")
    tabs.first.wait_for()
    for tab in tabs.all():
        tab.click()
        expect(page.get_by_text("Loading…")).to_have_count(0)
        for title in page.locator("#settings h2").all_inner_texts():
            if title not in ("Empty bucket", "Delete bucket"):
                yield title, page.get_by_role("region", name=title, exact=True)


def card_of(page: Page, title: str, view: str = "") -> Locator:
    page.goto(f"/buckets/{BUCKET}/settings?view={view}")
    return page.get_by_role("region", name=title, exact=True)


def enter(card: Locator, label: str, text: str) -> None:
    control = (
        card.locator("label").filter(has_text=re.compile(f"^{label}")).locator("input, select")
    )
    if control.evaluate("field => field.tagName") == "SELECT":
        control.select_option(text)
    else:
        control.fill(text)


def save(card: Locator, message: str = "", confirm: str = "") -> None:
    """Saves a form and waits for `message`."""
    card.page.locator(".toast").evaluate_all("toasts => toasts.forEach(toast => toast.remove())")
    card.get_by_role("button", name="Save").click()
    if confirm:
        card.page.get_by_role("dialog").get_by_role("button", name=confirm).click()
    if message:
        expect(card.page.locator(".toast, .problem")).to_contain_text(message)


def test_every_form_shows_the_stored_state_and_saves_only_edits(console: Page, api: Api) -> None:
    def check_untouched() -> None:
        seen = []
        for title, card in cards(console):
            assert title in CASES, f"add a case for the form {title!r}"
            case, before = CASES[title], api.get(CASES[title].api)
            expected = case.absent if before is None else case.shown(before)
            assert card.evaluate(_VISIBLE_VALUES) == [str(v or "") for v in expected], title
            save(card, "No changes to save")
            assert api.get(case.api) == before, title
            seen.append(title)
        assert seen == list(CASES)

    check_untouched()
    for case in CASES.values():
        unset = api.get(case.api)
        api.put(case.api, case.stored)
        assert api.get(case.api) != unset
    check_untouched()

    api.admin("POST", "master-keys", {"name": "listed"})
    for title, card in cards(console):
        case = CASES[title]
        if case.edit:
            label, new, old = case.edit
            before = json.dumps(api.get(case.api))
            enter(card, label, new)
            save(card, "Saved", case.confirm)
            assert before.count(old) == 1
            assert api.get(case.api) == json.loads(before.replace(old, new)), title


@pytest.mark.parametrize(
    ("arn", "shown", "entered", "saved"),
    [
        ("aws:sqs:us-east-1:000000000000:audit", "audit", "audit:redis", "minio:sqs::audit:redis"),
        ("minio:sqs::audit:redis", "audit:redis", "audit", "aws:sqs:us-east-1:000000000000:audit"),
    ],
)
def test_an_event_rule_names_a_webhook_or_a_broker(
    console: Page, api: Api, arn: str, shown: str, entered: str, saved: str
) -> None:
    setting = "bucket_notification_configuration"
    rule = {"QueueArn": f"arn:{arn}", "Events": ["s3:ObjectCreated:Put"]}
    api.put(setting, {"NotificationConfiguration": {"QueueConfigurations": [rule]}})
    card = card_of(console, "Event notifications", "copies")
    expect(card.get_by_label("Webhook or broker")).to_have_value(shown)
    enter(card, "Webhook or broker", entered)
    save(card, "Saved")
    assert api.get(setting)["QueueConfigurations"] == [rule | {"QueueArn": f"arn:{saved}"}]


def test_a_setting_that_cannot_be_read_has_no_form(visit: Visit, api: Api, iam: Any) -> None:
    listing = allow("s3:ListBucket", f"arn:aws:s3:::{BUCKET}")
    denied = visit(user=new_user(iam, "lister", listing))
    failing = api.page
    failing.route("**/api/buckets/**", lambda route: route.fulfill(status=404, body="From a proxy"))
    for page in (denied, failing):
        for title, card in cards(page):
            expect(card, title).to_contain_text("This setting could not be read")
            assert card.evaluate(_VISIBLE_VALUES) == []


def test_setting_that_the_form_cannot_show_opens_as_xml(console: Page, api: Api) -> None:
    logs = {"TargetBucket": LOGS, "TargetPrefix": "a/", "TargetObjectKeyFormat": {"PartitionedPrefix": {}}}  # fmt: skip
    api.put("bucket_logging", {"BucketLoggingStatus": {"LoggingEnabled": logs}})
    card = card_of(console, "Access logs", "site")
    document = card.get_by_label("XML: Access logs")
    save(card, "No changes to save")
    document.fill(document.input_value().replace("a/", "b/"))
    save(card, "Saved")
    assert api.get("bucket_logging") == {"LoggingEnabled": logs | {"TargetPrefix": "b/"}}


def test_the_rule_of_replication_add_opens_in_the_form(console: Page, api: Api) -> None:
    api.put("bucket_versioning", CASES["Versioning"].stored)
    path = f"/api/buckets/{BUCKET}/operations/PutBucketReplication"
    console.goto("/buckets")
    token = {"x-csrf-token": console.locator("meta[name=csrf]").get_attribute("content") or ""}
    assert console.request.post(path, data=with_rule_for({}, "backup/photos"), headers=token).ok
    card = card_of(console, "Replication rules", "copies")
    expect(card.get_by_label("Objects with SSE-KMS")).to_have_value("Enabled")


@pytest.mark.parametrize(
    ("parent", "option"),
    [("Rule", "DeleteReplication"), ("SourceSelectionCriteria", "ReplicaModifications")],
)
def test_a_rule_with_an_option_that_the_form_lacks_opens_as_xml(
    console: Page, api: Api, parent: str, option: str
) -> None:
    api.put("bucket_versioning", CASES["Versioning"].stored)
    end, extra = f"</{parent}>", f"<{option}><Status>Enabled</Status></{option}>"
    document = with_rule_for({}, "backup/photos").decode().replace(end, extra + end)
    console.goto("/buckets")
    token = {"x-csrf-token": console.locator("meta[name=csrf]").get_attribute("content") or ""}
    path = f"/api/buckets/{BUCKET}/operations/PutBucketReplication"
    assert console.request.post(path, data=document, headers=token).ok
    card = card_of(console, "Replication rules", "copies")
    expect(card.locator("textarea")).to_have_value(re.compile(option))
    expect(card.get_by_label("Remote target")).to_have_count(0)


def test_a_change_by_someone_else_is_not_overwritten(console: Page, api: Api) -> None:
    card = card_of(console, "Block Public Access", "access")
    enter(card, "Block public access granted through new ACLs", "true")
    api.put("public_access_block", CASES["Block Public Access"].stored)
    save(card, "changed elsewhere")
    assert api.get("public_access_block") == CASES["Block Public Access"].stored


def test_object_lock_is_enabled_only_after_a_confirmation(console: Page, api: Api) -> None:
    api.put("bucket_versioning", CASES["Versioning"].stored)
    card = card_of(console, "Object Lock")
    enter(card, "Object Lock", "Enabled")
    save(card, confirm="Cancel")
    expect(card.get_by_role("button", name="Save")).to_be_enabled()
    assert api.get("object_lock_configuration") is None
    save(card, "Saved", confirm="Enable Object Lock")
    assert api.get("object_lock_configuration") is not None


def test_a_mistyped_master_key_is_refused(console: Page, api: Api) -> None:
    card = card_of(console, "Default encryption")
    enter(card, "Encryption type", "aws:kms")
    enter(card, "Master key", "Enter a key name…")
    enter(card, "Key name", "typo")
    save(card, "Key 'typo' does not exist")
    assert api.get("bucket_encryption") is None


def test_a_rule_with_a_name_that_exists_is_refused(console: Page, api: Api) -> None:
    api.put("bucket_lifecycle_configuration", CASES["Lifecycle rules"].stored)
    before = api.get("bucket_lifecycle_configuration")
    card = card_of(console, "Lifecycle rules", "lifecycle")
    card.get_by_role("button", name="Add a rule").click()
    enter(card.locator("fieldset").last, "Rule name", "old")
    enter(card.locator("fieldset").last, "Delete incomplete multipart uploads", "7")
    save(card, "Rule ID must be unique")
    assert api.get("bucket_lifecycle_configuration") == before


def test_a_quota_is_shown_as_it_was_typed(console: Page, api: Api) -> None:
    card = card_of(console, "Quota")
    enter(card, "Size limit", "0.001")
    save(card, "Saved")
    assert api.get("quota")["size_bytes"] == round(GIB / 1000)
    expect(card_of(console, "Quota").get_by_label("Size limit (GiB)")).to_have_value("0.001")
