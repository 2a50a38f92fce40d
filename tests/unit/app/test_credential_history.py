"""Once root credentials were configured, neither MinIO's default nor generated ones return."""

from __future__ import annotations

import errno
import os
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from iam.model import Directory
from iam.secrets import derive_kek
from node.app.launch import credential_history
from node.base.errors import ConfigError
from node.services.identity.directory_encryption import DirectoryCipher, KeyEncryptionKeys
from tests.fakes.virtual_time import SeededRng
from tests.unit.app.launching import OWN, mark_formatted, remove_checksums, serve, server, snapshot

SECRET = {"HOLDFAST_CLUSTER_SECRET": "a-long-cluster-secret-0123456789"}
DEFAULT = {"MINIO_ROOT_USER": "minioadmin", "MINIO_ROOT_PASSWORD": "minioadmin"}


@pytest.fixture(autouse=True)
def _work_in_a_temporary_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))


@pytest.fixture
def cluster(tmp_path):
    urls = [f"http://127.0.0.1:{port}{tmp_path}/{port}" for port in (9000, 9100)]
    return lambda **env: server(*urls, **env)


@pytest.mark.parametrize("drives", ["disk1", "disk{1...4}"])
@pytest.mark.parametrize("kept", [{}, SECRET])
@pytest.mark.parametrize("first", [{}, OWN])
@pytest.mark.parametrize("start", [serve, server])
def test_missing_credentials_are_refused_after_configured_ones(
    tmp_path, start, first, kept, drives
):
    mark_formatted(start(drives, **first, **kept))
    if not first:
        start(drives, **OWN, **kept)
    if drives != "disk1":
        shutil.rmtree("disk1")
        os.mkdir("disk1")
    (tmp_path / "empty").touch()
    before = snapshot(tmp_path)
    for left in (
        {},
        dict.fromkeys(DEFAULT, ""),
        {"MINIO_ROOT_USER": "operator"},
        {"MINIO_ROOT_PASSWORD": "operator-password"},
        *(
            {f"{name}_FILE": file for name in names}
            for names in (OWN, DEFAULT)
            for file in ("empty", "missing")
        ),
    ):
        with pytest.raises(ConfigError, match="ROOT_"):
            start(drives, **left, **kept)
    assert snapshot(tmp_path) == before
    assert start(drives, **OWN, **kept).settings.root_user == "operator"


@pytest.mark.parametrize("start", [serve, server])
def test_a_first_start_that_failed_leaves_no_way_back(start):
    start("data")
    mark_formatted(start("data", **OWN))
    with pytest.raises(ConfigError):
        start("data")


def test_credentials_count_however_the_drives_are_named(tmp_path):
    mark_formatted(server("data"))
    serve(HOLDFAST_VOLUMES=f"{tmp_path}/data", **OWN)
    with pytest.raises(ConfigError):
        server("data")


def test_a_drive_that_missed_the_change_does_not_bring_the_default_back():
    mark_formatted(server("disk{1...4}"))
    os.rename("disk1", "away")
    assert server("disk{1...4}").settings.root_user == "minioadmin"
    server("disk{1...4}", **OWN)
    os.rename("away", "disk1")
    for missing in ("", "234"):
        for number in missing:
            shutil.rmtree(f"disk{number}")
        with pytest.raises(ConfigError):
            server("disk{1...4}")


def test_passing_the_generated_credentials_does_not_replace_them():
    first = mark_formatted(serve("data"))
    serve(
        "data", HOLDFAST_ROOT_USER=first.root_user, HOLDFAST_ROOT_PASSWORD=first.root_password.value
    )
    assert serve("data").settings.root_password == first.root_password


@pytest.mark.parametrize("upgraded_with", [{}, OWN])
def test_a_node_of_0_2_keeps_the_default_until_it_starts_with_a_password(upgraded_with):
    mark_formatted(server("data"))
    os.unlink("data/root_is_default")
    remove_checksums()
    user = server("data", **upgraded_with).settings.root_user
    assert user == ("operator" if upgraded_with else "minioadmin")
    server("data", **OWN)
    with pytest.raises(ConfigError):
        server("data")


def test_a_generated_secret_does_not_bring_the_default_back_if_the_record_is_lost():
    mark_formatted(server("data", **OWN))
    os.unlink("data/root_is_configured")
    with pytest.raises(ConfigError, match="ROOT_USER"):
        server("data")


def test_drives_without_any_evidence_need_the_default_to_be_named_once():
    mark_formatted(server("data", **SECRET))
    os.unlink("data/root_is_default")
    with pytest.raises(ConfigError, match="set both to minioadmin"):
        server("data", **SECRET)
    server("data", **DEFAULT, **SECRET)
    assert server("data", **SECRET).settings.root_user == "minioadmin"


def test_a_cluster_keeps_the_default_until_it_gets_a_password(cluster):
    mark_formatted(cluster())
    assert cluster().settings.root_user == "minioadmin"
    cluster(**OWN)
    with pytest.raises(ConfigError):
        cluster()


@pytest.mark.parametrize("secret", [SECRET, {"MINIO_ROOT_PASSWORD_OLD": "the-previous-password"}])
def test_an_empty_node_cannot_join_a_cluster_with_the_default(cluster, secret):
    with pytest.raises(ConfigError, match="cluster secret"):
        cluster(**secret)
    assert cluster(**secret, **DEFAULT).settings.root_user == "minioadmin"


def test_a_cluster_without_a_record_is_recognized_by_the_key_of_its_identities(
    cluster, monkeypatch
):
    cluster_id, data_key = bytes(range(16)), bytes(32)
    monkeypatch.setattr(
        credential_history, "decode_format", lambda _: SimpleNamespace(cluster_id=cluster_id.hex())
    )
    (drive,) = mark_formatted(cluster(**OWN)).local_drive_paths

    def store_identities(*keks):
        cipher = DirectoryCipher(KeyEncryptionKeys(own=keks), cluster_id, SeededRng())
        Path(drive, "identity").write_bytes(
            cipher.encode_local_copy(cipher.encrypt(Directory(), data_key), 1, data_key)
        )

    default = derive_kek("minioadmin", cluster_id)
    store_identities(bytes(32), default)  # during a change of the password
    with pytest.raises(ConfigError):
        cluster()
    store_identities(default)
    assert cluster().settings.root_user == "minioadmin"


def test_a_record_that_cannot_be_written_is_reported(monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "Input/output error")

    mark_formatted(server("data"))
    monkeypatch.setattr(os, "rename", fail)
    assert any("root_is_configured" in each for each in server("data", **OWN).settings.warnings)
