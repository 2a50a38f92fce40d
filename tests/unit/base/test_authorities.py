"""HOLDFAST_TRUSTED_CAS reads certificates as people save them, and names what it cannot use."""

from __future__ import annotations

import os
import ssl
import subprocess

import pytest

from node.base.config.minio_arguments import MinioArguments
from node.base.config.settings import InvalidConfig, build_settings
from node.base.config.sources import resolve_settings
from node.base.limits import MAX_CONFIG_BYTES
from tests.fakes.certificate_authority import CertAuthority

ROOT = {"HOLDFAST_ROOT_USER": "admin", "HOLDFAST_ROOT_PASSWORD": "a long password"}


def load(path=None, certs_dir=None):
    environ = ROOT | ({"HOLDFAST_TRUSTED_CAS": str(path)} if path else {})
    minio = MinioArguments(certs_dir=str(certs_dir)) if certs_dir else None
    return build_settings(resolve_settings({}, environ, folders=["/data"], minio=minio))


def der(*texts):
    return tuple(map(ssl.PEM_cert_to_DER_cert, texts))


def list_skipped(settings):
    return [each for each in settings.warnings if "CA" in each]


@pytest.fixture(scope="module")
def pems(tmp_path_factory):
    folder = tmp_path_factory.mktemp("authorities")
    return [CertAuthority(folder, name).ca.read_text() for name in ("first", "second")]


def convert_to_pkcs7(text, form):
    command = f"openssl crl2pkcs7 -nocrl -certfile /dev/stdin -outform {form}".split()
    return subprocess.run(
        command, input=text.encode(), capture_output=True, check=True, timeout=60
    ).stdout


SAVED = {
    "plain": str.encode,
    "CRLF": lambda text: text.replace("\n", "\r\n").encode(),
    "byte order mark": lambda text: text.encode("utf-8-sig"),
    "PowerShell": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "comment in Latin-1": lambda text: f"# Zürich - root\n{text}".encode("latin-1"),
    "joined without a line break": lambda text: text.replace("-\n-", "--").strip().encode(),
    "indented": lambda text: text.replace("\n", "\n    ").encode(),
    "twice": lambda text: 2 * text.encode(),
    "PKCS #7 as DER": lambda text: convert_to_pkcs7(text, "DER"),
    "PKCS #7 as PEM": lambda text: convert_to_pkcs7(text, "PEM"),
}


@pytest.mark.parametrize("form", SAVED)
def test_a_bundle_is_read_whole(tmp_path, pems, form):
    (file := tmp_path / "company CAs").write_bytes(SAVED[form]("".join(pems)))
    settings = load(file)
    assert sorted(settings.authorities) == sorted(der(*pems)) and not list_skipped(settings)


def test_a_folder_skips_what_is_no_certificate(tmp_path, pems):
    (tmp_path / "..data").mkdir()
    (tmp_path / "..data/ca.crt").write_text(pems[0])
    (tmp_path / "ca.crt").symlink_to("..data/ca.crt")
    (tmp_path / "ROOT.CER").write_bytes(der(pems[1])[0])
    (tmp_path / "cut.pem").write_text(pems[0] + pems[1][:200])
    (tmp_path / "README").write_text("our CAs")
    (tmp_path / "gone").symlink_to("nothing")
    (tmp_path / ".hidden").write_text("junk")
    os.mkfifo(tmp_path / "pipe")
    settings = load(tmp_path)
    assert sorted(settings.authorities) == sorted(der(*pems))
    skipped = list_skipped(settings)
    assert len(skipped) == 3
    for name, warning in zip(("README", "cut.pem", "gone"), skipped, strict=True):
        assert str(tmp_path / name) in warning


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (None, "No such file"),
        (b"", "no plain certificate"),
        (
            b"-----BEGIN PRIVATE KEY-----\nc2VjcmV0\n-----END PRIVATE KEY-----",
            "no plain certificate",
        ),
        (b"-----BEGIN CERTIFICATE-----\nMAA=\n-----END CERTIFICATE-----", "no plain certificate"),
        (b"\x30\x82" + bytes(50), "no plain certificate"),
        (b"#" * (MAX_CONFIG_BYTES + 1), "too large"),
    ],
    ids=["missing", "empty", "key", "damaged PEM", "damaged DER", "too large"],
)
def test_a_file_without_a_certificate_stops_the_start(tmp_path, content, reason):
    if content is not None:
        (tmp_path / "ca").write_bytes(content)
    with pytest.raises(InvalidConfig, match=f"HOLDFAST_TRUSTED_CAS: .*/ca .*{reason}") as caught:
        load(tmp_path / "ca")
    assert "c2VjcmV0" not in str(caught.value)


@pytest.mark.parametrize("second", ["DER", "UTF-16", "trust settings"])
def test_a_certificate_that_is_not_read_is_reported(tmp_path, pems, second):
    command = ["openssl", "x509", "-addreject", "serverAuth"]
    rejected = subprocess.run(
        command, input=pems[1].encode(), capture_output=True, timeout=60
    ).stdout
    more = {"DER": der(pems[1])[0], "UTF-16": pems[1].encode("utf-16"), "trust settings": rejected}
    (file := tmp_path / "both").write_bytes(pems[0].encode() + more[second])
    settings = load(file)
    assert settings.authorities == der(pems[0]) and str(file) in list_skipped(settings)[0]


def test_an_empty_folder_stops_the_start(tmp_path):
    with pytest.raises(InvalidConfig, match="has no files"):
        load(tmp_path)


def test_minios_folder_is_the_default_and_never_stops_the_start(tmp_path, pems):
    (folder := tmp_path / "CAs").mkdir()
    settings = load(certs_dir=tmp_path)
    assert not settings.authorities and not list_skipped(settings)
    (folder / "notes.txt").write_text("none yet")
    settings = load(certs_dir=tmp_path)
    assert not settings.authorities and str(folder) in list_skipped(settings)[0]
    (folder / "ca.crt").write_text(pems[0])
    assert load(certs_dir=tmp_path).authorities == der(pems[0])
    (own := tmp_path / "own.pem").write_text(pems[1])
    settings = load(own, tmp_path)
    assert settings.authorities == der(pems[1]) and "overrides" in list_skipped(settings)[0]
