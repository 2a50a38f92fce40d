"""Tests which actions the console offers, and the plain URL of a public object."""

from __future__ import annotations

import json
from typing import Any

import httpx
import pytest

from node.base.model.standby import Role
from tests.fakes.console_server import Console
from tests.fakes.standby_status import make_status
from tests.unit.api.console.users import allow, user

ARN = "arn:aws:s3:::photos"
ASKED = ["PutObject", "DeleteObject", "GetObject", "PutBucketPolicy"]
TAGGED = {"StringEquals": {"s3:ExistingObjectTag/open": "yes"}}
ENCRYPTED = {"StringEquals": {"s3:x-amz-server-side-encryption": "AES256"}}
ELSEWHERE = {"IpAddress": {"aws:SourceIp": "198.51.100.0/24"}}


@pytest.fixture
async def console() -> Console:
    found = Console()
    root = await found.logged_in()
    assert (await root.post("/api/buckets", json={"name": "photos"})).status_code == 201
    return found


async def offered(client: httpx.AsyncClient, **place: str) -> list[str]:
    query = {"bucket": "photos", "operation": ASKED, **place}
    answer = await client.get("/api/permissions", params=query)
    assert answer.status_code == 200, answer.text
    return list(answer.json()["operations"])


async def set_policy(console: Console, *statements: dict[str, Any]) -> None:
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    root = await console.logged_in()
    answer = await root.post("/api/buckets/photos/operations/PutBucketPolicy", content=text)
    assert answer.is_success, answer.text


@pytest.mark.parametrize(
    ("statements", "place", "expected"),
    [
        ([], {}, []),
        ([allow("s3:Get*")], {}, ["GetObject"]),
        ([allow("s3:*")], {}, sorted(ASKED)),
        ([allow("s3:*", "arn:aws:s3:::other/*")], {}, []),
        ([allow("s3:PutObject", f"{ARN}/in/*")], {}, ["PutObject"]),
        ([allow("s3:PutObject", f"{ARN}/in/*")], {"prefix": "in/deep/"}, ["PutObject"]),
        ([allow("s3:PutObject", f"{ARN}/in/*")], {"prefix": "out/"}, []),
        ([allow("s3:PutObject", f"{ARN}/*.jpg")], {"prefix": "a/"}, ["PutObject"]),
        ([allow("s3:PutObject", f"{ARN}/*.jpg")], {"key": "a.png"}, []),
        ([allow("s3:PutObject", ARN + "/home/${aws:username}/*")], {}, ["PutObject"]),
        ([allow("s3:PutObject", ARN + "/home/${aws:username}/*")], {"prefix": "home/bob/"}, []),
        ([allow("s3:PutObject", Condition=ENCRYPTED)], {}, ["PutObject"]),
        ([allow("s3:GetObject", Condition=TAGGED)], {}, ["GetObject"]),
        ([allow("s3:*", Condition=ELSEWHERE)], {}, []),
        (
            [allow("s3:*Object"), allow("s3:DeleteObject", f"{ARN}/keep/*", Effect="Deny")],
            {"prefix": "keep/"},
            ["GetObject", "PutObject"],
        ),
    ],
)
async def test_an_action_is_hidden_only_if_it_would_be_denied(
    console: Console, statements: list[dict[str, Any]], place: dict[str, str], expected: list[str]
) -> None:
    assert await offered(await user(console, "ann", *statements), **place) == expected


async def test_the_bucket_policy_counts(console: Console) -> None:
    ann = await user(console, "ann", allow("s3:DeleteObject"))
    await set_policy(
        console,
        allow("s3:PutObject", f"{ARN}/in/*", Principal="*"),
        allow("s3:DeleteObject", f"{ARN}/*", Principal="*", Effect="Deny"),
    )
    assert await offered(ann) == ["PutObject"]


async def test_create_bucket_is_offered_if_any_name_is_allowed(console: Console) -> None:
    reader = await user(console, "reader", allow(["s3:Get*", "s3:List*"]))
    assert "Create bucket" not in (await reader.get("/buckets")).text
    team = await user(console, "team", allow("s3:CreateBucket", "arn:aws:s3:::team-*"))
    assert "Create bucket" in (await team.get("/buckets")).text


async def test_only_a_public_object_has_a_plain_url(console: Console) -> None:
    root = await console.logged_in()

    async def url_path(key: str) -> str | None:
        await root.put("/api/buckets/photos/object", params={"key": key}, content=b"x")
        answer = await root.get("/api/buckets/photos/public-url", params={"key": key})
        url = answer.json()["url"]
        return url and url.split("/", 3)[3]

    assert await url_path("pub/a") is None
    await set_policy(
        console,
        allow("s3:GetObject", f"{ARN}/pub/*", Principal="*"),
        allow("s3:GetObject", f"{ARN}/pub/secret*", Principal="*", Effect="Deny"),
        allow("s3:GetObject", f"{ARN}/tagged", Principal="*", Condition=TAGGED),
    )
    assert await url_path("pub/a b+é?#%") == "photos/pub/a%20b%2B%C3%A9%3F%23%25"
    assert await url_path("pub/../a") == "photos/pub%2F..%2Fa"
    for key in ("other", "pub/secret", "tagged"):
        assert await url_path(key) is None
    flag = "<RestrictPublicBuckets>true</RestrictPublicBuckets>"
    block = f"<PublicAccessBlockConfiguration>{flag}</PublicAccessBlockConfiguration>"
    await root.post("/api/buckets/photos/operations/PutPublicAccessBlock", content=block)
    assert await url_path("pub/a") is None


async def test_a_folder_in_the_bucket_policy_cannot_be_spelled_out(console: Console) -> None:
    await set_policy(console, allow("s3:GetObject", f"{ARN}/secret/*", Principal="*"))
    ann = await user(console, "ann")
    assert await offered(ann, prefix="sec") == await offered(ann, prefix="xyz")


async def test_a_standby_offers_no_change_even_to_root(console: Console) -> None:
    console.view.link = make_status(Role.STANDBY)
    root = await console.logged_in()
    assert await offered(root) == ["GetObject"]
    for path in ("", "/photos", "/photos/summary", "/photos/settings"):
        page = (await root.get(f"/buckets{path}")).text
        for mark in ("Create bucket", "Empty bucket", "data-task", "data-limits", "data-copies"):
            assert mark not in page, path
