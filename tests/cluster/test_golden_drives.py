"""Checks that the current version opens the drives of each release, returns the same data and accepts new writes.

Each folder of tests/golden/releases has the drives of small clusters (drives.tar.gz) and, for each cluster, its
test credentials and the responses of that release. golden_drives.py generates such a folder.
"""

from __future__ import annotations

import json
import shutil
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from xxhash import xxh3_64_digest

from node.cli.dev import Credentials
from node.cluster.drives.format_file import upgrade_format

from .dev_cluster import ROOT, DevCluster
from .golden_drives import SETTINGS, take_snapshot
from .snapshots import diff_snapshots, make_client, result_or_code

RELEASES = ROOT / "tests" / "golden" / "releases"
CLUSTERS = sorted(RELEASES.glob("*/*.json"))

# CI opens each release, each stored format and each kind of installation.
IN_CI = (
    "76d3550-one-node",
    "76d3550-pools-two-pools",
    "ebd8a24-one-node",
    "4c66aa2b-one-drive",
    "148acab1-one-drive",
    "148acab1-four-nodes",
    "148acab1-grown",
    "59439053-one-drive",
    "59439053-four-nodes",
)

pytestmark = [pytest.mark.ci_cases(*IN_CI), pytest.mark.timeout(300)]


@pytest.fixture(scope="module", params=CLUSTERS, ids=lambda path: f"{path.parent.name}-{path.stem}")
def manifest(request: pytest.FixtureRequest) -> dict[str, Any]:
    return {"path": request.param, **json.loads(request.param.read_text())}


@pytest.fixture(scope="module")
def world(
    manifest: dict[str, Any], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[DevCluster]:
    world = open_cluster(manifest)
    try:
        start(world, manifest, tmp_path_factory.mktemp("drives"))
        yield world
    finally:
        world.down()


def open_cluster(manifest: dict[str, Any]) -> DevCluster:
    user, password = manifest["keys"]["root"]
    return (SingleNode if manifest.get("serve") else DevCluster)(
        nodes=manifest["nodes"],
        pools=manifest["pools"],
        drives=manifest["drives"],
        credentials=Credentials(
            user=user, password=password, cluster_secret=manifest["cluster_secret"]
        ),
        **SETTINGS,
    )


class SingleNode(DevCluster):
    """`holdfast serve DIR...`, which must find its secrets on the drives."""

    def start(self, node: int) -> None:
        member = self.members[node - 1]
        ports = {
            k: member.environment[k] for k in ("HOLDFAST_S3_LISTEN", "HOLDFAST_CONSOLE_LISTEN")
        }
        drives = sorted(member.directory.glob("disk*"))
        self.processes[node] = self.servers.start_node(
            member.name, *drives, PYTHONPATH=self.programs[node], **ports
        )


def start(world: DevCluster, manifest: dict[str, Any], scratch: Path) -> None:
    unpack(manifest["path"], scratch, world)
    if not manifest.get("serve"):
        update_node_names(world)
    world.listed_pools = manifest["pools"]
    for node in world.numbers:
        world.start(node)
    world.wait_ready(*world.numbers)


def unpack(path: Path, folder: Path, world: DevCluster) -> None:
    """Replaces the new cluster's drives with the archived ones."""
    with tarfile.open(path.with_name("drives.tar.gz")) as archive:
        archive.extractall(folder, (m for m in archive if m.name.startswith(f"{path.stem}/")))
    for node in world.numbers:
        new = world.members[node - 1].directory
        shutil.rmtree(new)
        shutil.move(folder / path.stem / new.name, new)


def update_node_names(world: DevCluster) -> None:
    """Node names contain ports, which differ in every run."""
    formats = sorted(world.dir.glob("node*/disk*/format.json"))
    pools = json.loads(formats[0].read_text())["pools"]
    names = [name for pool in pools for name in pool["nodes"]]

    def rename(data: bytes) -> bytes:
        for name, node in zip(names, world.numbers, strict=True):
            data = data.replace(f'"{name}"'.encode(), f'"{world.name(node)}"'.encode())
        return data

    for file in formats:
        file.write_bytes(rename(file.read_bytes()))
        # Since 0.3.0, these have the layout too, after a checksum. The names keep their length.
        for copy in (*file.parent.glob("votes"), *file.parent.glob("*/format.copy")):
            stored = copy.read_bytes()
            assert stored[:8] == xxh3_64_digest(stored[8:])
            renamed = rename(stored[8:])
            copy.write_bytes(xxh3_64_digest(renamed) + renamed)


def test_responses_match_those_of_the_release(world: DevCluster, manifest: dict[str, Any]) -> None:
    assert len(manifest["seen"]) > 80
    assert diff_snapshots(manifest["seen"], take_snapshot(world, manifest["keys"])) == []


def test_old_keys_locks_uploads_and_versions_keep_working(
    world: DevCluster, manifest: dict[str, Any]
) -> None:
    s3 = {
        who: make_client(world.s3_url(len(world.members)), key)
        for who, key in manifest["keys"].items()
    }
    assert (
        result_or_code(s3["reader"].get_object, Bucket="plain", Key="small")["ContentLength"] == 100
    )
    assert (
        result_or_code(s3["reader"].put_object, Bucket="plain", Key="no", Body=b"")
        == "AccessDenied"
    )
    assert "ETag" in result_or_code(s3["writer"].put_object, Bucket="plain", Key="new", Body=b"new")

    for key in manifest.get("deleted", ()):
        assert result_or_code(s3["root"].get_object, Bucket="plain", Key=key) == "NoSuchKey"
    if "revoked" in s3:
        assert result_or_code(s3["revoked"].list_buckets) == "InvalidAccessKeyId"

    key, version = manifest["locked"]
    locked = {"Bucket": "locked", "Key": key, "VersionId": version}
    assert result_or_code(s3["root"].delete_object, **locked) == "AccessDenied"
    assert isinstance(result_or_code(s3["root"].get_object, **locked), dict)

    upload = manifest["upload"]
    at = {"Bucket": "plain", "Key": upload["key"]}
    done = result_or_code(
        s3["root"].complete_multipart_upload,
        **at,
        UploadId=upload["id"],
        MultipartUpload={"Parts": upload["parts"]},
    )
    assert "ETag" in done
    assert result_or_code(s3["root"].get_object, **at)["Body"] == upload["sha256"]

    doc = {"Bucket": "versions", "Key": "doc"}
    before = s3["root"].get_object(**doc)
    s3["root"].put_object(**doc, Body=b"by a later release")
    assert s3["root"].get_object(**doc)["Body"].read() == b"by a later release"
    older = s3["root"].get_object(**doc, VersionId=before["VersionId"])
    assert older["Body"].read() == before["Body"].read()


# Since 0.3.0, stores already have a layout.
@pytest.mark.ci_cases(*(case for case in IN_CI if not case.startswith(("148acab1", "59439053"))))
def test_finalizing_starts_the_layout_and_moves_no_shard(
    world: DevCluster, manifest: dict[str, Any]
) -> None:
    def read_formats() -> list[dict[str, Any]]:
        files = sorted(world.dir.glob("node*/disk*/format.json"))
        return [upgrade_format(json.loads(file.read_text())) for file in files]

    def read_placement() -> list[object]:
        return [
            (
                each["drive_id"],
                each["placement"],
                each["weights"],
                pool["sets"],
                pool["generations"],
            )
            for each in read_formats()
            for pool in each["pools"]
        ]

    def list_shard_files() -> set[tuple[Path, int]]:
        return {(file, file.stat().st_ino) for file in world.dir.glob("node*/disk*/**/shards/*/*")}

    world.wait_repaired(90)
    placement, shards = read_placement(), list_shard_files()
    seen = take_snapshot(world, manifest["keys"])
    world.command("upgrade", "finalize", "--yes")
    world.until(lambda: all(each.get("members") for each in read_formats()), "the stored layout")
    assert diff_snapshots(seen, take_snapshot(world, manifest["keys"])) == []
    assert read_placement() == placement
    assert shards and list_shard_files() <= shards  # files of deleted objects may be reclaimed


def test_every_object_has_all_its_shards(world: DevCluster) -> None:
    world.wait_repaired(90)


@pytest.mark.full
def test_one_added_drive_gets_data(world: DevCluster, manifest: dict[str, Any]) -> None:
    world.command("upgrade", "finalize", "--yes")
    seen, new = take_snapshot(world, manifest["keys"]), world.dir / "added"
    new.mkdir()
    node = "" if len(world.members) == 1 else world.name(1)
    world.command("drive", "add", f"{node}{new}", "--yes", "--wait")
    if manifest["nodes"] == manifest["drives"] == 1:
        world.command("layout", "set", "1+1", "--yes", "--wait")
    else:  # on one file system, a further drive need not add capacity
        world.command("drive", "remove", f"{node}{world.drive(1, 1)}", "--yes", "--wait")
    assert any(new.glob("slots/*/shards/*/*"))
    assert diff_snapshots(seen, take_snapshot(world, manifest["keys"])) == []
    world.wait_repaired(90)
