"""Tests the import of bucket settings from a MinIO export: authorization, validation and unsupported settings."""

from __future__ import annotations

import hashlib
import json
from typing import Any

import httpx
import pytest

from node.base import limits
from node.base.model.object_lock_rules import OBJECT_LOCK
from node.base.model.versions import VERSIONING
from node.services.buckets.quota import get_quota
from tests.fakes import minio_archives
from tests.fakes.console_server import Console
from tests.fakes.minio_archives import allow_policy, bucket_archive, iam_archive


def bucket(**files: str) -> dict[str, str]:
    """Returns the exported files of a bucket without versioning and object lock."""
    always = minio_archives.bucket_export()
    del always["versioning.xml"], always["object-lock.xml"]
    return always | {name.replace("__", "."): text for name, text in files.items()}


LIFECYCLE = (
    "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><Prefix>tmp/</Prefix></Filter>"
    "<Expiration><Days>30</Days></Expiration></Rule>"
    "<ExpiryUpdatedAt>2026-05-04T10:43:54.106116014Z</ExpiryUpdatedAt></LifecycleConfiguration>"
)
RETENTION = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>GOVERNANCE</Mode><Days>3</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)
OPEN = allow_policy("s3:GetObject", resource="arn:aws:s3:::photos/*")
OPEN["Statement"][0]["Principal"] = {"AWS": ["*"]}
TAGS = "<Tagging><TagSet><Tag><Key>team</Key><Value>press</Value></Tag></TagSet></Tagging>"
ARCHIVE = bucket_archive(
    photos=bucket(policy__json=json.dumps(OPEN), tagging__xml=TAGS, quota__json='{"quota":1024}'),
    docs=bucket(lifecycle__xml=LIFECYCLE),
    vault=minio_archives.bucket_export(**{"object-lock.xml": RETENTION}),
)


@pytest.fixture(autouse=True)
def long_identity_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Prevents identity timeouts on a busy machine."""
    monkeypatch.setattr(limits, "CONSOLE_IDENTITY_TIMEOUT_S", 60.0)


async def sent(
    console: Console, archive: bytes, who: tuple[str, str] | None = None, **query: str
) -> httpx.Response:
    access: dict[str, Any] = {} if who is None else {"access_key": who[0], "secret": who[1]}
    return await console.signed(
        "POST",
        "/admin/v1/buckets/import",
        query=tuple(query.items()),
        payload=hashlib.sha256(archive).hexdigest(),
        sends=archive,
        **access,
    )


async def settings(console: Console) -> dict[str, dict[str, str]]:
    page = await console.store.list_bucket_page("", 1000, deadline=1e9)
    return {each.name: each.settings for each in page.buckets}


async def test_import_applies_exactly_the_exported_settings() -> None:
    console = Console()
    dry = await sent(console, ARCHIVE, dry_run="true")
    assert (dry.json()["lost"], dry.json()["conflicts"]) == ([], [])
    assert dry.json()["done"] == [
        "bucket docs",
        "lifecycle rules of docs",
        "bucket photos",
        "policy of photos",
        "tags of photos",
        "quota of photos",
        "bucket vault",
        "versions of vault",
        "object lock of vault",
    ]
    assert await settings(console) == {}
    assert (await sent(console, ARCHIVE)).json() == dry.json()
    found = await settings(console)
    assert get_quota(found["photos"]).size_bytes == 1024
    assert "ExpiryUpdatedAt" not in found["docs"]["lifecycle"]
    assert found["vault"][OBJECT_LOCK] and found["vault"][VERSIONING] == "Enabled"
    assert not {VERSIONING, OBJECT_LOCK} & (found["photos"].keys() | found["docs"].keys())
    assert (await sent(console, ARCHIVE)).json()["done"] == []


async def test_an_archive_that_marks_every_bucket_as_locked_needs_a_decision() -> None:
    """Some MinIO releases write such an archive regardless of the bucket's settings."""
    marked = minio_archives.bucket_export()
    archive = bucket_archive(
        docs=marked, photos=marked, vault=marked | {"object-lock.xml": RETENTION}
    )
    console = Console()
    refused = await sent(console, archive)
    assert refused.status_code == 409 and "object lock of photos" in refused.json()["message"]
    for query, locked in (("partial", {"vault"}), ("all_locked", {"docs", "photos", "vault"})):
        assert (await sent(console, archive, **{query: "true"})).status_code == 200
        found = await settings(console)
        assert {name for name in found if {VERSIONING, OBJECT_LOCK} <= found[name].keys()} == locked


async def test_rejection_counts_the_unlisted_problems() -> None:
    archive = bucket_archive(**{f"bucket{n}": bucket(replication__xml="<a/>") for n in range(23)})
    assert "and 3 more" in (await sent(Console(), archive)).json()["message"]


async def test_unsupported_setting_blocks_import_unless_partial() -> None:
    console = Console()
    moves = LIFECYCLE.replace("Expiration>", "Transition>").replace(
        "</Days>", "</Days><StorageClass>COLD</StorageClass>"
    )
    archive = bucket_archive(
        docs=bucket(lifecycle__xml=moves, tagging__xml=TAGS, replication__xml="<a/>"),
        photos=bucket(quota__json='{"quota":1024,"rate":5}'),
    )
    refused = await sent(console, archive)
    assert (refused.status_code, refused.json()["code"]) == (409, "ImportRefused")
    for each in ("lifecycle rules of docs", "replication of docs", "quota of photos"):
        assert each in refused.json()["message"]
    assert await settings(console) == {}
    done = (await sent(console, archive, partial="true")).json()["done"]
    assert done == ["bucket docs", "tags of docs", "bucket photos"]


async def test_rustfs_export_with_extra_files_and_null_quota() -> None:
    console = Console()
    root = "PublicAccessBlockConfiguration"
    blocked = f"<{root}><BlockPublicPolicy>true</BlockPublicPolicy></{root}>"
    none = '{"quota":null,"quota_type":"Hard","created_at":null}'
    files = bucket(
        quota__json=none, **{"bucket-acl.json": "{}", "public-access-block.xml": blocked}
    )
    answer = (await sent(console, bucket_archive(docs=files))).json()
    assert (answer["done"], answer["lost"]) == (["bucket docs", "public access block of docs"], [])
    newer = bucket_archive(photos=bucket(**{"tables.json": "{}"}))
    refused = (await sent(console, newer)).json()
    assert "tables.json of photos" in refused["message"]


async def test_empty_policy_file_is_rejected() -> None:
    refused = (await sent(Console(), bucket_archive(photos=bucket(policy__json="\n")))).json()
    assert "policy of photos: policy.json is empty" in refused["message"]


async def test_import_requires_permission_for_each_operation() -> None:
    console = Console()
    users = iam_archive()
    path, digest = "/admin/v1/identities/import", hashlib.sha256(users).hexdigest()
    assert (await console.signed("POST", path, payload=digest, sends=users)).status_code == 200
    await console.store.create_bucket("photos", "root", deadline=1e9)
    refused = await sent(console, ARCHIVE, ("carla", "carla-secret"), dry_run="true")
    assert refused.status_code == 403
    assert (await settings(console)) == {"photos": {}}


@pytest.mark.parametrize(
    ("archive", "message"),
    [(ARCHIVE[:-50], "not a complete zip"), (iam_archive(), "no bucket settings")],
)
async def test_truncated_or_wrong_archive_is_rejected(archive: bytes, message: str) -> None:
    answer = await sent(Console(), archive)
    assert answer.status_code == 400 and message in answer.json()["message"]
