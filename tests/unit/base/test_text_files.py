"""Tests reading configuration, secret and policy files in the encodings and line endings that editors write."""

from __future__ import annotations

import codecs
import json
import os
import threading
from pathlib import Path

import pytest

from node.base.config import text_files
from node.base.config.options import Secret
from node.base.config.settings import InvalidConfig, Settings, load_settings
from node.base.limits import MAX_CONFIG_BYTES
from tests.unit.cli.commands import ROOT, Node, node, run

assert node  # a fixture

TEXT = 'region = "eu-west-1"\n# für Zürich\nlog_level = "debug"\n'
SAVED = {
    "plain": TEXT.encode(),
    "marked": TEXT.encode("utf-8-sig"),
    "utf-16 of Windows": codecs.BOM_UTF16_LE + TEXT.replace("\n", "\r\n").encode("utf-16-le"),
    "utf-16, big end first": codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
    "utf-32": TEXT.encode("utf-32"),
    "crlf": TEXT.replace("\n", "\r\n").encode(),
    "cr": TEXT.replace("\n", "\r").encode(),
}


def settings(**environment: str) -> Settings:
    base = {"HOLDFAST_VOLUMES": "n1:9002/d{1...4}", "HOLDFAST_ROOT_USER": "admin"}
    return load_settings(
        {}, base | {f"HOLDFAST_{name}": value for name, value in environment.items()}
    )


@pytest.mark.parametrize("how", SAVED)
def test_all_supported_encodings_give_the_same_text(tmp_path: Path, how: str) -> None:
    file = tmp_path / "holdfast.toml"
    file.write_bytes(SAVED[how])
    assert text_files.read(file) == TEXT
    found = settings(CONFIG=str(file), ROOT_PASSWORD="long-enough")
    assert (found.region, found.log_level) == ("eu-west-1", "debug")


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (TEXT.encode("cp1252"), "line 2 is not UTF-8 .* Windows-1252 .*save it as UTF-8"),
        (TEXT.encode("utf-16-le"), "UTF-16 without a byte order mark: save it as UTF-8"),
        ("region".encode("utf-16-le"), "UTF-16 without a byte order mark: save it as UTF-8"),
        (codecs.BOM_UTF16_LE + b"abc", "UTF-16 byte order mark but .*save it as UTF-8"),
        (b"x" * (MAX_CONFIG_BYTES + 1), "too large"),
    ],
)
def test_unreadable_file_error_has_a_remedy(tmp_path: Path, data: bytes, reason: str) -> None:
    file = tmp_path / "holdfast.toml"
    file.write_bytes(data)
    with pytest.raises(ValueError, match=reason):
        text_files.read(file)
    with pytest.raises(InvalidConfig, match=reason):
        settings(CONFIG=str(file), ROOT_PASSWORD="long-enough")
    with pytest.raises(InvalidConfig, match=rf"HOLDFAST_ROOT_PASSWORD_FILE: .*{reason}"):
        settings(ROOT_PASSWORD_FILE=str(file))


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_secret_is_the_same_however_its_file_was_saved(tmp_path: Path, encoding: str) -> None:
    file = tmp_path / "secret"
    file.write_bytes("schlüssel und schloss\r\n".encode(encoding))
    assert settings(ROOT_PASSWORD_FILE=str(file)).root_password.value == "schlüssel und schloss"


def test_whitespace_around_a_secret_is_kept_with_a_warning(tmp_path: Path) -> None:
    file = tmp_path / "secret"
    file.write_text("long-enough \n")
    found = settings(ROOT_PASSWORD_FILE=str(file))
    assert found.root_password.value == "long-enough "
    assert [w for w in found.warnings if "white space" in w and str(file) in w]
    file.write_text("long-enough\n")
    assert settings(ROOT_PASSWORD_FILE=str(file)).warnings == ()


def test_a_secret_may_come_through_a_pipe(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    writer = threading.Thread(target=pipe.write_bytes, args=(b"long-enough\n",))
    writer.start()
    assert settings(ROOT_PASSWORD_FILE=str(pipe)).root_password.value == "long-enough"
    writer.join()


def test_secret_with_byte_order_mark_is_kept_as_the_previous_secret(tmp_path: Path) -> None:
    """Earlier versions treated the byte order mark as part of the secret and encrypted the identities with it."""
    file = tmp_path / "secret"
    file.write_bytes("a-long-cluster-secret\n".encode("utf-8-sig"))
    marked = Secret("\ufeffa-long-cluster-secret")
    password_only = settings(ROOT_PASSWORD_FILE=str(file))
    assert password_only.previous_cluster_secret == marked
    both = settings(ROOT_PASSWORD="long-enough", CLUSTER_SECRET_FILE=str(file))
    assert both.cluster_secret == Secret("a-long-cluster-secret")
    assert both.previous_cluster_secret == marked
    chosen = settings(
        ROOT_PASSWORD="long-enough",
        CLUSTER_SECRET_FILE=str(file),
        CLUSTER_SECRET_PREVIOUS="the-one-before",
    )
    assert chosen.previous_cluster_secret == Secret("the-one-before")
    unrelated = settings(ROOT_PASSWORD_FILE=str(file), CLUSTER_SECRET="another-long-secret")
    assert unrelated.previous_cluster_secret is None


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_policy_may_be_saved_by_any_editor(tmp_path: Path, node: str, encoding: str) -> None:
    document = {"Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*", "Sid": "Für"}]}
    Node.answers = {"/admin/v1/policies": (200, {"name": "p"})}
    file = tmp_path / "policy.json"
    file.write_bytes(json.dumps(document, ensure_ascii=False, indent=1).encode(encoding))
    done = run("policy", "put", "p", str(file), "--console", node, **ROOT)
    assert done.exit_code == 0, done.output
    assert json.loads(Node.asked[-1][3]) == {"name": "p", "document": document}
