"""A single node's secrets survive damage, and do not depend on the root password."""

from __future__ import annotations

import contextlib
import errno
import hashlib
import itertools
import os
import random
import shutil
import subprocess
from pathlib import Path

import pytest

from iam.model import Directory
from node.app.launch import separation, stored_secrets
from node.app.launch.folders import inspect_folders
from node.base.config.env_files import read_env_file
from node.base.config.sources import resolve_settings
from node.base.errors import ConfigError
from node.cluster.drives.format_file import BootstrapState, encode_format, new_format, new_pool
from node.services.identity.directory_encryption import DirectoryCipher, KeyEncryptionKeys
from tests.fakes.virtual_time import SeededRng
from tests.unit.app.launching import OWN, remove_checksums, serve, server, snapshot

CLUSTER_ID = bytes(range(16))
CHANGED = OWN | {"HOLDFAST_ROOT_PASSWORD": "another-password"}


def derive_quickly(secret, cluster_id=CLUSTER_ID):
    return hashlib.sha256(cluster_id + secret.encode()).digest()


@pytest.fixture(autouse=True)
def _work_quickly_in_a_temporary_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(os, "fsync", lambda _: None)
    for module in (stored_secrets, separation):
        monkeypatch.setattr(module, "derive_kek", derive_quickly)


def format_drives(launch, cluster_id=CLUSTER_ID, secret=None):
    """Formats the drives, and stores identities under the node's secret or the given one."""
    settings, paths = launch.settings, launch.settings.local_drive_paths
    ids = tuple(bytes([number + 1] * 16) for number in range(len(paths)))
    pool = new_pool(
        nodes=(settings.node,), drives_per_node=len(ids), parity=len(ids) // 2, drive_ids=ids
    )
    plan = new_format(
        cluster_id=cluster_id, pool=pool, durability="strict", created="2026-01-01T00:00:00Z"
    )
    kek, key = derive_quickly(secret or settings.cluster_secret.value, cluster_id), bytes(32)
    cipher = DirectoryCipher(KeyEncryptionKeys(own=(kek,)), cluster_id, SeededRng())
    for number, path in enumerate(paths):
        stored = plan.copy_for_drive(settings.node, number, BootstrapState.FORMED)
        Path(path, "format.json").write_bytes(encode_format(stored))
        Path(path, "identity").write_bytes(
            cipher.encode_local_copy(cipher.encrypt(Directory(), key), 1, key)
        )
    return settings


def list_secrets(settings):
    return settings.root_user, settings.root_password, settings.cluster_secret


def delete(pattern):
    for file in Path().glob(pattern):
        file.unlink()


def damage(file, rng):
    data = bytearray(file.read_bytes())
    kind = rng.choice(["flip", "flip", "flip", "cut", "cut the end", "empty", "zero", "delete"])
    if kind == "flip":
        data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
    end = {"cut": rng.randrange(len(data)), "cut the end": -2, "empty": 0}.get(kind)
    file.write_bytes(bytes(len(data)) if kind == "zero" else data[:end])
    if kind == "delete":
        file.unlink()


@pytest.mark.parametrize("way", ["folder", "minio", "volumes", "volumes with a host"])
def test_every_new_single_node_keeps_its_secret_when_the_password_changes(tmp_path, way):
    def start(password):
        if way == "minio":
            return server("data", MINIO_ROOT_USER="shop", MINIO_ROOT_PASSWORD=password)
        env = OWN | {"HOLDFAST_ROOT_PASSWORD": password}
        if way == "folder":
            return serve("data", **env)
        return serve(HOLDFAST_VOLUMES=f"{'nas:9002' * ('host' in way)}{tmp_path}/data", **env)

    os.mkdir("data")
    first, second = format_drives(start("first-password")), start("second-password").settings
    assert second.cluster_secret == first.cluster_secret is not None
    assert first.warnings == second.warnings == ()


@pytest.mark.parametrize("drives", ["disk1", "disk{1...2}", "disk{1...4}"])
def test_one_good_copy_wins_over_any_damage_and_repairs_the_others(drives):
    first = format_drives(serve(drives))
    delete("*/identity")  # leaves only the checksum to decide
    files = sorted(Path().glob("*/holdfast.env*"))
    good, variables = files[0].read_bytes(), read_env_file(files[0])
    for seed in range(80):
        rng = random.Random(seed)
        for file in rng.sample(files, rng.randrange(1, len(files))):
            damage(file, rng)
        assert list_secrets(serve(drives).settings) == list_secrets(first), seed
        for file in files:
            assert read_env_file(file) == variables, seed
            file.write_bytes(good)


@pytest.mark.parametrize(("drives", "has_users"), [("disk{1...2}", True), ("disk{1...4}", False)])
def test_without_checksums_the_identities_or_the_majority_decide(drives, has_users):
    first = format_drives(serve(drives))
    remove_checksums()
    if not has_users:
        delete("*/identity")
    file = Path("disk1/holdfast.env")
    file.write_text(wrong := file.read_text()[:-2] + "x\n")
    assert serve(drives).settings.cluster_secret == first.cluster_secret
    assert [each.read_text() for each in Path().glob("*/holdfast.env.replaced-*")] == [wrong]


def test_a_restored_backup_wins_over_a_wrong_secret_that_got_a_checksum():
    first, file = format_drives(serve("data")), Path("data/holdfast.env")
    remove_checksums()
    backup = file.read_text()
    file.write_text(backup[:-2] + "x\n")
    serve("data")
    file.write_text(backup)
    assert serve("data").settings.cluster_secret == first.cluster_secret


def test_the_file_can_be_sourced_reformatted_and_edited():
    first, file = format_drives(serve("data")), Path("data/holdfast.env")
    original = file.read_text()
    assert "Do not edit" in original and "delete" not in original
    text = original.replace("HOLDFAST_", "export HOLDFAST_") + "# mine\nEDITOR=vi\n"
    file.write_text(text, encoding="utf-16", newline="\r\n")
    before = snapshot(Path())
    assert list_secrets(serve("data").settings) == list_secrets(first)
    assert snapshot(Path()) == before

    file.write_text(
        original.partition("\n")[2].replace(first.root_password.value, "'my $password'")
    )
    delete("data/holdfast.env.copy")
    assert serve("data").settings.root_password.value == "my $password"
    for copy in (file, "data/holdfast.env.copy"):
        script = f'. ./{copy}; printf %s "$HOLDFAST_ROOT_PASSWORD"'
        assert subprocess.check_output(["sh", "-ec", script]) == b"my $password"


def test_another_nodes_drive_neither_provides_nor_gets_secrets():
    first = format_drives(serve("disk{1...4}"))
    format_drives(serve("other"), cluster_id=bytes([7] * 16))
    shutil.rmtree("disk1")
    os.rename("other", "disk1")
    before = snapshot(Path())
    assert list_secrets(serve("disk{1...4}").settings) == list_secrets(first)
    assert snapshot(Path()) == before


def test_a_superseded_file_stays_deleted():
    format_drives(serve("data"))
    env = OWN | {"HOLDFAST_CLUSTER_SECRET": "a-secret-that-no-drive-has"}
    delete("data/holdfast.env")
    assert "delete holdfast.env*" in serve("data", **env).settings.warnings[0]
    delete("data/holdfast.env.copy")
    later = serve("data", **env).settings
    assert (later.warnings, later.previous_cluster_secret) == ((), None)


def separate(*folders, **env):
    return separation.separate_on_drives(resolve_settings({}, env, folders=folders))


def create_node_under_password(drives):
    format_drives(serve(drives, **OWN), secret=OWN["HOLDFAST_ROOT_PASSWORD"])
    delete("*/holdfast.env*")
    delete("*/root_is_*")


def fail_reads(monkeypatch, drive):
    def open_file(path, *arguments, real=Path.open, **options):
        if path.parent.name == drive:
            raise OSError(errno.EIO, "Input/output error")
        return real(path, *arguments, **options)

    os.mkdir(f"{drive}/catalog")
    monkeypatch.setattr(Path, "open", open_file)


@pytest.mark.parametrize("has_secret", [True, False])
def test_a_node_that_sees_only_a_failed_drive_waits_for_the_other(monkeypatch, has_secret):
    secret = format_drives(serve("disk{1...2}", **OWN)).cluster_secret
    if not has_secret:
        delete("*/holdfast.env")
    fail_reads(monkeypatch, "disk1")
    os.rename("disk2", "unmounted")
    waiting = serve("disk{1...2}", **OWN)
    assert waiting.awaited_drives
    os.rename("unmounted", "disk2")
    assert not waiting.recheck_drives(inspect_folders(waiting.settings.local_drive_paths))
    assert serve("disk{1...2}", **OWN).settings.cluster_secret == (secret if has_secret else None)


@pytest.mark.parametrize("has_spare", [True, False])
def test_a_file_of_another_user_is_kept_and_needs_chown(monkeypatch, has_spare):
    def open_file(path, *arguments, real=Path.open, **options):
        if path.name == "holdfast.env":
            raise PermissionError(errno.EACCES, "Permission denied")
        return real(path, *arguments, **options)

    format_drives(serve("data", **OWN))
    Path("data/holdfast.env").write_text("HOLDFAST_CLUSTER_SECRET=restored-with-sudo")
    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", open_file)
        if has_spare:
            (advice,) = serve("data", **OWN).settings.warnings
        else:
            delete("data/holdfast.env.copy")
            with pytest.raises(ConfigError) as refused:
                serve("data", **OWN)
            advice = str(refused.value)
    assert f"chown {os.geteuid()} " in advice and "backup" not in advice
    assert "sudo" in Path("data/holdfast.env").read_text()


def test_lost_generated_credentials_name_their_file():
    format_drives(serve("data"))
    delete("data/holdfast.env*")
    with pytest.raises(ConfigError, match=r"restore holdfast\.env"):
        serve("data")


def test_a_lost_secret_is_never_replaced_by_a_new_one():
    format_drives(serve("data", **OWN))
    delete("data/holdfast.env*")
    before = snapshot(Path())
    settings = serve("data", **OWN).settings
    (warning,) = settings.warnings
    assert settings.cluster_secret is None
    assert "restore holdfast.env" in warning and "separate" not in warning
    with pytest.raises(ConfigError, match="restore"):
        separate("data", **OWN)
    assert snapshot(Path()) == before


@pytest.mark.parametrize("drives", ["disk1", "disk{1...2}"])
@pytest.mark.parametrize("syncs", range(7))
def test_an_interrupted_separation_can_be_repeated_and_keeps_its_secret(monkeypatch, drives, syncs):
    def sync(_):
        if next(calls) >= syncs:
            raise OSError(errno.EIO, "the power is off")

    create_node_under_password(drives)
    calls = itertools.count()
    with monkeypatch.context() as failing, contextlib.suppress(ConfigError):
        failing.setattr(os, "fsync", sync)
        separate(drives, **OWN)
    between = serve(drives, **OWN).settings
    is_pending = between.cluster_secret is None
    assert any("secrets separate" in each for each in between.warnings) == is_pending
    assert separate(drives, **OWN) == is_pending
    after = serve(drives, **CHANGED).settings
    assert after.cluster_secret and between.cluster_secret in (None, after.cluster_secret)
    assert after.retired_keks == (derive_quickly(OWN["HOLDFAST_ROOT_PASSWORD"]),)
    assert not any(data and b"operator" in data for data in snapshot(Path()).values())


@pytest.mark.parametrize(
    ("drives", "env"),
    [("disk1", OWN), ("disk{2...3}", OWN), ("disk{1...2}", CHANGED), ("disk{1...2}", {})],
)
def test_separation_needs_all_drives_and_the_right_password(drives, env):
    create_node_under_password("disk{1...2}")
    before = snapshot(Path())
    with pytest.raises(ConfigError):
        separate(drives, **env)
    assert snapshot(Path()) == before


@pytest.mark.parametrize(
    ("line", "previous"),
    [
        ("HOLDFAST_ROOT_PASSWORD='a b$c'", "HOLDFAST_CLUSTER_SECRET_PREVIOUS='a b$c'"),
        ("export MINIO_ROOT_PASSWORD=abc\r\n", "export HOLDFAST_CLUSTER_SECRET_PREVIOUS=abc"),
        ("HOLDFAST_ROOT_PASSWORD_FILE=/p\n", "HOLDFAST_CLUSTER_SECRET_PREVIOUS_FILE=/p"),
    ],
)
def test_separation_in_a_file_of_variables_starts_one_rotation(line, previous):
    file = Path("node.env")
    file.write_text(f"# mine\n{line}")
    file.chmod(0o640)
    assert separation.separate_in_env_file(file)
    assert not separation.separate_in_env_file(file)
    *kept, _secret, last = file.read_text().splitlines()
    assert (kept, last, file.stat().st_mode & 0o777) == (["# mine", line.strip()], previous, 0o640)
    assert len(read_env_file(file)["HOLDFAST_CLUSTER_SECRET"]) == 64
