"""`holdfast recover` as its user runs it, with real nodes, processes and mounts."""

import base64
import contextlib
import json
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from node.app.recovery.target import BATCH_FILES
from tests.cluster.dev_cluster import run_cli
from tests.servers.holdfast import Holdfast
from tests.servers.process import PROGRAM, Servers, until
from tests.servers.vault import Vault

from .harness import CLIENT_KEY, BuiltSet, Released, Result, describe_files, recover


def run(*words, code=0, **settings):
    done = run_cli(settings, "recover", *map(str, words))
    assert done.returncode == code, done.stdout + done.stderr
    return done


def hang(path):
    """Opening a pipe blocks as a dead disk does."""
    path.unlink()
    os.mkfifo(path)


@contextlib.contextmanager
def mount_memory(folder, size):
    """Yields a function that changes the mount's options."""
    folder.mkdir()
    if subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", folder]).returncode:
        pytest.skip("mounting needs root")
    try:
        yield lambda option: subprocess.run(
            ["mount", "-o", f"remount,{option}", folder], check=True
        )
    finally:
        subprocess.run(["umount", "--lazy", folder], check=True)


def test_bad_input_is_refused_before_anything_is_written(tmp_path):
    one, two = BuiltSet(tmp_path / "drives", 1, 2).save()
    (tmp_path / "link").symlink_to(one)
    (tmp_path / "used").mkdir()
    (tmp_path / "used/_holdfast").symlink_to(one)
    before = describe_files([tmp_path])
    for to in (one, one / "a/b", tmp_path / "link/a", two / "a", one.parent, tmp_path / "used"):
        run(one, "--to", to, code=2)
    run(one, code=2)
    run(tmp_path / "typo", "--to", tmp_path / "out", code=2)
    run(one, "--list", "--sse-c-key-file", one / "format.json", code=2)
    run(one, "--list", "--cluster-id", "7", code=2)
    assert describe_files([tmp_path]) == before


@pytest.mark.ci_cases("1")
@pytest.mark.parametrize("files", [1, 5])
def test_what_hangs_is_skipped(files, tmp_path):
    built, data = BuiltSet(tmp_path, 1, 2), os.urandom(2000)
    for number in range(files):
        hang(built.find_file(0, built.put(str(number), data).parts[0]))
    done = run(*built.save(), "--to", tmp_path / "out", "--timeout", 2)
    assert done.stdout.count(str(built.drives[0] / "shards")) == min(files, 2)
    assert [path.read_bytes() for path in tmp_path.glob("out/bucket/*")] == [data] * files


@pytest.mark.full
def test_the_journal_replaces_a_catalog_that_hangs(tmp_path):
    store = Released("148acab1/one-drive", tmp_path)
    hang(store.drives[0] / "catalog/synced")
    run(*store.drives, "--to", tmp_path / "out", "--bucket", "locked", "--timeout", 2)
    assert (tmp_path / "out/locked/worm").exists()


@pytest.mark.full
def test_a_listing_names_the_secrets_that_complete_the_recovery(tmp_path):
    store, out, key = Released("76d3550/one-node", tmp_path), tmp_path / "out", tmp_path / "key"
    done = run(*store.drives, "--list", "--to", out, code=1, HOLDFAST_CLUSTER_SECRET="wrong")
    assert "HOLDFAST_CLUSTER_SECRET" in done.stdout and "--sse-c-key-file" in done.stdout
    assert not out.exists()
    key.write_bytes(base64.encodebytes(CLIENT_KEY))
    words = ("--to", out, "--all-versions", "--json", "--sse-c-key-file", key)
    done = run(*store.drives, *words, HOLDFAST_CLUSTER_SECRET=store.secret)
    store.check(Result(out).versions())
    assert [json.loads(line) for line in done.stdout.splitlines()] == Result(out).entries


@pytest.mark.full
def test_a_killed_recovery_continues(tmp_path):
    built, out, data = BuiltSet(tmp_path), tmp_path / "out", os.urandom(2000)
    for number in range(BATCH_FILES + 10):
        built.put(str(number), b"%d" % number)
    file = built.find_file(0, built.put("last", data).parts[0])
    shard = file.read_bytes()
    hang(file)
    with subprocess.Popen([PROGRAM, "recover", *built.save(), "--to", out]) as process:
        try:
            until("the last file", lambda: [*out.glob(f"*/unfinished/*/{BATCH_FILES + 10}")], 90)
            run(*built.drives, "--to", out, code=2)
        finally:
            process.kill()
    assert not (out / "bucket/last").exists()
    file.unlink()
    file.write_bytes(shard)
    result = recover(built.drives, out)
    assert result.summary.resumed and not result.summary.renamed
    expected = {(str(n), "recovered", b"%d" % n) for n in range(BATCH_FILES + 10)}
    assert result.outcomes() == expected | {("last", "recovered", data)}


@pytest.mark.full
def test_a_read_only_drive_and_a_full_target(tmp_path):
    out = tmp_path / "out"
    with mount_memory(tmp_path / "in", "200m") as protect, mount_memory(out, "4m") as enlarge:
        store = Released("148acab1/one-drive", tmp_path / "in")
        protect("ro")
        assert "No space" in run(*store.drives, "--to", out, code=2).stderr
        enlarge("size=200m")
        result = recover(store.drives, out, **store.options)
        store.check(result.versions())
        assert result.summary.is_complete and result.summary.resumed


def put(node, **objects):
    for key, data in objects.items():
        node.s3.put_object(Bucket="bucket", Key=key, Body=data)


@pytest.mark.full
def test_a_snapshot_yields_to_its_drive_until_it_is_used(tmp_path):
    with Servers() as servers:
        node = Holdfast(servers, "drive")
        node.s3.create_bucket(Bucket="bucket")
        put(node, both=b"first", former=b"first")
        node.stop()
        snapshot = shutil.copytree(node.path, tmp_path / "snapshot")
        node.start()
        for key in ("both", "former"):
            node.s3.delete_object(Bucket="bucket", Key=key)
        node.s3.delete_bucket(Bucket="bucket")
        node.s3.create_bucket(Bucket="bucket")
        put(node, both=b"original", one=b"1")
        node.stop()
        common = {("one", "recovered", b"1"), ("former", "other", b"first")}
        result = recover([snapshot, node.path], tmp_path / "a")
        assert result.outcomes() == {
            *common,
            ("both", "recovered", b"original"),
            ("both", "other", b"first"),
        }
        assert result.summary.is_complete and not result.summary.warnings

        original = Path(shutil.move(node.path, tmp_path / "original"))
        shutil.move(snapshot, node.path)
        node.start()
        put(node, both=b"copy", two=b"2")
        node.stop()
        assert recover([original, node.path], tmp_path / "b").outcomes() == {
            *common,
            ("two", "recovered", b"2"),
            ("both", "recovered", b"copy"),
            ("both", "other", b"original"),
        }


@pytest.mark.full
def test_a_former_mirror_half_hides_nothing_that_a_restored_snapshot_stored(tmp_path):
    with Servers() as servers:
        node, half = Holdfast(servers, "drive"), servers.dir / "half"
        node.s3.create_bucket(Bucket="bucket")
        put(node, both=b"first", kept=b"kept")
        node.stop()
        snapshot = shutil.copytree(node.path, tmp_path / "snapshot")
        node.start()
        half.mkdir()
        node.command("drive", "add", half, "--yes")
        node.command("layout", "set", "1+1", "--yes", "--wait")
        put(node, both=b"mirror", one=b"1")
        node.stop()
        half = Path(shutil.move(half, tmp_path / "half"))
        shutil.rmtree(node.path)
        shutil.move(snapshot, node.path)
        node.start()
        put(node, both=b"restored", two=b"2")
        node.stop()
        assert recover([half, node.path], tmp_path / "out").outcomes() == {
            ("kept", "recovered", b"kept"),
            ("one", "recovered", b"1"),
            ("two", "recovered", b"2"),
            ("both", "recovered", b"restored"),
            ("both", "other", b"mirror"),
        }


@pytest.mark.full
def test_vault_unwraps_the_key_of_a_multipart_object(tmp_path):
    with Servers() as servers:
        vault, bodies = Vault(servers), [os.urandom(5 << 20), b"end"]
        node, at = Holdfast(servers, "drive", **vault.settings), {"Bucket": "bucket", "Key": "key"}
        node.s3.create_bucket(Bucket="bucket")
        at["UploadId"] = node.s3.create_multipart_upload(
            **at, ServerSideEncryption="aws:kms", SSEKMSKeyId=f"vault/{vault.new_key()}"
        )["UploadId"]
        parts = [
            {"PartNumber": n, "ETag": node.s3.upload_part(**at, PartNumber=n, Body=body)["ETag"]}
            for n, body in enumerate(bodies, 1)
        ]
        node.s3.complete_multipart_upload(**at, MultipartUpload={"Parts": parts})
        node.stop()
        assert "HOLDFAST_VAULT" in recover([node.path], tmp_path).entries[0]["reason"]
        run(node.path, "--to", tmp_path, **{name: str(v) for name, v in vault.settings.items()})
        assert (tmp_path / "bucket/key").read_bytes() == b"".join(bodies)
