"""A real node keeps its files from the machine's other users, and its users' text from the operator's terminal."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tomllib

import pytest
import tomli_w

from node.cli.client import AdminClient
from tests.servers.holdfast import PASSWORD, PROGRAM, USER, Holdfast
from tests.servers.process import until
from tests.unit.cli.hostile_text import ESCAPED, HOSTILE, assert_harmless


@pytest.fixture(scope="module")
def node(servers):
    umask = os.umask(0)
    try:
        node = Holdfast(
            servers,
            HOLDFAST_URL_FILE=servers.dir / "url",
            HOLDFAST_AUDIT=servers.dir / "audit.jsonl",
        )
    finally:
        os.umask(umask)
    node.s3.create_bucket(Bucket="data")
    for size in (10, 300_000, 6_000_000):
        node.s3.put_object(Bucket="data", Key=f"{size}{HOSTILE}", Body=bytes(size))
    for command in (
        "user add ann",
        "group add staff",
        "group add-member staff ann",
        "account add shop",
        "encryption create main",
    ):
        node.command(*command.split())
    user = {"keys": [{"id": "ANNKEY", "secret": "a-long-secret", "name": HOSTILE}]}
    (servers.dir / "ann.toml").write_text(tomli_w.dumps({"users": {"ann": user}}))
    node.command("config", "apply", "ann.toml")
    return node


def exposed(paths):
    return [path for path in paths if path.stat().st_mode & 0o077]


def test_new_files_are_private_and_existing_drives_become_private(node):
    node.stop()
    files = list(node.dir.glob("disk*/**/*"))
    found = exposed([*files, node.servers.dir / "audit.jsonl"])
    for path in files:
        path.chmod(0o755)
    node.start()
    assert files and not found
    until(
        "private drives",
        lambda: not exposed(each for each in files if each.parent.parent == node.dir),
    )
    assert exposed([node.servers.dir / "url"])


def test_exports_are_private_even_if_their_file_existed(node):
    bundle, backup = node.servers.dir / "bundle.tar.gz", node.servers.dir / "backup.toml"
    for path in (bundle, backup):
        path.touch()
        path.chmod(0o644)
    node.command("support", bundle)
    env = {
        "HOLDFAST_ENDPOINT": node.url,
        "HOLDFAST_ROOT_USER": USER,
        "HOLDFAST_ROOT_PASSWORD": PASSWORD,
    }
    with backup.open("w") as out:
        subprocess.run(
            [PROGRAM, "config", "export", "--with-keys"],
            env=env,
            stdout=out,
            check=True,
            timeout=60,
        )
    assert not exposed([bundle, backup])


def test_names_are_escaped_for_people_and_exact_for_programs(node):
    table, as_json, as_toml = (
        node.command(*each.split())
        for each in ("key list ann", "key list ann --json", "config export")
    )
    listing = node.servers.run(
        [sys.executable, "-m", "node.cli.mc", "ls", "-r", "h/data"], MC_HOST_h=node.target
    ).stdout
    assert_harmless(table + as_json + as_toml + listing + node.log())
    assert ESCAPED in table and listing.count(ESCAPED) == 3
    assert json.loads(as_json)["keys"][0]["name"] == HOSTILE
    assert tomllib.loads(as_toml)["users"]["ann"]["keys"][0]["name"] == HOSTILE


def poison(value):
    if isinstance(value, dict):
        return {
            name: each if name == "next_after" else poison(each) for name, each in value.items()
        }
    if isinstance(value, list):
        return [poison(each) for each in value]
    return value + HOSTILE if isinstance(value, str) else value


@pytest.mark.parametrize(
    "command",
    [
        "status", "account list", "account add other", "bucket list", "drive list", "encryption list", "group list",
        "jobs list", "key create ann", "key list ann", "logs", "policy list",
        "pool list", "trace", "user list",
    ],
)  # fmt: skip
def test_every_string_of_a_response_is_escaped(node, monkeypatch, command):
    node.s3.list_buckets()
    request = AdminClient.request
    monkeypatch.setattr(
        AdminClient, "request", lambda *args, **more: poison(request(*args, **more))
    )
    output = node.command(*command.split(), code=None)
    assert_harmless(output)
    assert "forged" in output
