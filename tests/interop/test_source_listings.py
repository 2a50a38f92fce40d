"""However a real source cuts its listing into pages, the migration sees every version once and in byte order."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

import pytest

from node.base.config.options import RemoteTargetConfig, Secret
from node.base.model.listings import ListRequest
from node.migration.source_lister import SourceLister
from node.runtime.network.http_client import HttpClient
from node.runtime.system.system_resources import SystemClock
from node.services.remote_s3.client import RemoteBucket
from tests.interop.source_data import set_versioning
from tests.servers import garage, minio, seaweedfs
from tests.servers.process import Servers

pytestmark = pytest.mark.timeout(600)
SOURCES = {
    "minio": (minio, minio.Minio),
    "seaweedfs": (seaweedfs, seaweedfs.SeaweedFS),
    "garage": (garage, garage.Garage),
}


def tricky_keys() -> list[str]:
    """Returns keys whose directory order differs from their byte order in many places. No key is also a folder."""
    chance = random.Random(1)
    names = ("a", "a-b", "a.b", "a b", "a.z", "a0", "b", "b+", "ü")
    keys = {"/".join(chance.choices(names, k=chance.randint(1, 3))) for _ in range(45)}
    keys |= {"log", *(f"log-{number:02}" for number in range(15))}
    keys |= {"img/1", "img/2", *(f"img.{number:02}" for number in range(12))}
    return sorted(key for key in keys if not any(other.startswith(f"{key}/") for other in keys))


@pytest.fixture(scope="module")
def started(servers: Servers) -> Iterator[dict[str, Any]]:
    yield {name: launch(servers) for name, (_, launch) in SOURCES.items()}


@pytest.mark.parametrize(
    ("source", "versioned"),
    [
        ("minio", False),
        ("minio", True),
        ("seaweedfs", False),
        ("seaweedfs", True),
        ("garage", False),
    ],
)
async def test_pages_of_any_size_hold_everything(
    started: dict[str, Any], source: str, versioned: bool
) -> None:
    server, module, bucket = started[source], SOURCES[source][0], f"keys-{versioned}".lower()
    server.s3.create_bucket(Bucket=bucket)
    if versioned:
        set_versioning(server.s3, bucket)
    written: dict[str, list[str]] = {}
    for number, key in enumerate(tricky_keys()):
        count = (13 if number == 7 else 1 + number % 3) if versioned else 1
        results = [server.s3.put_object(Bucket=bucket, Key=key, Body=b"x") for _ in range(count)]
        written[key] = [one["VersionId"] if versioned else "" for one in reversed(results)]
    remote = RemoteTargetConfig(
        endpoint=server.url,
        region=server.s3.meta.region_name,
        access_key=module.USER,
        secret=Secret(module.PASSWORD),
    )
    there = RemoteBucket(remote, bucket, HttpClient().send, SystemClock())

    async def listed(**options: Any) -> list[tuple[str, list[str]]]:
        found, after = [], ""
        while after is not None:
            # Each page may be requested by another node, which knows nothing of the earlier ones.
            page = await SourceLister(source, there, versioned).list_page(
                ListRequest(after=after, **options)
            )
            rows = [(key, [one.version for one in each]) for key, each in page.keys.items()]
            found += sorted([*rows, *((name, []) for name in page.prefixes)])
            assert page.after is None or page.after > after
            after = page.after
        return found

    def level(prefix: str) -> list[tuple[str, list[str]]]:
        rows = {}
        for key, versions in written.items():
            name, slash, _ = key.removeprefix(prefix).partition("/")
            if key.startswith(prefix):
                rows[prefix + name + slash] = [] if slash else versions
        return sorted(rows.items())

    for limit in (1, 4, 9, 1000):
        assert await listed(limit=limit) == list(written.items()), limit
        below = [row for row in written.items() if row[0].startswith("a")]
        assert await listed(limit=limit, prefix="a") == below, limit
        for prefix in ("", "a", "a/"):
            found = await listed(limit=limit, prefix=prefix, delimiter="/")
            assert found == level(prefix), (limit, prefix)
