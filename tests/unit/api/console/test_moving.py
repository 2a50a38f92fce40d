"""Tests that the console's copy and move of one object lose nothing."""

from __future__ import annotations

from typing import Any

import httpx
import pytest

from node.base.errors import Unavailable
from node.base.protocol.record import Record
from tests.fakes.console_server import Console
from tests.unit.api.console.users import allow, user

PHOTOS = "/api/buckets/photos"
TAGGING = "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>"


@pytest.fixture
def console() -> Console:
    return Console()


@pytest.fixture
async def root(console: Console) -> httpx.AsyncClient:
    client = await console.logged_in()
    await client.post("/api/buckets", json={"name": "photos"})
    await put(client, "a")
    return client


async def put(client: httpx.AsyncClient, key: str, data: bytes = b"x") -> None:
    assert (await client.put(f"{PHOTOS}/object", params={"key": key}, content=data)).is_success


async def run(client: httpx.AsyncClient, operation: str, document: str = "", **more: Any) -> None:
    answer = await client.post(f"{PHOTOS}/operations/{operation}", content=document, **more)
    assert answer.is_success, answer.text


async def set_versioning(client: httpx.AsyncClient, status: str) -> None:
    document = f"<VersioningConfiguration><Status>{status}</Status></VersioningConfiguration>"
    await run(client, "PutBucketVersioning", document)


async def move(client: httpx.AsyncClient, old: str = "a", **order: Any) -> str:
    """Returns the error code, or "" after a success."""
    body = {"bucket": "photos", "key": "b", "move": True, **order}
    answer = await client.post(f"{PHOTOS}/copy", params={"key": old}, json=body)
    return "" if answer.is_success else str(answer.json()["code"])


async def list_keys(client: httpx.AsyncClient) -> list[str]:
    return [each["key"] for each in (await client.get(f"{PHOTOS}/objects")).json()["objects"]]


async def head(console: Console, key: str, version: str = "") -> Record:
    return await console.store.head("photos", key, version=version, deadline=1e9)


async def test_a_move_keeps_headers_metadata_and_tags(
    console: Console, root: httpx.AsyncClient
) -> None:
    headers = {
        "x-amz-copy-source": "photos/a",
        "x-amz-metadata-directive": "REPLACE",
        "x-amz-meta-author": "ann",
        "x-amz-storage-class": "REDUCED_REDUNDANCY",
        "x-amz-website-redirect-location": "/elsewhere",
        "cache-control": "no-cache",
    }
    await run(root, "CopyObject", params={"key": "a"}, headers=headers)
    await run(root, "PutObjectTagging", TAGGING, params={"key": "a"})
    old = await head(console, "a")
    assert await move(root) == ""
    new = await head(console, "b")
    assert (new.headers, new.metadata, new.tags) == (old.headers, {"author": "ann"}, {"k": "v"})
    assert await list_keys(root) == ["b"]


async def test_only_an_answer_overwrites_even_an_equal_object(root: httpx.AsyncClient) -> None:
    await put(root, "b")
    assert await move(root) == "ObjectExists"
    assert await move(root, key="a", overwrite=True) == "InvalidRequest"
    assert await list_keys(root) == ["a", "b"]
    assert await move(root, overwrite=True) == ""
    assert await list_keys(root) == ["b"]


@pytest.mark.parametrize("versioning", ["", "Enabled", "Suspended"])
@pytest.mark.parametrize("change", ["same bytes", "tags", "destination"])
async def test_a_write_during_the_copy_is_kept(
    console: Console,
    root: httpx.AsyncClient,
    monkeypatch: pytest.MonkeyPatch,
    versioning: str,
    change: str,
) -> None:
    if versioning:
        await set_versioning(root, versioning)
    copy = console.store.copy

    async def copy_beside_a_writer(*args: Any, **more: Any) -> Record:
        if change == "destination":
            await put(root, "b", b"theirs")
        record = await copy(*args, **more)
        if change == "tags":
            await run(root, "PutObjectTagging", TAGGING, params={"key": "a"})
        else:
            await put(root, "a")
        return record

    monkeypatch.setattr(console.store, "copy", copy_beside_a_writer)
    assert await move(root) == ("ObjectExists" if change == "destination" else "SourceChanged")
    assert await list_keys(root) == ["a", "b"]


async def test_an_interrupted_move_continues_unless_the_source_has_changed(
    console: Console, root: httpx.AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(*_: Any, **__: Any) -> None:
        raise Unavailable("the power failed")

    await put(root, "c")
    with monkeypatch.context() as patch:
        patch.setattr(console.store, "delete", fail)
        assert await move(root) and await move(root, "c", key="d")
    assert await list_keys(root) == ["a", "b", "c", "d"]
    await put(root, "c")
    assert (await move(root), await move(root, "c", key="d")) == ("", "ObjectExists")
    assert await list_keys(root) == ["b", "c", "d"]


async def test_suspended_versioning_loses_no_older_null_version(
    console: Console, root: httpx.AsyncClient
) -> None:
    await put(root, "c")
    await set_versioning(root, "Enabled")
    await put(root, "a", b"newer")
    await put(root, "d")
    await root.delete(f"{PHOTOS}/object", params={"key": "c"})
    await set_versioning(root, "Suspended")
    assert await move(root) == await move(root, "d", key="c") == "InvalidRequest"
    assert [(await head(console, key, "null")).size for key in "ac"] == [1, 1]
    assert await move(root, "d") == ""
    assert await list_keys(root) == ["a", "b"]


async def test_a_locked_object_is_copied_but_not_moved(root: httpx.AsyncClient) -> None:
    await set_versioning(root, "Enabled")
    enabled = "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>"
    await run(root, "PutObjectLockConfiguration", enabled)
    await put(root, "a")
    hold = "<LegalHold><Status>ON</Status></LegalHold>"
    await run(root, "PutObjectLegalHold", hold, params={"key": "a"})
    assert (await move(root), await list_keys(root)) == ("InvalidRequest", ["a"])
    assert (await move(root, move=False), await list_keys(root)) == ("", ["a", "b"])


@pytest.mark.parametrize(
    "denied",
    [
        "s3:GetObject",
        "s3:GetObjectTagging",
        "s3:PutObject",
        "s3:PutObjectTagging",
        "s3:DeleteObject",
    ],
)
async def test_a_move_needs_each_permission_before_it_writes(
    console: Console, root: httpx.AsyncClient, denied: str
) -> None:
    await run(root, "PutObjectTagging", TAGGING, params={"key": "a"})
    ann = await user(console, "ann", allow("s3:*"), allow(denied, Effect="Deny"))
    assert (await move(ann), await list_keys(root)) == ("AccessDenied", ["a"])
    assert await move(await user(console, "bob", allow("s3:*Object*"))) == ""


@pytest.mark.parametrize(
    ("route", "body"), [("copy", {"bucket": "photos", "key": "b"}), ("rewrite", {})]
)
async def test_a_copy_may_take_an_hour(
    console: Console,
    root: httpx.AsyncClient,
    monkeypatch: pytest.MonkeyPatch,
    route: str,
    body: dict[str, str],
) -> None:
    """A primary confirms its role after the copy, within the same deadline."""
    copy, left_s = console.store.copy, []

    async def record_time_left(*args: Any, **more: Any) -> Record:
        left_s.append(more["deadline"] - console.clock.monotonic())
        return await copy(*args, **more)

    monkeypatch.setattr(console.store, "copy", record_time_left)
    assert (await root.post(f"{PHOTOS}/{route}", params={"key": "a"}, json=body)).is_success
    assert left_s[0] > 3600
