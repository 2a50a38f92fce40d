"""Reads what real MinIO wrote, from drives that are missing, stale or corrupt, and compares it with MinIO's answers."""

from __future__ import annotations

import random
import shutil
from pathlib import Path
from typing import Any

import pytest

from node.base.errors import TargetFailed
from node.migration.minio_drives import deletion, highwayhash
from node.migration.minio_drives.installation import Installation, read_drive
from node.migration.minio_drives.key_walk import KeyWalker
from node.migration.minio_drives.object_data import UnreadableData, read_data
from tests.interop.source_data import MIB, set_versioning
from tests.servers.process import report_missing
from tests.servers.takeover import COMPRESSION, MinioFolders

BUCKETS = ("plain", "versions")
UNREADABLE = "unreadable"


def write_at_random(s3: Any, rng: random.Random) -> None:
    for _ in range(70):
        at = {"Bucket": rng.choice(BUCKETS), "Key": rng.choice("abcde") + rng.choice(("", ".log"))}
        listed = s3.list_object_versions(Bucket=at["Bucket"], Prefix=at["Key"]).get("Versions", [])
        ids = [each["VersionId"] for each in listed if each["Key"] == at["Key"]]
        action = rng.choice(
            ("put", "put", "put", "delete", "delete version", "tag", "copy", "copy")
        )
        if action == "put":
            size = rng.choice((0, 1, 33, 5000, 5000, 700_001, MIB + 7))
            s3.put_object(**at, Body=(rng.randbytes(size // 2 + 1) * 2)[:size])
        elif action == "delete":
            s3.delete_object(**at)
        elif ids and action == "delete version":
            s3.delete_object(**at, VersionId=rng.choice(ids))
        elif ids and action == "copy":  # onto itself, which leaves the shards where they are
            source = at | {"VersionId": rng.choice(ids)}
            s3.copy_object(**at, CopySource=source, MetadataDirective="REPLACE")
        elif ids:
            tags = {"TagSet": [{"Key": "n", "Value": str(rng.random())}]}
            s3.put_object_tagging(**at, VersionId=rng.choice(ids), Tagging=tags)


def ask_minio(s3: Any) -> dict[tuple[str, str, str], Any]:
    found: dict[tuple[str, str, str], Any] = {}
    for bucket in BUCKETS:
        listing = s3.list_object_versions(Bucket=bucket)
        for each in listing.get("DeleteMarkers", []):
            found[bucket, each["Key"], each["VersionId"]] = None
        for each in listing.get("Versions", []):
            at = {"Bucket": bucket, "Key": each["Key"], "VersionId": each["VersionId"]}
            tags = "".join(f"n={tag['Value']}" for tag in s3.get_object_tagging(**at)["TagSet"])
            found[bucket, each["Key"], each["VersionId"]] = s3.get_object(**at)["Body"].read(), tags
    return found


def open_drives(folders: list[Path]) -> Installation:
    return Installation(filter(None, (read_drive(str(folder)) for folder in folders)))


def read_files(folders: list[Path]) -> dict[tuple[str, str, str], Any]:
    installation, found = open_drives(folders), {}
    for bucket in BUCKETS:
        for key in KeyWalker().iter_candidates(installation, bucket):
            for original in installation.read_key(bucket, key):
                metadata = original.metadata
                try:
                    data = read_data(original, 0, metadata.size)
                    tags = dict(metadata.headers).get("x-amz-tagging", "")
                    seen = None if metadata.is_marker else (data, tags)
                except UnreadableData:
                    seen = UNREADABLE
                found[bucket, key, metadata.version_id] = seen
    return found


def corrupt(drive: Path, rng: random.Random) -> None:
    for file in sorted(path for name in BUCKETS for path in (drive / name).rglob("*")):
        if file.is_file():
            data, at = bytearray(file.read_bytes()), rng.randrange(file.stat().st_size)
            kind = rng.choice(("flip", "flip", "truncate", "zero", "keep"))
            if kind == "flip":
                data[at] ^= 1 << rng.randrange(8)
            elif kind != "keep":
                data[at:] = bytes(len(data) - at) if kind == "zero" else b""
            file.write_bytes(data)


@pytest.fixture(
    scope="module",
    params=[
        (4, 2),
        *(pytest.param(each, marks=pytest.mark.full) for each in ((1, 0), (2, 1), (7, 2), (20, 4))),
    ],
    ids=str,
)
def written(request, servers):
    """Each drive in its current, stale and corrupt state, the parity, and what MinIO serves."""
    (count, parity), rng = request.param, random.Random(1)
    root = servers.dir / str(count)
    settings = COMPRESSION | {"MINIO_STORAGE_CLASS_STANDARD": f"EC:{parity}"}
    with MinioFolders(servers, root / "current", count, **settings) as minio:
        for bucket in BUCKETS:
            minio.s3.create_bucket(Bucket=bucket)
        set_versioning(minio.s3, "versions")
        write_at_random(minio.s3, rng)
        shutil.copytree(root / "current", root / "stale", ignore=shutil.ignore_patterns("tmp"))
        write_at_random(minio.s3, rng)
        expected = ask_minio(minio.s3)
    shutil.copytree(root / "current", root / "corrupt")
    for drive in minio.drives:
        corrupt(root / "corrupt" / drive.name, rng)
    return root, count, parity, expected


def choose_drives(root: Path, count: int, bad: int, kinds: list[str], seed: int) -> list[Path]:
    rng = random.Random(seed)
    states = rng.choices(kinds, k=bad) + ["current"] * (count - bad)
    rng.shuffle(states)
    folders = [root / state / f"d{number}" for number, state in enumerate(states, start=1)]
    return rng.sample(folders, count)


def test_damage_within_the_parity_changes_nothing(written):
    root, count, parity, expected = written
    assert len(expected) > 15
    for seed in range(40):
        folders = choose_drives(root, count, parity, ["missing", "stale", "corrupt"], seed)
        # MinIO acknowledges a write only if more than half of the drives have it.
        if 2 * sum(folder.parent.name == "stale" for folder in folders) < count:
            assert read_files(folders) == expected, folders


def test_damage_beyond_the_parity_gives_neither_wrong_nor_missing_objects(written):
    root, count, parity, expected = written
    unreadable = 0
    for seed in range(20):
        bad = random.Random(seed).randint(parity + 1, count)
        folders = choose_drives(root, count, bad, ["missing", "corrupt", "corrupt"], seed)
        try:
            found = read_files(folders)
        except TargetFailed:
            continue
        for name, seen in found.items():
            assert seen == UNREADABLE or seen == expected[name], (name, folders)
        for bucket, key, _ in expected.keys() - found.keys():
            assert found[bucket, key, "null"] == UNREADABLE
        unreadable += UNREADABLE in found.values()
    assert unreadable


class PowerOff(Exception):
    pass


def test_a_deletion_that_stops_at_any_step_revives_nothing_and_can_be_repeated(
    written, tmp_path, monkeypatch
):
    root, count, parity, expected = written
    key = max({name[1] for name in expected if name[0] == "versions"})
    folders = choose_drives(root, count, min(parity, (count - 1) // 2), ["stale"], 1)
    for step in range(10_000):
        copies = [tmp_path / str(step) / folder.name for folder in folders]
        for folder, copy in zip(folders, copies, strict=True):
            shutil.copytree(folder / ".minio.sys", copy / ".minio.sys", ignore=only_format)
            if (folder / "versions" / key).exists():
                shutil.copytree(folder / "versions" / key, copy / "versions" / key)
        installation, left = open_drives(copies), iter(range(step))

        def unlink(path, real=deletion.os.unlink, left=left):
            if next(left, None) is None:
                raise PowerOff()
            real(path)

        with monkeypatch.context() as patch:
            patch.setattr(deletion.os, "unlink", unlink)
            try:
                deletion.delete_key(installation, "versions", key)
            except PowerOff:
                pass
            else:
                break
        for name, seen in read_files(copies).items():
            assert seen == UNREADABLE or seen == expected[name]
        if installation.read_key("versions", key):
            deletion.delete_key(installation, "versions", key)
        assert deletion.delete_remains(installation, "versions") == []
    assert step >= count


def only_format(_folder: str, names: list[str]) -> list[str]:
    return [name for name in names if name != "format.json"]


def test_the_hash_in_python_is_that_of_the_library():
    library = highwayhash.load_library()
    if library is None:
        report_missing(highwayhash.LIBRARY)
    rng = random.Random(1)
    for size in range(130):
        key, data = rng.randbytes(32), rng.randbytes(size)
        assert highwayhash.compute_hash(key, data) == library(key, data)
