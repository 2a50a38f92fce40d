"""Tests that the console authorizes bucket and object requests exactly as the S3 API does."""

from __future__ import annotations

import json

import httpx
import pytest

from iam.model import canonical_id, owner_display_name
from node.base.protocol import record as records
from node.services.buckets.access_log import TARGET, LogDestination, encode_log_destination
from tests.fakes.console_server import Console
from tests.unit.api.console.users import allow, user

OBJECT = "/api/buckets/photos/object?key=a"
BUCKET_ARN, KEYS_ARN = "arn:aws:s3:::photos", "arn:aws:s3:::photos/*"


@pytest.fixture
async def console() -> Console:
    """A console with one bucket and object that root owns."""
    found = Console()
    root = await found.logged_in()
    assert (await root.post("/api/buckets", json={"name": "photos"})).status_code == 201
    assert (await root.put(OBJECT, content=b"x")).status_code == 201
    return found


async def configure(console: Console, bucket: str = "photos", **settings: str) -> None:
    await console.store.configure_bucket(
        bucket, lambda there: there.update(settings), deadline=console.identities.by(5)
    )


async def account(console: Console, name: str) -> httpx.AsyncClient:
    """Returns a logged-in client of a new account's owner."""
    changes, deadline = console.identities.identity().directory_writer, console.identities.by(5)
    made = await changes.create_account(name, deadline=deadline)
    return await console.logged_in(made.access_keys[0].id, made.access_keys[0].secret)


# ---- policies and ownership -----------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("operator", "key", "wrong", "right"),
    [
        ("Bool", "aws:SecureTransport", "true", "false"),
        ("IpAddress", "aws:SourceIp", "198.51.100.0/24", "192.0.2.0/24"),
        ("DateLessThan", "aws:CurrentTime", "2001-01-01T00:00:00Z", "2100-01-01T00:00:00Z"),
        ("StringEquals", "s3:ExistingObjectTag/secret", "no", "yes"),
    ],
)
async def test_policy_conditions_are_evaluated(
    console: Console, operator: str, key: str, wrong: str, right: str
) -> None:
    await tagged(console, {"secret": "yes"})
    for number, (value, expected) in enumerate(((wrong, 403), (right, 200))):
        rule = allow("s3:GetObject", KEYS_ARN, Condition={operator: {key: value}})
        client = await user(console, f"ann{number}", rule)
        assert (await client.get(OBJECT)).status_code == expected, value
        denied = {**rule, "Effect": "Deny"}
        client = await user(console, f"bob{number}", allow("s3:*"), denied)
        assert (await client.get(OBJECT)).status_code == 603 - expected, value


async def tagged(console: Console, tags: dict[str, str]) -> None:
    await console.store.update_metadata(
        "photos", "a", lambda old: records.replace(old, tags=tags), deadline=1e9
    )


async def test_restrict_public_buckets_applies(console: Console) -> None:
    statement = allow("s3:GetObject", KEYS_ARN, Principal="*")
    await configure(console, policy=json.dumps({"Statement": [statement]}))
    guest = await account(console, "guests")
    assert (await guest.get(OBJECT)).status_code == 200
    block = (
        "<PublicAccessBlockConfiguration><RestrictPublicBuckets>true</RestrictPublicBuckets>"
        "</PublicAccessBlockConfiguration>"
    )
    await configure(console, publicAccessBlock=block)
    assert (await guest.get(OBJECT)).status_code == 403


async def test_an_upload_belongs_to_the_buckets_owner(console: Console) -> None:
    client = await user(console, "ann", allow("s3:*"))
    assert (await client.put(OBJECT, content=b"new", headers={"content-type": "a/b"})).json() == {
        "key": "a", "size": 3, "etag": "22af645d1859cb5ca6da0c484f1f37ea",
    }  # fmt: skip
    record = await console.store.head("photos", "a", deadline=1e9)
    assert (record.owner, record.headers["content-type"]) == ("root", "a/b")
    controls = "<OwnershipControls><Rule><ObjectOwnership>ObjectWriter</ObjectOwnership></Rule></OwnershipControls>"
    await configure(console, ownershipControls=controls)
    assert (await client.put(OBJECT, content=b"newer")).status_code == 201
    record = await console.store.head("photos", "a", deadline=1e9)
    assert owner_display_name(record.owner) == "ann"


# ---- bucket list ----------------------------------------------------------------------------------------
async def test_bucket_page_matches_list_buckets(console: Console) -> None:
    owner = await account(console, "others")
    assert (await owner.post("/api/buckets", json={"name": "theirs"})).status_code == 201
    lister = await user(console, "ann", allow("s3:ListAllMyBuckets"))
    for client, seen, hidden in ((owner, "theirs", "photos"), (lister, "photos", "theirs")):
        page = (await client.get("/buckets")).text
        assert seen in page and hidden not in page
    (known,) = (await lister.get("/api/buckets")).json()["buckets"]
    assert (known["name"], known["owner"], known["objects"]) == ("photos", "", None)
    (own,) = (await owner.get("/api/buckets")).json()["buckets"]
    assert (own["name"], own["owner"], own["objects"]) == ("theirs", "others", 0)
    maker = await user(console, "bob", allow("s3:*"))
    made = (await maker.post("/api/buckets", json={"name": "bobs"})).json()
    (listed, _) = (await maker.get("/api/buckets")).json()["buckets"]
    assert made["owner"] == listed["owner"] == "bob"
    users = (await console.signed("GET", "/admin/v1/users")).json()["users"]
    owner_id = canonical_id((await console.store.head_bucket("bobs", deadline=1e9)).owner)
    assert [user["name"] for user in users if user["canonical_id"] == owner_id] == ["bob"]


async def test_user_with_access_to_one_bucket_sees_only_that_bucket(console: Console) -> None:
    root = await console.logged_in()
    await root.post("/api/buckets", json={"name": "secrets"})
    client = await user(console, "ann", allow("s3:*", BUCKET_ARN), allow("s3:*", KEYS_ARN))
    home = await client.get("/", follow_redirects=True)
    assert home.status_code == 200 and "/buckets/photos" in home.text
    assert "secrets" not in home.text
    assert (await client.get("/buckets/photos")).status_code == 200
    assert (await client.get("/buckets/secrets")).status_code == 403


async def test_a_bucket_opens_by_its_name(console: Console) -> None:
    """The bucket list omits a bucket in which the user may list only one prefix."""
    one = {"StringLike": {"s3:prefix": "home/*"}}
    client = await user(console, "ann", allow("s3:ListBucket", BUCKET_ARN, Condition=one))
    assert "/buckets/photos" not in (await client.get("/buckets")).text
    opened = await client.get("/buckets?name=photos")
    assert (opened.status_code, opened.headers["location"]) == (303, "/buckets/photos")
    assert (
        (await client.get("/buckets?name=//evil.example"))
        .headers["location"]
        .startswith("/buckets/%2F%2Fevil")
    )
    assert (await client.get("/buckets/photos?prefix=home/ann/")).status_code == 200


async def test_user_with_a_home_folder_sees_the_bucket(console: Console) -> None:
    """Uses the home folder policy of the AWS guide, which allows listing the top level with a delimiter."""
    highest = {"StringEquals": {"s3:prefix": ["", "home/"], "s3:delimiter": ["/"]}}
    client = await user(console, "ann", allow("s3:ListBucket", BUCKET_ARN, Condition=highest))
    assert "photos" in (await client.get("/buckets")).text
    assert (await client.get("/buckets/photos")).status_code == 200
    assert (await client.get("/buckets/photos?prefix=other/")).status_code == 403


async def test_console_requests_appear_in_the_access_log(console: Console) -> None:
    await configure(console, **{TARGET: encode_log_destination(LogDestination("photos", "log/"))})
    client = await user(console, "ann", allow("s3:GetObject", KEYS_ARN))
    assert (await client.get(OBJECT)).status_code == 200
    assert (await client.delete(OBJECT)).status_code == 403
    read, refused = console.store.access_lines
    assert "REST.GET.OBJECT a " in read and " 200 - 1 " in read and "192.0.2.1" in read
    assert "REST.DELETE.OBJECT a " in refused and " 403 AccessDenied " in refused
