"""`holdfast backup` against a real node in this process, with bad input and failures on both sides."""

import base64
import errno
import json
import os
import unicodedata
from pathlib import Path
from unittest import mock

import pytest

from node.base.errors import ConfigError, DataCorrupt
from node.cli import client
from node.cli.backup_files import read_passphrase
from node.services.backup import encryption
from node.services.documents import store
from tests.authorization.server import ROOT, Credentials, run_server
from tests.cluster.dev_cluster import run_cli
from tests.unit.services.backup.samples import BACKUP, GOLDEN, PASSPHRASE

FILE = GOLDEN / "format-2.backup"
BOB = Credentials("main-bob", "secret-of-main-bob")


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("passphrase").write_text(PASSPHRASE)


@pytest.fixture
def node():
    with run_server() as server:
        yield server


def run(node, *words, code=0):
    settings = {
        "HOLDFAST_ENDPOINT": f"http://127.0.0.1:{node.port}",
        "HOLDFAST_ROOT_USER": ROOT.access_key,
        "HOLDFAST_ROOT_PASSWORD": ROOT.secret_key,
    }
    done = run_cli(settings, "backup", *map(str, words), "--passphrase-file", "passphrase")
    assert done.returncode == code, done
    return done.stdout + done.stderr


def read_state(node):
    pages = (
        base64.b64decode(node.admin(f"/backup/{each}")["data"])
        for each in ("identities", "buckets")
    )
    first, second = (encryption.decrypt_page(page, ROOT.secret_key, "") for page in pages)
    return first.identities, second.buckets


def test_a_restore_survives_lost_responses_and_sends_no_secret_in_clear(node, monkeypatch):
    send, traffic = client.send_signed_request, []

    def lose_responses(config, endpoint, method, path, query, body, *rest):
        status, response = send(config, endpoint, method, path, query, body, *rest)
        traffic.extend((body, base64.b64decode(json.loads(response or "{}").get("data", ""))))
        if body:
            raise client.RequestFailed("no response")
        return status, response

    monkeypatch.setattr(client, "send_signed_request", lose_responses)
    monkeypatch.setattr("node.api.admin.routes.backup.EXPORT_PAGE_BUCKETS", 1)
    Path("passphrase").write_text(unicodedata.normalize("NFD", PASSPHRASE) + "\r\n", "utf-16")
    assert "'far' in HOLDFAST_REPLICATION_TARGETS" in run(node, "restore", FILE, "--dry-run")
    assert read_state(node) == ([], [])
    for code in (1, 1, 0):
        run(node, "restore", FILE, code=code)
    assert node.s3(BOB, "PUT", "/early.-name/k", b"x").status == 200
    assert node.s3(BOB, "DELETE", "/early.-name/k").status == 403
    assert b"rented" not in node.s3(BOB, "GET", "/").checked().body

    run(node, "create", "again")
    again = encryption.decrypt_file(Path("again").read_bytes(), lambda: PASSPHRASE)
    assert (again.identities, again.buckets) == (BACKUP.identities, BACKUP.buckets)
    assert b"secret-of" not in b"".join(traffic) + Path("again").read_bytes()
    assert Path("again").stat().st_mode & 0o777 == 0o600


def test_a_restore_refuses_bad_files_and_replaces_nothing(node):
    node.s3(ROOT, "PUT", "/own").checked()
    node.s3(ROOT, "PUT", "/own/k", b"mine", {"x-amz-server-side-encryption": "AES256"}).checked()
    before = read_state(node)
    Path("short").write_bytes(FILE.read_bytes()[:-1])
    with open("huge", "wb") as file:
        file.truncate(encryption.MAX_FILE_BYTES + 1)
    for name, problem in {
        "short": "truncated",
        "huge": "limit",
        "passphrase": "not a",
        "none": "read",
        "-": "name the",
    }.items():
        assert problem in run(node, "restore", name, code=2)
    Path("passphrase").write_text("another one")
    assert "passphrase" in run(node, "restore", FILE, code=2)
    Path("passphrase").write_text(PASSPHRASE)

    node.s3(ROOT, "PUT", "/rented").checked()
    for name in ("bob", "eve"):
        node.command("user", "add", name)
    output = run(node, "restore", FILE, code=1)
    assert all(name in output for name in ("rented", "users/bob", "users/eve"))
    node.s3(ROOT, "DELETE", "/rented").checked()
    for name in ("bob", "eve"):
        node.command("user", "remove", name)
    assert read_state(node) == before

    assert "master key holdfast" in run(node, "restore", FILE)
    assert node.s3(ROOT, "GET", "/own/k").body == b"mine"


def test_a_failed_backup_keeps_the_earlier_one(node):
    run(node, "create", "file")
    earlier = Path("file").read_bytes()
    node.s3(ROOT, "PUT", "/photos").checked()
    node.command("user", "add", "ann")
    with mock.patch("os.fsync", side_effect=OSError(errno.ENOSPC, "full")):
        run(node, "create", "file", code=2)
    read = store.read_inline_object

    async def corrupt_bucket(lookup, found, **options):
        if b"photos" in found.key:
            raise DataCorrupt("planted")
        return await read(lookup, found, **options)

    with mock.patch.object(store, "read_inline_object", corrupt_bucket):
        node.stop()  # which empties its cache
        node.start()
        assert "photos" in run(node, "create", "file", code=1)
    run(node, "create", "-", code=2)
    assert Path("file").read_bytes() == earlier and sorted(os.listdir()) == ["file", "passphrase"]

    Path("lost-cluster").write_bytes(FILE.read_bytes())
    run(node, "create", "lost-cluster", code=2)
    assert Path("lost-cluster").read_bytes() == FILE.read_bytes()
    run(node, "create", "file")
    assert Path("file").read_bytes() != earlier


@pytest.mark.parametrize("data", [b"", b"\n", b"short", b"two long\nlines", b"gr\xfcne Wiese"])
def test_unusable_passphrases_are_refused(data):
    Path("passphrase").write_bytes(data)
    with pytest.raises(ConfigError):
        read_passphrase(Path("passphrase"), is_new=True)


def test_white_space_around_the_passphrase_does_not_prevent_a_restore():
    Path("passphrase").write_text(f"\n {PASSPHRASE} \t\r\n \n", "utf-8-sig")
    assert encryption.decrypt_file(FILE.read_bytes(), lambda: read_passphrase(Path("passphrase")))
    padded = encryption.encrypt_file(BACKUP, "id", f"{PASSPHRASE} ", os.urandom)
    assert encryption.decrypt_file(padded, lambda: PASSPHRASE) == BACKUP


def test_a_new_passphrase_is_typed_twice():
    typed = [PASSPHRASE] * 3 + ["a typing error"]
    with mock.patch("sys.stdin"), mock.patch("getpass.getpass", side_effect=typed):
        assert read_passphrase(None, is_new=True) == PASSPHRASE
        with pytest.raises(ConfigError):
            read_passphrase(None, is_new=True)
