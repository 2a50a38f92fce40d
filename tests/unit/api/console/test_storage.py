"""Tests the object browser's API: S3 operations, presigned URLs, multipart uploads, previews and ZIP archives."""

from __future__ import annotations

import io
import zipfile
from typing import Any
from urllib.parse import urlsplit

import httpx
import pytest

from node.api.console.zip_download import assign_archive_paths
from tests.fakes.console_server import HOST, Console
from tests.unit.api.console.users import allow, user

PHOTOS = "/api/buckets/photos"
OBJECT = f"{PHOTOS}/object"
ORIGIN = f"http://{HOST}"


@pytest.fixture
async def console() -> Console:
    found = Console()
    root = await found.logged_in()
    await root.post("/api/buckets", json={"name": "photos"})
    return found


async def put(client: httpx.AsyncClient, key: str, data: bytes, kind: str = "") -> None:
    headers = {"content-type": kind} if kind else {}
    answer = await client.put(OBJECT, params={"key": key}, content=data, headers=headers)
    assert answer.status_code == 201, answer.text


def s3_of(console: Console) -> httpx.AsyncClient:
    """Returns an unauthenticated client of the S3 port, like a browser."""
    return httpx.AsyncClient(transport=httpx.ASGITransport(console.s3, client=("192.0.2.1", 1)))


# ---- operations by name -------------------------------------------------------------------------------------
async def test_operations_forward_query_headers_and_body(
    console: Console,
) -> None:
    client = await console.logged_in()
    await put(client, "a", b"x", "text/plain")
    operations = f"{PHOTOS}/operations"
    tags = "<Tagging><TagSet><Tag><Key>a</Key><Value>ü</Value></Tag></TagSet></Tagging>"
    stored = await client.post(f"{operations}/PutObjectTagging?key=a", content=tags.encode())
    assert stored.status_code == 200
    assert "<Value>ü</Value>" in (await client.post(f"{operations}/GetObjectTagging?key=a")).text
    headers = {
        b"x-amz-copy-source": b"/photos/a",
        b"x-amz-metadata-directive": b"REPLACE",
        b"x-amz-meta-who": "Zoë".encode(),
    }
    copied = await client.post(f"{operations}/CopyObject?key=b", headers=headers)
    assert copied.status_code == 200, copied.text
    head = (await client.post(f"{operations}/HeadObject?key=b")).json()
    assert (head["x-amz-meta-who"], head["content-length"]) == ("Zoë", "1")


@pytest.mark.parametrize(
    ("path", "status", "code"),
    [
        ("GetObject?key=a", 400, "InvalidRequest"),  # it has a body
        ("ListBuckets", 400, "InvalidRequest"),
        ("Nonsense", 400, "InvalidRequest"),
        ("GetObjectTagging", 400, "InvalidRequest"),  # no key
        ("GetBucketCors?key=a", 400, "InvalidRequest"),
        ("DeleteObject?key=a&versionid=1", 400, "InvalidRequest"),  # must not be ignored
        ("GetBucketCors", 404, "NoSuchCORSConfiguration"),
        ("PutBucketCors", 400, "MalformedXML"),
    ],
)
async def test_invalid_operation_is_rejected(
    console: Console, path: str, status: int, code: str
) -> None:
    client = await console.logged_in()
    await put(client, "a", b"x")
    answer = await client.post(f"{PHOTOS}/operations/{path}")
    assert (answer.status_code, answer.json()["code"]) == (status, code)
    assert (await client.get(OBJECT, params={"key": "a"})).status_code == 200


# ---- signed URLs ------------------------------------------------------------------------------------------------
async def link(client: httpx.AsyncClient, **wanted: Any) -> str:
    answer = await client.post(f"{PHOTOS}/links", json=wanted, headers={"origin": ORIGIN})
    assert answer.status_code == 200, answer.text
    return str(answer.json()["url"])


async def test_presigned_url_allows_only_the_console_origin(console: Console) -> None:
    url = await link(await console.logged_in(), key="in/ein Bild.png", method="PUT")
    assert urlsplit(url).netloc == "node1:9000"
    asks = {"access-control-request-method": "PUT", "access-control-request-headers": "content-type"}  # fmt: skip
    async with s3_of(console) as s3:
        let_in = await s3.options(url, headers={"origin": ORIGIN, **asks})
        assert let_in.headers["access-control-allow-origin"] == ORIGIN
        assert let_in.headers["access-control-allow-headers"] == "content-type"
        evil = "http://evil.example"
        for forged in (url, url.replace("node1%3A9001", "evil.example")):
            refused = await s3.options(forged, headers={"origin": evil, **asks})
            assert refused.status_code == 403
            assert "access-control-allow-origin" not in refused.headers
        stored = await s3.put(url, content=b"x", headers={"origin": ORIGIN})
        assert stored.status_code == 200 and "ETag" in stored.headers["access-control-expose-headers"]  # fmt: skip
        unsigned = url.partition("?")[0] + f"?X-Holdfast-Origin={evil}"
        answer = await s3.get(unsigned, headers={"origin": evil})
        assert answer.status_code == 403 and "access-control-allow-origin" not in answer.headers


async def test_shared_link_is_not_signed_with_the_root_password(console: Console) -> None:
    client = await console.logged_in()
    await put(client, "a", b"x")
    url = httpx.URL(await link(client, key="a"))
    assert url.params["X-Amz-Credential"].startswith("HT") and url.params["X-Amz-Security-Token"]
    async with s3_of(console) as s3:
        assert (await s3.get(url)).status_code == 200
        assert (await s3.delete(url)).status_code == 403


async def test_keys_keep_their_leading_slashes_in_minio_mode() -> None:
    console = Console(minio_compatible=True)
    client = await console.logged_in()
    await client.post("/api/buckets", json={"name": "photos"})
    await put(client, "up/a", b"other")
    async with s3_of(console) as s3:
        await s3.put(await link(client, key="/up/a", method="PUT"), content=b"new")
        shared = await link(client, key="/up/a")
        assert (await s3.get(shared)).content == b"new"
        for _ in range(2):  # as after a lost response
            document = "<Delete><Object><Key>/up/a</Key></Object></Delete>"
            deleted = await client.post(f"{PHOTOS}/operations/DeleteObjects", content=document)
            assert "<Deleted>" in deleted.text
        assert (await s3.get(shared)).status_code == 404
    assert (await client.get(OBJECT, params={"key": "up/a"})).content == b"other"


async def test_sharing_an_object_requires_read_permission(console: Console) -> None:
    client = await console.logged_in()
    await put(client, "a", b"x")
    url = await link(client, key="a", expires_s=60, save=True)
    async with s3_of(console) as s3:
        answer = await s3.get(url)
        assert answer.status_code == 200 and answer.headers["content-length"] == "1"
        assert "attachment" in answer.headers["content-disposition"]
    lister = await user(console, "lister", allow("s3:ListBucket"))
    refused = await lister.post(f"{PHOTOS}/links", json={"key": "a"})
    assert refused.status_code == 403
    long = await client.post(f"{PHOTOS}/links", json={"key": "a", "expires_s": 8 * 86_400})
    assert long.status_code == 400


async def test_multipart_upload_through_the_console(console: Console) -> None:
    client = await console.logged_in()
    made = await client.post(f"{PHOTOS}/operations/CreateMultipartUpload?key=a")
    upload_id = made.text.partition("<UploadId>")[2].partition("</")[0]
    part = {"key": "a", "upload_id": upload_id, "part": 1}
    etag = (await client.put(OBJECT, params=part, content=b"part")).json()["etag"]
    sent = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>"
    document = f"<CompleteMultipartUpload>{sent}</CompleteMultipartUpload>"
    done = f"{PHOTOS}/operations/CompleteMultipartUpload?key=a&uploadId={upload_id}"
    assert (await client.post(done, content=document)).status_code == 200
    assert (await client.get(OBJECT, params={"key": "a"})).content == b"part"


# ---- previews and archives ------------------------------------------------------------------------------------------
@pytest.mark.parametrize(
    ("key", "stored", "shown"),
    [
        ("a.html", "text/html", "text/plain; charset=utf-8"),
        ("a.svg", "image/svg+xml", "image/svg+xml"),
        ("a.png", "", "image/png"),
        ("a", "application/javascript", "text/plain; charset=utf-8"),
        ("a.mp4", "video/mp4", "video/mp4"),
    ],
)
async def test_preview_is_sandboxed(console: Console, key: str, stored: str, shown: str) -> None:
    client = await console.logged_in()
    await put(client, key, b"0123456789", stored)
    answer = await client.get(
        OBJECT, params={"key": key, "show": "1"}, headers={"range": "bytes=2-4"}
    )
    assert (answer.status_code, answer.content) == (206, b"234")
    assert answer.headers["content-range"] == "bytes 2-4/10"
    assert answer.headers["content-type"] == shown
    assert answer.headers["content-security-policy"].startswith("sandbox; default-src 'none'")
    assert answer.headers["x-content-type-options"] == "nosniff"


async def test_archive_includes_folders_and_prevents_path_traversal(console: Console) -> None:
    client = await console.logged_in()
    for key in ("in/a", "in/b/c", "in/b/", "in/../../etc/x"):
        await put(client, key, key.encode())
    chosen = '{"prefix": "in/", "keys": ["in/a"], "folders": ["in/b/", "in/../"]}'
    answer = await client.post(f"{PHOTOS}/zip", data={"chosen": chosen})
    archive = zipfile.ZipFile(io.BytesIO(answer.content))
    assert archive.namelist() == ["a", "b/c", "_/_/etc/x"]
    assert archive.read("b/c") == b"in/b/c"
    asked = await client.post(f"{PHOTOS}/zip", data={"chosen": chosen, "check": "1"})
    assert (asked.status_code, asked.content) == (204, b"")
    missing = await client.post(f"{PHOTOS}/zip", data={"chosen": '{"keys": ["none"]}'})
    assert (missing.status_code, missing.json()["code"]) == (404, "NoSuchKey")
    assert (await client.post(f"{PHOTOS}/zip", data={"chosen": "{}"})).status_code == 400


def test_archive_entry_names_are_unique() -> None:
    keys = ["a/b", "a//b", "a\\b", "a_b", "/", ".."]
    names = assign_archive_paths(keys, "")
    assert list(names) == keys and len(set(names.values())) == len(keys)
    assert not any(name.startswith("/") or ".." in name for name in names.values())


# ---- temporary credentials -----------------------------------------------------------------------------------------
async def test_temporary_credentials_can_upload_and_presign(console: Console) -> None:
    """A login through an identity provider creates such a session."""
    await console.identities.new_key("ann")
    identity = console.identities.identity()
    root = await identity.get_credential("root-user", deadline=console.identities.by(5))
    session, token = await identity.token_service.issue_for_caller(
        root.caller, 900, deadline=console.identities.by(5)
    )
    found = await identity.token_service.verify_token(
        session.access_key_id, token, deadline=console.identities.by(5)
    )
    cookie, csrf, _ = console.app.access.start_session(found.caller, session.secret, token)
    client = console.client()
    client.cookies.set("holdfast_session", cookie)
    client.headers["X-CSRF-Token"] = csrf
    await put(client, "a", b"x")
    async with s3_of(console) as s3:
        assert (await s3.get(await link(client, key="a"))).headers["content-length"] == "1"
