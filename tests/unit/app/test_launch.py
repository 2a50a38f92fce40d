"""What `holdfast serve FOLDER` does before the node starts, and the banner that it prints afterwards."""

from __future__ import annotations

import os
import stat
import threading

import pytest

from erasure.geometry import Geometry
from node.app.launch import folders
from node.app.launch.banner import format_banner
from node.base.errors import ConfigError
from tests.unit.app.launching import OWN, mark_formatted, serve, server, snapshot


@pytest.fixture(autouse=True)
def _work_in_a_temporary_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))


def test_the_first_start_creates_folders_and_private_credentials_on_every_drive(tmp_path):
    first = serve("my data/disk{1...4}")
    files = sorted(tmp_path.glob("my data/disk*/holdfast.env"))
    assert len(files) == 4 and len({file.read_text() for file in files}) == 1
    assert {stat.S_IMODE(file.stat().st_mode) for file in files} == {0o600}
    assert first.is_first_start and first.credentials_file == str(files[0])
    assert serve("other").settings.root_password != first.settings.root_password


def test_credentials_are_shown_until_a_start_has_formatted_the_drives():
    failed = serve("data")  # for example, because the port was in use
    first = serve("data")
    password = first.settings.root_password.value
    assert failed.settings.root_password.value == password
    assert password in format_banner(first, "1", [Geometry(k=1, n=1)], [["data"]])
    mark_formatted(first)
    later = serve("data")
    assert later.settings.root_password.value == password
    assert password not in format_banner(later, "1", [Geometry(k=1, n=1)], [["data"]])


def test_settings_in_a_drives_file_are_reported_unless_they_apply(tmp_path):
    mark_formatted(serve("data"))
    with (tmp_path / "data/holdfast.env").open("a") as file:
        file.write("HOLDFAST_REGION=eu-west-1\n")
    assert any("no effect: HOLDFAST_REGION." in each for each in serve("data").settings.warnings)
    sourced = serve("data", HOLDFAST_REGION="eu-west-1")
    assert not any("no effect" in each for each in sourced.settings.warnings)


def test_a_lost_or_damaged_copy_does_not_lose_the_credentials(tmp_path):
    first = mark_formatted(serve("disk{1...4}"))
    (tmp_path / "disk1/holdfast.env").unlink()
    (tmp_path / "disk2/holdfast.env").write_bytes(b"\xff\x00\x01")
    assert serve("disk{1...4}").settings.root_password == first.root_password
    assert (tmp_path / "disk1/holdfast.env").exists()


def test_a_damaged_only_copy_is_never_replaced(tmp_path):
    mark_formatted(serve("data"))
    (tmp_path / "data/holdfast.env.copy").unlink()
    (tmp_path / "data/holdfast.env").write_bytes(b"\xff\x00\x01")
    with pytest.raises(ConfigError, match="backup"):
        serve("data")


def test_configured_credentials_replace_generated_ones_and_keep_the_cluster_secret():
    first = mark_formatted(serve("data"))
    later = serve("data", **OWN)
    assert (later.settings.root_user, later.credentials_file) == ("operator", "")
    assert later.settings.cluster_secret == first.cluster_secret
    rotated = serve("data", HOLDFAST_CLUSTER_SECRET="another-cluster-secret", **OWN).settings
    assert rotated.previous_cluster_secret == first.cluster_secret


@pytest.mark.parametrize("start", [serve, server])
def test_configured_credentials_are_neither_stored_nor_replaced_when_they_are_missing(
    tmp_path, start
):
    first = start("data", **OWN)
    assert not any("operator" in file.read_text() for file in (tmp_path / "data").iterdir())
    assert OWN["HOLDFAST_ROOT_PASSWORD"] not in format_banner(
        first, "1", [Geometry(k=1, n=1)], [["data"]]
    )
    mark_formatted(first)
    with pytest.raises(ConfigError, match="HOLDFAST_ROOT_USER is not set"):
        start("data")


def test_server_has_minios_default_credentials_with_a_warning():
    first = mark_formatted(server("data"))
    assert (first.root_user, first.root_password.value) == ("minioadmin", "minioadmin")
    assert "minioadmin" in first.warnings[0]
    assert server("data").settings.root_user == "minioadmin"
    changed = server("data", MINIO_ROOT_USER="shop", MINIO_ROOT_PASSWORD="shop-password").settings
    assert changed.cluster_secret == first.cluster_secret is not None


@pytest.mark.parametrize(
    ("existing", "argument", "remedy"),
    [
        ("data/photo.jpg", "data", "other data"),
        ("data/photos/photo.jpg", "data", "other data"),
        ("data/format.json", "data", "other data"),
        ("data/.hidden/", "data", "other data"),
        ("data/disk3/photo.jpg", "data/disk{1...4}", "other data"),
        ("data", "data", "not a folder"),
        ("data", "data/disk1", "not a folder"),
        ("data/.minio.sys/", "data", "holdfast migrate"),
        ("data/.minio.sys/format.json", "data/disk{1...4}", "holdfast migrate"),
        ("data/disk2/.minio.sys/format.json", "data", "holdfast migrate"),
        ("data/.rustfs.sys/format.json", "data", "holdfast migrate"),
        ("data/disk1/format.json", "data", "disk{1...4}"),
    ],
)
def test_a_folder_with_other_data_is_refused_and_nothing_is_written(
    tmp_path, existing, argument, remedy
):
    (tmp_path / os.path.dirname(existing)).mkdir(parents=True, exist_ok=True)
    if not existing.endswith("/"):
        (tmp_path / existing).write_text("{}")
    before = snapshot(tmp_path)
    with pytest.raises(ConfigError) as caught:
        serve(argument)
    assert remedy in str(caught.value)
    assert snapshot(tmp_path) == before


def test_an_invalid_setting_creates_nothing(tmp_path):
    with pytest.raises(ConfigError, match="PARITY"):
        serve("data", HOLDFAST_PARITY="2")
    assert snapshot(tmp_path) == {}


def test_leftovers_without_data_do_not_prevent_the_first_start(tmp_path):
    for name in ("lost+found", "@eaDir/@tmp", "#recycle/old", ".zfs/snapshot", ".snapshot"):
        (tmp_path / "data" / name).mkdir(parents=True)
    for name in ("photos", "disk1", "catalog", "Not A Bucket"):
        (tmp_path / "data" / name).mkdir(parents=True)
    (tmp_path / "data/.gitkeep").touch()
    (tmp_path / "data/holdfast.env.new").write_text("HOLDFAST_ROOT_US")  # the power failed here
    assert serve("data").is_first_start
    assert folders.list_bucket_folders("data") == ["photos"]


def test_an_existing_node_starts_without_touching_a_missing_or_foreign_drive(tmp_path):
    mark_formatted(serve("disk{1...4}"))
    (tmp_path / "disk1").rename(tmp_path / "unmounted")
    (tmp_path / "disk2").rename(tmp_path / "swapped")
    (tmp_path / "disk2").mkdir()
    (tmp_path / "disk2/photo.jpg").touch()
    before = snapshot(tmp_path)
    assert not serve("disk{1...4}").is_first_start
    assert snapshot(tmp_path) == before


def test_a_hung_mount_is_reported_instead_of_blocking_the_start(monkeypatch):
    released = threading.Event()
    monkeypatch.setattr("node.app.launch.folder_threads.INSPECTION_TIMEOUT_S", 0.01)
    monkeypatch.setattr(os, "statvfs", lambda _: released.wait(60) and os.fstatvfs(-1))
    try:
        with pytest.raises(ConfigError, match="does not respond"):
            serve("data")
    finally:
        released.set()


def test_the_volumes_setting_creates_nothing_because_a_drive_may_not_be_mounted_yet(tmp_path):
    serve(HOLDFAST_VOLUMES=f"{tmp_path}/disk{{1...4}}", **OWN)
    assert snapshot(tmp_path) == {}


@pytest.mark.parametrize(
    ("disks", "parity", "tolerance"),
    [
        ("a", 0, "No redundancy: if this drive fails"),
        ("abcd", 2, "on the same device: if it fails, objects may be lost"),
        ("a bcd", 2, "on the same device: if it fails, objects may be lost"),
        ("a b cd", 2, "survive the failure of 1 drive. Writes then pause"),
        ("a b c d", 2, "2 drives. Writes continue after the failure of 1 drive"),
        ("a b c d e", 2, "2 drives. Writes continue after the failure of 1 drive"),
    ],
)
def test_the_banner_states_the_true_tolerance(disks, parity, tolerance):
    code = Geometry(k=2, n=4) if parity else Geometry(k=1, n=1)
    assert tolerance in format_banner(serve("data"), "1", [code], disks.split())
