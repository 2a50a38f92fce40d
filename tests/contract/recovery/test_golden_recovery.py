"""`holdfast recover`, and a reader that follows the format's reference page, on the drives of each release."""

import json
import shutil

import pytest

from node.storage_engine.salvage import offline_catalog
from node.storage_engine.salvage.procedure import salvage_drive

from .format_reader import FormatReader, read_journal
from .harness import CLIENT_KEY, RELEASES, Released, flip_byte, recover

STORES = sorted(f"{path.parent.name}/{path.stem}" for path in RELEASES.glob("*/*.json"))


@pytest.mark.ci_cases("76d3550/four-nodes", "148acab1/grown", "59439053/one-node")
@pytest.mark.parametrize("name", STORES)
def test_every_version_returns_with_its_metadata(name, tmp_path, monkeypatch):
    monkeypatch.setattr(offline_catalog, "MAX_LOG_BYTES_IN_MEMORY", 0)
    store = Released(name, tmp_path)
    for catalog in tmp_path.glob("*/*/*/catalog"):  # as an interrupted flush leaves them
        for number in range(4, 40):
            if not any(catalog.glob(f"*{number:06}*")):
                (catalog / f"{number:06}.blob").write_bytes(b"torn")
    result = recover([*reversed(store.drives), store.drives[0]], tmp_path / "out", **store.options)
    store.check(result.versions())
    assert result.summary.is_complete
    entries = {(e["bucket"], e["key"], e.get("version_id", "null")): e for e in result.entries}
    for version, (listed, read, *_) in store.seen.items():
        entry = entries[version]
        assert entry.get("noncurrent", False) != listed["IsLatest"]
        assert (f'"{entry["etag"]}"', entry.get("metadata", {})) == (read["ETag"], read["Metadata"])
        lock = entry.get("object_lock", {})
        assert lock.get("mode") == read.get("ObjectLockMode")
        assert lock.get("legal_hold", "OFF") == read.get("ObjectLockLegalHoldStatus", "OFF")
    # Without one drive, the reference page's erasure code is needed too.
    store.check(FormatReader(store.drives[-3:], store.secret, CLIENT_KEY).read_objects())


def test_the_reference_page_describes_the_journal(tmp_path):
    store = Released("148acab1/one-drive", tmp_path)
    store.check(FormatReader(store.drives, store.secret, CLIENT_KEY, read_journal).read_objects())


@pytest.mark.ci_cases("ebd8a24/four-nodes")
@pytest.mark.parametrize("name", ["ebd8a24/four-nodes", "148acab1/one-node"])
def test_half_of_the_drives_suffice_without_any_format(name, tmp_path):
    store = Released(name, tmp_path)
    cluster_id = json.loads((store.drives[0] / "format.json").read_text())["cluster_id"]
    for path in list(tmp_path.rglob("format.*")):
        path.unlink()
    first = recover(store.drives[2:], tmp_path / "out", **store.options)
    missing = [entry for entry in first.entries if entry["status"] == "missing"]
    assert missing and all("--cluster-id" in entry["reason"] for entry in missing)
    second = recover(store.drives[2:], tmp_path / "out", cluster_id=cluster_id, **store.options)
    store.check(second.versions())
    assert second.summary.is_complete and not first.summary.is_complete


def lose_catalog_and_format(drive):
    for path in [*drive.rglob("format.*"), drive / "identity"]:
        if path.parent.name != "journal":
            path.unlink()
    shutil.rmtree(drive / "catalog")


def corrupt_tables(drive):
    for path in drive.glob("catalog/*.sst"):
        flip_byte(path, path.stat().st_size // 2)


def lose_logs(drive):
    for path in drive.glob("catalog/*.log"):
        path.write_bytes(b"")


def lose_manifest_and_journal(drive):
    shutil.rmtree(drive / "journal")
    next(drive.glob("catalog/MANIFEST-*")).unlink()


def quarantine_files(drive):
    (drive / "quarantine").mkdir(exist_ok=True)
    for path in list(drive.glob("shards/*/*")):
        path.rename(drive / "quarantine" / path.name)
    for path in list(drive.glob("segments/*")):
        path.rename(drive / "quarantine" / f"segment-{path.name}")


def keep_only_salvaged(drive):
    shutil.rmtree(drive / "catalog")
    salvage_drive(drive, lambda *_: None)
    shutil.rmtree(drive / "catalog")
    (unnamed := drive / "salvaged/1/unnamed").mkdir(exist_ok=True)
    for path in [*drive.glob("shards/*/*"), *drive.glob("segments/*")]:
        path.rename(unnamed / str(path.relative_to(drive)).replace("/", "-"))


def retire(drive):
    moved = drive.rename(drive.with_name("moved"))
    drive.mkdir()
    moved.rename(drive / "retired")


EXACT = (lose_catalog_and_format, corrupt_tables, lose_logs, quarantine_files)


@pytest.mark.ci_cases("lose_catalog_and_format", "keep_only_salvaged")
@pytest.mark.parametrize("damage", [*EXACT, lose_manifest_and_journal, keep_only_salvaged, retire])
def test_a_damaged_single_drive_needs_no_secret(damage, tmp_path):
    store = Released("148acab1/one-drive", tmp_path)
    damage(store.drives[0])
    result = recover(store.drives, tmp_path / "out", **store.options | {"secrets": ()})
    store.check(result.versions())
    assert result.summary.is_complete == (damage in EXACT)


def test_a_missing_erasure_set_is_reported(tmp_path):
    store = Released("76d3550-pools/two-pools", tmp_path)
    result = recover(store.drives[:2], tmp_path / "out", bucket="versions", is_listing=True)
    assert any("erasure set 1" in gap for gap in result.summary.gaps)


def test_a_bucket_and_a_prefix_select_versions(tmp_path):
    store = Released("76d3550-pools/two-pools", tmp_path)
    assert not recover(store.drives, tmp_path / "a", bucket="versions", prefix="de").entries
    result = recover(store.drives, tmp_path / "b", prefix="de", all_versions=True)
    assert result.outcomes() == {("deleted", "delete-marker", None), ("deleted", "recovered", b"")}
    assert not recover(store.drives, tmp_path / "c", bucket="version").summary.is_complete
